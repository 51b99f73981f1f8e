//! Moves the data of a removed or rolled-back server aside while `exec` waits, once the agent allows it.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::Duration,
};

use chronik_node::api::{self, old_data::OldDataVerdict};
use chronik_rules::launch::{Obstacle, ObstacleKind};
use chronik_servers::launch::{data_archive, data_dir::DataDirInspection, error::ExecError};

use super::{
    local_server::{LocalServer, now},
    unsupervised_run,
};
use crate::cli::{client::Client, error::CliError, output::wait_progress::WaitProgress};

/// The delay before the first check and between checks. It gives the agent time to record a requested removal, and
/// matches the interval at which the other agents poll their servers.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The state of the checks during one wait.
#[derive(Debug, Default)]
pub(super) struct OldDataCheck {
    /// The time into the wait at which the next check is due; `None` before the first.
    due: Option<Duration>,
    /// The last reason why the data stays.
    obstacle: Option<Obstacle>,
    /// The agent's settings at the last check. They name files that must not move.
    info: Option<api::Info>,
}

impl OldDataCheck {
    /// Returns the agent's evidence for a move, or the reason why the data stays. `found` is `None` for unreadable data.
    ///
    /// The agent is asked one [`CHECK_INTERVAL`] after the first call, and then at most once per interval. In between,
    /// and if it gives no verdict on this very data, the last reason is repeated.
    pub(super) async fn ask(
        &mut self,
        client: &Client,
        server: &LocalServer,
        found: Option<&DataDirInspection>,
        waiting: &mut WaitProgress<'_, '_>,
    ) -> Result<String, Obstacle> {
        let elapsed = waiting.elapsed();
        let due = *self.due.get_or_insert(waiting.elapsed() + CHECK_INTERVAL);
        if elapsed < due {
            return Err(self.last_obstacle());
        }

        let verdict = self.request_verdict(client, waiting).await;
        self.due = Some(waiting.elapsed() + CHECK_INTERVAL);
        let Some(verdict) = verdict else {
            return Err(self.last_obstacle());
        };

        // Another volume may have been mounted while the agent was checking.
        let is_about_this_data =
            found.is_none_or(|found| verdict.server_id.as_ref() == Some(&found.server_id));
        if !is_about_this_data || server.data.inspect().ok().as_ref() != found {
            return Err(self.last_obstacle());
        }

        if verdict.may_move {
            return match unsupervised_run::check_movable(server, verdict.history) {
                Ok(()) => Ok(verdict.message),
                Err(why) => {
                    Err(self.keep(ObstacleKind::Refused, &why.to_string(), server, waiting))
                }
            };
        }
        let kind = if verdict.needs_operator {
            ObstacleKind::Refused
        } else {
            ObstacleKind::Delayed
        };
        Err(self.keep(kind, &verdict.message, server, waiting))
    }

    /// Returns `None` if the request times out or fails. It
    /// also stores the agent's current settings in `info`.
    async fn request_verdict(
        &mut self,
        client: &Client,
        waiting: &mut WaitProgress<'_, '_>,
    ) -> Option<OldDataVerdict> {
        let request = async {
            self.info = Some(client.get_json("/v1/info").await?);
            client
                .get_json::<OldDataVerdict>("/v1/server/old-data")
                .await
        };
        let limit = waiting.remaining().unwrap_or(Duration::MAX);
        let response = waiting
            .report_during(tokio::time::timeout(limit, request))
            .await;
        response.ok()?.ok()
    }

    fn last_obstacle(&self) -> Obstacle {
        match &self.obstacle {
            Some(obstacle) => obstacle.clone(),
            None => ObstacleKind::Delayed.because(
                "the old data stays until the agent confirms that the cluster can do without it",
            ),
        }
    }

    /// Moves the old data aside, and prints `evidence` as the reason. A failure is returned as an obstacle, which is
    /// only a delay if the error is `WouldBlock`, and a refusal otherwise.
    pub(super) fn move_aside(
        &mut self,
        server: &LocalServer,
        evidence: &str,
        waiting: &mut WaitProgress<'_, '_>,
    ) -> Result<(), Obstacle> {
        let needed = server.needed_paths(self.info.as_ref().unwrap_or(&server.info));
        let moved = server
            .entries()
            .and_then(|entries| entries.move_aside(&needed, now()));

        match moved {
            Ok(copies) => {
                waiting.note(&format!(
                    "moved the old data to {}, because {evidence}",
                    list_copies(&copies)
                ));
                Ok(())
            }
            Err(why) => {
                // `WouldBlock` means that data was moved aside recently, and the back-off after that has not ended.
                let kind = if why.kind() == std::io::ErrorKind::WouldBlock {
                    ObstacleKind::Delayed
                } else {
                    ObstacleKind::Refused
                };
                Err(self.keep(kind, &why.to_string(), server, waiting))
            }
        }
    }

    /// Records why the data stays, and prints that unless it is the same reason as before.
    fn keep(
        &mut self,
        kind: ObstacleKind,
        why: &str,
        server: &LocalServer,
        waiting: &mut WaitProgress<'_, '_>,
    ) -> Obstacle {
        let obstacle = kind.because(format!(
            "the old data stays in {}, because {why}",
            server.dirs.dir.display()
        ));

        if self.obstacle.as_ref() != Some(&obstacle) {
            waiting.note(&obstacle.detail);
        }
        self.obstacle = Some(obstacle.clone());
        obstacle
    }
}

/// Completes a move that was interrupted, so that no server starts on a part of its data.
/// Returns true if there was one.
pub(super) fn finish_move(
    dir: &Path,
    waiting: &mut WaitProgress<'_, '_>,
) -> Result<bool, CliError> {
    let what = "cannot finish moving the old data aside in";
    let was_interrupted = data_archive::finish_move(dir).map_err(|error| ExecError::File {
        what,
        path: dir.to_owned(),
        error,
    })?;

    if was_interrupted {
        writeln!(
            waiting.output.err,
            "finished moving the old data aside in {}",
            dir.display()
        )
        .ok();
    }
    Ok(was_interrupted)
}

pub(super) fn list_copies(copies: &BTreeSet<PathBuf>) -> String {
    copies
        .iter()
        .map(|copy| copy.display().to_string())
        .collect::<Vec<_>>()
        .join(" and ")
}
