//! Combines the rules into the one answer that every route and command renders.

use std::time::Instant;

use super::{facts::Facts, holds, seat::SeatFacts, seat_decision, warnings};
use crate::{
    bootstrap::{Bootstrap, Decision, Reason, Successors},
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
        let answer = |asker| seating.clone()?.answer(asker, now);
        let peers = answer(asker);

        let mut warnings = Vec::new();
        if let Ok(seating) = seats.for_server(bootstrap, &decision)
            && let Some(server) = seat_decision::asker(&seating, &decision, now)
        {
            decision = facts.follow_seat(decision, answer(server), &seating);
            warnings.extend(warnings::about_creator(&decision));
        }
        if decision.group().is_some() {
            warnings.extend(facts.warnings(&decision, cluster));
        }
        warnings.extend(warnings::about_agents(bootstrap));
        Self {
            decision,
            peers,
            warnings,
        }
    }
}
