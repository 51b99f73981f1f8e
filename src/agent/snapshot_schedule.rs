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

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn only_a_large_fleet_at_rest_skips_snapshots() {
        let [small_fleet, large_fleet, huge_fleet] = [40, 200, 10_000];
        let started = now();
        let schedule = SnapshotSchedule::new(started);

        // The last snapshot is taken after `SETTLE_TIME` without activity, when the fleet counts as at rest.
        let taken = started + SETTLE_TIME;

        // The next is then due after 25 ms per member, which is one second for 40, but after `MAX_INTERVAL` at most.
        assert!(schedule.is_due(taken, small_fleet, taken + SECOND));
        assert!(!schedule.is_due(taken, large_fleet, taken + SECOND));
        assert!(schedule.is_due(taken, huge_fleet, taken + MAX_INTERVAL));
    }

    #[test]
    fn activity_ends_the_rest_at_once() {
        let large_fleet = 200;
        let started = now();
        let mut schedule = SnapshotSchedule::new(started);
        // The last snapshot is taken when the fleet has come to rest, so the next would not be due for a while.
        let taken = started + SETTLE_TIME;

        schedule.record_activity(taken);

        assert!(schedule.is_due(taken, large_fleet, taken));
    }
}
