//! Defines the status as readers share it, with a record of what it was assessed from.

use std::{sync::Arc, time::Instant};

use chronik_rules::{
    launch::Obstacle,
    status::{Problem, Status},
};

use super::hosts_endpoint::history::HostHistory;
use crate::{
    api::status::ClusterStatus, operator::backup::state::BackupChanges, snapshot::Snapshot,
};

#[derive(Debug)]
pub(crate) struct AssessedStatus {
    pub(crate) snapshot: Arc<Snapshot>,
    pub(crate) report: StatusReport,
    pub(super) history: Arc<HostHistory>,
    /// Differs between any two assessments.
    pub(crate) revision: u64,
    /// The revision since which the hosts have been described alike.
    pub(super) hosts_revision: u64,
}

/// The result of one assessment.
#[derive(Debug)]
pub(crate) struct StatusReport {
    pub(super) basis: Basis,
    /// The status as the rules describe it, with the state of each host.
    pub(crate) status: Status,
    /// The response to `GET /v1/status`.
    pub(crate) response: ClusterStatus,
}

/// Identifies what a status has read outside its snapshot. It is taken first, so a concurrent change outdates it.
#[derive(Debug)]
pub(super) struct Basis {
    pub(super) change_count: u64,
    pub(super) backup: Option<BackupChanges>,
    pub(super) timed: TimedFacts,
}

/// The facts that can change with the clock alone.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct TimedFacts {
    pub(super) obstacle: Option<Obstacle>,
    pub(super) is_launching: bool,
    pub(super) leave_obstacle: Option<String>,
    pub(super) maintenance_end: Option<Instant>,
    pub(super) defrag_notes: Vec<Problem>,
}

impl AssessedStatus {
    /// Returns true if `GET /v1/hosts` has the same response for both.
    pub(super) fn has_same_hosts(&self, other: &Self) -> bool {
        self.snapshot.membership.index == other.snapshot.membership.index
            && self.snapshot.roster == other.snapshot.roster
            && Arc::ptr_eq(&self.history, &other.history)
            && self.report.status.hosts == other.report.status.hosts
    }
}
