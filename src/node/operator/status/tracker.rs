//! Follows the status from one snapshot to the next.

use std::{sync::Arc, time::Instant};

use chronik_core::view::View;
use chronik_rules::status::Condition;

use super::{
    assessed::StatusReport, hosts_endpoint::history::HostHistory, report, state::StatusInputs,
};
use crate::{
    api::{Time, status::ClusterStatus},
    operator::state::OperatorState,
    snapshot::Snapshot,
};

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
    /// Assesses `snapshot` before it has its `view` and is published.
    pub(crate) fn assess(
        &mut self,
        state: &OperatorState,
        snapshot: &Snapshot,
        view: &View,
        now: Instant,
    ) -> StatusReport {
        let report = report::assess_with_view(state, snapshot, view, now);
        let shown = Some(comparable(report.response.clone()));
        self.has_changed = shown != self.last;
        self.last = shown;

        self.condition = report.status.condition.as_ref().map(Condition::encode);
        if let Some(hosts) = self.hosts.next(&report.status, snapshot, view) {
            self.hosts = Arc::new(hosts);
        }
        report
    }

    /// Publishes the result of the last `assess`, with a new index if the status has changed.
    pub(crate) fn publish(
        &self,
        inputs: &StatusInputs,
        snapshot: &Arc<Snapshot>,
        mut report: StatusReport,
    ) {
        if self.has_changed {
            let index = inputs.index().max(snapshot.about.index_base());
            report.response.index = index.wrapping_add(1);
        }
        inputs.publish(snapshot.clone(), report, self.hosts.clone());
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
