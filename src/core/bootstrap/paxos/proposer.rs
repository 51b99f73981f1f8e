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
        inputs::DecisionInputs,
        message::Body,
        peer_view::{Contact, PeerViewEntry},
        reason::{Reason, list_format::DisplayList},
        storage::outbox::Outbox,
        timers::BootstrapTimers,
    },
    node::{NodeId, Role},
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
    /// Starts or advances a ballot. Returns the reasons to wait, which apply until a chosen configuration has been
    /// saved.
    pub(crate) fn drive(mut self, preconditions: BallotPreconditions) -> Vec<Reason> {
        let mut reasons = preconditions.reasons;
        self.track_absent_founders();

        // `terms` is an error while this node refuses all ballots, for example because its server has data.
        let takes_part = self.inputs.participation().terms.is_ok();
        let do_settings_differ = reasons.iter().any(|reason| {
            matches!(
                reason,
                Reason::ExpectMismatch { .. } | Reason::FoundersDiffer { .. }
            )
        });
        // Of the preconditions, only these two end a ballot that is already running. Other unmet preconditions just
        // keep a new one from starting.
        let must_abandon = !takes_part || do_settings_differ;
        if must_abandon && self.paxos.round().is_some() {
            self.paxos.abandon_round();
            self.timers.on_ballot_failed(self.now);
        }

        // A new ballot needs all preconditions, a stable set of servers, and the end of the backoff.
        if self.paxos.round().is_none() {
            if !reasons.is_empty() {
                self.timers.reset_settle_timer();
                return reasons;
            }

            let settles_at = self.timers.settles_at(&preconditions.eligible, self.now);
            if self.now < settles_at {
                self.timers.wake_at(settles_at);
                return vec![Reason::Settling];
            }

            let attempt_at = self.timers.next_attempt(self.now);
            if attempt_at <= self.now {
                self.start();
            } else {
                self.timers.wake_at(attempt_at);
            }
        }

        self.advance();
        self.describe_progress(&mut reasons);
        reasons
    }

    /// Adds the reasons that say how far the ballot has come, and whose responses it lacks.
    fn describe_progress(&self, reasons: &mut Vec<Reason>) {
        let missing = match self.paxos.round() {
            Some(round) => self.pending_acceptors(round),
            None => BTreeSet::new(),
        };
        // If no response is outstanding and there is no other reason to wait, a large ballot may still lack promises.
        if reasons.is_empty() && missing.is_empty() {
            reasons.extend(self.too_few_promises_reason());
        }

        // `promised` is the highest ballot that this node has promised, which may be a peer's or one that has ended.
        reasons.push(match self.paxos.record().promised {
            None => Reason::AboutToAgree,
            Some(ballot) if missing.is_empty() => Reason::Agreeing { ballot },
            Some(ballot) => Reason::Unanswered {
                ballot,
                missing: DisplayList(missing.into_iter().collect()),
            },
        });
    }

    /// Returns a `too_many_servers` reason if a large ballot (one that counts more than 2N - 1 servers) lacks promises.
    /// It lists the servers that the ballot counts, because some may be known only to the acceptors and not to this
    /// node.
    fn too_few_promises_reason(&self) -> Option<Reason> {
        let round = self.paxos.round()?;
        let expectation = self.inputs.config().terms.as_ref()?;
        let promises = round.insufficient_promises(expectation)?;

        let max = promises.max(expectation.most_servers()?);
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
        let peers = &self.inputs.peer_view().nodes;
        let mut absent = BTreeSet::new();

        if let Some(accepted) = self.paxos.record().binding_accept() {
            for id in accepted.initial_config.ids() {
                let is_in_contact = peers
                    .get(&id)
                    .is_some_and(|node| node.contact == Contact::Direct);
                if id != self.paxos.me() && !is_in_contact {
                    absent.insert(id);
                }
            }
        }

        self.timers.set_absent_founders(&absent, self.now);
    }

    fn start(&mut self) {
        let part = self.inputs.participation();
        if let Some(ballot) = self.paxos.start_round(self.timers.highest_round(), &part) {
            self.timers.on_ballot_started(ballot.round, self.now);
        }
    }

    /// Advances the current ballot as far as the responses received so far allow.
    ///
    /// If a proposed initial member has timed out, the ballot is relaxed so that any quorum can complete it. Once a
    /// configuration is chosen, it is pushed to the peers. Until then, the outstanding requests are sent.
    fn advance(&mut self) {
        self.try_propose();

        let has_timed_out = self.poll_founder_timeout();
        if has_timed_out {
            self.paxos.relax(&self.inputs.participation());
            self.timers.reset_resend_timer();
            self.try_propose();
        }

        // If enough servers have accepted, `conclude` stores the certificate and ends the ballot.
        match self.paxos.conclude(&self.inputs.participation()) {
            Some(state) => {
                let push = Body::state_push(state);
                let peers = self.inputs.peer_view().nodes.values();
                let recipients = peers
                    .filter(|node| node.role == Role::Server || node.replicated_state.is_some())
                    .map(|node| node.founder.id);
                self.outbox.push_to_all(recipients.collect(), &push);
            }
            None => self.send_pending_requests(),
        }
    }

    /// Enters phase 2 once a quorum has promised and the other servers have either responded or timed out.
    ///
    /// The wait for the other servers lasts one `retry` interval, or `MISSING_ZONE_RETRIES` more if a whole zone has
    /// not promised. A strict ballot stays in phase 1 even then, until every proposed initial member has promised.
    fn try_propose(&mut self) {
        let Some(expectation) = &self.inputs.config().terms else {
            return;
        };
        let Some(round) = self.paxos.round() else {
            return;
        };
        if !round.can_propose(expectation) {
            return;
        }

        // With `--bootstrap-expect`, new initial members are picked from the servers that have promised, so waiting for
        // more than a quorum lets them be spread across zones.
        let have_all_answered = self.pending_acceptors(round).is_empty();
        let extra_retries = if self.lacks_a_zone(round) {
            MISSING_ZONE_RETRIES
        } else {
            0
        };
        let gather_until = self.timers.gather_until(extra_retries, self.now);
        if !have_all_answered && self.now < gather_until {
            self.timers.wake_at(gather_until);
            return;
        }

        let peers = &self.inputs.peer_view().nodes;
        let part = self.inputs.participation();
        let has_proposed = self.paxos.propose(&part, |promises| {
            choose_founders(expectation, promises, peers)
        });
        if has_proposed {
            self.timers.reset_resend_timer();
        }
    }

    /// Returns true if a promise is outstanding from a zone in which no server has promised yet. This node's own zone
    /// always counts as covered, and servers without a zone are ignored.
    fn lacks_a_zone(&self, round: &PaxosRound) -> bool {
        let peers = &self.inputs.peer_view().nodes;
        let zone_of = |id: &NodeId| peers.get(id)?.zone.as_deref();

        let mut covered: BTreeSet<&str> = peers
            .keys()
            .filter(|id| round.has_responded(**id))
            .filter_map(zone_of)
            .collect();
        if let Some(own_zone) = self.inputs.participation().zone {
            covered.insert(own_zone);
        }

        self.pending_acceptors(round)
            .iter()
            .filter_map(zone_of)
            .any(|zone| !covered.contains(zone))
    }

    /// Returns true if the ballot has waited too long (`BallotTiming::patience`) for the vote of a proposed initial
    /// cluster member. The caller then lets any quorum complete the ballot.
    ///
    /// Also starts the timeout of each missing initial member that has none yet, and schedules a wake-up for the
    /// earliest. Returns false if the ballot is already relaxed.
    fn poll_founder_timeout(&mut self) -> bool {
        let Some(round) = self.paxos.round() else {
            return false;
        };
        let Some(expectation) = &self.inputs.config().terms else {
            return false;
        };
        if round.is_relaxed() {
            return false;
        }

        let missing = round.missing_founders(expectation);
        for id in &missing {
            self.timers.start_response_timeout(*id, self.now);
        }

        let deadlines = missing
            .iter()
            .filter_map(|id| self.timers.response_deadline(*id));
        let Some(first_deadline) = deadlines.min() else {
            return false;
        };
        if self.now < first_deadline {
            self.timers.wake_at(first_deadline);
            return false;
        }
        true
    }

    /// Sends the current phase's request to the servers that have not responded, at most once per `retry` interval.
    /// Does nothing if no ballot is running.
    fn send_pending_requests(&mut self) {
        let Some(round) = self.paxos.round() else {
            return;
        };
        let Some(expectation) = &self.inputs.config().terms else {
            return;
        };

        let is_due = self.timers.poll_resend(self.now);
        if !is_due {
            return;
        }

        let request = round.current_request(expectation);
        for id in self.pending_acceptors(round) {
            // A resend does not restart the timeout, which runs from the first request that the server left unanswered.
            self.timers.start_response_timeout(id, self.now);
            self.outbox.push(id, request.clone());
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
/// With `--bootstrap-expect`, they are picked from the servers that sent a promise, spread across zones and in the
/// order of their ids. With `--founders`, every named server is taken. If one of those sent no promise, its name and addresses come
/// from gossip; that configuration is proposed only after the ballot has stopped waiting for that server.
///
/// Returns `None` if a named server has neither promised nor appeared in gossip.
fn choose_founders(
    expectation: &FounderExpectation,
    promises: &Promises,
    peers: &BTreeMap<NodeId, PeerViewEntry>,
) -> Option<Vec<Founder>> {
    let FounderExpectation::Named(named) = expectation else {
        return Some(pick_across_zones(promises, expectation.expect()));
    };

    let mut founders = Vec::new();
    for id in named.ids() {
        let founder = match promises.get(id) {
            Some(promise) => &promise.founder,
            None => &peers.get(id)?.founder,
        };
        founders.push(founder.clone());
    }
    Some(founders)
}

/// Picks `count` of the servers that promised, round-robin across their zones.
fn pick_across_zones(promises: &Promises, count: usize) -> Vec<Founder> {
    let mut servers_per_zone: BTreeMap<Option<&str>, usize> = BTreeMap::new();
    let mut ranked: Vec<(usize, &Founder)> = Vec::new();
    for promise in promises.values() {
        let rank_in_zone = servers_per_zone.entry(promise.zone.as_deref()).or_default();
        *rank_in_zone += 1;
        ranked.push((*rank_in_zone, &promise.founder));
    }

    // The first server of every zone comes before the second of any.
    ranked.sort_by_key(|(rank_in_zone, founder)| (*rank_in_zone, founder.id));
    ranked
        .into_iter()
        .take(count)
        .map(|(_, founder)| founder.clone())
        .collect()
}
