//! Tracks when bootstrap's view of the membership, and the views for API readers, need to be recomputed.

use std::time::{Duration, Instant};

use super::change_urgency::Urgency;
use crate::node::NodeId;

/// Interval at which the agent rechecks how long ago it last heard from each member and from the local server.
const AGE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time per seed between two checks of all seeds, while no ballot depends on them. It makes their cost constant.
const SEED_CHECK_SPACING: Duration = Duration::from_millis(20);

/// Dirty flags and timestamps that decide what to recompute after a batch of input.
#[derive(Debug)]
pub(super) struct RefreshTracker {
    /// Version of the membership last passed to bootstrap. `None` forces it to be passed again.
    seen_index: Option<u64>,
    /// Time at which the agent last checked how long each member and the local server have been silent.
    aged_at: Instant,
    seeds_checked_at: Instant,
    /// Set if the views for API readers must be recomputed at the end of the current batch of input.
    outdated: bool,
    /// Set if the membership has changed in a way that can wait for the periodic check.
    has_deferred: bool,
    silent_voters: Vec<NodeId>,
}

/// The reason, if any, to re-evaluate the membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RefreshReason {
    /// The membership has changed, a deferred change is due, or a re-evaluation was requested.
    Changed,
    /// The membership is unchanged, but it is time for the periodic check of how long each member has been silent.
    Aged,
    /// No re-evaluation is needed.
    NotDue,
}

impl RefreshTracker {
    /// Creates the initial state, in which everything needs to be computed.
    pub(super) fn new(now: Instant) -> Self {
        Self {
            seen_index: None,
            aged_at: now,
            seeds_checked_at: now,
            outdated: true,
            has_deferred: false,
            silent_voters: Vec::new(),
        }
    }

    /// Requests that the views for API readers be recomputed at the end of the current batch of input.
    pub(super) fn mark_outdated(&mut self) {
        self.outdated = true;
    }

    /// Requests the same if these voters differ from the last ones. They change with time alone.
    pub(super) fn record_silent_voters(&mut self, voters: Vec<NodeId>) {
        self.outdated |= self.silent_voters != voters;
        self.silent_voters = voters;
    }

    /// Forces the membership to be re-evaluated even if its version is unchanged.
    pub(super) fn force_refresh(&mut self) {
        self.seen_index = None;
    }

    /// Records how soon the changes between the membership versions `before` and `after` must be evaluated.
    pub(super) fn record_changes(&mut self, before: u64, after: u64, urgency: Urgency) {
        if urgency == Urgency::Immediate {
            self.force_refresh();
        } else if self.seen_index == Some(before) {
            self.seen_index = Some(after);
            self.has_deferred |= urgency == Urgency::Deferred;
        }
    }

    /// Returns true if a check of so many `seeds` is due, and then schedules the next.
    pub(super) fn poll_seed_check(&mut self, seeds: usize, now: Instant) -> bool {
        let interval = SEED_CHECK_SPACING * u32::try_from(seeds).unwrap_or(u32::MAX);
        let is_due = now.duration_since(self.seeds_checked_at) >= interval;
        if is_due {
            self.seeds_checked_at = now;
        }
        is_due
    }

    /// Returns whether the membership, now at version `index`, must be re-evaluated, and why. That is needed when the
    /// version changes. It is also needed periodically, because a member can fall silent without any change in version.
    pub(super) fn poll_refresh(&mut self, index: u64, now: Instant) -> RefreshReason {
        let is_fresh =
            self.seen_index == Some(index) && now.duration_since(self.aged_at) < AGE_CHECK_INTERVAL;
        if is_fresh {
            return RefreshReason::NotDue;
        }

        self.aged_at = now;
        let is_unchanged = self.seen_index == Some(index) && !self.has_deferred;
        if is_unchanged {
            RefreshReason::Aged
        } else {
            RefreshReason::Changed
        }
    }

    /// Records that the membership at version `index` has been passed to bootstrap.
    pub(super) fn mark_seen(&mut self, index: u64) {
        self.seen_index = Some(index);
        self.has_deferred = false;
        self.outdated = true;
    }

    /// Returns true if the views for API readers must be recomputed, and clears that flag.
    pub(super) fn take_outdated(&mut self) -> bool {
        std::mem::take(&mut self.outdated)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST_VERSION: u64 = 1;
    const SECOND_VERSION: u64 = 2;

    #[expect(
        clippy::disallowed_methods,
        reason = "tests need an arbitrary start time"
    )]
    fn now() -> Instant {
        Instant::now()
    }

    #[test]
    fn new_membership_version_is_refreshed_at_once_and_an_unchanged_one_after_an_interval() {
        use RefreshReason::{Aged, Changed, NotDue};
        let mut now = now();
        let mut tracker = RefreshTracker::new(now);
        assert_eq!(tracker.poll_refresh(FIRST_VERSION, now), Changed);
        tracker.mark_seen(FIRST_VERSION);

        now += AGE_CHECK_INTERVAL / 2;
        assert_eq!(tracker.poll_refresh(FIRST_VERSION, now), NotDue);
        assert_eq!(tracker.poll_refresh(SECOND_VERSION, now), Changed);
        tracker.mark_seen(SECOND_VERSION);

        // That refresh has restarted the interval.
        now += AGE_CHECK_INTERVAL / 2;
        assert_eq!(tracker.poll_refresh(SECOND_VERSION, now), NotDue);

        now += AGE_CHECK_INTERVAL / 2;
        assert_eq!(tracker.poll_refresh(SECOND_VERSION, now), Aged);
    }

    #[test]
    fn forced_refresh_treats_an_unchanged_membership_as_changed() {
        let now = now();
        let mut tracker = RefreshTracker::new(now);
        tracker.mark_seen(FIRST_VERSION);
        assert_eq!(
            tracker.poll_refresh(FIRST_VERSION, now),
            RefreshReason::NotDue
        );

        tracker.force_refresh();

        assert_eq!(
            tracker.poll_refresh(FIRST_VERSION, now),
            RefreshReason::Changed
        );
    }

    #[test]
    fn seeing_a_membership_version_flags_the_cached_views_as_outdated_once() {
        let mut tracker = RefreshTracker::new(now());
        assert!(tracker.take_outdated(), "no view has been computed yet");

        tracker.mark_seen(FIRST_VERSION);

        assert!(tracker.take_outdated());
        assert!(!tracker.take_outdated(), "taking the flag clears it");
    }
}
