//! Carries out `clone detach` and `clone rejoin` on the server's data, which the agent itself may be unable to reach.

use std::{io, time::Duration};

use chronik_core::launch::{Obstacle, ObstacleKind};

use super::{
    local_server::{LocalServer, now},
    old_data,
};
use crate::{
    api,
    cli::{client::Client, error::CliError, output::wait_progress::WaitProgress},
    servers::launch::data_dir::DataDirInspection,
    storage::location::request::CloneTask,
};

/// The pause after a failure. An attempt may copy the whole database.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Does the next part of `task`. Returns `None` if nothing was left to do.
pub(super) async fn advance(
    client: &Client,
    task: &CloneTask,
    server: &LocalServer,
    found: &DataDirInspection,
    waiting: &mut WaitProgress<'_, '_>,
) -> Result<Option<Result<(), Obstacle>>, CliError> {
    let dirs = &server.dirs;
    let detach = server
        .flag()
        .and_then(|server| server.kind().properties().detach);
    let move_aside = || {
        let mut entries = server.entries()?;
        let mut needed = server.needed_paths(&server.info);
        // A companion process, such as Sentinel, keeps the original's identity in its configuration.
        entries.include_configuration(&mut needed);
        let copies = entries.move_aside(&needed, now())?;
        Ok(format!(
            "moved the copied data to {}",
            old_data::list_copies(&copies)
        ))
    };
    let result = match (&task.detach, detach) {
        (None, _) if found.has_state => move_aside(),
        (Some(_), Some(detach)) if !found.has_state => {
            (detach.install)(dirs).map(|()| "installed the data of the new cluster".to_owned())
        }
        (Some(copied), Some(detach)) if *copied == found.server_id => {
            let node: api::LocalAgentInfo = waiting
                .retry(async || client.get_json("/v1/self").await)
                .await?;
            let (place, command) = (dirs.clone(), server.command.clone());
            let movable = server.check_movable();
            let prepare =
                move || movable.and_then(|()| (detach.prepare)(&place, &node.endpoints, &command));
            let prepared = waiting
                .report_during(tokio::task::spawn_blocking(prepare))
                .await;
            prepared
                .unwrap_or_else(|error| Err(io::Error::from(error)))
                .and_then(|()| move_aside())
        }
        _ => return Ok(None),
    };
    let result = result.map(|message| waiting.note(&message)).map_err(|why| {
        ObstacleKind::Refused.because(format!(
            "cannot replace the copied data in {}: {why}",
            dirs.dir.display()
        ))
    });
    if let Err(obstacle) = &result {
        waiting.set_reason(&obstacle.detail);
        waiting
            .report_during(tokio::time::sleep(RETRY_INTERVAL))
            .await;
    }
    Ok(Some(result))
}
