//! Checks a server's start for the settings that `--auto-replace` relies on.

use std::{ffi::OsStr, fs, path::PathBuf, process::Command};

use super::failover::{self, FAILOVER_TIME, FAILOVER_VARIABLE};

/// Every five minutes, Chronik returns each partition to its first replica if that counts as in sync. An empty
/// replacement does for its first ten seconds, so this must be off on every server that can be the Raft leader.
pub(super) const LEADER_REBALANCE: &str = "CHRONIK_AUTO_LEADER_REBALANCE";

/// Returns true if `command`, with the generated files `outputs`, starts a server with these settings.
pub(super) fn are_set(command: &Command, outputs: &[PathBuf]) -> bool {
    let variable = |wanted: &str| command.get_envs().find(|(name, _)| *name == wanted)?.1;
    let is_rebalance_off = variable(LEADER_REBALANCE) == Some(OsStr::new("false"));
    let is_failover_slow =
        variable(FAILOVER_VARIABLE).and_then(failover::parse) >= Some(FAILOVER_TIME);
    let mut files = outputs
        .iter()
        .filter_map(|path| fs::read_to_string(path).ok());

    is_rebalance_off && is_failover_slow && files.any(|text| keeps_enough_copies(&text))
}

/// Returns true if a write needs two copies, and a reassignment keeps three.
fn keeps_enough_copies(config: &str) -> bool {
    let Ok(table) = config.parse::<toml::Table>() else {
        return false;
    };
    let number = |key: &str| table.get(key).and_then(toml::Value::as_integer);

    number("min_insync_replicas") >= Some(2) && number("replication_factor") >= Some(3)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failover_must_not_be_faster_than_the_guards() {
        let dir = tempfile::TempDir::new().unwrap();
        let outputs = [dir.path().join("cluster.toml")];
        fs::write(
            &outputs[0],
            "replication_factor = 3\nmin_insync_replicas = 2",
        )
        .unwrap();

        for (seconds, is_safe) in [("30", true), ("120", true), ("5", false), ("", false)] {
            let mut command = Command::new("chronik-server");
            command
                .env(LEADER_REBALANCE, "false")
                .env(FAILOVER_VARIABLE, seconds);
            assert_eq!(are_set(&command, &outputs), is_safe, "{seconds}");
        }
    }

    #[test]
    fn fewer_copies_are_not_enough() {
        for (config, is_enough) in [
            ("replication_factor = 3\nmin_insync_replicas = 2", true),
            ("replication_factor = 3\nmin_insync_replicas = 1", false),
            ("replication_factor = 2\nmin_insync_replicas = 2", false),
            ("replication_factor = 3", false),
        ] {
            assert_eq!(keeps_enough_copies(config), is_enough, "{config}");
        }
    }
}
