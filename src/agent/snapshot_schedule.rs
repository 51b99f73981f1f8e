//! Decides how often a snapshot is taken while nothing changes.
//!
//! Such a snapshot updates the counters and the members' last contact, and its cost grows with the members. In a large
//! fleet that is at rest, it is therefore taken less often. A change is always published at once.

use std::time::{Duration, Instant};

/// The time between two snapshots at rest, per member. Up to 40 members, that is less than the publisher's own interval.
const INTERVAL_PER_MEMBER: Duration = Duration::from_millis(25);
/// The publisher asks about once a second, so a snapshot is at most about 5 s old.
const MAX_INTERVAL: Duration = Duration::from_secs(4);
/// Time without activity after which a fleet is at rest. It outlasts the delays of the notices in `snapshot_diff`.
const SETTLE_TIME: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub(super) struct SnapshotSchedule {
    active_at: Instant,
}

impl SnapshotSchedule {
    pub(super) fn new(now: Instant) -> Self {
        Self { active_at: now }
    }

    pub(super) fn record_activity(&mut self, now: Instant) {
        self.active_at = now;
    }

    /// Returns true if the snapshot of `members` that was taken at `taken` is to be replaced.
    pub(super) fn is_due(&self, taken: Instant, members: usize, now: Instant) -> bool {
        let has_recent_activity = taken < self.active_at + SETTLE_TIME;
        if has_recent_activity {
            return true;
        }

        let interval = INTERVAL_PER_MEMBER * u32::try_from(members).unwrap_or(u32::MAX);
        now >= taken + interval.min(MAX_INTERVAL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::os::clock::now;

    /// A fleet is idle after `SETTLE_TIME` without activity. Its snapshots are then 25 ms per member apart.
    #[test]
    fn idle_snapshot_interval_grows_with_the_members_up_to_a_maximum() {
        let last_activity = now();
        let schedule = SnapshotSchedule::new(last_activity);
        let last_snapshot = last_activity + SETTLE_TIME;
        let millis = Duration::from_millis;

        for (members, interval) in [
            (40, 40 * millis(25)),
            (200, MAX_INTERVAL),
            (10_000, MAX_INTERVAL),
        ] {
            let due_at = last_snapshot + interval;
            let just_before = due_at - millis(1);

            assert!(
                !schedule.is_due(last_snapshot, members, just_before),
                "{members}"
            );
            assert!(schedule.is_due(last_snapshot, members, due_at), "{members}");
        }
    }

    /// A fleet is idle after `SETTLE_TIME` without activity. Snapshots of many members are costly, and so spaced out.
    #[test]
    fn large_idle_fleet_waits_more_than_a_second_between_snapshots() {
        let members = 200;
        let last_activity = now();
        let schedule = SnapshotSchedule::new(last_activity);
        let last_snapshot = last_activity + SETTLE_TIME;

        let one_second_later = last_snapshot + Duration::from_secs(1);

        assert!(!schedule.is_due(last_snapshot, members, one_second_later));
    }

    /// After `SETTLE_TIME` without activity, a fleet is idle and its snapshots are spaced out.
    #[test]
    fn activity_in_an_idle_fleet_makes_a_snapshot_due_at_once() {
        let members = 200;
        let last_activity = now();
        let mut schedule = SnapshotSchedule::new(last_activity);
        let current_time = last_activity + SETTLE_TIME;
        let last_snapshot = current_time;
        assert!(!schedule.is_due(last_snapshot, members, current_time));

        schedule.record_activity(current_time);

        assert!(schedule.is_due(last_snapshot, members, current_time));
    }
}
