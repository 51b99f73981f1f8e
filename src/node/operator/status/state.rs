//! Holds the latest status, and its inputs from the configuration and the file system.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use chronik_core::{node::NodeId, roster::Roster, seats::RenewalRefused, trust};
use chronik_rules::status::Problem;
use tokio::sync::watch;

use super::{
    assessed::{AssessedStatus, StatusReport},
    hosts_endpoint::history::HostHistory,
};
use crate::{
    operator::published::{Changes, Published},
    snapshot::Snapshot,
    storage::disk_space::VolumeSpace,
};

#[derive(Debug)]
pub(crate) struct StatusInputs {
    pub(super) state: Published<StatusState>,
    assessed: watch::Sender<Option<Arc<AssessedStatus>>>,
    assessments: AtomicU64,
    changes: Changes,
}

impl StatusInputs {
    pub(crate) fn new(changes: &Changes) -> Self {
        Self {
            state: Published::new(changes),
            assessed: watch::Sender::default(),
            assessments: AtomicU64::new(0),
            changes: changes.clone(),
        }
    }

    pub(crate) fn get(&self) -> Arc<StatusState> {
        self.state.get()
    }

    /// Returns the change index of the status.
    pub(crate) fn index(&self) -> u64 {
        index_of(self.last_assessed().as_ref())
    }

    /// Returns the latest assessment, which may be outdated.
    pub(super) fn last_assessed(&self) -> Option<Arc<AssessedStatus>> {
        self.assessed.borrow().clone()
    }

    /// Stores the event loop's assessment, and ends the long polls if it has a new index.
    pub(super) fn publish(
        &self,
        snapshot: Arc<Snapshot>,
        report: StatusReport,
        history: Arc<HostHistory>,
    ) {
        let last = self.last_assessed();
        let has_new_index = report.response.index != index_of(last.as_ref());
        let next = self.revise(snapshot, report, history, last.as_ref());
        self.assessed.send_replace(Some(next));

        // The count stays, because the status is no input of itself.
        self.changes.send_if_modified(|_count| has_new_index);
    }

    /// Stores a reader's assessment in place of `last`, unless that has been replaced meanwhile. Only the event loop
    /// advances the index and the history.
    pub(super) fn share(
        &self,
        snapshot: Arc<Snapshot>,
        mut report: StatusReport,
        last: Option<&Arc<AssessedStatus>>,
    ) -> Arc<AssessedStatus> {
        report.response.index = index_of(last);
        let history = last.map(|last| last.history.clone()).unwrap_or_default();
        let next = self.revise(snapshot, report, history, last);

        self.assessed.send_modify(|stored| {
            if stored.as_ref().map(Arc::as_ptr) == last.map(Arc::as_ptr) {
                *stored = Some(next.clone());
            }
        });
        next
    }

    /// Numbers the assessment that follows `last`.
    fn revise(
        &self,
        snapshot: Arc<Snapshot>,
        report: StatusReport,
        history: Arc<HostHistory>,
        last: Option<&Arc<AssessedStatus>>,
    ) -> Arc<AssessedStatus> {
        let revision = self.assessments.fetch_add(1, Ordering::Relaxed) + 1;
        let mut next = AssessedStatus {
            snapshot,
            report,
            history,
            revision,
            hosts_revision: revision,
        };

        if let Some(last) = last
            && last.has_same_hosts(&next)
        {
            next.hosts_revision = last.hosts_revision;
        }
        Arc::new(next)
    }

    pub(crate) fn set_renewal_refusal(&self, refusal: Option<RenewalRefused>) {
        if self.get().renewal_refusal != refusal {
            self.state.update(|state| state.renewal_refusal = refusal);
        }
    }

    pub(crate) fn set_roster(&self, report: &Roster) {
        if self.get().roster != *report {
            self.state.update(|state| state.roster = report.clone());
        }
    }

    pub(crate) fn set_handler_failing(&self, id: &str, shown: Option<String>) {
        if self.get().failing_handlers.get(id) == shown.as_ref() {
            return;
        }
        self.state.update(|state| {
            match shown {
                Some(shown) => state.failing_handlers.insert(id.to_owned(), shown),
                None => state.failing_handlers.remove(id),
            };
        });
    }

    pub(crate) fn set_unreached(&self, is_unreached: bool) {
        if self.get().is_unreached != is_unreached {
            self.state.update(|state| state.is_unreached = is_unreached);
        }
    }

    pub(crate) fn set_trust(&self, findings: trust::Findings) {
        if self.get().trust != findings {
            self.state.update(|state| state.trust = findings);
        }
    }

    pub(crate) fn set_unreachable(&self, mut members: Vec<NodeId>) {
        members.sort_unstable();
        if self.get().unreachable != members {
            self.state.update(|state| state.unreachable = members);
        }
    }
}

fn index_of(assessed: Option<&Arc<AssessedStatus>>) -> u64 {
    assessed.map_or(0, |assessed| assessed.report.response.index)
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct StatusState {
    pub(crate) is_repair_off: bool,
    /// Published just before each snapshot.
    pub(crate) roster: Roster,
    /// Why `voters renew` would be refused.
    pub(crate) renewal_refusal: Option<RenewalRefused>,
    /// True if no provider lists this agent's address, and no peer on another host has reached it there.
    pub(crate) is_unreached: bool,
    pub(crate) statefulset: Option<String>,
    pub(crate) notes: Vec<Problem>,
    /// The handlers whose last run has failed, by id, each without its arguments.
    pub(crate) failing_handlers: BTreeMap<String, String>,
    /// The members whose messages arrive, but that nothing reaches at their advertised address.
    pub(crate) unreachable: Vec<NodeId>,
    pub(crate) trust: trust::Findings,
    /// The volumes of the data and the state, as of the last check.
    pub(crate) volumes: Vec<VolumeSpace>,
}
