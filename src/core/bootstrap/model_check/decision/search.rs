//! Explores every interleaving of three founders, whose servers form a simplified Raft group with one write and a few
//! terms.
#![expect(
    clippy::disallowed_types,
    reason = "hash order is irrelevant: states are visited in queue order"
)]

use std::{collections::HashMap, fmt::Write as _, rc::Rc};

use super::{
    adapter,
    state::{Disk, FounderModelState, Instance, ModelEmptyCheckProgress, Mutant, Process, Step},
    transitions,
};
use crate::state_search::StateSearch;

/// A global state of the decision model.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct DecisionModelState {
    /// Each founder's state, as an index into the table of interned states.
    pub(super) founders: [u16; 3],
    /// Number of disks with data that have been lost, at most two.
    pub(super) lost_disks: u8,
    pub(super) write: Write,
    /// Bit set of the Raft terms that have had a leader.
    pub(super) terms_with_leader: u8,
}

/// Status of the model's single client write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Write {
    None,
    Acknowledged,
    /// The write was lost. This is allowed only if two disks were lost before the cluster was reported as established.
    Gone,
}

/// A transition between global states.
pub(super) struct DecisionModelTransition {
    pub(super) world: DecisionModelState,
    pub(super) label: &'static str,
    pub(super) by: usize,
    pub(super) with: Option<usize>,
    /// True if the transition is normal bootstrap progress, not a failure or an action of the Raft group.
    pub(super) is_progress: bool,
    pub(super) violation: Option<&'static str>,
}

/// The transition that first reached a state, with the permutation of founders that made the state canonical.
#[derive(Clone, Copy)]
pub(super) struct DecisionTraceEdge {
    pub(super) label: &'static str,
    pub(super) by: usize,
    pub(super) with: Option<usize>,
    pub(super) permutation: [usize; 3],
}

pub(super) struct DecisionExplorer {
    pub(super) instance: Instance,
    /// The permutations of founders that preserve each founder's server kind.
    permutations: Vec<[usize; 3]>,
    founders: Vec<FounderModelState>,
    numbers: HashMap<FounderModelState, u16>,
    steps: HashMap<(usize, u16), Rc<Vec<Step>>>,
    appears_empty_cache: HashMap<(usize, u16), bool>,
    permutation_cache: HashMap<(usize, u16), u16>,
    interact: HashMap<(usize, u16, FounderInteraction), u16>,
    pub(super) visited: Vec<DecisionModelState>,
}

/// An interaction with others that changes one founder's state. The production code computes the result.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum FounderInteraction {
    Establish,
    LearnEstablished,
    /// Sees the founders in this bit set as empty.
    ConfirmEmpty(u8),
}

const PERMUTATIONS: [[usize; 3]; 6] = [
    [0, 1, 2],
    [0, 2, 1],
    [1, 0, 2],
    [1, 2, 0],
    [2, 0, 1],
    [2, 1, 0],
];

impl DecisionExplorer {
    pub(super) fn new(instance: Instance) -> Self {
        let same = |names: &[usize; 3]| {
            (0..3).all(|new| instance.kinds[names[new]] == instance.kinds[new])
        };
        Self {
            instance,
            permutations: PERMUTATIONS.into_iter().filter(same).collect(),
            founders: Vec::new(),
            numbers: HashMap::new(),
            steps: HashMap::new(),
            appears_empty_cache: HashMap::new(),
            permutation_cache: HashMap::new(),
            interact: HashMap::new(),
            visited: Vec::new(),
        }
    }

    /// Returns the number of distinct founder states found so far.
    pub(super) fn founders(&self) -> u16 {
        u16::try_from(self.founders.len()).unwrap()
    }

    pub(super) fn founder(&self, number: u16) -> &FounderModelState {
        &self.founders[usize::from(number)]
    }

    pub(super) fn intern(&mut self, founder: FounderModelState) -> u16 {
        let founder = founder.normalized();
        let next = u16::try_from(self.founders.len()).unwrap();
        let number = *self.numbers.entry(founder).or_insert(next);
        if number == next {
            self.founders.push(founder);
        }
        number
    }

    /// Explores all reachable states, and returns a trace as the error if a property is violated.
    pub(super) fn search(&mut self) -> Result<(), String> {
        let new = self.intern(FounderModelState::NEW);
        let start = DecisionModelState {
            founders: [new; 3],
            lost_disks: 0,
            write: Write::None,
            terms_with_leader: 0,
        };
        let mut search = StateSearch::new(start);
        while let Some(world) = search.pop() {
            for next in self.next(&world) {
                let (canonical, permutation) = self.canonical(&next.world);
                let edge = DecisionTraceEdge {
                    label: next.label,
                    by: next.by,
                    with: next.with,
                    permutation,
                };
                if let Some(violation) = next.violation {
                    self.visited = search.states().copied().collect();
                    return Err(format!(
                        "{violation}: {}",
                        Self::trace(search.trace(), edge)
                    ));
                }
                search.push(canonical, edge);
            }
        }
        self.visited = search.states().copied().collect();
        Ok(())
    }

    /// Returns the smallest state among those that differ only by a permutation of founders of the same kind, and that
    /// permutation.
    pub(super) fn canonical(
        &mut self,
        world: &DecisionModelState,
    ) -> (DecisionModelState, [usize; 3]) {
        let mut best = (*world, PERMUTATIONS[0]);
        for number in 1..self.permutations.len() {
            let names = self.permutations[number];
            let mut other = *world;
            for new in 0..3 {
                let founder = world.founders[names[new]];
                other.founders[new] = match self.permutation_cache.get(&(number, founder)) {
                    Some(renamed) => *renamed,
                    None => {
                        let renamed = self.founders[usize::from(founder)].permuted(names);
                        let renamed = self.intern(renamed);
                        self.permutation_cache.insert((number, founder), renamed);
                        renamed
                    }
                };
            }
            best = best.min((other, names));
        }
        best
    }

    /// Returns every transition from `world`.
    pub(super) fn next(&mut self, world: &DecisionModelState) -> Vec<DecisionModelTransition> {
        let mut next = Vec::new();
        let founders = world
            .founders
            .map(|number| self.founders[usize::from(number)]);
        let has_leader = founders
            .iter()
            .any(|founder| founder.process == Process::Leader);
        for by in 0..3 {
            for step in self.steps(by, world.founders[by]).iter() {
                let lost = world.lost_disks + u8::from(step.loses_data);
                if lost <= 2 {
                    let world = DecisionModelState {
                        lost_disks: lost,
                        ..self.with(world, by, step.next)
                    };
                    next.push(DecisionModelTransition {
                        world,
                        label: step.label,
                        by,
                        with: None,
                        is_progress: step.is_progress,
                        violation: None,
                    });
                }
            }
            let reports = world.write != Write::None && has_leader && founders[by].process.is_up();
            if reports && !founders[by].established {
                let world = self.interact(world, by, FounderInteraction::Establish);
                next.push(DecisionModelTransition {
                    world,
                    label: "reports established",
                    by,
                    with: None,
                    is_progress: false,
                    violation: None,
                });
            }
            self.add_empty_check_steps(world, by, &mut next);
            for other in (0..3).filter(|other| *other != by) {
                if founders[other].established && !founders[by].established {
                    let world = self.interact(world, by, FounderInteraction::LearnEstablished);
                    let (label, with) =
                        ("learns that the cluster is established from", Some(other));
                    next.push(DecisionModelTransition {
                        world,
                        label,
                        by,
                        with,
                        is_progress: true,
                        violation: None,
                    });
                }
                self.add_raft_steps(world, by, other, &mut next);
            }
        }
        next
    }

    fn with(
        &mut self,
        world: &DecisionModelState,
        by: usize,
        founder: FounderModelState,
    ) -> DecisionModelState {
        let mut next = *world;
        next.founders[by] = self.intern(founder);
        next
    }

    fn steps(&mut self, by: usize, number: u16) -> Rc<Vec<Step>> {
        let (founder, instance) = (self.founders[usize::from(number)], self.instance);
        Rc::clone(
            self.steps
                .entry((by, number))
                .or_insert_with(|| Rc::new(transitions::steps(by, &founder, &instance))),
        )
    }

    fn interact(
        &mut self,
        world: &DecisionModelState,
        by: usize,
        step: FounderInteraction,
    ) -> DecisionModelState {
        let key = (by, world.founders[by], step);
        let number = match self.interact.get(&key) {
            Some(number) => *number,
            None => {
                let founder = self.founders[usize::from(world.founders[by])];
                let founder = match step {
                    FounderInteraction::Establish => {
                        transitions::establish(by, &founder, &self.instance)
                    }
                    FounderInteraction::LearnEstablished => {
                        transitions::learn_established(by, &founder, &self.instance)
                    }
                    FounderInteraction::ConfirmEmpty(others) => {
                        let others: Vec<usize> =
                            (0..3).filter(|other| others & (1 << other) != 0).collect();
                        let rounds = if self.instance.atomic_check { 2 } else { 1 };
                        transitions::confirm_empty(
                            by,
                            &founder,
                            &others.repeat(rounds),
                            &self.instance,
                        )
                    }
                };
                let number = self.intern(founder);
                self.interact.insert(key, number);
                number
            }
        };
        let mut next = *world;
        next.founders[by] = number;
        next
    }

    /// Returns true if other founders would see this founder's server as empty.
    pub(super) fn appears_empty(&mut self, by: usize, number: u16) -> bool {
        let Instance {
            kinds,
            mutant,
            pollers_seen,
            atomic_check: at_once,
            ..
        } = self.instance;
        let mut founder = self.founders[usize::from(number)];
        if matches!(
            mutant,
            Some(Mutant::ReportsEmptyAfterEstablished | Mutant::BootstrapsAfterEstablished)
        ) {
            founder.established = false;
        }
        let can_be_seen = kinds[by] == super::state::Kind::Exec || pollers_seen;
        let seen = self.appears_empty_cache.entry((by, number));
        mutant == Some(Mutant::AssumesUncheckedIsEmpty)
            || can_be_seen
                && *seen
                    .or_insert_with(|| adapter::appears_empty(by, kinds[by], &founder, !at_once))
    }

    /// Adds the transitions in which founder `by` checks whether the other founders are empty.
    fn add_empty_check_steps(
        &mut self,
        world: &DecisionModelState,
        by: usize,
        next: &mut Vec<DecisionModelTransition>,
    ) {
        let me = self.founders[usize::from(world.founders[by])];
        let mutant = self.instance.mutant;
        let is_cached = mutant == Some(Mutant::ReusesEmptyCheck) && me.empty_check.is_none();
        let is_checking =
            me.process == Process::Waiting && me.empty_check.is_some_and(|check| check.rounds < 2);
        if !is_checking && !is_cached {
            return;
        }
        let seen: Vec<usize> = (0..3)
            .filter(|other| *other != by && self.appears_empty(*other, world.founders[*other]))
            .collect();
        if !self.instance.atomic_check {
            for other in seen {
                let world = self.interact(world, by, FounderInteraction::ConfirmEmpty(1 << other));
                let (label, with) = ("sees an empty data directory at", Some(other));
                next.push(DecisionModelTransition {
                    world,
                    label,
                    by,
                    with,
                    is_progress: true,
                    violation: None,
                });
            }
            return;
        }
        let enough = if mutant == Some(Mutant::ChecksOnePeer) {
            1
        } else {
            2
        };
        if seen.len() < enough
            || me
                .empty_check
                .is_some_and(|check| check != ModelEmptyCheckProgress::STARTED)
        {
            return;
        }
        let mut after = *world;
        let is_established = world
            .founders
            .iter()
            .any(|number| self.founders[usize::from(*number)].established);
        for y in 0..3 {
            let founder = self.founders[usize::from(after.founders[y])];
            let waits = founder.process == Process::Waiting
                && founder.empty_check == Some(ModelEmptyCheckProgress::STARTED);
            let hears_nothing = !founder.established;
            if y == by && is_cached {
                after = self.with(
                    &after,
                    y,
                    FounderModelState {
                        empty_check: Some(ModelEmptyCheckProgress::PASSED),
                        ..founder
                    },
                );
            } else if y == by || waits && founder.disk.is_none() && hears_nothing {
                after = self.interact(&after, y, FounderInteraction::ConfirmEmpty(7 & !(1 << y)));
                if mutant == Some(Mutant::BootstrapsAfterEstablished) {
                    let passed = self.founders[usize::from(after.founders[y])];
                    after = self.with(
                        &after,
                        y,
                        FounderModelState {
                            established: is_established,
                            ..passed
                        },
                    );
                }
            }
        }
        let label = "finds all founders empty at the same moment";
        next.push(DecisionModelTransition {
            world: after,
            label,
            by,
            with: None,
            is_progress: true,
            violation: None,
        });
    }

    /// Adds the Raft transitions in which `by` is elected with the vote of `other`, or commits the write by replicating
    /// it to `other`.
    fn add_raft_steps(
        &mut self,
        world: &DecisionModelState,
        by: usize,
        other: usize,
        next: &mut Vec<DecisionModelTransition>,
    ) {
        let [me, voter] =
            [by, other].map(|founder| self.founders[usize::from(world.founders[founder])]);
        let (Some(mine), Some(theirs)) = (me.disk, voter.disk) else {
            return;
        };
        if !me.process.is_up() || !voter.process.is_up() {
            return;
        }
        let term = mine.term + 1;
        let votes = theirs.term < term
            || theirs.term == term && theirs.vote.is_none_or(|vote| usize::from(vote) == by);
        let vote = Some(u8::try_from(by).unwrap());
        let with = Some(other);
        if term <= self.instance.terms && mine.has_write >= theirs.has_write && votes {
            let elected = Disk {
                term,
                vote,
                has_write: mine.has_write,
            };
            let voted = Disk {
                term,
                vote,
                has_write: theirs.has_write,
            };
            let leader = FounderModelState {
                process: Process::Leader,
                disk: Some(elected),
                ..me
            };
            let follower = FounderModelState {
                process: Process::Up,
                disk: Some(voted),
                ..voter
            };
            let after = self.with(world, by, leader);
            let mut after = self.with(&after, other, follower);
            let is_lost = world.write == Write::Acknowledged && !mine.has_write;
            let is_established = world
                .founders
                .iter()
                .any(|number| self.founders[usize::from(*number)].established);
            let violation = if is_lost && world.lost_disks < 2 {
                Some("ACKNOWLEDGED WRITE LOST")
            } else if is_lost && is_established {
                Some("ESTABLISHED CLUSTER BOOTSTRAPPED AGAIN")
            } else if world.terms_with_leader & (1 << term) != 0 && world.lost_disks < 2 {
                Some("TWO LEADERS IN ONE TERM")
            } else {
                None
            };
            after.terms_with_leader |= 1 << term;
            if is_lost {
                after.write = Write::Gone;
            }
            next.push(DecisionModelTransition {
                world: after,
                label: "is elected by",
                by,
                with,
                is_progress: false,
                violation,
            });
        }
        let leads = me.process == Process::Leader && theirs.term <= mine.term;
        if leads && !theirs.has_write && world.write != Write::Gone {
            let process = if theirs.term < mine.term {
                Process::Up
            } else {
                voter.process
            };
            let vote = if theirs.term == mine.term {
                theirs.vote
            } else {
                None
            };
            let disk = Disk {
                term: mine.term,
                vote,
                has_write: true,
            };
            let after = self.with(
                world,
                by,
                FounderModelState {
                    disk: Some(Disk {
                        has_write: true,
                        ..mine
                    }),
                    ..me
                },
            );
            let mut after = self.with(
                &after,
                other,
                FounderModelState {
                    process,
                    disk: Some(disk),
                    ..voter
                },
            );
            after.write = Write::Acknowledged;
            let label = "acknowledges the write with";
            next.push(DecisionModelTransition {
                world: after,
                label,
                by,
                with,
                is_progress: false,
                violation: None,
            });
        }
    }

    /// Formats the trace from the initial state through the transition `last`.
    fn trace(path: Vec<DecisionTraceEdge>, last: DecisionTraceEdge) -> String {
        let mut names = ['A', 'B', 'C'];
        let mut text = String::new();
        for DecisionTraceEdge {
            label,
            by,
            with,
            permutation: new,
        } in path.into_iter().chain([last])
        {
            let with = with
                .map(|with| format!(" {}", names[with]))
                .unwrap_or_default();
            write!(text, "{} {label}{with}; ", names[by]).unwrap();
            names = new.map(|old| names[old]);
        }
        text
    }
}
