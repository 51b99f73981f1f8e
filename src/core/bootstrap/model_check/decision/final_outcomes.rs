//! Computes the final outcomes of each model state: how many servers end up running in the best and worst interleaving,
//! if nothing else fails.
#![expect(
    clippy::disallowed_types,
    reason = "iteration order does not affect the result"
)]

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::{
    search::{DecisionExplorer, DecisionModelState, Write},
    state::{Disk, FounderModelState, Instance, ModelEmptyCheckProgress, Process},
};

/// A class of final outcomes: the maximum and minimum number of running servers, with the starting state's write status
/// and number of lost disks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FinalOutcomeClass {
    pub(super) best: usize,
    pub(super) worst: usize,
    pub(super) write: Write,
    pub(super) lost: u8,
}

/// For each class of final outcomes, the number of states that lead to it and one example.
pub(super) type FinalOutcomeCounts = BTreeMap<FinalOutcomeClass, (usize, DecisionModelState)>;

/// Classifies every explored state by its final outcomes.
pub(super) fn classify_outcomes(explorer: &mut DecisionExplorer) -> FinalOutcomeCounts {
    let mut ends = FinalOutcomeCounts::new();
    let mut known = HashMap::new();
    let worlds: BTreeSet<DecisionModelState> = explorer.visited.iter().copied().collect();
    for world in worlds {
        let part = reduce_state(explorer, &world);
        let ups = final_running_counts(explorer, part, &mut known);
        let (best, worst) = (*ups.last().unwrap(), *ups.first().unwrap());
        let end = FinalOutcomeClass {
            best,
            worst,
            write: world.write,
            lost: world.lost_disks,
        };
        ends.entry(end).or_insert((0, world)).0 += 1;
    }
    ends
}

/// Reduces a state to what affects its final outcome, by dropping Raft state and assuming that every founder learns
/// whether the cluster is established.
fn reduce_state(explorer: &mut DecisionExplorer, world: &DecisionModelState) -> DecisionModelState {
    let founders = world.founders.map(|number| *explorer.founder(number));
    let established = founders.iter().any(|founder| founder.established);
    let founders = founders.map(|founder| {
        let process = if founder.process == Process::Leader {
            Process::Up
        } else {
            founder.process
        };
        let progress = founder.empty_check.filter(|_| !established);
        let disk = founder.disk.map(|_| Disk::default());
        explorer.intern(FounderModelState {
            established,
            process,
            empty_check: progress,
            disk,
            ..founder
        })
    });
    let part = DecisionModelState {
        founders,
        lost_disks: 0,
        write: Write::None,
        terms_with_leader: 0,
    };
    explorer.canonical(&part).0
}

fn final_running_counts(
    explorer: &mut DecisionExplorer,
    part: DecisionModelState,
    known: &mut HashMap<DecisionModelState, BTreeSet<usize>>,
) -> BTreeSet<usize> {
    if let Some(ups) = known.get(&part) {
        return ups.clone();
    }
    let holds = is_start_held(explorer, &part);
    let mut ups = BTreeSet::new();
    for next in explorer.next(&part) {
        let starts =
            next.label.starts_with("is told to bootstrap") || next.label == "reports its start";
        let after = reduce_state(explorer, &next.world);
        if next.is_progress && after != part && !(holds && starts) {
            ups.extend(final_running_counts(explorer, after, known));
        }
    }
    if ups.is_empty() {
        let up = part
            .founders
            .iter()
            .filter(|number| explorer.founder(**number).process.is_up());
        ups.insert(up.count());
    }
    known.insert(part, ups.clone());
    ups
}

/// Returns true if a founder is checking that all founders are empty and the check can succeed. No server is started
/// meanwhile.
fn is_start_held(explorer: &mut DecisionExplorer, part: &DecisionModelState) -> bool {
    let Instance {
        holds_starts: holds,
        ..
    } = explorer.instance;
    let founders = part.founders.map(|number| *explorer.founder(number));
    let can_pass = (0..3).all(|founder| {
        let waits = matches!(
            founders[founder].process,
            Process::Waiting | Process::Told | Process::Starting
        );
        waits && explorer.appears_empty(founder, part.founders[founder])
    });
    let is_checking = |founder: &FounderModelState| {
        founder.process == Process::Waiting
            && founder.started
            && founder.empty_check != Some(ModelEmptyCheckProgress::PASSED)
    };
    holds && !founders[0].established && can_pass && founders.iter().any(is_checking)
}
