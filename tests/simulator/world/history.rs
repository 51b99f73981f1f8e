//! Records the membership changes and events that hosts publish during a simulation.

use std::time::Duration;

use chronik_core::{gossip::Event, membership::MemberStatus};

use super::HostIndex;

/// One change of a member's status in the list of one host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ObservedStatusChange {
    /// Time since the start of the simulation.
    pub(crate) at: Duration,
    /// The host whose member list changed.
    pub(crate) observer: HostIndex,
    /// The member whose status changed.
    pub(crate) subject: HostIndex,
    /// The member's new status.
    pub(crate) status: MemberStatus,
}

#[derive(Default)]
pub(crate) struct MembershipHistory {
    pub(crate) changes: Vec<ObservedStatusChange>,
    /// Records only changes to `Failed`, because 10,000 nodes that join make 100 million changes to `Alive`.
    pub(crate) only_failures: bool,
    /// If set, no status change is recorded, so that a benchmark measures only the agents.
    pub(crate) is_paused: bool,
    /// Events that each host's core emitted for its I/O layer.
    pub(crate) events: Vec<(HostIndex, Event)>,
    /// Counter that increases whenever anything changes that a `Simulation::run_until` condition can depend on.
    pub(super) version: u64,
}

impl MembershipHistory {
    /// True if changes to this status are kept.
    pub(super) fn keeps(&self, status: MemberStatus) -> bool {
        !self.only_failures || status == MemberStatus::Failed
    }

    pub(super) fn add_change(&mut self, change: ObservedStatusChange) {
        if self.keeps(change.status) {
            self.changes.push(change);
        }
    }

    pub(super) fn add_event(&mut self, node: HostIndex, event: Event) {
        self.events.push((node, event));
        self.version += 1;
    }

    /// Returns the changes to `Failed`.
    pub(crate) fn failures(&self) -> impl Iterator<Item = &ObservedStatusChange> {
        self.changes
            .iter()
            .filter(|change| change.status == MemberStatus::Failed)
    }
}
