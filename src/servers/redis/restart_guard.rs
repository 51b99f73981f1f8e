//! Delays the restart of a master that has no append-only file until Sentinel has replaced it.
//!
//! It would start empty or from an old snapshot, and its replicas would discard their data to match.

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
};

use futures_util::future::join_all;

use super::{client::RedisClient, merge_user_config::MERGED_MARKER, replies::Info, roster::SERVER};
use crate::{
    node::Endpoints,
    servers::{
        driver::Fault,
        launch::config_file::{glob_files, read_previous},
    },
};

/// Returns the reason why the server that `command` starts on the data in `dir` must wait.
pub(super) async fn blocker(
    client: &RedisClient,
    dir: &Path,
    command: &[OsString],
    voters: &[Endpoints],
) -> Option<String> {
    if voters.len() < 2 || !is_volatile_master(dir, command) {
        return None;
    }
    let addresses: Vec<&str> = voters.iter().filter_map(|it| Some(SERVER.of(it)?.1)).collect();
    let states = join_all(addresses.iter().map(|it| async { client.for_address(it)?.info().await })).await;
    let members = || addresses.iter().zip(&states);
    let masters = || members().filter(|(_, state)| state.as_ref().is_ok_and(Info::is_master));
    let (replica, _) = members().find(|(_, state)| match state.as_ref().map_err(|error| &error.fault) {
        // A replica that has itself restarted has only a snapshot too.
        Ok(it) => it.has_synchronised && it.has_keys && !masters().any(|(master, _)| it.follows(master)),
        Err(Fault::Unreachable(cause)) if cause.contains("refused") => false,
        Err(_) => masters().next().is_none(),
    })?;
    Some(format!(
        "this master has no append-only file, and would erase any newer data on {replica}; it starts once Sentinel has \
         promoted a replica, so keep a majority of the Sentinels running"
    ))
}

fn is_volatile_master(dir: &Path, command: &[OsString]) -> bool {
    let line = Vec::from_iter(command.iter().map(|word| word.to_string_lossy())).join(" ");
    let named = line.split(' ').map(PathBuf::from).filter(|it| it.extension().is_some_and(|it| it == "conf"));
    let generated = read_previous(&dir.join("redis.conf"));
    let is_merged = generated.contains(MERGED_MARKER);
    let files = named.filter(|_| !is_merged).map(|file| read_previous(&file)).chain([generated]);
    let files = Vec::from_iter(files);
    // A founder that starts late has no file yet.
    let is_configured = files.iter().any(|it| !it.is_empty());
    let text = Vec::from_iter(files.into_iter().chain([line.replace(" --", "\n")])).join("\n").to_lowercase();
    let last = |key: &str| {
        let mut directives = text.lines().filter_map(|line| line.trim().split_once(char::is_whitespace));
        directives.rfind(|(name, _)| *name == key).map(|(_, value)| value.trim().trim_matches(['"', '\'']))
    };
    let (dir, name) =
        (glob::Pattern::escape(&dir.to_string_lossy()), last("appendfilename").unwrap_or("appendonly.aof"));
    // Redis 6.2 has one file. Later versions have a directory with a manifest.
    let has_log = [name, "[!.]*/*.manifest", "[!.]*/*/*.manifest"]
        .iter()
        .any(|it| !glob_files(&format!("{dir}/{it}")).is_empty());
    is_configured
        && last("replicaof").or(last("slaveof")).is_none()
        && !(has_log && last("appendonly") == Some("yes"))
}
