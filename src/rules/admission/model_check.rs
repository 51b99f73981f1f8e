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
//! allow, in any order; others explore only the step that the rules choose. The tests pin the state counts, so that
//! any change to the rules shows.
#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "each match distinguishes only a few of the many server conditions"
)]

mod auto_replace;
mod cases;
mod layout;
mod parameters;
mod pinned;
mod placement;
mod policy_adapter;
mod repair;
mod safeguards;
mod server_numbering;
mod state;
mod transitions;

use crate::state_search::StateSearch;
use parameters::Instance;
use state::{ModelServerCondition, State};
use transitions::AdmissionModel;

/// Result of exploring one model instance.
struct ExplorationSummary {
    /// Number of states reached.
    states: usize,
    /// Number of states in which the rules have caused a loss of quorum.
    quorum_lost: usize,
    /// Number of states from which no acceptable final state is reachable.
    stuck: usize,
    /// Minimum number of running voters over all acceptable final states, excluding those that need an operator.
    min_running_voters: usize,
    /// Minimum number of voters, running or not, over all states.
    min_voters: usize,
    /// Shortest trace to a loss of quorum or, if there is none, to a state that cannot reach an acceptable final state.
    trace: String,
}

fn explore(instance: &Instance) -> ExplorationSummary {
    let mut model = AdmissionModel::new(instance);
    let mut search = StateSearch::new(model.initial_state());
    // The transitions that the rules and timeouts make alone.
    let mut automatic = Vec::new();
    let (mut lost, mut ends) = (Vec::new(), Vec::new());
    let mut min_running = usize::MAX;
    while let Some(state) = search.pop() {
        let number = search.current();
        if model.violates_safety(&state) {
            lost.push(number);
            continue;
        }
        let mut is_final = true;
        for next in model.transitions(&state) {
            let to = search.push(next.state, next.name);
            if next.is_automatic && to != number {
                automatic.push((number, to));
                is_final = false;
            }
        }
        if is_final && is_acceptable_final_state(instance, &state) {
            ends.push(number);
            let is = state.conditions();
            if !is.iter().any(|is| {
                matches!(
                    is,
                    ModelServerCondition::DataLost | ModelServerCondition::ServerDown
                )
            }) {
                min_running = min_running.min(is.iter().filter(|is| is.is_up()).count());
            }
        }
    }
    let stuck = find_stuck_states(search.states().len(), &automatic, &lost, ends);
    let trace = lost.first().or(stuck.first()).map(|state| {
        let names: Vec<_> = search.path(*state).map(|(name, _)| name).collect();
        format!("{} ={}", names.join(" > "), search.state(*state))
    });
    ExplorationSummary {
        states: search.states().len(),
        quorum_lost: lost.len(),
        stuck: stuck.len(),
        min_running_voters: min_running,
        min_voters: search.states().map(State::voters).min().unwrap_or(0),
        trace: trace.unwrap_or_default(),
    }
}

/// Returns the states that have a quorum but cannot reach any state in `ends`.
fn find_stuck_states(
    states: usize,
    edges: &[(usize, usize)],
    lost: &[usize],
    ends: Vec<usize>,
) -> Vec<usize> {
    let mut backward = vec![Vec::new(); states];
    edges
        .iter()
        .for_each(|(from, to)| backward[*to].push(*from));
    let mut has_end = vec![false; states];
    lost.iter()
        .chain(&ends)
        .for_each(|state| has_end[*state] = true);
    let mut queue = ends;
    while let Some(state) = queue.pop() {
        for before in &backward[state] {
            if !has_end[*before] {
                has_end[*before] = true;
                queue.push(*before);
            }
        }
    }
    (0..has_end.len())
        .filter(|state| !has_end[*state])
        .collect()
}

/// Returns true if `state` is an acceptable final state: no server waits needlessly and no dead voter reduces fault
/// tolerance, unless the fix needs an operator and a wait reason says so.
fn is_acceptable_final_state(instance: &Instance, state: &State) -> bool {
    let conditions = state.conditions();
    let has = |which: fn(ModelServerCondition) -> bool| conditions.iter().any(|is| which(*is));
    let voters = conditions.iter().filter(|is| is.is_voter()).count();
    let waits = has(|is| {
        matches!(
            is,
            ModelServerCondition::Joiner
                | ModelServerCondition::Learner
                | ModelServerCondition::NewLearner
                | ModelServerCondition::CatchingUp
        )
    });
    let leaves = voters > 1
        && has(|is| is == ModelServerCondition::Leaving)
        && !has(ModelServerCondition::is_down);
    let can_repair = has(|is| is == ModelServerCondition::DataLost)
        || has(|is| is == ModelServerCondition::ServerDown)
            && has(|is| is == ModelServerCondition::Learner);
    if instance.repairs && can_repair
        || has(ModelServerCondition::is_pending)
        || has(|is| {
            matches!(
                is,
                ModelServerCondition::Stopping | ModelServerCondition::DeadLearner
            )
        })
        || leaves
    {
        return false;
    }
    let needs_operator = has(|is| {
        matches!(
            is,
            ModelServerCondition::DataLost | ModelServerCondition::ServerDown
        )
    }) || instance.never_replaced && has(ModelServerCondition::is_gone)
        || !instance.has_learners && voters == 1;
    let is_weakened = has(ModelServerCondition::is_gone) && voters.is_multiple_of(2);
    needs_operator
        || !(waits && (voters < instance.max_voters() || has(ModelServerCondition::is_gone)))
            && !is_weakened
}
