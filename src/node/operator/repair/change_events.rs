//! Reports each completed change to the members of the server's cluster as one event.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use chronik_core::{escape::shown, membership::Membership, node::NodeId};
use chronik_rules::planner::{ChangeAction, ChangeRecord, History};

use crate::{
    notice::{self, Event, Subject},
    snapshot::Clock,
};

/// A record's key and time. Keys alone repeat after a new bootstrap.
type RecordId = ((u64, NodeId), u64);

/// Tracks which records of the history have been reported.
#[derive(Debug, Default)]
pub(crate) struct ChangeEvents {
    /// For each record at the last update, whether its change was complete then. It is `None` before the first update,
    /// which sees the history that was stored on disk.
    known: Option<BTreeMap<RecordId, bool>>,
    /// The event of a recovery, which replaces all members, until the next update.
    pub(crate) recovery: Option<Event>,
}

impl ChangeEvents {
    /// Returns an event for each change that is newly known to be complete.
    ///
    /// A pending recovery event comes first. A change from before the agent `started` is marked `is_past` and dated
    /// back to when it was made, unless this agent has seen it in progress.
    pub(crate) fn update(
        &mut self,
        history: &History,
        agents: &Membership,
        started: Clock,
        now: Instant,
    ) -> Vec<Event> {
        let current = history
            .changes
            .iter()
            .map(|change| (record_id(change), change.is_done))
            .collect();
        let previous = self.known.replace(current);

        let mut events = Vec::new();
        if let Some(recovery) = self.recovery.take() {
            events.push(recovery);
        }

        for change in history.done() {
            // This is zero for a change that was made after this agent started.
            let age_at_start =
                Duration::from_millis(started.unix_ms().saturating_sub(change.unix_ms));
            let is_past = match &previous {
                // The first update sees only the stored history.
                None => true,
                Some(known) => match known.get(&record_id(change)) {
                    // The change was already complete at the last update, so it has been reported.
                    Some(true) => continue,
                    // This agent has seen it in progress.
                    Some(false) => false,
                    // The record is new to this agent, so only its time shows whether it precedes the start.
                    None => !age_at_start.is_zero(),
                },
            };

            let at = if is_past {
                started.instant.checked_sub(age_at_start).unwrap_or(now)
            } else {
                now
            };
            events.push(Event {
                is_past,
                ..event(change, agents, at)
            });
        }
        events
    }
}

fn record_id(change: &ChangeRecord) -> RecordId {
    (change.key(), change.unix_ms)
}

/// Describes a change. Its texts come from another agent, so they are escaped.
fn event(change: &ChangeRecord, agents: &Membership, at: Instant) -> Event {
    let agent = change.node.and_then(|node| agents.members.get(&node));
    let subject = Subject {
        id: change.node,
        name: shown(&change.name).into_owned(),
        addr: agent.map(|agent| agent.addr),
        status: agent.map(|agent| agent.status),
        remark: "",
    };

    let action = match change.action {
        ChangeAction::AddLearner => "was added as a learner",
        ChangeAction::AddVoter => "was added as a voter",
        ChangeAction::Promote => "was promoted to voter",
        ChangeAction::Remove => "was removed from the cluster",
        ChangeAction::UpdateAddress => "was given its new address",
    };
    let mut why = match (change.cause.as_str(), &change.requester) {
        (ChangeRecord::LEAVING, Some(host)) => format!(" because {host} is leaving permanently"),
        (ChangeRecord::LEAVING, None) => " because a host is leaving permanently".to_owned(),
        (_, Some(requester)) => format!(" on a request made at {requester}"),
        (ChangeRecord::REQUESTED, None) => " on request".to_owned(),
        (ChangeRecord::EXTERNAL, None) => " by the server's own tools".to_owned(),
        (ChangeRecord::JOINED | ChangeRecord::ADDRESS_CHANGED, None) => " automatically".to_owned(),
        (cause, None) => format!(" automatically ({})", cause.replace('_', " ")),
    };
    match &change.replacement {
        Some(name) if *name == change.name => why += "; it will rejoin as a new member",
        Some(name) => why += &format!("; {name} takes its place"),
        None => {}
    }

    let values = [("change", action), ("why", &why), ("cause", &change.cause)];
    let values = values.map(|(name, text)| (name, shown(text).into_owned()));
    let event = Event::new(
        &notice::VOTERS_CHANGED,
        (at, at),
        vec![subject],
        None,
        &values,
    );
    Event {
        change: Some(change.clone()),
        ..event
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    const STARTED_MS: u64 = 1_000_000;

    #[test]
    fn each_change_is_reported_once_and_earlier_ones_as_past() {
        let mut tracker = ChangeEvents::default();
        let mut past = |changes: &[ChangeRecord]| -> Vec<_> {
            let events = update(&mut tracker, changes).into_iter();
            events
                .map(|event| (event.change.unwrap().sequence, event.is_past))
                .collect()
        };
        // The author of the first record has a clock that runs ahead.
        let all = [
            removal(1, u64::MAX),
            removal(2, 0),
            removal(3, 0),
            removal(4, STARTED_MS + 1),
        ];
        let stored = [
            all[0].clone(),
            ChangeRecord {
                is_done: false,
                ..all[2].clone()
            },
        ];
        assert_eq!(past(&stored), [(1, true)]);
        assert_eq!(past(&all), [(2, true), (3, false), (4, false)]);
        assert_eq!(past(&all), []);
    }

    #[test]
    fn events_name_the_cause_or_the_requester_in_plain_text() {
        let repair = ChangeRecord {
            replacement: Some("d".to_owned()),
            ..removal(1, 0)
        };
        let request = ChangeRecord {
            name: "{why}\n".to_owned(),
            requester: Some("a\u{1b}".to_owned()),
            ..removal(2, 0)
        };
        let events = update(&mut ChangeEvents::default(), &[repair, request]);
        assert_eq!(events[0].cause.as_deref(), Some("host_failed"));
        assert_eq!(
            events[0].sentence,
            "c was removed from the cluster automatically (host failed); d takes its place"
        );
        assert_eq!(
            events[1].sentence,
            r"{why}\u{a} was removed from the cluster on a request made at a\u{1b}"
        );
    }

    fn update(tracker: &mut ChangeEvents, changes: &[ChangeRecord]) -> Vec<Event> {
        #[expect(
            clippy::disallowed_methods,
            reason = "the test needs an arbitrary start time"
        )]
        let instant = Instant::now();
        let started = Clock {
            instant,
            wall: SystemTime::UNIX_EPOCH + Duration::from_millis(STARTED_MS),
        };
        let history = History {
            changes: changes.to_vec(),
            ..History::default()
        };
        tracker.update(
            &history,
            &Membership {
                index: 0,
                members: BTreeMap::new(),
            },
            started,
            instant,
        )
    }

    fn removal(sequence: u64, unix_ms: u64) -> ChangeRecord {
        let record = serde_json::json!({
            "sequence": sequence, "author": "0191b3a0-0000-7000-8000-000000000001", "unix_ms": unix_ms,
            "action": "remove", "name": "c", "cause": "host_failed", "was_running": false, "is_done": true,
        });
        serde_json::from_value(record).unwrap()
    }
}
