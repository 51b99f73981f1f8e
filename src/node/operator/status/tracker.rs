//! Follows the status from one snapshot to the next.

use std::sync::Arc;

use chronik_rules::status::{Condition, Status};

use super::{hosts_endpoint::history::HostHistory, report::Sources, state::StatusInputs};
use crate::api::{Time, status::ClusterStatus};

#[derive(Default)]
pub(crate) struct StatusTracker {
    last: Option<ClusterStatus>,
    hosts: Arc<HostHistory>,
    /// True if the last status differs from the one before.
    pub(crate) has_changed: bool,
    /// The value of the tag that tells the others of this host's part in the status.
    pub(crate) condition: Option<String>,
}

impl StatusTracker {
    pub(crate) fn assess(&mut self, sources: Sources<'_>) -> Status {
        let status = sources.assess();
        let shown = Some(comparable(sources.describe(&status)));
        self.has_changed = shown != self.last;
        self.last = shown;
        self.condition = status.condition.as_ref().map(Condition::encode);
        if let Some(hosts) = self.hosts.next(&status, sources.snapshot, sources.view) {
            self.hosts = Arc::new(hosts);
        }
        status
    }

    /// Publishes the history of the hosts, and ends the long polls if the status has changed.
    pub(crate) fn publish(&self, inputs: &StatusInputs, index_base: u64) {
        if !Arc::ptr_eq(&inputs.get().hosts, &self.hosts) {
            inputs
                .state
                .update(|state| state.hosts = self.hosts.clone());
        }
        if self.has_changed {
            inputs
                .state
                .update(|state| state.index = state.index.max(index_base).wrapping_add(1));
        }
    }
}

/// Clears the index, and the due time of a repair, which varies by milliseconds from one verdict to the next.
fn comparable(mut status: ClusterStatus) -> ClusterStatus {
    for problem in &mut status.problems {
        if let Some(next) = &mut problem.next_action {
            next.due = Time(jiff::Timestamp::UNIX_EPOCH);
        }
    }
    ClusterStatus { index: 0, ..status }
}
