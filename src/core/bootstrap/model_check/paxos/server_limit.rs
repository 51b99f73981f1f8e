//! Model check of ballots among more than 2N - 1 servers. It runs the production Paxos code with four servers and
//! N = 2. Any of them may be an older agent, which refuses ballots that count more than three servers.
//!
//! Servers `a`, `b` and `c` have `--bootstrap-expect 2`. At some point `j` appears: either it restarts without
//! `--join-only`, or it is `a` after a reset. Until then no server counts it. A server may learn of others at any time,
//! which matters only when it acts, so the model lets it learn then. `a` and `c` run the ballots. A request may be
//! sent at any time and any number of times, and its response may be lost.
//!
//! Two initial configurations are possible if the servers that complete each one do not jointly know of a
//! fourth server. This is the documented assumption. The invariant is violated if there are two, although one
//! configuration's acceptors (when they accepted) and its proposer (when it concluded) jointly counted more than three
//! servers.
#![expect(
    clippy::disallowed_types,
    reason = "hash order is irrelevant: states are visited in queue order"
)]

mod cases;

use std::collections::HashMap;

use super::{Interner, subsets_of_size};
use crate::{
    bootstrap::{
        cluster::{founder_expectation::FounderExpectation, initial_config::InitialConfig},
        fixture::{founder, id, key, name},
        message::{Body, Refusal},
        paxos::{
            acceptor::Participation, electorate::Electorate, instance::PaxosInstance,
            proposer_ballot_state::PaxosRound,
        },
        storage::record::BootstrapRecord,
    },
    node::NodeId,
    state_search::StateSearch,
};

const SERVERS: usize = 4;
/// The number of servers above which a ballot is large, and an older agent refuses it.
const SERVER_LIMIT: usize = 3;
/// Index of the server that is initially join-only.
const JOINER: usize = 3;
/// Indices of the servers that run a ballot.
const PROPOSERS: [usize; 2] = [0, 2];

/// A deliberately introduced bug that the model check must detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    /// Ballots do not carry the set of servers that their proposer counts.
    OmitsElectorate,
    /// An acceptor votes even though it counts servers that the proposer does not know about.
    VotesDespiteUnknownServers,
    /// A proposer uses only the servers that it counted at the start of its ballot.
    FreezesElectorate,
    /// A server that was reset counts only under its new id, not also under its old one.
    ResetDropsOldId,
    /// A large ballot proposes a new configuration after N promises.
    SmallPromiseQuorum,
    /// A large ballot concludes after N accepts.
    SmallAcceptQuorum,
    /// A large ballot adopts an accepted configuration after promises from a large quorum, not from every server.
    AdoptsWithoutAllPromises,
    /// A ballot that becomes large in phase 2 continues.
    GrowsWhileAccepting,
}

/// The bounds of one model check.
#[derive(Debug, Clone, Copy)]
struct Bounds {
    /// The rounds of the ballots that `a` and `c` may run.
    rounds: [&'static [u64]; 2],
    /// The servers that run an older agent.
    older: ServerBitSet,
    /// True if the joining server is `a` with a new id after a reset, in which case the old `a` stops when it appears.
    is_reset: bool,
    /// True if a server counts either its own side of a partition, {`a`, `b`} or {`c`, `j`}, or all servers.
    is_partitioned: bool,
    /// True if a proposer may relax its ballot.
    may_relax: bool,
    mutant: Option<Mutant>,
}

/// A bit set of the four servers.
type ServerBitSet = u8;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct World {
    servers: [u16; SERVERS],
    has_joined: bool,
    /// For each proposer's latest ballot: `known` is the set of servers that its acceptors and proposer counted, and
    /// `founded` identifies its configuration once it has concluded.
    known: [ServerBitSet; 2],
    founded: [u8; 2],
}

struct ElectorateModel {
    bounds: Bounds,
    states: Interner<PaxosInstance>,
    /// Caches of the results of a proposer's local steps and of request-response exchanges.
    steps: HashMap<(u16, usize, ServerBitSet, ProposerAction), Vec<ProposerStepResult>>,
    exchanges: HashMap<ExchangeCacheKey, Option<PaxosExchangeResult>>,
}

/// A local step of a proposer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum ProposerAction {
    Begin(u64),
    Propose,
    Relax,
    Conclude,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ProposerStepResult {
    state: u16,
    accepts: bool,
    concludes: Option<u8>,
}

/// Cache key for an exchange: the states and indices of the proposer and acceptor, the servers that each counts, and
/// whether the joining server may vote.
type ExchangeCacheKey = ([u16; 2], [usize; 2], [ServerBitSet; 2], bool);

/// Result of one request: the proposer's state if the response arrives and if it is lost, and the acceptor's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct PaxosExchangeResult {
    proposer: [u16; 2],
    other: u16,
    accepts: bool,
}

fn servers(of: ServerBitSet) -> impl Iterator<Item = usize> {
    (0..SERVERS).filter(move |server| of & (1 << server) != 0)
}

fn electorate_from_bits(of: ServerBitSet) -> Electorate {
    Electorate {
        ids: servers(of)
            .map(|server| (id(server), founder(server).addr))
            .collect(),
        ..Electorate::default()
    }
}

fn terms() -> FounderExpectation {
    FounderExpectation::Count(2.try_into().unwrap())
}

fn ballot_of(proposer: usize) -> usize {
    PROPOSERS
        .iter()
        .position(|other| *other == proposer)
        .unwrap()
}

/// Result of one model check.
#[derive(Debug)]
struct ElectorateCheckResult {
    states: usize,
    /// Number of states with two initial configurations.
    split_brains: usize,
    /// Number of states in which a large ballot has concluded.
    large_ballots: usize,
    violation: Option<World>,
}

impl ElectorateModel {
    fn search(bounds: Bounds) -> ElectorateCheckResult {
        let mut model = Self {
            bounds,
            states: Interner::new(),
            steps: HashMap::new(),
            exchanges: HashMap::new(),
        };
        let servers: [u16; SERVERS] = std::array::from_fn(|server| {
            model
                .states
                .intern(PaxosInstance::new(BootstrapRecord::empty(key(server))))
        });
        let start = World {
            servers,
            has_joined: bounds.is_partitioned,
            known: [0; 2],
            founded: [0; 2],
        };
        let mut search = StateSearch::new(start);
        let (mut split_brains, mut large_ballots) = (0, 0);
        while let Some(world) = search.pop() {
            let is_large = |ballot: usize| world.known[ballot].count_ones() as usize > SERVER_LIMIT;
            large_ballots +=
                usize::from((0..2).any(|ballot| world.founded[ballot] != 0 && is_large(ballot)));
            if world.founded.iter().all(|founders| *founders != 0) {
                let is_double = world.founded[0] != world.founded[1];
                split_brains += usize::from(is_double);
                if is_double && (0..2).any(is_large) {
                    return ElectorateCheckResult {
                        states: search.states().len(),
                        split_brains,
                        large_ballots,
                        violation: Some(world),
                    };
                }
                continue;
            }
            for next in model.next(&world) {
                search.push(next, ());
            }
        }
        ElectorateCheckResult {
            states: search.states().len(),
            split_brains,
            large_ballots,
            violation: None,
        }
    }

    fn next(&mut self, world: &World) -> Vec<World> {
        let mut next = Vec::new();
        if !world.has_joined {
            next.push(World {
                has_joined: true,
                ..*world
            });
        }
        let is_there = |server: usize| !(self.bounds.is_reset && server == 0 && world.has_joined);
        let there: Vec<usize> = (0..SERVERS).filter(|server| is_there(*server)).collect();
        for by in PROPOSERS.into_iter().filter(|by| there.contains(by)) {
            for counts in possible_electorates(self.bounds, world.has_joined, by) {
                let begins = self.bounds.rounds[ballot_of(by)]
                    .iter()
                    .copied()
                    .map(ProposerAction::Begin);
                let relax = self.bounds.may_relax.then_some(ProposerAction::Relax);
                for action in begins
                    .chain(relax)
                    .chain([ProposerAction::Propose, ProposerAction::Conclude])
                {
                    for outcome in self.step(world.servers[by], by, counts, action) {
                        let mut after = *world;
                        after.servers[by] = outcome.state;
                        if matches!(action, ProposerAction::Begin(_)) {
                            after.known[ballot_of(by)] = 0;
                        }
                        if outcome.accepts || outcome.concludes.is_some() {
                            after.known[ballot_of(by)] |= counts;
                        }
                        if let Some(founders) = outcome.concludes {
                            after.founded[ballot_of(by)] = founders;
                        }
                        next.push(after);
                    }
                }
                for other in there.iter().copied().filter(|other| *other != by) {
                    self.ask(world, [by, other], counts, &mut next);
                }
            }
        }
        next
    }

    /// Adds the transitions in which the proposer sends a request to another server, and the response arrives or is
    /// lost.
    fn ask(
        &mut self,
        world: &World,
        pair: [usize; 2],
        counts: ServerBitSet,
        next: &mut Vec<World>,
    ) {
        let [by, other] = pair;
        for theirs in possible_electorates(self.bounds, world.has_joined, other) {
            let states = pair.map(|server| world.servers[server]);
            let Some(exchanged) = self.exchange(states, pair, [counts, theirs], world.has_joined)
            else {
                return;
            };
            for proposer in exchanged.proposer {
                let mut after = *world;
                (after.servers[by], after.servers[other]) = (proposer, exchanged.other);
                if after.servers == world.servers {
                    continue;
                }
                if exchanged.accepts {
                    after.known[ballot_of(by)] |= theirs;
                }
                next.push(after);
            }
        }
    }

    /// Runs `act` on the production Paxos state machine of a server that counts the servers in `counts`.
    fn run<R>(
        &self,
        state: u16,
        server: usize,
        mut counts: Electorate,
        has_joined: bool,
        act: impl FnOnce(&mut PaxosInstance, &Participation<'_>) -> R,
    ) -> (PaxosInstance, R) {
        let mut paxos = self.states.values[usize::from(state)].clone();
        let (me, name, expectation) = (founder(server), name(), terms());
        if self.bounds.mutant == Some(Mutant::ResetDropsOldId)
            && counts.ids.contains_key(&id(JOINER))
        {
            counts.ids.remove(&id(0)).filter(|_| server != 0);
            counts.ids.insert(me.id, me.addr);
        }
        let is_older = self.bounds.older & (1 << server) != 0;
        if self.bounds.mutant == Some(Mutant::GrowsWhileAccepting) {
            resize_quorum_unchecked(&mut paxos, &counts);
        }
        let takes_part = if server == JOINER && !has_joined {
            Err(Refusal::NotTakingPart)
        } else if is_older && counts.len() > SERVER_LIMIT {
            Err(Refusal::TooManyServers)
        } else {
            Ok(&expectation)
        };
        let part = Participation {
            cluster_name: &name,
            terms: takes_part,
            founder: &me,
            zone: None,
            electorate: &counts,
            server_limit: if is_older {
                Some(SERVER_LIMIT)
            } else {
                expectation.server_limit()
            },
        };
        let result = act(&mut paxos, &part);
        (paxos, result)
    }

    fn exchange(
        &mut self,
        states: [u16; 2],
        pair: [usize; 2],
        counts: [ServerBitSet; 2],
        has_joined: bool,
    ) -> Option<PaxosExchangeResult> {
        let key = (states, pair, counts, has_joined);
        if let Some(exchanged) = self.exchanges.get(&key) {
            return *exchanged;
        }
        // Replaced below if the proposer has a request to send.
        self.exchanges.insert(key, None);
        let [by, other] = pair;
        let round = self.states.values[usize::from(states[0])].round()?.clone();
        if !round.is_preparing() && !round.should_send_accept(id(other)) {
            return None;
        }
        let mut request = round.current_request(&terms());
        let mut carried = round.prepare(&terms()).counted;
        if self.bounds.mutant == Some(Mutant::OmitsElectorate) {
            // The acceptor then relies only on its own count.
            carried = electorate_from_bits(counts[1]);
        }
        if let Body::Prepare(prepare) = &mut request {
            prepare.counted = carried.clone();
        } else if let Body::Accept(accept) = &mut request {
            accept.counted = carried.clone();
        }
        let mut theirs = electorate_from_bits(counts[1]);
        if self.bounds.mutant == Some(Mutant::VotesDespiteUnknownServers)
            && (carried.union(&theirs).len() <= SERVER_LIMIT || self.bounds.older == 0)
        {
            theirs
                .ids
                .retain(|server, _| carried.ids.contains_key(server) || *server == id(other));
        }
        let (answered, answer) = self.run(states[1], other, theirs, has_joined, |paxos, part| {
            paxos.receive(id(by), &request, part)
        });
        let accepts = matches!(answer, Some(Body::Accepted(_)));
        // A response that announces a chosen configuration only ends the ballot, so treat it as lost.
        let answer = answer.filter(|answer| !matches!(answer, Body::Known(_)));
        let mine = self.proposer_electorate(&round, counts[0]);
        let (updated, ()) = self.run(states[0], by, mine, has_joined, |paxos, part| {
            if let Some(answer) = &answer {
                paxos.receive(id(other), answer, part);
            }
        });
        let proposer = [self.states.intern(updated), states[0]];
        let exchanged = PaxosExchangeResult {
            proposer,
            other: self.states.intern(answered),
            accepts,
        };
        self.exchanges.insert(key, Some(exchanged));
        Some(exchanged)
    }

    /// Returns the servers that a proposer counts against the limit during its ballot.
    fn proposer_electorate(&self, round: &PaxosRound, counts: ServerBitSet) -> Electorate {
        if self.bounds.mutant == Some(Mutant::FreezesElectorate) {
            round.prepare(&terms()).counted
        } else {
            electorate_from_bits(counts)
        }
    }

    fn step(
        &mut self,
        state: u16,
        by: usize,
        counts: ServerBitSet,
        action: ProposerAction,
    ) -> Vec<ProposerStepResult> {
        let key = (state, by, counts, action);
        if let Some(outcomes) = self.steps.get(&key) {
            return outcomes.clone();
        }
        let before = self.states.values[usize::from(state)].clone();
        let mine = before.round().map_or_else(
            || electorate_from_bits(counts),
            |round| self.proposer_electorate(round, counts),
        );
        let mut outcomes = Vec::new();
        match action {
            ProposerAction::Begin(round) => {
                let promised = before.record().promised;
                let is_first = promised.is_none_or(|promised| promised.round < round);
                let (after, ballot) = self.run(state, by, mine, true, |paxos, part| {
                    paxos.start_round(round - 1, part)
                });
                if is_first && ballot.is_some_and(|ballot| ballot.round == round) {
                    let state = self.states.intern(after);
                    outcomes.push(ProposerStepResult {
                        state,
                        accepts: false,
                        concludes: None,
                    });
                }
            }
            ProposerAction::Propose => outcomes = self.propose(state, by, &mine),
            ProposerAction::Relax => {
                let (after, ()) = self.run(state, by, mine, true, PaxosInstance::relax);
                let accepts = after.record().accepted != before.record().accepted;
                if after != before {
                    outcomes.push(ProposerStepResult {
                        state: self.states.intern(after),
                        accepts,
                        concludes: None,
                    });
                }
            }
            ProposerAction::Conclude => {
                let is_lax = self.bounds.mutant == Some(Mutant::SmallAcceptQuorum);
                let (after, done) = self.run(state, by, mine, true, |paxos, part| {
                    paxos
                        .conclude(&without_large_quorum(part, is_lax))
                        .is_some()
                });
                if done {
                    let concludes = after
                        .replicated_state()
                        .initial_configs
                        .values()
                        .next()
                        .map(|chosen| config_code(chosen));
                    outcomes.push(ProposerStepResult {
                        state: self.states.intern(after),
                        accepts: false,
                        concludes,
                    });
                }
            }
        }
        self.steps.insert(key, outcomes.clone());
        outcomes
    }

    /// Returns the results of entering phase 2 with each possible choice of founders.
    fn propose(&mut self, state: u16, by: usize, mine: &Electorate) -> Vec<ProposerStepResult> {
        let before = self.states.values[usize::from(state)].clone();
        let mut outcomes = Vec::new();
        let promises = before
            .clone()
            .round_mut()
            .and_then(|round| round.promises_mut().cloned())
            .unwrap_or_default();
        let promised: Vec<NodeId> = promises.keys().copied().collect();
        let is_lax = if promises.values().any(|promise| promise.accepted.is_some()) {
            self.bounds.mutant == Some(Mutant::AdoptsWithoutAllPromises)
                && promises.len() == SERVERS - 1
        } else {
            self.bounds.mutant == Some(Mutant::SmallPromiseQuorum)
        };
        for choice in subsets_of_size(&promised, 2) {
            let entries: Vec<_> = (0..SERVERS)
                .map(founder)
                .filter(|founder| choice.contains(&founder.id))
                .collect();
            let (after, done) = self.run(state, by, mine.clone(), true, |paxos, part| {
                let done = paxos.propose(&without_large_quorum(part, is_lax), |_| Some(entries));
                if is_lax {
                    resize_quorum_unchecked(paxos, part.electorate);
                }
                done
            });
            if done {
                let accepts = after.record().accepted != before.record().accepted;
                outcomes.push(ProposerStepResult {
                    state: self.states.intern(after),
                    accepts,
                    concludes: None,
                });
            }
        }
        outcomes
    }
}

/// Returns every set of servers that `server` may count in this state. A set may be smaller than an earlier one,
/// because safety does not depend on remembering servers.
fn possible_electorates(
    bounds: Bounds,
    has_joined: bool,
    server: usize,
) -> impl Iterator<Item = ServerBitSet> {
    let all: ServerBitSet = if has_joined { 15 } else { 15 & !(1 << JOINER) };
    let me = 1 << server;
    (0..16)
        .filter(move |counts| counts & me != 0 && counts & !(all | me) == 0)
        .filter(move |counts| !bounds.is_partitioned || [0b0011, 0b1100, 0b1111].contains(counts))
}

/// Returns `part`, changed so that N servers are a quorum in any ballot if `is_lax` is true.
fn without_large_quorum<'a>(part: &Participation<'a>, is_lax: bool) -> Participation<'a> {
    Participation {
        server_limit: part.server_limit.filter(|_| !is_lax),
        ..part.clone()
    }
}

/// Adds `counts` to the running ballot and sets its quorum accordingly, without ending it in phase 2.
fn resize_quorum_unchecked(paxos: &mut PaxosInstance, counts: &Electorate) {
    if let Some(round) = paxos.round_mut() {
        let quorum = terms().large_quorum(round.extend_electorate(counts).len());
        _ = round.set_large_quorum(quorum);
    }
}

/// Identifies a configuration by its founders (the low four bits) and the round that first proposed it.
fn config_code(initial_config: &InitialConfig) -> u8 {
    let founders: ServerBitSet = (0..SERVERS)
        .filter(|server| initial_config.founder(id(*server)).is_some())
        .map(|server| 1 << server)
        .sum();
    founders | u8::try_from(initial_config.ballot().round << SERVERS).unwrap()
}
