//! Says whether the local server may start, and as what. Every reason to start or to wait is in this folder.
//!
//! [`Start::decide`] is a pure function of the bootstrap's state and the roster, and nothing is written back to the roster.
//!
//! - `decision_table` chooses the decision. It draws on `conflicts`, `local_data` and `reused_endpoint` for the reasons to
//!   wait, and on `group` for the answer. `replaced_founders` adapts it to the present voters.
//! - `holds` and `rollback` delay a start that is otherwise allowed. `warnings` do not.
//! - `requests` records the server's reports, and the answers that it is given.

mod conflicts;
mod decision_table;
#[cfg(test)]
pub(crate) mod fixture;
mod group;
mod holds;
mod local_data;
mod replaced_founders;
mod requests;
mod reused_endpoint;
mod rollback;
mod warnings;

pub(crate) use self::requests::StartGate;
use crate::{
    bootstrap::{
        ActiveClusters, Bootstrap, BootstrapRecord, Decision, DecisionInputs, Reason, Successors,
    },
    roster::Roster,
};

/// What the local server may do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Start {
    pub(crate) decision: Decision,
    /// Warnings that need attention, but do not keep the server from acting on the decision.
    pub(crate) warnings: Vec<Reason>,
}

/// Everything that the decision table reads.
struct Facts<'a> {
    saved: &'a BootstrapRecord,
    inputs: &'a DecisionInputs,
    active: &'a ActiveClusters<'a>,
    /// The present voters of this node's cluster, if they are not its initial members.
    successors: Option<&'a Successors>,
    /// True if a launcher starts the local server only on an answer about its seat.
    follows_seats: bool,
}

impl Start {
    pub(crate) fn decide(bootstrap: &Bootstrap, roster: &Roster) -> Self {
        let cluster = bootstrap.cluster();
        let facts = Facts {
            saved: bootstrap.record(),
            inputs: bootstrap.inputs(),
            active: &bootstrap.record().active_clusters(),
            successors: cluster.and_then(|it| Successors::of(roster.successors.as_ref(), it.id)),
            follows_seats: roster.follows_seats,
        };

        // If the record shows no cluster although the ballot gives no reason to wait, the cluster is not saved yet.
        let waiting = match bootstrap.wait_reasons() {
            [] => &[holds::unsaved_reason(bootstrap)],
            reasons => reasons,
        };
        let mut decision = facts.decision(cluster, waiting);
        if let Some(reasons) = holds::reasons(bootstrap, facts.successors, &decision) {
            decision = Decision::Wait { reasons };
        }

        let mut warnings = match decision.group() {
            Some(_) => facts.warnings(&decision, cluster),
            None => Vec::new(),
        };
        warnings.extend(warnings::about_agents(bootstrap));
        Self { decision, warnings }
    }
}
