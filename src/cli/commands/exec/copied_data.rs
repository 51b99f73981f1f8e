//! Carries out `clone detach` and `clone rejoin` on the server's data, which the agent itself may be unable to reach.

use std::{io, time::Duration};

use chronik_core::escape::shown;

use super::old_data::{self, ServerArgs};
use crate::{
    api,
    cli::{client::Client, error::CliError, output::wait_progress::WaitProgress},
    servers::{ServerDataDirs, ServerFlag, launch::data_dir::DataDir},
    storage::location::request::CloneTask,
};

/// The pause after a failure. An attempt may copy the whole database.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Does the next part of `task`. Returns false if nothing was left to do.
pub(super) async fn advance(
    client: &Client,
    task: &CloneTask,
    (dirs, data, info): (&ServerDataDirs, &DataDir, &api::Info),
    args: ServerArgs<'_>,
    waiting: &mut WaitProgress<'_, '_>,
) -> Result<bool, CliError> {
    let found = data.inspect()?;
    let server = info.config.server.as_ref().and_then(|server| server.parse::<ServerFlag>().ok());
    let detach = server.and_then(|server| server.kind().properties().detach);
    let move_aside = || {
        let mut entries = data.entries(&args.configuration.generated_files(&dirs.dir))?;
        let mut needed = old_data::needed_paths(info, args);
        // A companion process, such as Sentinel, keeps the original's identity in its configuration.
        entries.include_configuration(&mut needed);
        let copies = entries.move_aside(&needed, old_data::now())?;
        Ok(format!("moved the copied data to {}", old_data::list_copies(&copies)))
    };
    let result = match (&task.detach, detach) {
        (None, _) if found.has_state => move_aside(),
        (Some(_), Some(detach)) if !found.has_state => {
            (detach.install)(dirs).map(|()| "installed the data of the new cluster".to_owned())
        }
        (Some(copied), Some(detach)) if *copied == found.server_id => {
            let node: api::LocalAgentInfo = waiting.retry(async || client.get_json("/v1/self").await).await?;
            let (place, command) = (dirs.clone(), args.command.to_vec());
            let movable = old_data::check_movable(&dirs.dir, data, info, args);
            let prepare = move || movable.and_then(|()| (detach.prepare)(&place, &node.endpoints, &command));
            let prepared = waiting.report_during(tokio::task::spawn_blocking(prepare)).await;
            prepared.unwrap_or_else(|error| Err(io::Error::from(error))).and_then(|()| move_aside())
        }
        _ => return Ok(false),
    };
    match result {
        // Keep going even if standard error is closed.
        Ok(message) => _ = writeln!(waiting.output.err, "{}", shown(&message)),
        Err(why) => {
            waiting.set_reason(format!("cannot replace the copied data in {}: {why}", dirs.dir.display()));
            waiting.report_during(tokio::time::sleep(RETRY_INTERVAL)).await;
        }
    }
    Ok(true)
}
