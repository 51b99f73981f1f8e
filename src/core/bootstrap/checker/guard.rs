//! Model check of the limit on participating servers. It runs the production Paxos code with four servers, of which at
//! most three may take part.
//!
//! Servers `a`, `b` and `c` have `--bootstrap-expect 2`. At some point `j` appears: either it restarts without
//! `--join-only`, or it is `a` after a reset. Until then no server counts it. A server may learn of others at any time,
//! which matters only when it acts, so the model lets it learn then. `a` and `c` each run one ballot. A request may be
//! sent at any time and any number of times, and its response may be lost.
//!
//! Two disjoint initial configurations are possible if the servers that complete each one do not jointly know of a
//! fourth server. This is the documented assumption. The invariant is violated if there are two, although one
//! configuration's acceptors (when they accepted) and its proposer (when it concluded) jointly counted more than three
//! servers.
#![expect(
    clippy::disallowed_types,
    reason = "no order shows: the search visits states in the order of its queue"
)]

use std::{
    collections::{HashMap, HashSet, VecDeque},
    hash::BuildHasherDefault,
};

use super::{Numbers, choices, model::FastHasher};
use crate::bootstrap::{
    acceptor::Participation,
    agreement::Agreement,
    campaign::Campaign,
    counted::Counted,
    fixture::{founder, id, key, name},
    founding::Founding,
    message::{Body, Refusal},
    record::FoundingRecord,
    terms::Terms,
};
use crate::node::NodeId;

const SERVERS: usize = 4;
const MOST: usize = 3;
/// Index of the server that is initially join-only.
const JOINER: usize = 3;
/// Indices of the servers that run a ballot.
const PROPOSERS: [usize; 2] = [0, 2];

/// A deliberately introduced bug that the model check must detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    /// Ballots do not carry the set of servers that their proposer counts.
    WithoutSet,
    /// An acceptor votes even though it counts servers that the proposer does not know about.
    AnswersUnknowing,
    /// A proposer uses only the servers that it counted at the start of its ballot.
    CountsOnce,
    /// A server that was reset counts only under its new id, not also under its old one.
    ResetLeavesCount,
}

/// A bit set of the four servers.
type Some4 = u8;

type Seen = HashSet<World, BuildHasherDefault<FastHasher>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct World {
    servers: [u16; SERVERS],
    has_joined: bool,
    /// For each ballot: `known` is the set of servers that its acceptors and proposer counted, and `founded` its
    /// founders once it has concluded.
    known: [Some4; 2],
    founded: [Some4; 2],
}

struct Guard {
    rounds: [u64; 2],
    mutant: Option<Mutant>,
    /// True if the joining server is `a` with a new id after a reset, in which case the old `a` stops when it appears.
    is_reset: bool,
    states: Numbers<Agreement>,
    /// Caches of the results of a proposer's local steps and of request-response exchanges.
    steps: HashMap<(u16, usize, Some4, Deed), Vec<Outcome>>,
    exchanges: HashMap<Exchange, Exchanged>,
}

/// A local step of a proposer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Deed {
    Begin(u64),
    Propose,
    Conclude,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Outcome {
    state: u16,
    accepts: bool,
    concludes: Option<Some4>,
}

/// Cache key for an exchange: the states and indices of the proposer and acceptor, the servers that each counts, and
/// whether the joining server may vote.
type Exchange = ([u16; 2], [usize; 2], [Some4; 2], bool);

/// Result of one request: the proposer's state if the response arrives and if it is lost, and the acceptor's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Exchanged {
    proposer: [u16; 2],
    other: u16,
    accepts: bool,
}

fn servers(of: Some4) -> impl Iterator<Item = usize> {
    (0..SERVERS).filter(move |server| of & (1 << server) != 0)
}

fn counted(of: Some4) -> Counted {
    Counted {
        ids: servers(of).map(|server| (id(server), founder(server).addr)).collect(),
        ..Counted::default()
    }
}

fn terms() -> Terms {
    Terms::Count(2.try_into().unwrap())
}

fn ballot_of(proposer: usize) -> usize {
    PROPOSERS.iter().position(|other| *other == proposer).unwrap()
}

/// Result of one model check.
#[derive(Debug)]
struct Found {
    states: usize,
    /// Number of states with two disjoint initial configurations.
    doubles: usize,
    broken: Option<World>,
}

impl Guard {
    fn search(rounds: [u64; 2], is_reset: bool, mutant: Option<Mutant>) -> Found {
        let mut guard = Self {
            rounds,
            mutant,
            is_reset,
            states: Numbers::new(),
            steps: HashMap::new(),
            exchanges: HashMap::new(),
        };
        let servers: [u16; SERVERS] = std::array::from_fn(|server| {
            guard.states.number(Agreement::new(FoundingRecord::blank(key(server))))
        });
        let start = World { servers, has_joined: false, known: [0; 2], founded: [0; 2] };
        let (mut seen, mut queue) = (Seen::from_iter([start]), VecDeque::from([start]));
        let mut doubles = 0;
        while let Some(world) = queue.pop_front() {
            if world.founded.iter().all(|founders| *founders != 0) {
                let is_double = world.founded[0] & world.founded[1] == 0;
                doubles += usize::from(is_double);
                if is_double && world.known.iter().any(|known| known.count_ones() as usize > MOST) {
                    return Found { states: seen.len(), doubles, broken: Some(world) };
                }
                continue;
            }
            for next in guard.next(&world) {
                if seen.insert(next) {
                    queue.push_back(next);
                }
            }
        }
        Found { states: seen.len(), doubles, broken: None }
    }

    fn next(&mut self, world: &World) -> Vec<World> {
        let mut next = Vec::new();
        if !world.has_joined {
            next.push(World { has_joined: true, ..*world });
        }
        let is_there = |server: usize| !(self.is_reset && server == 0 && world.has_joined);
        let there: Vec<usize> = (0..SERVERS).filter(|server| is_there(*server)).collect();
        for by in PROPOSERS.into_iter().filter(|by| there.contains(by)) {
            for counts in hearings(world, by) {
                for deed in [Deed::Begin(self.rounds[ballot_of(by)]), Deed::Propose, Deed::Conclude] {
                    for outcome in self.step(world.servers[by], by, counts, deed) {
                        let mut after = *world;
                        after.servers[by] = outcome.state;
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
    fn ask(&mut self, world: &World, pair: [usize; 2], counts: Some4, next: &mut Vec<World>) {
        let [by, other] = pair;
        for theirs in hearings(world, other) {
            let states = pair.map(|server| world.servers[server]);
            let Some(exchanged) = self.exchange(states, pair, [counts, theirs], world.has_joined) else {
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
        mut counts: Counted,
        has_joined: bool,
        act: impl FnOnce(&mut Agreement, &Participation<'_>) -> R,
    ) -> (Agreement, R) {
        let mut agreement = self.states.things[usize::from(state)].clone();
        let (me, name, terms) = (founder(server), name(), terms());
        if self.mutant == Some(Mutant::ResetLeavesCount) && counts.ids.contains_key(&id(JOINER)) {
            counts.ids.remove(&id(0)).filter(|_| server != 0);
            counts.ids.insert(me.id, me.addr);
        }
        let takes_part = if server == JOINER && !has_joined {
            Err(Refusal::NotTakingPart)
        } else if counts.len() > MOST {
            Err(Refusal::TooManyServers)
        } else {
            Ok(&terms)
        };
        let part = Participation {
            cluster_name: &name,
            terms: takes_part,
            founder: &me,
            zone: None,
            counted: &counts,
            most: Some(MOST),
        };
        let result = act(&mut agreement, &part);
        (agreement, result)
    }

    fn exchange(
        &mut self,
        states: [u16; 2],
        pair: [usize; 2],
        counts: [Some4; 2],
        has_joined: bool,
    ) -> Option<Exchanged> {
        let key = (states, pair, counts, has_joined);
        if let Some(exchanged) = self.exchanges.get(&key) {
            return Some(*exchanged);
        }
        let [by, other] = pair;
        let campaign = self.states.things[usize::from(states[0])].campaign()?.clone();
        if !campaign.is_preparing() && !campaign.asks_to_accept(id(other)) {
            return None;
        }
        let mut question = campaign.question(&terms());
        let mut carried = campaign.prepare(&terms()).counted;
        if self.mutant == Some(Mutant::WithoutSet) {
            // The acceptor then relies only on its own count.
            carried = counted(counts[1]);
        }
        if let Body::Prepare(prepare) = &mut question {
            prepare.counted = carried.clone();
        } else if let Body::Accept(accept) = &mut question {
            accept.counted = carried.clone();
        }
        let mut theirs = counted(counts[1]);
        if self.mutant == Some(Mutant::AnswersUnknowing) && carried.with(&theirs).len() <= MOST {
            theirs.ids.retain(|server, _| carried.ids.contains_key(server) || *server == id(other));
        }
        let (answered, answer) = self.run(states[1], other, theirs, has_joined, |agreement, part| {
            agreement.receive(id(by), &question, part)
        });
        let accepts = matches!(answer, Some(Body::Accepted(_)));
        // A response that announces a chosen configuration only ends the ballot, so treat it as lost.
        let answer = answer.filter(|answer| !matches!(answer, Body::Known(_)));
        let mine = self.own_counts(&campaign, counts[0]);
        let (told, ()) = self.run(states[0], by, mine, has_joined, |agreement, part| {
            if let Some(answer) = &answer {
                agreement.receive(id(other), answer, part);
            }
        });
        let proposer = [self.states.number(told), states[0]];
        let exchanged = Exchanged { proposer, other: self.states.number(answered), accepts };
        self.exchanges.insert(key, exchanged);
        Some(exchanged)
    }

    /// Returns the servers that a proposer counts against the limit during its ballot.
    fn own_counts(&self, campaign: &Campaign, counts: Some4) -> Counted {
        if self.mutant == Some(Mutant::CountsOnce) {
            campaign.prepare(&terms()).counted
        } else {
            counted(counts)
        }
    }

    fn step(&mut self, state: u16, by: usize, counts: Some4, deed: Deed) -> Vec<Outcome> {
        let key = (state, by, counts, deed);
        if let Some(outcomes) = self.steps.get(&key) {
            return outcomes.clone();
        }
        let before = self.states.things[usize::from(state)].clone();
        let mine =
            before.campaign().map_or_else(|| counted(counts), |campaign| self.own_counts(campaign, counts));
        let mut outcomes = Vec::new();
        match deed {
            Deed::Begin(round) => {
                let promised = before.record().promised;
                let is_first = before.campaign().is_none()
                    && promised.is_none_or(|promised| promised.round < round && promised.node != id(by));
                let (after, ballot) =
                    self.run(state, by, mine, true, |agreement, part| agreement.begin(round - 1, part));
                if is_first && ballot.is_some_and(|ballot| ballot.round == round) {
                    let state = self.states.number(after);
                    outcomes.push(Outcome { state, accepts: false, concludes: None });
                }
            }
            Deed::Propose => {
                let promised: Vec<NodeId> = before
                    .clone()
                    .campaign_mut()
                    .and_then(|campaign| {
                        campaign.promises_mut().map(|promises| promises.keys().copied().collect())
                    })
                    .unwrap_or_default();
                for choice in choices(&promised, 2) {
                    let entries: Vec<_> =
                        (0..SERVERS).map(founder).filter(|founder| choice.contains(&founder.id)).collect();
                    let (after, done) = self.run(state, by, mine.clone(), true, |agreement, part| {
                        agreement.propose(part, |_| Some(entries))
                    });
                    if done {
                        let accepts = after.record().accepted != before.record().accepted;
                        outcomes.push(Outcome { state: self.states.number(after), accepts, concludes: None });
                    }
                }
            }
            Deed::Conclude => {
                let (after, done) =
                    self.run(state, by, mine, true, |agreement, part| agreement.conclude(part).is_some());
                if done {
                    let concludes =
                        after.knowledge().foundings.values().next().map(|founding| mask(founding));
                    outcomes.push(Outcome { state: self.states.number(after), accepts: false, concludes });
                }
            }
        }
        self.steps.insert(key, outcomes.clone());
        outcomes
    }
}

/// Returns every set of servers that `server` may count in this state. A set may be smaller than an earlier one,
/// because safety does not depend on remembering servers.
fn hearings(world: &World, server: usize) -> impl Iterator<Item = Some4> {
    let all: Some4 = if world.has_joined { 15 } else { 15 & !(1 << JOINER) };
    let me = 1 << server;
    (0..16).filter(move |counts| counts & me != 0 && counts & !(all | me) == 0)
}

fn mask(founding: &Founding) -> Some4 {
    (0..SERVERS).filter(|server| founding.founder(id(*server)).is_some()).map(|server| 1 << server).sum()
}

/// Returns the assignments of rounds to the two ballots. Without a reset, `a` and `c` are symmetric and one order
/// suffices.
fn orders(is_reset: bool) -> Vec<[u64; 2]> {
    if is_reset { vec![[1, 2], [2, 1]] } else { vec![[1, 2]] }
}

fn holds(is_reset: bool) {
    for rounds in orders(is_reset) {
        let Found { states, doubles, broken } = Guard::search(rounds, is_reset, None);
        println!("{rounds:?}: {states} states, {doubles} with two foundings of servers that knew too little");
        assert_eq!(broken, None);
        assert!(
            doubles > 0,
            "islands that know nothing of each other found twice, or the search sees nothing"
        );
    }
}

fn caught(is_reset: bool, mutant: Mutant) {
    let found =
        orders(is_reset).into_iter().find_map(|rounds| Guard::search(rounds, is_reset, Some(mutant)).broken);
    println!("{mutant:?}: {:?}", found.expect("it was not caught"));
}

#[test]
fn servers_that_complete_a_founding_know_of_too_few_for_two() {
    holds(false);
}

#[test]
fn a_reset_adds_one_to_the_servers_that_are_counted() {
    holds(true);
}

#[test]
fn a_prepare_without_the_counted_set_is_caught() {
    caught(false, Mutant::WithoutSet);
}

#[test]
fn an_answer_to_a_proposer_that_does_not_know_of_all_is_caught() {
    caught(false, Mutant::AnswersUnknowing);
}

#[test]
fn a_proposer_that_counts_only_when_it_begins_is_caught() {
    caught(false, Mutant::CountsOnce);
}

#[test]
fn a_reset_that_leaves_the_count_is_caught() {
    caught(true, Mutant::ResetLeavesCount);
}
