//! Delays the restart of a master that has no append-only file until Sentinel has replaced it.
//!
//! It would start empty or from an old snapshot, and its replicas would discard their data to match.

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
};

use chronik_core::node::Endpoints;
use futures_util::future::join_all;

use super::{client::RedisClient, merge_user_config::MERGED_MARKER, replies::Info, roster::SERVER};
use crate::servers::{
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

/// Returns the reason why the server that `command` starts on the data in `dir` must wait.
pub(super) async fn blocker(
    client: &RedisClient,
    dir: &Path,
    command: &[OsString],
    voters: &[Endpoints],
) -> Option<String> {
    let gap = missing_log(dir, command).filter(|_| voters.len() >= 2)?;
    let addresses: Vec<&str> = voters
        .iter()
        .filter_map(|it| Some(SERVER.of(it)?.1))
        .collect();
    let states = join_all(
        addresses
            .iter()
            .map(|it| async { client.for_address(it)?.info().await }),
    )
    .await;
    let states = states
        .into_iter()
        .map(|state| state.map_err(|error| error.fault));
    let replica = endangered(gap, &Vec::from_iter(addresses.into_iter().zip(states)))?;
    Some(format!(
        "this master has no append-only file, and would erase any newer data on {replica}; it starts once Sentinel has \
         promoted a replica, so keep a majority of the Sentinels running"
    ))
}

/// Returns a member that may have newer data and would follow this master. `members` includes the stopped master.
fn endangered<'a>(gap: MissingLog, members: &[(&'a str, Result<Info, Fault>)]) -> Option<&'a str> {
    let masters = || {
        members
            .iter()
            .filter(|(_, state)| state.as_ref().is_ok_and(Info::is_master))
    };
    let is_stopped = |state: &Result<Info, Fault>| matches!(state, Err(Fault::Unreachable(cause)) if cause.contains("refused"));
    let has_stopped_replica = members
        .iter()
        .filter(|(_, state)| is_stopped(state))
        .count()
        > 1;
    let found = members.iter().rfind(|(_, state)| match state {
        Ok(it) => {
            let is_newer = it.has_synchronised || gap == MissingLog::Lost && !it.is_master();
            is_newer
                && (it.has_keys || it.is_loading)
                && !masters().any(|(master, _)| it.follows(master))
        }
        Err(_) => {
            masters().next().is_none()
                && (!is_stopped(state) || gap == MissingLog::Lost && has_stopped_replica)
        }
    });
    found.map(|(address, _)| *address)
}

/// Returns `None` for a replica, and for a master that has its append-only file.
fn missing_log(dir: &Path, command: &[OsString]) -> Option<MissingLog> {
    let line = Vec::from_iter(command.iter().map(|word| word.to_string_lossy())).join(" ");
    let named = line
        .split(' ')
        .map(PathBuf::from)
        .filter(|it| it.extension().is_some_and(|it| it == "conf"));
    let generated = read_previous(&dir.join("redis.conf"));
    let is_merged = generated.contains(MERGED_MARKER);
    let files = named
        .filter(|_| !is_merged)
        .map(|file| read_previous(&file))
        .chain([generated]);
    let files = Vec::from_iter(files);
    // A founder that starts late has no file yet.
    let is_configured = files.iter().any(|it| !it.is_empty());
    let text = Vec::from_iter(files.into_iter().chain([line.replace(" --", "\n")]))
        .join("\n")
        .to_lowercase();
    let last = |key: &str| {
        let mut directives = text
            .lines()
            .filter_map(|line| line.trim().split_once(char::is_whitespace));
        directives
            .rfind(|(name, _)| *name == key)
            .map(|(_, value)| value.trim().trim_matches(['"', '\'']))
    };
    let (dir, name) = (
        glob::Pattern::escape(&dir.to_string_lossy()),
        last("appendfilename").unwrap_or("appendonly.aof"),
    );
    // Redis 6.2 has one file. Later versions have a directory with a manifest.
    let has_log = [name, "[!.]*/*.manifest", "[!.]*/*/*.manifest"]
        .iter()
        .any(|it| !glob_files(&format!("{dir}/{it}")).is_empty());
    let gap = if last("appendonly") == Some("yes") {
        (!has_log).then_some(MissingLog::Lost)
    } else {
        Some(MissingLog::Disabled)
    };
    gap.filter(|_| is_configured && last("replicaof").or(last("slaveof")).is_none())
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
