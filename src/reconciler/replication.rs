//! Tracks whether the server's data is fully replicated, and has the driver restore missing replicas.

use std::time::{Duration, Instant};

use crate::servers::{Driver, Replication, ServerMember, ServerPollResult};

/// Interval between checks while replication is complete and the members are unchanged. A check may list every stream
/// or queue.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);

/// The result of the latest replication check.
#[derive(Debug, Default)]
pub(super) struct ReplicationMonitor {
    /// The time of the latest replication check, and the members at that time.
    checked: Option<(Instant, Vec<ServerMember>)>,
    pending: Option<String>,
    restore_error: Option<String>,
}

impl ReplicationMonitor {
    /// Forces a new replication check on the next call to [`Self::check`].
    pub(super) fn invalidate(&mut self) {
        self.checked = None;
    }

    /// Describes a replica that is missing or behind, or the error if the check failed. Returns `None` if replication
    /// is complete.
    pub(super) async fn check(
        &mut self,
        driver: &dyn Driver,
        response: &ServerPollResult,
        now: Instant,
    ) -> Option<String> {
        let is_recent = self
            .checked
            .as_ref()
            .is_some_and(|(at, members)| now < *at + IDLE_INTERVAL && *members == response.members);
        if !is_recent || self.pending.is_some() {
            self.pending = match driver.replication(response).await {
                Ok(Replication::Complete) => None,
                Ok(Replication::Pending(detail)) => Some(detail),
                Err(error) => Some(format!("cannot check the replicas: {error}")),
            };
            self.checked = Some((now, response.members.clone()));
            self.restore_error = None;
        }
        self.pending.clone()
    }

    /// Asks the driver to restore replicas if any are pending. Only the leader's agent calls this.
    pub(super) async fn restore(&mut self, driver: &dyn Driver, response: &ServerPollResult) {
        if self.pending.is_some() {
            let error = driver.restore_replicas(response).await.err();
            self.restore_error = error.map(|error| format!("cannot restore the replicas: {error}"));
        }
    }

    /// Returns the error of the latest attempt to restore replicas.
    pub(super) fn problem(&self) -> Option<String> {
        self.restore_error.clone()
    }
}
