//! Delays the restart of a master that has no append-only file until Sentinel has replaced it.
//!
//! It would start empty or from an old snapshot, and its replicas would discard their data to match.

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
};

use chronik_core::node::Endpoints;
use futures_util::future::join_all;

use super::{client::RedisClient, merge_user_config::MERGED_MARKER, replies::Info};
use crate::{
    default_endpoints::redis::SERVER,
    driver::Fault,
    launch::config_file::{glob_files, read_previous},
};

/// The reason why a master has no append-only file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MissingLog {
    /// A replica that has stopped or restarted then has only a snapshot too.
    Disabled,
    /// The replicas have theirs.
    Lost,
}

/// Returns the reason why the server that `command` starts on the data in `dir` must wait. Returns `None` if it is not
/// a master without an append-only file, has no other voter, or endangers no member's data.
pub(super) async fn blocker(
    client: &RedisClient,
    dir: &Path,
    command: &[OsString],
    voters: &[Endpoints],
) -> Option<String> {
    let missing_log = missing_log(dir, command)?;
    if voters.len() < 2 {
        return None;
    }

    let mut requests = Vec::new();
    for endpoints in voters {
        if let Some((_, address)) = SERVER.of(endpoints) {
            requests.push(async move { (address, state_of(client, address).await) });
        }
    }
    let members = join_all(requests).await;

    let replica = endangered(missing_log, &members)?;
    Some(format!(
        "this master has no append-only file, and would erase any newer data on {replica}; it \
         starts once Sentinel has promoted a replica, so keep a majority of the Sentinels running"
    ))
}

async fn state_of(client: &RedisClient, address: &str) -> Result<Info, Fault> {
    let server = client.for_address(address).map_err(|error| error.fault)?;
    server.info().await.map_err(|error| error.fault)
}

/// Returns a member that may have newer data and would follow this master, or `None` if the master may start. The order
/// of the search only decides which one is named. `members` includes the stopped master, whose address may be returned
/// in place of another stopped member's.
fn endangered<'a>(
    missing_log: MissingLog,
    members: &[(&'a str, Result<Info, Fault>)],
) -> Option<&'a str> {
    let running_masters: Vec<&str> = members
        .iter()
        .filter(|(_, state)| state.as_ref().is_ok_and(Info::is_master))
        .map(|(address, _)| *address)
        .collect();
    let replicas_have_log = missing_log == MissingLog::Lost;
    // One of the stopped members is this master itself.
    let has_stopped_replica = members
        .iter()
        .filter(|(_, state)| is_stopped(state))
        .count()
        > 1;

    for (address, state) in members.iter().rev() {
        let is_endangered = match state {
            Ok(info) => {
                // A replica that has synchronised since its start has recent writes in memory. One that has restarted
                // has them only if it has an append-only file. It is safe once it follows a running master.
                let is_replica_with_log = replicas_have_log && !info.is_master();
                let may_be_newer = info.has_synchronised || is_replica_with_log;
                let has_data = info.has_keys || info.is_loading;
                let follows_running_master =
                    running_masters.iter().any(|master| info.follows(master));
                may_be_newer && has_data && !follows_running_master
            }
            Err(_) => {
                // A member that cannot be asked may still be running. A stopped one has newer data only in its log.
                let stopped_replica_has_log = replicas_have_log && has_stopped_replica;
                let may_be_newer = !is_stopped(state) || stopped_replica_has_log;
                may_be_newer && running_masters.is_empty()
            }
        };
        if is_endangered {
            return Some(*address);
        }
    }
    None
}

/// Returns true if the member's host is up, but nothing listens on its port.
fn is_stopped(state: &Result<Info, Fault>) -> bool {
    matches!(state, Err(Fault::Unreachable(cause)) if cause.contains("refused"))
}

/// Returns why the master that `command` starts on the data in `dir` has no append-only file. Returns `None` if it has
/// one, is a replica, or has no configuration file yet.
fn missing_log(dir: &Path, command: &[OsString]) -> Option<MissingLog> {
    let words: Vec<_> = command.iter().map(|word| word.to_string_lossy()).collect();
    let command_line = words.join(" ");

    // A founder that starts late has no file yet.
    let files = read_config_files(dir, &command_line);
    if files.iter().all(String::is_empty) {
        return None;
    }

    // The flags become further lines, which override the files.
    let flags = command_line.replace(" --", "\n");
    let config = format!("{}\n{flags}", files.join("\n"));

    if is_replica(&config) {
        return None;
    }
    let is_enabled =
        last_value(&config, &["appendonly"]).is_some_and(|value| value.eq_ignore_ascii_case("yes"));
    if !is_enabled {
        return Some(MissingLog::Disabled);
    }

    let file_name = last_value(&config, &["appendfilename"]).unwrap_or("appendonly.aof");
    if has_log(dir, file_name) {
        None
    } else {
        Some(MissingLog::Lost)
    }
}

/// Reads the `.conf` files that the command names, and then the generated file. If that one was merged, it already
/// contains the user's file and is the only one. A missing or unreadable file gives an empty string.
fn read_config_files(dir: &Path, command_line: &str) -> Vec<String> {
    let generated = read_previous(&dir.join("redis.conf"));
    if generated.contains(MERGED_MARKER) {
        return vec![generated];
    }

    let mut files = Vec::new();
    for path in command_line.split(' ').map(PathBuf::from) {
        if path
            .extension()
            .is_some_and(|extension| extension == "conf")
        {
            files.push(read_previous(&path));
        }
    }
    files.push(generated);
    files
}

/// Returns true if `config` names a master. `replicaof no one` cancels an earlier line.
fn is_replica(config: &str) -> bool {
    let Some(master) = last_value(config, &["replicaof", "slaveof"]) else {
        return false;
    };

    let words: Vec<&str> = master.split_whitespace().collect();
    !words.join(" ").eq_ignore_ascii_case("no one")
}

/// Returns the value of the last directive in `config` with one of the `names`, without quotes. Names ignore case.
fn last_value<'a>(config: &'a str, names: &[&str]) -> Option<&'a str> {
    let (_, value) = config
        .lines()
        .filter_map(|line| line.trim().split_once(char::is_whitespace))
        .rfind(|(found, _)| names.iter().any(|name| name.eq_ignore_ascii_case(found)))?;
    Some(value.trim().trim_matches(['"', '\'']))
}

/// Returns true if `dir` has an append-only file.
fn has_log(dir: &Path, file_name: &str) -> bool {
    let dir = glob::Pattern::escape(&dir.to_string_lossy());
    let file_name = glob::Pattern::escape(file_name);
    // Redis 6.2 has one file. Later versions have a directory with a manifest.
    [file_name.as_str(), "[!.]*/*.manifest", "[!.]*/*/*.manifest"]
        .iter()
        .any(|pattern| !glob_files(&format!("{dir}/{pattern}")).is_empty())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn log_is_found_under_its_exact_name() {
        for name in ["Orders.AOF", "orders[1].aof"] {
            let temp = tempfile::tempdir().unwrap();
            let dir = temp.path();
            let config = format!("AppendOnly YES\nAppendFilename \"{name}\"\n");
            fs::write(dir.join("redis.conf"), config).unwrap();
            assert_eq!(missing_log(dir, &[]), Some(MissingLog::Lost));

            fs::write(dir.join(name), "").unwrap();
            assert_eq!(missing_log(dir, &[]), None, "{name}");
        }
    }

    #[test]
    fn replica_of_no_one_is_guarded_as_a_master() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        for (config, expected) in [
            ("replicaof no one", Some(MissingLog::Disabled)),
            (
                "replicaof a 6379\nslaveof NO  ONE",
                Some(MissingLog::Disabled),
            ),
            ("slaveof no one\nreplicaof a 6379", None),
        ] {
            fs::write(dir.join("redis.conf"), config).unwrap();
            assert_eq!(missing_log(dir, &[]), expected, "{config}");
        }
    }
}

#[cfg(test)]
mod model_check {
    use super::*;

    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum Replica {
        Running,
        Restarted,
        Stopped,
        Unreachable,
        Empty,
        Promoted,
    }
    use Replica::{Empty, Promoted, Restarted, Running, Stopped, Unreachable};

    fn observe(replica: Replica) -> Result<Info, Fault> {
        let (role, down_since, keys) = match replica {
            Stopped => return Err(Fault::Unreachable("connection refused".to_owned())),
            Unreachable => return Err(Fault::Unreachable("no route to host".to_owned())),
            Running => ("slave", 5, "db0:keys=1"),
            Restarted => ("slave", -1, "db0:keys=1"),
            Empty => ("slave", -1, ""),
            Promoted => ("master", 0, "db0:keys=1"),
        };
        let text = format!(
            "redis_version:8\nrole:{role}\nloading:0\nmaster_host:a\nmaster_port:1\nmaster_link_status:down\n\
             master_link_down_since_seconds:{down_since}\nmaster_replid:x\nmaster_repl_offset:1\n{keys}"
        );
        Info::parse(&text)
    }

    /// Returns true if, for any two replicas and no new master, the master starts exactly if neither has newer data.
    fn is_exact(gap: MissingLog, seen_as: fn(Replica) -> Replica) -> bool {
        let all = [Running, Restarted, Stopped, Unreachable, Empty];
        let is_newer =
            |it| matches!(it, Running | Unreachable) || gap == MissingLog::Lost && it != Empty;
        all.into_iter()
            .flat_map(|one| all.map(|other| (one, other)))
            .all(|(one, other)| {
                starts(gap, seen_as(one), seen_as(other)) != (is_newer(one) || is_newer(other))
            })
    }

    fn starts(gap: MissingLog, one: Replica, other: Replica) -> bool {
        endangered(
            gap,
            &[
                ("a:1", observe(Stopped)),
                ("b:1", observe(one)),
                ("c:1", observe(other)),
            ],
        )
        .is_none()
    }

    #[test]
    fn master_without_its_log_never_erases_newer_data() {
        for gap in [MissingLog::Disabled, MissingLog::Lost] {
            assert!(is_exact(gap, |it| it) && starts(gap, Promoted, Unreachable));
        }
        assert!(!is_exact(MissingLog::Disabled, |it| if it == Unreachable {
            Stopped
        } else {
            it
        }));
        assert!(!is_exact(MissingLog::Lost, |it| if it == Restarted {
            Empty
        } else {
            it
        }));
    }
}
