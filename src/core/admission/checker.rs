//! Model check of the membership change rules: runs the production code through every order of events in a bounded
//! model.
//!
//! The **baseline** is the voter set as of the last time that all voters were up. A baseline voter may crash only if a
//! majority of the baseline stays up. The quorum would therefore survive without membership changes, and any loss of
//! quorum is caused by the rules. A removed voter stays in the baseline until a running replacement takes its place.
//! The check also covers liveness: from every state with a quorum, the rules and timeouts alone must reach an
//! acceptable **final state**, with no recovery, further crash or operator action.
//!
//! Each model state is translated into input for the real rules. Some instances explore every step that the rules
//! allow, in any order; others explore only the step that the rules choose. In the former, the state counts match the
//! reference model from which the rules were derived, with or without a rule disabled. The tests document the
//! exceptions.
#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "most conditions of a server are as others to a question about a few"
)]

mod instance;
mod instances;
mod numbers;
mod safeguards;
mod state;
mod translation;
mod world;

use std::collections::{BTreeMap, VecDeque};

use instance::Instance;
use state::{Is, State};
use world::World;

/// Result of exploring one model instance.
struct Explored {
    /// Number of states reached.
    states: usize,
    /// Number of states in which the rules have caused a loss of quorum.
    lost: usize,
    /// Number of states from which no acceptable final state is reachable.
    endless: usize,
    /// Minimum number of running voters over all acceptable final states, excluding those that need an operator.
    least: usize,
    /// Shortest trace to a loss of quorum or, if there is none, to a state that cannot reach an acceptable final state.
    trace: String,
}

/// The explored state graph, with the predecessor through which each state was first reached.
struct States {
    numbers: BTreeMap<State, usize>,
    from: Vec<(usize, String)>,
    /// For each state, the successors reached by the rules and timeouts alone.
    forward: Vec<Vec<usize>>,
}

impl States {
    fn number(&mut self, state: State, from: usize, name: String) -> (usize, bool) {
        let new = self.numbers.len();
        let number = *self.numbers.entry(state).or_insert(new);
        if number == new {
            self.from.push((from, name));
            self.forward.push(Vec::new());
        }
        (number, number == new)
    }

    fn trace(&self, mut state: usize) -> String {
        let last = self.numbers.iter().find(|(_, number)| **number == state);
        let mut names = Vec::new();
        while state != 0 {
            names.push(self.from[state].1.as_str());
            state = self.from[state].0;
        }
        names.reverse();
        format!("{} ={}", names.join(" > "), last.map(|(state, _)| state.to_string()).unwrap_or_default())
    }
}

fn explore(instance: &Instance) -> Explored {
    let mut world = World::new(instance);
    let mut states = States { numbers: BTreeMap::new(), from: Vec::new(), forward: Vec::new() };
    let first = world.first();
    states.number(first.clone(), 0, String::new());
    let mut queue = VecDeque::from([(first, 0)]);
    let (mut lost, mut ends) = (Vec::new(), Vec::new());
    let mut least = usize::MAX;
    while let Some((state, number)) = queue.pop_front() {
        if world.is_lost(&state) {
            lost.push(number);
            continue;
        }
        let mut is_at_rest = true;
        for next in world.steps(&state) {
            let is_same = next.state == state;
            let (to, is_new) = states.number(next.state.clone(), number, next.name);
            if is_new {
                queue.push_back((next.state, to));
            }
            if next.by_itself && !is_same {
                states.forward[number].push(to);
                is_at_rest = false;
            }
        }
        if is_at_rest && is_good(instance, &state) {
            ends.push(number);
            let is = state.conditions();
            if !is.iter().any(|is| matches!(is, Is::Blank | Is::ServerDown)) {
                least = least.min(is.iter().filter(|is| is.is_up()).count());
            }
        }
    }
    let endless = without_end(&states, &lost, ends);
    let trace = lost.first().or(endless.first()).map(|state| states.trace(*state));
    Explored {
        states: states.numbers.len(),
        lost: lost.len(),
        endless: endless.len(),
        least,
        trace: trace.unwrap_or_default(),
    }
}

/// Returns the states that have a quorum but cannot reach any state in `ends`.
fn without_end(states: &States, lost: &[usize], ends: Vec<usize>) -> Vec<usize> {
    let mut backward = vec![Vec::new(); states.from.len()];
    for (from, next) in states.forward.iter().enumerate() {
        next.iter().for_each(|to| backward[*to].push(from));
    }
    let mut has_end = vec![false; states.from.len()];
    lost.iter().chain(&ends).for_each(|state| has_end[*state] = true);
    let mut queue = ends;
    while let Some(state) = queue.pop() {
        for before in &backward[state] {
            if !has_end[*before] {
                has_end[*before] = true;
                queue.push(*before);
            }
        }
    }
    (0..has_end.len()).filter(|state| !has_end[*state]).collect()
}

/// Returns true if `state` is an acceptable final state: no server waits needlessly and no dead voter reduces fault
/// tolerance, unless the fix needs an operator and a wait reason says so.
fn is_good(instance: &Instance, state: &State) -> bool {
    let conditions = state.conditions();
    let has = |which: fn(Is) -> bool| conditions.iter().any(|is| which(*is));
    let voters = conditions.iter().filter(|is| is.is_voter()).count();
    let waits = has(|is| matches!(is, Is::Joiner | Is::Learner | Is::NewLearner | Is::CatchingUp));
    let leaves = voters > 1 && has(|is| is == Is::Leaving) && !has(Is::is_down);
    if has(Is::is_pending) || has(|is| matches!(is, Is::Stopping | Is::DeadLearner)) || leaves {
        return false;
    }
    let is_persons = has(|is| matches!(is, Is::Blank | Is::ServerDown))
        || instance.never_replaced && has(Is::is_gone)
        || !instance.has_learners && voters == 1;
    let is_weakened = has(Is::is_gone) && voters.is_multiple_of(2);
    is_persons || !(waits && (voters < instance.most_voters() || has(Is::is_gone))) && !is_weakened
}
