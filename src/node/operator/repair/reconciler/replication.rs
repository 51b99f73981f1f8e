//! Tracks where the server's data is, and has the driver restore missing replicas.

use std::time::{Duration, Instant};

use chronik_rules::admission::Placement;
use chronik_servers::{Driver, ServerMember, ServerPollResult, ServerRequestError};

/// Interval between checks while replication is complete and the members are unchanged. A check may list every stream
/// or queue.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);

/// The result of the latest replication check.
#[derive(Debug, Default)]
pub(super) struct ReplicationMonitor {
    /// The time of the latest replication check, and the members at that time.
    checked: Option<(Instant, Vec<ServerMember>)>,
    placement: Placement,
    restore_error: Option<String>,
}

impl ReplicationMonitor {
    /// Returns where the data is. The last result is reused if it is recent, was made for the same members and found
    /// the replication complete, unless `must_be_fresh` is set or the driver considers it stale. A failed check gives
    /// an unknown placement.
    pub(super) async fn check(
        &mut self,
        driver: &dyn Driver,
        response: &ServerPollResult,
        must_be_fresh: bool,
        now: Instant,
    ) -> &Placement {
        let is_recent = self
            .checked
            .as_ref()
            .is_some_and(|(at, members)| now < *at + IDLE_INTERVAL && *members == response.members);
        let is_complete = self.placement.pending.is_none();
        if !must_be_fresh && is_recent && is_complete && !driver.is_placement_stale() {
            return &self.placement;
        }

        self.placement = driver.placement(response).await.unwrap_or_else(|error| {
            let members = response
                .members
                .iter()
                .map(|listed| listed.member.clone())
                .collect();
            Placement::unknown(members, format!("cannot check the replicas: {error}"))
        });
        self.checked = Some((now, response.members.clone()));
        self.restore_error = None;
        &self.placement
    }

    /// Asks the driver to restore replicas if any are pending. Only the agent that makes the changes calls this.
    pub(super) async fn restore(
        &mut self,
        driver: &dyn Driver,
        response: &ServerPollResult,
    ) -> Result<(), ServerRequestError> {
        if self.placement.pending.is_none() {
            return Ok(());
        }

        let result = driver.restore_replicas(response).await;
        let error = result.as_ref().err();
        self.restore_error = error.map(|error| format!("cannot restore the replicas: {error}"));
        result
    }

    /// Returns the error of the latest attempt to restore replicas.
    pub(super) fn problem(&self) -> Option<String> {
        self.restore_error.clone()
    }
}
