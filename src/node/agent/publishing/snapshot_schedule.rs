//! Decides how often a snapshot is taken, because its cost grows with the members.
//!
//! While nothing changes, a snapshot only updates the counters and the members' last contact, so a large fleet takes it
//! less often. The first few changes after a quiet period are published at once, and further ones are coalesced.

use std::time::{Duration, Instant};

/// The time between two snapshots at rest, per member. Up to 40 members, that is less than the publisher's own interval.
const INTERVAL_PER_MEMBER: Duration = Duration::from_millis(25);
/// The publisher asks about once a second, so a snapshot is at most about 5 s old.
const MAX_INTERVAL: Duration = Duration::from_secs(4);
/// Time without activity after which a fleet is at rest. It outlasts the delays of the notices in `snapshot_diff`.
const SETTLE_TIME: Duration = Duration::from_secs(20);
/// The same above `HUGE_FLEET` members. It outlasts the usual delay, and other notices may be a snapshot late.
const SHORT_SETTLE_TIME: Duration = Duration::from_secs(2);
const HUGE_FLEET: usize = 1_000;

/// Up to this many members, no change waits.
const SMALL_FLEET: usize = 16;
/// The time between two snapshots during a long run of changes, per member: about a hundred times their cost.
const PAUSE_PER_MEMBER: Duration = Duration::from_millis(1);
/// The same as a multiple of a snapshot's duration. It takes over on a host that is short of CPU.
const PAUSE_PER_DURATION: u32 = 20;
/// The longest time for which a change waits.
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// The number of pauses that may be owed before one is taken. One failure takes a suspicion, a probe and a declaration.
const BURST: u32 = 3;
/// Limits the pauses that are owed, so that one long stall does not slow the snapshots for minutes.
const MAX_DEBT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct SnapshotSchedule {
    active_at: Instant,
    /// The time at which the pauses for all published changes would have ended.
    repaid_at: Instant,
    paused_until: Instant,
}

impl SnapshotSchedule {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            active_at: now,
            repaid_at: now,
            paused_until: now,
        }
    }

    pub(crate) fn record_activity(&mut self, now: Instant) {
        self.active_at = now;
    }

    /// Records that a change among so many `members` was published at `taken`, which took `duration`.
    pub(crate) fn record_change(&mut self, taken: Instant, duration: Duration, members: usize) {
        if members <= SMALL_FLEET {
            return;
        }

        let usual = MAX_PAUSE.min(PAUSE_PER_MEMBER * u32::try_from(members).unwrap_or(u32::MAX));
        let pause = usual.max(duration * PAUSE_PER_DURATION);
        let debt = MAX_DEBT.min(self.repaid_at.saturating_duration_since(taken) + pause);

        self.repaid_at = taken + debt;
        self.paused_until = taken + MAX_PAUSE.min(debt.saturating_sub(usual * BURST));
    }

    /// Returns the time until which the next change waits.
    pub(crate) fn paused_until(&self) -> Instant {
        self.paused_until
    }

    /// Returns true if the snapshot of `members` that was taken at `taken` is to be replaced.
    pub(crate) fn is_due(&self, taken: Instant, members: usize, now: Instant) -> bool {
        let settle_time = if members > HUGE_FLEET {
            SHORT_SETTLE_TIME
        } else {
            SETTLE_TIME
        };
        let has_recent_activity = taken < self.active_at + settle_time;
        if has_recent_activity {
            return true;
        }

        let interval = INTERVAL_PER_MEMBER * u32::try_from(members).unwrap_or(u32::MAX);
        now >= taken + interval.min(MAX_INTERVAL)
    }
}

#[cfg(test)]
mod tests {
    use chronik_os::clock::now;

    use super::*;

    #[test]
    fn run_of_changes_is_coalesced_until_a_quiet_period() {
        for (members, duration_ms, expected_ms) in [
            (SMALL_FLEET, 400, [0; 5]),
            (100, 1, [0, 0, 0, 100, 100]),
            (100, 400, [1_000; 5]),
            (5_000, 40, [0, 0, 0, 1_000, 1_000]),
        ] {
            let mut taken = now();
            let mut schedule = SnapshotSchedule::new(taken);

            for _run in 0..2 {
                for expected in expected_ms.map(Duration::from_millis) {
                    schedule.record_change(taken, Duration::from_millis(duration_ms), members);
                    let pause = schedule.paused_until().saturating_duration_since(taken);
                    assert_eq!(pause, expected, "{members} members, {duration_ms} ms");
                    taken += pause;
                }
                taken += MAX_DEBT;
            }
        }
    }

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
