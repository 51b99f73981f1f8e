//! Model check of the bootstrap Paxos protocol: runs the production code through every interleaving of a bounded
//! instance.
//!
//! The network may deliver any sent message at any time, any number of times, or never. Servers crash and restart with
//! only their persistent state. [`PaxosInstance`] computes the result of each input in each server state once. Results
//! are cached, so the search itself works on small integers.
//!
//! Three reductions shrink the state space without losing behaviour:
//!
//! - A promise is counted only when the proposer uses it, because the proposer's earlier state is not observable.
//! - A `Nack` is never delivered. It can only end a ballot, as a crash does; `nack_ends_ballot_or_has_no_effect` in
//!   `tests::ballots` checks this.
//! - Ballots are assigned to proposers only up to renaming, so AAB also covers BBA. Node ids affect only the order of
//!   ballots, and rounds are assigned explicitly so that every order is tried.
#![expect(
    clippy::disallowed_types,
    reason = "hash order is irrelevant: states are visited in queue order"
)]

mod cases;
mod copied_state;
mod counterexamples;
mod directives;
mod harness;
mod invariants;
mod migration;
mod model;
mod non_founders;
mod overrides;
mod rollback;
mod server_limit;
mod voter_list_order;

use std::{collections::HashMap, hash::Hash, rc::Rc};

use crate::{
    bootstrap::{
        cluster::founder_expectation::FounderExpectation,
        fixture::{acceptance, electorate_of, founder, id, key, name},
        message::{Body, Promise},
        paxos::{
            acceptor::Participation, instance::PaxosInstance, proposer_ballot_state::PaxosRound,
        },
        replicated::state::DirectiveScope,
        storage::{distrust_reasons::UntrustedRecord, record::BootstrapRecord},
    },
    node::NodeId,
    state_search::StateSearch,
};
use invariants::PhaseTwoIndex;
use model::{
    Action, BIT_SET_WORDS, Envelope, Instance, MessageBitSet, Mutant, PaxosModelState, Step,
};

/// Result of exploring one model instance.
struct PaxosCheckResult {
    states: usize,
    violation: Option<String>,
}

/// An interning table that numbers values in order of first appearance.
struct Interner<T> {
    values: Vec<T>,
    numbers: HashMap<T, u16>,
}

impl<T: Clone + Eq + Hash> Interner<T> {
    fn new() -> Self {
        Self {
            values: Vec::new(),
            numbers: HashMap::new(),
        }
    }

    fn intern(&mut self, thing: T) -> u16 {
        if let Some(&number) = self.numbers.get(&thing) {
            return number;
        }
        let number = u16::try_from(self.values.len()).unwrap();
        self.values.push(thing.clone());
        self.numbers.insert(thing, number);
        number
    }
}

struct PaxosExplorer<'a> {
    instance: &'a Instance,
    states: Interner<PaxosInstance>,
    messages: Interner<Envelope>,
    inboxes: Vec<Inbox>,
    votes: PhaseTwoIndex,
    delivery_cache: HashMap<(u16, u16), Rc<Step>>,
    proposal_cache: HashMap<(u16, Vec<u16>), Proposals>,
    spontaneous_cache: HashMap<u16, SpontaneousSteps>,
}

type Proposals = Rc<Vec<Rc<Step>>>;
type SpontaneousSteps = Rc<Vec<(Action, Rc<Step>)>>;

/// Bit sets of all known messages addressed to one server, whether or not they have been sent in the current state.
#[derive(Default)]
struct Inbox {
    promises: MessageBitSet,
    accepts: MessageBitSet,
    others: MessageBitSet,
}

/// Explores `instance` until every state has been visited or an invariant is violated.
fn explore(instance: &Instance) -> PaxosCheckResult {
    let mut explorer = PaxosExplorer {
        instance,
        states: Interner::new(),
        messages: Interner::new(),
        inboxes: (0..instance.servers).map(|_| Inbox::default()).collect(),
        votes: PhaseTwoIndex::default(),
        delivery_cache: HashMap::new(),
        proposal_cache: HashMap::new(),
        spontaneous_cache: HashMap::new(),
    };
    explorer.search()
}

impl PaxosExplorer<'_> {
    fn search(&mut self) -> PaxosCheckResult {
        let mut start = PaxosModelState {
            servers: [0; 6],
            sent: [0; BIT_SET_WORDS],
        };
        for (server, state) in start.servers[..self.instance.servers]
            .iter_mut()
            .enumerate()
        {
            *state = self
                .states
                .intern(PaxosInstance::new(BootstrapRecord::empty(key(server))));
        }
        let mut search = StateSearch::new(start);
        while let Some(world) = search.pop() {
            if let Err(violation) = self.votes.check(&world, self.instance) {
                let trace = invariants::trace(&self.messages.values, &search);
                return PaxosCheckResult {
                    states: search.states().len(),
                    violation: Some(format!("{trace}{violation}")),
                };
            }
            for server in 0..self.instance.servers {
                for (action, step) in self.steps(&world, server) {
                    let next = world.with(server, &step);
                    if next != world {
                        search.push(next, (u8::try_from(server).unwrap(), action));
                    }
                }
            }
        }
        PaxosCheckResult {
            states: search.states().len(),
            violation: None,
        }
    }

    /// Returns every transition that `server` can make in `world`.
    fn steps(&mut self, world: &PaxosModelState, server: usize) -> Vec<(Action, Rc<Step>)> {
        let state = world.servers[server];
        let mut steps = self.spontaneous_steps(state, server).to_vec();
        for message in world.sent_of(&self.inboxes[server].others) {
            let step = self.deliver(state, server, message);
            if self.instance.mutant == Some(Mutant::ReplyBeforeFsync) {
                let crashed =
                    PaxosInstance::new(self.states.values[usize::from(state)].record().clone());
                let crashed = Step {
                    state: self.states.intern(crashed),
                    sent: step.sent.clone(),
                };
                steps.push((Action::Mutate, Rc::new(crashed)));
            }
            steps.push((Action::Deliver(message), step));
        }
        let promises = world.sent_of(&self.inboxes[server].promises);
        steps.extend(
            self.propose(state, server, promises)
                .iter()
                .map(|step| (Action::Propose, Rc::clone(step))),
        );
        if self.instance.learning {
            let accepts = world.sent_of(&self.inboxes[server].accepts);
            let concluded = self.conclude(state, server, &accepts);
            steps.extend(concluded.map(|step| (Action::Conclude, Rc::new(step))));
        }
        steps
    }

    /// Interns a message, adds it to the recipient's inbox, and returns its number.
    fn post(&mut self, from: usize, to: usize, body: Body) -> u16 {
        let known = self.messages.values.len();
        let number = self.messages.intern(Envelope { from, to, body });
        if usize::from(number) == known {
            self.votes
                .index_message(known, &self.messages.values[known]);
            let inbox = &mut self.inboxes[to];
            let kind = match &self.messages.values[known].body {
                Body::Promise(_) => &mut inbox.promises,
                Body::Accepted(_) => &mut inbox.accepts,
                Body::Prepare(_)
                | Body::Accept(_)
                | Body::Known(_)
                | Body::Nack(_)
                | Body::Look(_)
                | Body::Empty(_)
                | Body::NotEmpty(_)
                | Body::Ask(_)
                | Body::Answer(_) => &mut inbox.others,
            };
            kind[known / 64] |= 1 << (known % 64);
        }
        number
    }

    /// Runs `action` on the production Paxos state machine of `server` in `state`.
    fn run<R>(
        &self,
        state: u16,
        server: usize,
        action: impl FnOnce(&mut PaxosInstance, &Participation<'_>) -> R,
    ) -> (PaxosInstance, R) {
        let mut paxos = self.states.values[usize::from(state)].clone();
        let me = founder(server);
        let name = name();
        let counted = electorate_of(self.instance.servers);
        let part = Participation {
            cluster_name: &name,
            terms: Ok(&self.instance.terms),
            founder: &me,
            zone: None,
            electorate: &counted,
            server_limit: None,
        };
        let before = paxos.record().clone();
        let result = action(&mut paxos, &part);
        if self.instance.mutant.is_none() {
            assert_record_is_monotonic(&before, paxos.record());
        }
        (paxos, result)
    }

    /// Returns the transitions that need no incoming message, such as crashing or starting a ballot.
    fn spontaneous_steps(&mut self, state: u16, server: usize) -> SpontaneousSteps {
        if let Some(steps) = self.spontaneous_cache.get(&state) {
            return Rc::clone(steps);
        }
        let mut steps = Vec::new();
        let paxos = self.states.values[usize::from(state)].clone();
        let crashed = self
            .states
            .intern(PaxosInstance::new(paxos.record().clone()));
        if crashed != state {
            steps.push((
                Action::Crash,
                Rc::new(Step {
                    state: crashed,
                    sent: Vec::new(),
                }),
            ));
        }
        for (round, _) in (1_u64..)
            .zip(self.instance.proposers)
            .filter(|(_, owner)| **owner == server)
        {
            let (begun, ballot) = self.run(state, server, |paxos, part| {
                paxos.start_round(round - 1, part)
            });
            if ballot.is_none_or(|ballot| ballot.round != round) {
                continue;
            }
            let paxos_round = begun.round().cloned().unwrap();
            let body = Body::Prepare(paxos_round.prepare(&self.instance.terms));
            let sent = self.send_all(server, |_| true, &body);
            if self.instance.mutant == Some(Mutant::PrepareBeforeFsync) {
                let mut unwritten = begun.clone();
                *unwritten.record_mut() = paxos.record().clone();
                let unwritten = Step {
                    state: self.states.intern(unwritten),
                    sent: sent.clone(),
                };
                steps.push((Action::Mutate, Rc::new(unwritten)));
            }
            steps.push((
                Action::Begin,
                Rc::new(Step {
                    state: self.states.intern(begun),
                    sent,
                }),
            ));
        }
        if self.instance.relaxed && paxos.round().is_some_and(is_accepting) {
            let (relaxed, ()) = self.run(state, server, |paxos, part| paxos.relax(part));
            let step = self.second_phase(server, relaxed);
            steps.push((Action::Relax, Rc::new(step)));
        }
        let wiped = || PaxosInstance::new(BootstrapRecord::empty(key(server)));
        if self.instance.mutant == Some(Mutant::WipedDisk) {
            let wiped = self.states.intern(wiped());
            steps.push((
                Action::Mutate,
                Rc::new(Step {
                    state: wiped,
                    sent: Vec::new(),
                }),
            ));
        }
        if self.instance.loses_votes {
            let mut doubted = wiped();
            doubted.distrust_record(UntrustedRecord::Copied);
            let doubted = self.states.intern(doubted);
            steps.push((
                Action::Forget,
                Rc::new(Step {
                    state: doubted,
                    sent: Vec::new(),
                }),
            ));
        }
        let steps = Rc::new(steps);
        self.spontaneous_cache.insert(state, Rc::clone(&steps));
        steps
    }

    /// Delivers `message` to `server`, and returns the resulting transition.
    fn deliver(&mut self, state: u16, server: usize, message: u16) -> Rc<Step> {
        if let Some(step) = self.delivery_cache.get(&(state, message)) {
            return Rc::clone(step);
        }
        let envelope = self.messages.values[usize::from(message)].clone();
        let below = self.instance.mutant == Some(Mutant::AcceptBelowPromise);
        let (paxos, answer) = if let (Body::Accept(accept), true) = (&envelope.body, below) {
            let mut forgetful = self.states.values[usize::from(state)].clone();
            let promised = forgetful.record().promised;
            forgetful.record_mut().promised = promised.min(Some(accept.ballot));
            let forgetful = self.states.intern(forgetful);
            let (mut paxos, answer) = self.run(forgetful, server, |paxos, part| {
                paxos.receive(id(envelope.from), &envelope.body, part)
            });
            let record = paxos.record_mut();
            record.promised = record.promised.max(promised);
            (paxos, answer)
        } else {
            self.run(state, server, |paxos, part| {
                if let Body::Known(theirs) = &envelope.body {
                    paxos.learn(theirs, part.cluster_name, DirectiveScope::Here);
                }
                paxos.receive(id(envelope.from), &envelope.body, part)
            })
        };
        let answer = answer
            .filter(|body| !matches!(body, Body::Nack(_)))
            .map(|body| self.corrupt(server, body));
        let sent = answer
            .map(|body| self.post(server, envelope.from, body))
            .into_iter()
            .collect();
        let step = Rc::new(Step {
            state: self.states.intern(paxos),
            sent,
        });
        self.delivery_cache
            .insert((state, message), Rc::clone(&step));
        step
    }

    fn corrupt(&self, server: usize, mut body: Body) -> Body {
        if let (Body::Promise(promise), Some(Mutant::OmitAccepted), 0) =
            (&mut body, self.instance.mutant, server)
        {
            promise.accepted = None;
        }
        body
    }

    /// Returns a transition for every initial configuration that `server` can propose from some subset of the promises
    /// sent to it.
    fn propose(&mut self, state: u16, server: usize, promises: Vec<u16>) -> Proposals {
        if !self.states.values[usize::from(state)]
            .round()
            .is_some_and(PaxosRound::is_preparing)
        {
            return Rc::default();
        }
        if let Some(steps) = self.proposal_cache.get(&(state, promises.clone())) {
            return Rc::clone(steps);
        }
        let mut steps = Vec::new();
        for subset in 0..1_u32 << promises.len() {
            let counted: Vec<u16> = (0..)
                .zip(&promises)
                .filter(|(bit, _)| subset & (1 << bit) != 0)
                .map(|(_, &m)| m)
                .collect();
            for forged in self.forgeries() {
                for relaxed in [false, true] {
                    if relaxed && !self.instance.relaxed {
                        continue;
                    }
                    self.propose_with(state, server, &counted, &forged, relaxed, &mut steps);
                }
            }
        }
        let steps = Rc::new(steps);
        self.proposal_cache
            .insert((state, promises), Rc::clone(&steps));
        steps
    }

    /// Returns the sets of servers whose promises a mutant forges. A forged promise reports no accepted value.
    fn forgeries(&self) -> Vec<Vec<usize>> {
        let everyone = 0..self.instance.servers;
        match self.instance.mutant {
            Some(Mutant::SmallQuorum) => everyone
                .map(|server| vec![server])
                .chain([vec![]])
                .collect(),
            Some(Mutant::FoundersFromOutside) => vec![vec![], everyone.collect()],
            _ => vec![vec![]],
        }
    }

    fn propose_with(
        &mut self,
        state: u16,
        server: usize,
        counted: &[u16],
        forged: &[usize],
        relaxed: bool,
        steps: &mut Vec<Rc<Step>>,
    ) {
        let expectation = self.instance.terms.clone();
        let mutant = self.instance.mutant;
        let (mut gathered, ()) = self.run(state, server, |paxos, part| {
            for message in counted {
                let envelope = &self.messages.values[usize::from(*message)];
                paxos.receive(id(envelope.from), &envelope.body, part);
            }
            if relaxed {
                paxos.relax(part);
            }
        });
        let round = gathered.round_mut().unwrap();
        let ballot = round.ballot();
        if mutant == Some(Mutant::TakeOverWithoutFounders) {
            round.relax();
        }
        let Some(promises) = round.promises_mut() else {
            return;
        };
        if mutant == Some(Mutant::OwnValue) {
            promises
                .values_mut()
                .for_each(|promise| promise.accepted = None);
        }
        if mutant == Some(Mutant::FoundersFromOutside) && !forged.is_empty() {
            let taken_over = promises.values().any(|promise| promise.accepted.is_some());
            if taken_over || promises.len() < expectation.quorum() {
                return;
            }
        }
        for &other in forged {
            promises.entry(id(other)).or_insert_with(|| Promise {
                ballot,
                accepted: None,
                founder: founder(other),
                zone: None,
            });
        }
        let promised: Vec<NodeId> = match &expectation {
            FounderExpectation::Named(named) => named.ids().iter().copied().collect(),
            FounderExpectation::Count(_) => promises.keys().copied().collect(),
        };
        let gathered = self.states.intern(gathered);
        for choice in subsets_of_size(&promised, expectation.expect()) {
            let mut asked = false;
            let (mut proposed, done) = self.run(gathered, server, |paxos, part| {
                paxos.propose(part, |_| {
                    asked = true;
                    Some(
                        choice
                            .iter()
                            .map(|id| (0..6).map(founder).find(|f| f.id == *id).unwrap())
                            .collect(),
                    )
                })
            });
            if done {
                if mutant == Some(Mutant::TakeOverWithoutFounders) {
                    proposed.round_mut().unwrap().make_strict();
                }
                let step = Rc::new(self.second_phase(server, proposed));
                if !steps.contains(&step) {
                    steps.push(step);
                }
            }
            if !asked {
                break;
            }
        }
    }

    /// Sends the `Accept` messages of a ballot whose value is fixed. If the proposer has nothing left to do but count
    /// acceptances, the ballot is dropped as in a crash, because [`PhaseTwoIndex::check`] does the counting.
    fn second_phase(&mut self, server: usize, mut paxos: PaxosInstance) -> Step {
        let round = paxos.round().cloned().unwrap();
        let accept = round.accept(&self.instance.terms).unwrap();
        let (ballot, initial_config) = (accept.ballot, accept.initial_config.clone());
        let body = Body::Accept(Box::new(accept));
        let mut sent = self.send_all(server, |to| round.should_send_accept(to), &body);
        if round.has_responded(id(server)) {
            let own = acceptance(server, ballot, &self.instance.terms, &initial_config);
            sent.push(self.post(server, server, Body::Accepted(own.into())));
        }
        let relaxes = self.instance.relaxed && !round.is_relaxed();
        if !relaxes && !self.instance.learning {
            paxos.abandon_round();
        }
        Step {
            state: self.states.intern(paxos),
            sent,
        }
    }

    fn conclude(&mut self, state: u16, server: usize, accepts: &[u16]) -> Option<Step> {
        let (paxos, known) = self.run(state, server, |paxos, part| {
            for message in accepts {
                let envelope = &self.messages.values[usize::from(*message)];
                paxos.receive(id(envelope.from), &envelope.body, part);
            }
            paxos.conclude(part).cloned()
        });
        let sent = self.send_all(server, |_| true, &Body::Known(Box::new(known?)));
        Some(Step {
            state: self.states.intern(paxos),
            sent,
        })
    }

    fn send_all(&mut self, from: usize, wanted: impl Fn(NodeId) -> bool, body: &Body) -> Vec<u16> {
        (0..self.instance.servers)
            .filter(|to| *to != from && wanted(id(*to)))
            .map(|to| self.post(from, to, body.clone()))
            .collect()
    }
}

fn is_accepting(round: &PaxosRound) -> bool {
    !round.is_relaxed() && !round.is_preparing()
}

/// Asserts that persistent state is monotonic: no promise, acceptance or learnt configuration is ever lost.
fn assert_record_is_monotonic(before: &BootstrapRecord, after: &BootstrapRecord) {
    assert_eq!(before.node_id(), after.node_id());
    assert!(before.promised <= after.promised, "a promise was lost");
    let ballot =
        |record: &BootstrapRecord| record.accepted.as_ref().map(|accepted| accepted.ballot);
    assert!(ballot(before) <= ballot(after), "an acceptance was lost");
    assert!(
        ballot(after) <= after.promised,
        "accepted without a promise"
    );
    let knows = |id| after.replicated_state.initial_configs.contains_key(id);
    assert!(
        before.replicated_state.initial_configs.keys().all(knows),
        "a certificate was lost"
    );
}

/// Returns every subset of `from` with `count` elements.
fn subsets_of_size(from: &[NodeId], count: usize) -> Vec<Vec<NodeId>> {
    (0..1_u32 << from.len())
        .filter(|subset| subset.count_ones() as usize == count)
        .map(|subset| {
            (0..)
                .zip(from)
                .filter(|(bit, _)| subset & (1 << bit) != 0)
                .map(|(_, id)| *id)
                .collect()
        })
        .collect()
}
