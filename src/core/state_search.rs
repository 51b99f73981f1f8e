//! Breadth-first search over the states of a model check.
#![expect(
    clippy::disallowed_types,
    reason = "hash order is irrelevant: states are visited in queue order"
)]

use std::{
    collections::{HashMap, VecDeque},
    hash::{BuildHasherDefault, Hash, Hasher},
};

/// The states found so far, numbered from 0, each with the step that first reached it.
///
/// Call [`Self::pop`] until it returns `None`, and [`Self::push`] the successors of each state that it returns.
pub(crate) struct StateSearch<State, Step = ()> {
    numbers: HashMap<State, usize, BuildHasherDefault<FastHasher>>,
    /// The predecessor and step of every state but the first.
    edges: Vec<(usize, Step)>,
    queue: VecDeque<State>,
}

impl<State: Clone + Eq + Hash, Step: Clone> StateSearch<State, Step> {
    pub(crate) fn new(start: State) -> Self {
        Self {
            numbers: HashMap::from_iter([(start.clone(), 0)]),
            edges: Vec::new(),
            queue: [start].into(),
        }
    }

    pub(crate) fn pop(&mut self) -> Option<State> {
        self.queue.pop_front()
    }

    /// Adds a successor of the current state unless it is already known, and returns its number.
    pub(crate) fn push(&mut self, state: State, step: Step) -> usize {
        let current = self.current();
        *self.numbers.entry(state).or_insert_with_key(|state| {
            self.queue.push_back(state.clone());
            self.edges.push((current, step));
            self.edges.len()
        })
    }

    /// Returns the number of the state that was popped last.
    pub(crate) fn current(&self) -> usize {
        self.edges.len() - self.queue.len()
    }

    pub(crate) fn states(&self) -> impl ExactSizeIterator<Item = &State> {
        self.numbers.keys()
    }

    /// Finds a state by its number, in linear time.
    pub(crate) fn state(&self, number: usize) -> &State {
        self.numbers
            .iter()
            .find(|(_, other)| **other == number)
            .unwrap()
            .0
    }

    /// Returns a shortest path to a state: each step, with the number of the state that it leads to.
    pub(crate) fn path(&self, mut number: usize) -> impl Iterator<Item = (Step, usize)> {
        let mut path = Vec::new();
        while number > 0 {
            let (predecessor, step) = &self.edges[number - 1];
            path.push((step.clone(), number));
            number = *predecessor;
        }
        path.into_iter().rev()
    }

    /// Returns the steps that lead to the current state.
    pub(crate) fn trace(&self) -> Vec<Step> {
        self.path(self.current()).map(|(step, _)| step).collect()
    }
}

/// A rotate-and-multiply hasher. The default hasher would dominate the run time of an unoptimised build.
#[derive(Clone, Default)]
struct FastHasher(u64);

impl Hasher for FastHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        bytes
            .iter()
            .for_each(|byte| self.write_u64(u64::from(*byte)));
    }

    fn write_u64(&mut self, word: u64) {
        self.0 = (self.0.rotate_left(5) ^ word).wrapping_mul(0x517c_c1b7_2722_0a95);
    }
}
