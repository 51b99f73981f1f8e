//! Decides when a changed list of servers reaches the handlers, which may reload a proxy for each.
//!
//! A single crash is reported at once. A blip makes at most two events: one for the loss, and one for the return.

use std::time::{Duration, Instant};

/// The shortest time between two events, each of which has the whole list.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// The longest time for which a change waits for others that are about to follow.
const MAX_GATHER_TIME: Duration = Duration::from_secs(2);
/// The time after a failure's event within which a blip of 3 s has ended, and its hosts have rejoined.
const BLIP_TIME: Duration = Duration::from_secs(4);

/// How much the fleet is disturbed, in ascending order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Activity {
    Calm,
    /// A member has just failed, and may return.
    AfterFailure,
    /// Further members are about to fail or to return.
    Unsettled,
}

/// How the list differs from that in the last event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListChange {
    Members,
    /// The leader is gone, so its successor is about to follow.
    LeaderLost,
    /// Another server leads. Clients cannot write until they know it, so this never waits.
    NewLeader,
}

#[derive(Debug, Default)]
pub struct ListPacer {
    /// The time since which the list has differed from that in the last event.
    changed_at: Option<Instant>,
    /// The earliest time of the next event.
    paused_until: Option<Instant>,
    deadline: Option<Instant>,
}

impl ListPacer {
    /// Returns true if the current list is to be reported now.
    pub fn poll(&mut self, change: Option<ListChange>, activity: Activity, now: Instant) -> bool {
        self.deadline = None;
        let Some(change) = change else {
            self.changed_at = None;
            return false;
        };

        let changed_at = *self.changed_at.get_or_insert(now);
        let mut due_at = changed_at;
        if activity == Activity::Unsettled || change == ListChange::LeaderLost {
            due_at += MAX_GATHER_TIME;
        }
        if let Some(paused_until) = self.paused_until {
            due_at = due_at.max(paused_until);
        }
        if now < due_at && change != ListChange::NewLeader {
            self.deadline = Some(due_at);
            return false;
        }

        // The old leader may still be in this list, and its removal must not wait.
        let pause = if activity == Activity::Calm || change == ListChange::NewLeader {
            MIN_INTERVAL
        } else {
            BLIP_TIME
        };
        self.paused_until = Some(now + pause);
        self.changed_at = None;
        true
    }

    /// Returns the time at which a waiting change is due.
    pub fn deadline(&self) -> Option<Instant> {
        self.deadline
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::tests::start_time;

    #[test]
    fn single_failure_is_reported_at_once_and_its_end_after_the_blip() {
        let failed_at = start_time();
        let mut pacer = ListPacer::default();
        let change = Some(ListChange::Members);

        assert!(pacer.poll(change, Activity::AfterFailure, failed_at));

        assert!(!pacer.poll(change, Activity::Calm, failed_at + MIN_INTERVAL));
        assert_eq!(pacer.deadline(), Some(failed_at + BLIP_TIME));
        assert!(pacer.poll(change, Activity::Calm, failed_at + BLIP_TIME));
    }

    #[test]
    fn lost_leader_waits_for_its_successor_who_never_waits() {
        let now = start_time();
        let mut pacer = ListPacer::default();

        assert!(!pacer.poll(Some(ListChange::LeaderLost), Activity::AfterFailure, now));

        assert!(pacer.poll(Some(ListChange::NewLeader), Activity::Unsettled, now));
        assert!(pacer.poll(Some(ListChange::NewLeader), Activity::Unsettled, now));
    }

    #[test]
    fn change_waits_up_to_two_seconds_for_others_and_then_pauses_for_one() {
        let start = start_time();
        let second = Duration::from_secs(1);
        let mut pacer = ListPacer::default();
        let change = Some(ListChange::Members);

        assert!(!pacer.poll(change, Activity::Unsettled, start));
        assert_eq!(pacer.deadline(), Some(start + 2 * second));

        assert!(pacer.poll(change, Activity::Calm, start + second));
        assert_eq!(pacer.deadline(), None);

        assert!(!pacer.poll(change, Activity::Calm, start + second));
        assert_eq!(pacer.deadline(), Some(start + 2 * second));
    }
}
