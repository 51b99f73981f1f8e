//! Follows the status from one snapshot to the next.

use chronik_rules::status::{Condition, Status};

use super::{report::Sources, state::StatusInputs};
use crate::api::{Time, status::ClusterStatus};

#[derive(Default)]
pub(crate) struct StatusTracker {
    last: Option<ClusterStatus>,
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
        status
    }

    /// Ends the long polls if the status has changed.
    pub(crate) fn publish(&self, inputs: &StatusInputs, index_base: u64) {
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
