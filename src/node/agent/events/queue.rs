//! Holds the events that wait for one handler, and groups them into runs.

use std::collections::VecDeque;

use crate::notice::{Event, EventName};

/// Room for one user event from each member of a large fleet.
pub(crate) const MAX_QUEUED: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct EventQueue {
    events: VecDeque<Event>,
    dropped: usize,
}

impl EventQueue {
    /// Adds an event. A state replaces the one that waits, and is the only event that a full queue never drops.
    pub(super) fn push(&mut self, event: Event) {
        if event.is_state() {
            self.events
                .retain(|queued| !queued.is_state() || queued.kind != event.kind);
        }

        if self.events.len() == MAX_QUEUED
            && let Some(oldest) = self.events.iter().position(|queued| !queued.is_state())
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

        let count = if kind == EventName::User {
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
    use chronik_os::clock::now;

    use super::*;
    use crate::notice::{EventTemplate, JOINED, LEFT, SERVERS_CHANGED, USER};

    #[test]
    fn consecutive_events_of_one_type_share_a_batch_except_user_events() {
        let mut queue = EventQueue::default();
        queue.push(numbered_event(0, &JOINED));
        queue.push(numbered_event(1, &JOINED));
        queue.push(numbered_event(2, &LEFT));
        queue.push(numbered_event(3, &JOINED));
        queue.push(numbered_event(4, &USER));
        queue.push(numbered_event(5, &USER));

        assert_eq!(event_numbers(&queue.take_batch()), [0, 1]);
        assert_eq!(event_numbers(&queue.take_batch()), [2]);
        assert_eq!(event_numbers(&queue.take_batch()), [3]);
        assert_eq!(event_numbers(&queue.take_batch()), [4]);
        assert_eq!(event_numbers(&queue.take_batch()), [5]);
        assert!(queue.is_empty());
    }

    /// A `SERVERS_CHANGED` event carries the whole list of servers, so a later one makes a queued one obsolete.
    #[test]
    fn new_list_replaces_the_waiting_one() {
        let old_list = 0;
        let leave = 1;
        let new_list = 2;
        let mut queue = EventQueue::default();
        queue.push(numbered_event(old_list, &SERVERS_CHANGED));
        queue.push(numbered_event(leave, &LEFT));

        queue.push(numbered_event(new_list, &SERVERS_CHANGED));

        assert_eq!(event_numbers(&queue.take_batch()), [leave]);
        assert_eq!(event_numbers(&queue.take_batch()), [new_list]);
        assert!(queue.is_empty());
    }

    #[test]
    fn full_queue_drops_joins_but_keeps_an_older_servers_changed_event() {
        let servers_changed_number = 0;
        let mut queue = EventQueue::default();
        queue.push(numbered_event(servers_changed_number, &SERVERS_CHANGED));

        let twice_the_capacity = u64::try_from(2 * MAX_QUEUED).unwrap();
        for number in 1..twice_the_capacity {
            queue.push(numbered_event(number, &JOINED));
        }

        // A batch has events of one type. The joins fill all places but that of the oldest event.
        assert_eq!(event_numbers(&queue.take_batch()), [servers_changed_number]);
        let joins = queue.take_batch();
        assert_eq!(joins.len(), MAX_QUEUED - 1);
    }

    fn numbered_event(number: u64, template: &EventTemplate) -> Event {
        let event = Event::new(template, (now(), now()), vec![], None, &[]);
        Event { number, ..event }
    }

    fn event_numbers(events: &[Event]) -> Vec<u64> {
        events.iter().map(|event| event.number).collect()
    }
}
