//! Holds the change index of the status, and its inputs from the configuration and the file system.

use std::{collections::BTreeMap, sync::Arc};

use chronik_core::{node::NodeId, roster::Roster, succession::RenewalRefused};
use chronik_rules::status::Problem;

use super::hosts_endpoint::history::HostHistory;
use crate::{
    operator::published::{Changes, Published},
    storage::disk_space::VolumeSpace,
};

#[derive(Debug)]
pub(crate) struct StatusInputs {
    pub(super) state: Published<StatusState>,
}

impl StatusInputs {
    pub(crate) fn new(changes: &Changes) -> Self {
        Self {
            state: Published::new(changes),
        }
    }

    pub(crate) fn get(&self) -> Arc<StatusState> {
        self.state.get()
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

    pub(crate) fn set_unreachable(&self, members: Vec<NodeId>) {
        if self.get().unreachable != members {
            self.state.update(|state| state.unreachable = members);
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct StatusState {
    pub(crate) index: u64,
    /// Published just after each snapshot that changes it.
    pub(super) hosts: Arc<HostHistory>,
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
    /// The volumes of the data and the state, as of the last check.
    pub(crate) volumes: Vec<VolumeSpace>,
}
