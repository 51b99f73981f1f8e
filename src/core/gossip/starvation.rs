//! Detects that this process keeps waiting for the CPU, as under a container's limit.
//!
//! Its answers are then late. If its peers have the same limit, late answers cause retries, suspicions and rumours, which
//! take more CPU time, and the overload sustains itself. A starved node therefore gossips less often, checks no
//! suspicions for others, and waits longer before it retries or declares anything.

use std::time::{Duration, Instant};

/// The factor by which a starved node lengthens its intervals and timeouts.
const SLOWDOWN: u32 = 4;

/// The largest cluster that never slows down. Its traffic cannot sustain an overload, and its failures matter at once.
const MAX_UNSLOWED_MEMBERS: usize = 16;

/// Time after which a node that is still starved works normally for a `BREAK`, so that failures are still detected.
const MAX_DURATION: Duration = Duration::from_secs(30);
const BREAK: Duration = Duration::from_secs(5);

/// Lateness that ordinary scheduling explains.
const MIN_DELAY: Duration = Duration::from_millis(20);

/// The most that one delay counts for, so that a single pause is not taken for starvation.
const MAX_DELAY: Duration = Duration::from_millis(100);

/// Waiting for more than one part in this many of the time accumulates.
const TOLERATED_SHARE: u32 = 6;

/// The accumulated wait at which the node is starved.
const THRESHOLD: Duration = Duration::from_millis(250);

/// The time for which it then stays slow. Slowing down ends the delays long before the peers have caught up.
const HOLD: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub(super) struct Starvation {
    excess_wait: Duration,
    updated_at: Instant,
    starved_since: Instant,
    starved_until: Instant,
}

impl Starvation {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            excess_wait: Duration::ZERO,
            updated_at: now,
            starved_since: now,
            starved_until: now,
        }
    }

    /// Records that the timers run `late`.
    pub(super) fn record_delay(&mut self, late: Duration, members: usize, now: Instant) {
        if late < MIN_DELAY || members <= MAX_UNSLOWED_MEMBERS {
            return;
        }

        let counted = late.min(MAX_DELAY);
        let time_not_waiting = now
            .saturating_duration_since(self.updated_at)
            .saturating_sub(late);
        let tolerated = (time_not_waiting + counted) / TOLERATED_SHARE;
        self.excess_wait = (self.excess_wait + counted)
            .saturating_sub(tolerated)
            .min(THRESHOLD);
        self.updated_at = now;

        if self.excess_wait == THRESHOLD {
            self.extend(now);
        }
    }

    fn extend(&mut self, now: Instant) {
        let limit = self.starved_since + MAX_DURATION;
        let is_in_break = self.starved_until == limit && now < limit + BREAK;

        if now >= self.starved_until && !is_in_break {
            self.starved_since = now;
        }
        self.starved_until = (now + HOLD).min(self.starved_since + MAX_DURATION);
    }

    pub(super) fn slowdown(&self, now: Instant) -> u32 {
        if now < self.starved_until {
            SLOWDOWN
        } else {
            1
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMBERS: usize = 100;
    const PERIOD: Duration = Duration::from_millis(100);
    const THROTTLED: Duration = Duration::from_millis(90);

    fn slowdown_after_throttling(periods: u32, members: usize) -> u32 {
        let start = crate::gossip::fixture::ClusterFixture::of([]).context().now;
        let mut starvation = Starvation::new(start);

        for period in 1..=periods {
            starvation.record_delay(THROTTLED, members, start + PERIOD * period);
        }
        starvation.slowdown(start + PERIOD * periods)
    }

    #[test]
    fn only_lasting_throttling_slows_a_node_down() {
        assert_eq!(slowdown_after_throttling(3, MEMBERS), 1);
        assert_eq!(slowdown_after_throttling(10, MEMBERS), SLOWDOWN);
    }

    #[test]
    fn small_cluster_does_not_slow_down() {
        assert_eq!(slowdown_after_throttling(10, MAX_UNSLOWED_MEMBERS), 1);
    }

    #[test]
    fn endless_starvation_has_breaks_in_which_failures_are_detected() {
        assert_eq!(slowdown_after_throttling(290, MEMBERS), SLOWDOWN);
        assert_eq!(slowdown_after_throttling(330, MEMBERS), 1);
        assert_eq!(slowdown_after_throttling(370, MEMBERS), SLOWDOWN);
    }
}
