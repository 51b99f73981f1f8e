//! Queues simulation events in time order. Simultaneous events keep their insertion order.

use std::{collections::BTreeMap, time::Instant};

use super::network::SimEvent;

#[derive(Default)]
pub(super) struct SimEventQueue {
    /// By time, then by the order in which they were queued.
    events: BTreeMap<(Instant, u64), SimEvent>,
    /// Total number of events queued so far.
    queued: u64,
}

impl SimEventQueue {
    pub(super) fn push(&mut self, at: Instant, event: SimEvent) {
        self.queued += 1;
        self.events.insert((at, self.queued), event);
    }

    pub(super) fn pop(&mut self) -> Option<(Instant, SimEvent)> {
        let ((at, _), event) = self.events.pop_first()?;
        Some((at, event))
    }

    /// Returns the time of the next event.
    pub(super) fn next_at(&self) -> Option<Instant> {
        self.events.first_key_value().map(|((at, _), _)| *at)
    }
}
