//! Moves the data of a removed or rolled-back server aside while `exec` waits, once the agent allows it.

use std::{
    collections::BTreeSet,
    ffi::OsString,
    io,
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use chronik_core::escape::shown;
use serde_json::Value;

use super::server_config::ServerConfigArgs;
use crate::{
    api::{self, old_data::OldDataVerdict},
    cli::{client::Client, error::CliError, output::wait_progress::WaitProgress},
    servers::launch::{
        data_archive,
        data_dir::{self, DataDir, DataDirInspection},
        error::ExecError,
    },
};

/// The delay before the first check and between checks. It gives the agent time to record a requested removal, and
/// matches the interval at which the other agents poll their servers.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The reason codes with which a server waits on old data.
const REASONS: [&str; 2] = ["removed_voter", "server_state_old"];

/// The server's command and the flags that configure it.
#[derive(Debug, Clone, Copy)]
pub(super) struct ServerArgs<'a> {
    pub(super) command: &'a [OsString],
    pub(super) configuration: &'a ServerConfigArgs,
}

/// The state of the checks during one wait.
#[derive(Debug, Default)]
pub(super) struct OldDataMover {
    /// The time into the wait at which the next check is due; `None` before the first.
    due: Option<Duration>,
    /// The last printed reason why the data stays.
    printed: String,
}

/// Returns true if `decision` keeps the server from starting because its data is old.
pub(super) fn is_old(decision: &Value) -> bool {
    REASONS.contains(&decision["reasons"][0]["code"].as_str().unwrap_or_default())
}

impl OldDataMover {
    /// Moves the data aside if the agent allows it. `found` is `None` for unreadable data. Returns true if it moved.
    pub(super) async fn try_move(
        &mut self,
        client: &Client,
        (dir, data, found): (&Path, &DataDir, Option<&DataDirInspection>),
        args: ServerArgs<'_>,
        waiting: &mut WaitProgress<'_, '_>,
    ) -> Result<bool, CliError> {
        if waiting.elapsed() < *self.due.get_or_insert(waiting.elapsed() + CHECK_INTERVAL) {
            return Ok(false);
        }
        let limit = waiting.remaining().unwrap_or(Duration::MAX);
        let response = waiting.report_during(tokio::time::timeout(limit, ask_agent(client))).await;
        self.due = Some(waiting.elapsed() + CHECK_INTERVAL);
        let Ok(Some((info, verdict))) = response else { return Ok(false) };
        // Another volume may have been mounted while the agent was checking.
        let is_other_server = found.is_some_and(|found| verdict.server_id.as_ref() != Some(&found.server_id));
        if is_other_server || data.inspect().ok().as_ref() != found {
            return Ok(false);
        }
        let moved = if verdict.may_move {
            move_aside(dir, data, &info, args)
        } else {
            Err(io::Error::other(&*verdict.message))
        };
        let (message, is_moved) = match moved {
            Ok(copies) => (format!("moved the old data to {copies}, because {}", verdict.message), true),
            Err(why) => (format!("the old data stays in {}, because {why}", dir.display()), false),
        };
        if message != self.printed {
            // Keep going even if standard error is closed.
            writeln!(waiting.output.err, "{}", shown(&message)).ok();
            self.printed = message;
        }
        Ok(is_moved)
    }
}

/// Completes a move that was interrupted, so that no server starts on a part of its data.
/// Returns true if there was one.
pub(super) fn finish_move(dir: &Path, waiting: &mut WaitProgress<'_, '_>) -> Result<bool, CliError> {
    let what = "cannot finish moving the old data aside in";
    let was_interrupted = data_archive::finish_move(dir).map_err(|error| ExecError::File {
        what,
        path: dir.to_owned(),
        error,
    })?;
    if was_interrupted {
        writeln!(waiting.output.err, "finished moving the old data aside in {}", dir.display()).ok();
    }
    Ok(was_interrupted)
}

/// Returns `None` if the agent does not respond, or is an earlier version that has no such check.
async fn ask_agent(client: &Client) -> Option<(api::Info, OldDataVerdict)> {
    let info = client.get_json("/v1/info").await.ok()?;
    Some((info, client.get_json("/v1/server/old-data").await.ok()?))
}

/// Checks that nothing on this host would prevent a move. It lists every file, so a normal start does without it.
pub(super) fn check_movable(
    dir: &Path,
    data: &DataDir,
    info: &api::Info,
    args: ServerArgs<'_>,
) -> io::Result<()> {
    data.entries(&args.configuration.generated_files(dir))?.check(&needed_paths(info, args), now())
}

pub(super) fn now() -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(data_dir::unix_ms())
}

/// Moves the data, and returns the list of the directories that now hold it.
fn move_aside(dir: &Path, data: &DataDir, info: &api::Info, args: ServerArgs<'_>) -> io::Result<String> {
    let entries = data.entries(&args.configuration.generated_files(dir))?;
    let copies = entries.move_aside(&needed_paths(info, args), now())?;
    Ok(list_copies(&copies))
}

pub(super) fn list_copies(copies: &BTreeSet<PathBuf>) -> String {
    copies.iter().map(|copy| copy.display().to_string()).collect::<Vec<_>>().join(" and ")
}

/// Returns the agent's own files and the files named in the server's command, none of which may be moved.
pub(super) fn needed_paths(info: &api::Info, args: ServerArgs<'_>) -> Vec<PathBuf> {
    let config = &info.config;
    let agent = [
        &config.encrypt_key_file,
        &config.http_token_file,
        &config.server_secret_file,
        &config.server_ca_file,
        &config.server_cert_file,
        &config.server_key_file,
    ];
    let words = args.command.iter().filter_map(|word| word.to_str()?.rsplit('=').next());
    let values = args.configuration.set().iter().map(|(_, value)| value.as_str());
    let named = words.chain(values).map(PathBuf::from).filter(|path| path.is_absolute() && path.is_file());
    agent.into_iter().flatten().chain([&config.state_dir]).map(PathBuf::from).chain(named).collect()
}
