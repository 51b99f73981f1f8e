//! Implements the Paxos proposer: starts a ballot, sends its requests and drives it until an initial configuration is
//! chosen. A ballot first needs every founder (strict), and falls back to any quorum (relaxed) after a timeout.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

use super::{
    instance::PaxosInstance,
    preconditions::{self, BallotPreconditions},
    proposer_ballot_state::{PaxosRound, Promises},
};
use crate::{
    bootstrap::{
        cluster::{founder_expectation::FounderExpectation, initial_config::Founder},
        decision::{
            inputs::DecisionInputs,
            reason::{Reason, list_format::DisplayList},
        },
        message::Body,
        peer_view::{Contact, PeerViewEntry},
        storage::outbox::Outbox,
        timers::BootstrapTimers,
    },
    node::NodeId,
};

/// Further resends for which a ballot waits if a whole zone has not promised. Otherwise two lost messages could put all
/// founders in one zone.
const MISSING_ZONE_RETRIES: u32 = 4;

/// The Paxos proposer. It is a short-lived view that borrows the bootstrap state in order to start or advance this
/// node's ballot.
pub(crate) struct Proposer<'a> {
    pub(crate) inputs: &'a DecisionInputs,
    pub(crate) paxos: &'a mut PaxosInstance,
    pub(crate) timers: &'a mut BootstrapTimers,
    pub(crate) outbox: &'a mut Outbox,
    pub(crate) now: Instant,
}

impl Proposer<'_> {
    /// Starts or advances a ballot. Returns the reasons why no initial configuration has been chosen yet.
    pub(crate) fn drive(mut self, preconditions: BallotPreconditions) -> Vec<Reason> {
        let mut reasons = preconditions.reasons;
        self.track_absent_founders();
        let mismatch = |reason: &Reason| {
            matches!(
                reason,
                Reason::ExpectMismatch { .. } | Reason::FoundersDiffer { .. }
            )
        };
        let takes_part = self.inputs.participation().terms.is_ok();
        if self.paxos.round().is_some() && (!takes_part || reasons.iter().any(mismatch)) {
            self.paxos.abandon_round();
            self.timers.on_ballot_failed(self.now);
        }
        if self.paxos.round().is_none() {
            if !reasons.is_empty() {
                self.timers.reset_settle_timer();
                self.timers.wake_at(preconditions.next_deadline);
                return reasons;
            }
            let settled = self.timers.settles_at(&preconditions.eligible, self.now);
            if self.now < settled {
                self.timers.wake_at(settled);
                return vec![Reason::Settling];
            }
            let attempt = self.timers.next_attempt(self.now);
            if attempt <= self.now {
                self.start();
            } else {
                self.timers.wake_at(attempt);
            }
        }
        self.advance();
        let missing = self
            .paxos
            .round()
            .map(|round| self.pending_acceptors(round))
            .unwrap_or_default();
        if reasons.is_empty() && missing.is_empty() {
            reasons.extend(self.too_few_promises_reason());
        }
        reasons.push(match self.paxos.record().promised {
            None => Reason::AboutToAgree,
            Some(ballot) if missing.is_empty() => Reason::Agreeing { ballot },
            Some(ballot) => Reason::Unanswered {
                ballot,
                missing: DisplayList(missing.into_iter().collect()),
            },
        });
        reasons
    }

    /// Returns the reason to wait if a large ballot lacks promises. The missing servers may be known only to acceptors.
    fn too_few_promises_reason(&self) -> Option<Reason> {
        let (round, expectation) = (self.paxos.round()?, self.inputs.config().terms.as_ref()?);
        let max = round
            .insufficient_promises(expectation)?
            .max(expectation.most_servers()?);
        Some(preconditions::too_many_servers_reason(
            self.inputs,
            round.electorate(),
            max,
            self.now,
        ))
    }

    /// Starts a timeout for each initial cluster member that this node has voted for but has not recently heard from
    /// directly. When such a timeout expires, a ballot stops requiring that initial member's vote and needs only a
    /// quorum.
    fn track_absent_founders(&mut self) {
        let listed = self
            .paxos
            .record()
            .binding_accept()
            .into_iter()
            .flat_map(|accepted| accepted.founding.ids());
        let known = &self.inputs.peer_view().nodes;
        let here = |id: &NodeId| {
            known
                .get(id)
                .is_some_and(|node| node.contact == Contact::Direct)
        };
        let me = self.paxos.me();
        let absent = listed.filter(|id| *id != me && !here(id)).collect();
        self.timers.set_absent_founders(&absent, self.now);
    }

    fn start(&mut self) {
        let part = self.inputs.participation();
        if let Some(ballot) = self.paxos.start_round(self.timers.highest_round(), &part) {
            self.timers.on_ballot_started(ballot.round, self.now);
        }
    }

    /// Advances the current ballot as far as the responses received so far allow.
    fn advance(&mut self) {
        self.try_propose();
        if self.has_founder_timed_out() {
            self.paxos.relax(&self.inputs.participation());
            self.timers.reset_resend_timer();
            self.try_propose();
        }
        if let Some(state) = self.paxos.conclude(&self.inputs.participation()) {
            self.outbox
                .push_to_all(self.inputs.replica_ids(), &Body::state_push(state));
            return;
        }
        self.send_pending_requests();
    }

    /// Enters phase 2 once a quorum has promised and the other servers have either responded or timed out.
    fn try_propose(&mut self) {
        let (Some(expectation), Some(round)) = (&self.inputs.config().terms, self.paxos.round())
        else {
            return;
        };
        if !round.can_propose(expectation) {
            return;
        }
        let all_answered = self.pending_acceptors(round).is_empty();
        let extra_retries = if self.lacks_a_zone(round) {
            MISSING_ZONE_RETRIES
        } else {
            0
        };
        let until = self.timers.gather_until(extra_retries, self.now);
        if !all_answered && self.now < until {
            self.timers.wake_at(until);
            return;
        }
        let known = &self.inputs.peer_view().nodes;
        let part = self.inputs.participation();
        if self.paxos.propose(&part, |promises| {
            choose_founders(expectation, promises, known)
        }) {
            self.timers.reset_resend_timer();
        }
    }

    /// Returns true if a zone has live servers, but none of them has promised.
    fn lacks_a_zone(&self, round: &PaxosRound) -> bool {
        let known = &self.inputs.peer_view().nodes;
        let zone = |id: &NodeId| known.get(id)?.zone.as_deref();
        let promised = known
            .keys()
            .filter(|id| round.has_responded(**id))
            .filter_map(zone);
        let covered: BTreeSet<_> = promised.chain(self.inputs.participation().zone).collect();
        self.pending_acceptors(round)
            .iter()
            .filter_map(zone)
            .any(|zone| !covered.contains(zone))
    }

    /// Returns true if the ballot has waited too long (`BallotTiming::patience`) for the vote of a proposed initial
    /// cluster member. The caller then lets any quorum complete the ballot.
    fn has_founder_timed_out(&mut self) -> bool {
        let (Some(round), Some(expectation)) = (self.paxos.round(), &self.inputs.config().terms)
        else {
            return false;
        };
        if round.is_relaxed() {
            return false;
        }
        let missing = round.missing_founders(expectation);
        missing
            .iter()
            .for_each(|id| self.timers.start_response_timeout(*id, self.now));
        let first = missing
            .iter()
            .filter_map(|id| self.timers.response_deadline(*id))
            .min();
        self.timers.wake_at(first.filter(|first| *first > self.now));
        first.is_some_and(|first| first <= self.now)
    }

    /// Sends the current request to the servers that have not responded, at most once per `retry` interval.
    fn send_pending_requests(&mut self) {
        let (Some(round), Some(expectation)) = (self.paxos.round(), &self.inputs.config().terms)
        else {
            return;
        };
        if self.timers.poll_resend(self.now) {
            let request = round.current_request(expectation);
            for id in self.pending_acceptors(round) {
                self.timers.start_response_timeout(id, self.now);
                self.outbox.push(id, request.clone());
            }
        }
    }

    /// Returns the servers whose response to the current phase is outstanding.
    fn pending_acceptors(&self, round: &PaxosRound) -> BTreeSet<NodeId> {
        let alive = self.inputs.alive_servers().map(|node| node.founder.id);
        let expectation = self.inputs.config().terms.as_ref();
        expectation
            .map(|expectation| round.pending_acceptors(expectation, alive))
            .unwrap_or_default()
    }
}

/// Chooses the initial members of a new cluster after Paxos phase 1.
///
/// With `--bootstrap-expect`, they are picked from the servers that sent a promise, spread across zones and oldest
/// first. With `--founders`, every named server is taken. If one of those sent no promise, its name and addresses come
/// from gossip; that configuration is proposed only after the ballot has stopped waiting for that server.
fn choose_founders(
    expectation: &FounderExpectation,
    promises: &Promises,
    known: &BTreeMap<NodeId, PeerViewEntry>,
) -> Option<Vec<Founder>> {
    match expectation {
        FounderExpectation::Named(named) => named
            .ids()
            .iter()
            .map(|id| {
                let promised = promises.get(id).map(|promise| promise.founder.clone());
                promised.or_else(|| known.get(id).map(|node| node.founder.clone()))
            })
            .collect(),
        FounderExpectation::Count(_) => Some(pick_across_zones(promises, expectation.expect())),
    }
}

/// Picks `count` of the servers that promised, round-robin across their zones.
fn pick_across_zones(promises: &Promises, count: usize) -> Vec<Founder> {
    let mut taken: BTreeMap<Option<&str>, usize> = BTreeMap::new();
    let mut rounds: Vec<(usize, &Founder)> = promises
        .values()
        .map(|promise| {
            let round = taken.entry(promise.zone.as_deref()).or_default();
            *round += 1;
            (*round, &promise.founder)
        })
        .collect();
    rounds.sort_by_key(|(round, founder)| (*round, founder.id));
    rounds
        .into_iter()
        .take(count)
        .map(|(_, founder)| founder.clone())
        .collect()
}
