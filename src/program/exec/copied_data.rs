//! Carries out `clone detach` and `clone rejoin` on the server's data, which the agent itself may be unable to reach.

use std::{io, time::Duration};

use chronik_node::{api, storage::location::request::CloneTask};
use chronik_rules::launch::ObstacleKind;
use chronik_servers::launch::data_dir::DataDirInspection;

use super::{
    local_server::{LocalServer, now},
    old_data,
    recovery::TaskOutcome,
};
use crate::cli::{client::Client, error::CliError, output::wait_progress::WaitProgress};

/// The pause after a failure. An attempt may copy the whole database.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Does the next part of `task`, if any is left, on data that was copied from another host. A rejoin discards the copy
/// by moving it aside, and a detach turns it into a separate cluster. A failure returns `Blocked` after a pause.
///
/// `task.detach` is `None` for a rejoin. For a detach, it is the server id in the copied data.
pub(super) async fn advance(
    client: &Client,
    task: &CloneTask,
    server: &LocalServer,
    found: &DataDirInspection,
    waiting: &mut WaitProgress<'_, '_>,
) -> Result<TaskOutcome, CliError> {
    let detach_tool = server
        .flag()
        .and_then(|flag| flag.kind().properties().detach);

    let result = match (&task.detach, detach_tool) {
        // A rejoin only needs the copied data out of the way.
        (None, _) if found.has_state => move_aside(server),
        // The second half of a detach: the copied data is gone, and the new data takes its place.
        (Some(_), Some(tool)) if !found.has_state => (tool.install)(&server.dirs)
            .map(|()| "installed the data of the new cluster".to_owned()),
        // The first half: the new data is written beside the copied data, which then makes way.
        (Some(copied_id), Some(tool)) if *copied_id == found.server_id => {
            let node: api::LocalAgentInfo = waiting
                .retry(async || client.get_json("/v1/self").await)
                .await?;
            let dirs = server.dirs.clone();
            let command = server.command.clone();
            let movable = server.check_movable();
            let preparing = tokio::task::spawn_blocking(move || {
                movable?;
                (tool.prepare)(&dirs, &node.endpoints, &command)
            });

            match waiting.report_during(preparing).await {
                Ok(Ok(())) => move_aside(server),
                Ok(Err(error)) => Err(error),
                Err(join_error) => Err(io::Error::from(join_error)),
            }
        }
        // Nothing is left to do: a rejoin finds no data, the data is no longer the copy, or this kind of server has no
        // tool to detach it.
        _ => return Ok(TaskOutcome::Unchanged),
    };

    match result {
        Ok(message) => {
            waiting.note(&message);
            Ok(TaskOutcome::Changed)
        }
        Err(why) => {
            let obstacle = ObstacleKind::Refused.because(format!(
                "cannot replace the copied data in {}: {why}",
                server.dirs.dir.display()
            ));
            waiting.set_reason(&obstacle.detail);
            waiting
                .report_during(tokio::time::sleep(RETRY_INTERVAL))
                .await;
            Ok(TaskOutcome::Blocked(obstacle))
        }
    }
}

/// Moves the copied data aside, and returns a message that says where it went.
fn move_aside(server: &LocalServer) -> io::Result<String> {
    let mut entries = server.entries()?;
    let mut needed = server.needed_paths(&server.info);
    // A companion process, such as Sentinel, keeps the original's identity in its configuration.
    entries.include_configuration(&mut needed);

    let copies = entries.move_aside(&needed, now())?;
    Ok(format!(
        "moved the copied data to {}",
        old_data::list_copies(&copies)
    ))
}
