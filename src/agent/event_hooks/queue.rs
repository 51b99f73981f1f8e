//! Holds the events that wait for one handler, and groups them into runs.

use std::collections::VecDeque;

use crate::notice::{Event, EventKind};

/// Room for one user event from each member of a large fleet.
pub(crate) const MAX_QUEUED: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct EventQueue {
    events: VecDeque<Event>,
    dropped: usize,
}

impl EventQueue {
    /// Adds an event. A list of servers replaces the one that waits, and is the only event that a full queue never drops.
    pub(super) fn push(&mut self, event: Event) {
        let is_list = |event: &Event| event.kind == EventKind::ServersChanged;
        if is_list(&event) {
            self.events.retain(|queued| !is_list(queued));
        }

        if self.events.len() == MAX_QUEUED
            && let Some(oldest) = self.events.iter().position(|queued| !is_list(queued))
        {
            self.events.remove(oldest);
            self.dropped += 1;
        }
        self.events.push_back(event);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    /// Takes the leading events that share their environment variables: one user event, or several of another type.
    pub(super) fn take_batch(&mut self) -> Vec<Event> {
        let Some(kind) = self.events.front().map(|first| first.kind) else {
            return Vec::new();
        };

        let count = if kind == EventKind::User {
            1
        } else {
            self.events
                .iter()
                .take_while(|event| event.kind == kind)
                .count()
        };
        self.events.drain(..count).collect()
    }

    /// Returns the number of events that were dropped since the last call.
    pub(super) fn take_dropped(&mut self) -> usize {
        std::mem::take(&mut self.dropped)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        notice::{EventTemplate, JOINED, LEFT, SERVERS_CHANGED, USER},
        os::clock::now,
    };

    /// A run holds the queue positions of the events for one call of a handler. User events never share a run.
    #[test]
    fn runs_keep_the_order_and_have_one_type() {
        let runs = queue_and_drain_in_runs(&[JOINED, JOINED, LEFT, JOINED, USER, USER]);

        assert_eq!(runs, [vec![0, 1], vec![2], vec![3], vec![4], vec![5]]);
    }

    /// A `SERVERS_CHANGED` event carries the whole list of servers, so a later one makes a queued one obsolete.
    #[test]
    fn new_list_replaces_the_waiting_one() {
        // Each run holds the queue positions of the events for one call of a handler.
        let runs = queue_and_drain_in_runs(&[SERVERS_CHANGED, LEFT, SERVERS_CHANGED]);

        // The list of servers that was queued at position 0 is never delivered.
        assert_eq!(runs, [[1], [2]]);
    }

    #[test]
    fn full_queue_keeps_the_list() {
        let mut templates = vec![SERVERS_CHANGED];
        templates.resize(2 * MAX_QUEUED, JOINED);

        // Each run holds the queue positions of the events for one call of a handler.
        let runs = queue_and_drain_in_runs(&templates);

        // The list of servers, at position 0, survives although it is the oldest event. Joins fill the other places.
        assert_eq!(runs[0], [0]);
        assert_eq!(runs[1].len(), MAX_QUEUED - 1);
    }

    /// Queues an event for each template, and returns their positions by run.
    fn queue_and_drain_in_runs(templates: &[EventTemplate]) -> Vec<Vec<u64>> {
        let mut queue = EventQueue::default();
        for (number, template) in (0..).zip(templates) {
            let event = Event::new(template, (now(), now()), vec![], None, &[]);
            queue.push(Event { number, ..event });
        }

        let mut runs = Vec::new();
        while !queue.is_empty() {
            runs.push(
                queue
                    .take_batch()
                    .iter()
                    .map(|event| event.number)
                    .collect(),
            );
        }
        runs
    }
}
