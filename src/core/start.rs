//! Says whether the local server may start, and as what. Every reason to start or to wait is in this folder.
//!
//! [`Start::decide`] is a pure function of the bootstrap's state, the roster and the seats. `/v1/bootstrap` and
//! `/v1/peers` render its result, and nothing is written back.
//!
//! - `decision_table` chooses the decision. It draws on `conflicts`, `local_data` and `reused_endpoint` for the reasons to
//!   wait, and on `group` for the answer. `replaced_founders` adapts it to the present voters.
//! - `holds` and `rollback` delay a start that is otherwise allowed. `warnings` do not.
//! - `seat` answers a server that starts from its seat.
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
mod seat;
mod warnings;

use std::time::Instant;

#[cfg(test)]
pub(crate) use self::seat::Verdict;
pub(crate) use self::{requests::StartGate, seat::SeatFacts};
use crate::{
    bootstrap::{
        ActiveClusters, Bootstrap, BootstrapRecord, Decision, DecisionInputs, Reason, Successors,
    },
    roster::Roster,
    seats::{Asker, NoPeers, Peers},
};

/// What the local server may do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Start {
    pub(crate) decision: Decision,
    /// The seat and the peers, for the caller that has asked.
    pub(crate) peers: Result<Peers, NoPeers>,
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
    /// Decides for an agent that has no seats, or has not learned them yet.
    pub(crate) fn without_seats(bootstrap: &Bootstrap, roster: &Roster, now: Instant) -> Self {
        Self::decide(
            bootstrap,
            roster,
            SeatFacts::default(),
            Asker::Observer,
            now,
        )
    }

    pub(crate) fn decide(
        bootstrap: &Bootstrap,
        roster: &Roster,
        seats: SeatFacts<'_>,
        asker: Asker,
        now: Instant,
    ) -> Self {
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

        let seating = seats.for_peers(bootstrap, &decision);
        let peers = seating.and_then(|seating| seating.answer(asker, now));

        let mut warnings = match decision.group() {
            Some(_) => facts.warnings(&decision, cluster),
            None => Vec::new(),
        };
        warnings.extend(warnings::about_agents(bootstrap));
        Self {
            decision,
            peers,
            warnings,
        }
    }
}
