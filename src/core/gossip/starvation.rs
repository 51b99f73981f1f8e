//! Detects that this process keeps waiting for the CPU, as under a container's limit.
//!
//! Its answers are then late. If its peers have the same limit, late answers cause retries, suspicions and rumours, which
//! take more CPU time, and the overload sustains itself. [`CpuState`] says how a node breaks that cycle.

use std::time::{Duration, Instant};

/// The factor by which a starved node lengthens its intervals and timeouts.
const SLOWDOWN: u32 = 4;

/// The largest cluster that never slows down. Its traffic cannot sustain an overload, and its failures matter at once.
const MAX_UNSLOWED_MEMBERS: usize = 16;

/// Time after which a node that is still starved trusts its timeouts for a `BREAK`, so that failures are still detected.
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

/// The time after the last delay or false suspicion for which the node distrusts its timeouts. With 3 s, the slowest
/// members can be suspected again before they have caught up.
const LATE_HOLD: Duration = Duration::from_secs(5);

/// The time for which it limits its traffic. Doing so ends the delays long before the peers have caught up.
const TRAFFIC_HOLD: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CpuState {
    Normal,
    /// The delays have ended. The node trusts its timeouts again, but still limits its traffic.
    Recovering,
    Starved,
}

impl CpuState {
    /// Returns true if a missing answer may only be unread. The node then probes less often, and checks no suspicions for
    /// others.
    pub(super) fn is_late(self) -> bool {
        self == Self::Starved
    }

    /// Returns true if the node avoids work that grows with the size of an outage, such as fast sweeps.
    pub(super) fn limits_traffic(self) -> bool {
        self != Self::Normal
    }

    /// Returns the factor for the time that another member has to answer.
    pub(super) fn timeout_factor(self) -> u32 {
        if self.is_late() { SLOWDOWN } else { 1 }
    }

    /// Returns the factor for the time between rounds of gossip, sweeps and syncs.
    pub(super) fn interval_factor(self) -> u32 {
        if self.limits_traffic() { SLOWDOWN } else { 1 }
    }
}

#[derive(Debug)]
pub(super) struct Starvation {
    excess_wait: Duration,
    updated_at: Instant,
    starved_since: Instant,
    starved_until: Instant,
    recovering_until: Instant,
    /// Set only in the simulation of a mutant.
    is_disabled: bool,
}

impl Starvation {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            excess_wait: Duration::ZERO,
            updated_at: now,
            starved_since: now,
            starved_until: now,
            recovering_until: now,
            is_disabled: false,
        }
    }

    #[cfg(feature = "simulation")]
    pub(super) fn disable(&mut self) {
        self.is_disabled = true;
    }

    /// Records that the timers run `late`.
    pub(super) fn record_delay(&mut self, late: Duration, members: usize, now: Instant) {
        if self.is_disabled || late < MIN_DELAY || members <= MAX_UNSLOWED_MEMBERS {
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
            self.recovering_until = now + TRAFFIC_HOLD;
            self.extend(now);
        }
    }

    /// Records that a member has refuted a suspicion or has rejoined. After an overload, that shows that the peers are
    /// still late, even if this node is not.
    pub(super) fn record_false_suspicion(&mut self, now: Instant) {
        if now < self.recovering_until {
            self.extend(now);
        }
    }

    fn extend(&mut self, now: Instant) {
        let limit = self.starved_since + MAX_DURATION;
        let is_in_break = self.starved_until == limit && now < limit + BREAK;

        if now >= self.starved_until && !is_in_break {
            self.starved_since = now;
        }
        self.starved_until = (now + LATE_HOLD).min(self.starved_since + MAX_DURATION);
    }

    pub(super) fn state(&self, now: Instant) -> CpuState {
        if now < self.starved_until {
            CpuState::Starved
        } else if now < self.recovering_until {
            CpuState::Recovering
        } else {
            CpuState::Normal
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMBERS: usize = 100;
    const PERIOD: Duration = Duration::from_millis(100);
    const THROTTLED: Duration = Duration::from_millis(90);

    /// Returns the state and the time after this many throttled periods.
    fn throttle(periods: u32, members: usize) -> (Starvation, Instant) {
        let start = crate::gossip::fixture::ClusterFixture::of([]).context().now;
        let mut starvation = Starvation::new(start);

        for period in 1..=periods {
            starvation.record_delay(THROTTLED, members, start + PERIOD * period);
        }
        (starvation, start + PERIOD * periods)
    }

    fn state_after(periods: u32, members: usize) -> CpuState {
        let (starvation, now) = throttle(periods, members);
        starvation.state(now)
    }

    #[test]
    fn only_lasting_throttling_slows_a_node_down() {
        assert_eq!(state_after(3, MEMBERS), CpuState::Normal);
        assert_eq!(state_after(10, MEMBERS), CpuState::Starved);
    }

    #[test]
    fn small_cluster_does_not_slow_down() {
        assert_eq!(state_after(10, MAX_UNSLOWED_MEMBERS), CpuState::Normal);
    }

    #[test]
    fn endless_starvation_has_breaks_in_which_failures_are_detected() {
        assert_eq!(state_after(290, MEMBERS), CpuState::Starved);
        assert_eq!(state_after(330, MEMBERS), CpuState::Recovering);
        assert_eq!(state_after(370, MEMBERS), CpuState::Starved);
    }

    #[test]
    fn false_suspicions_prolong_only_a_recent_starvation() {
        let (mut starvation, last_delay) = throttle(10, MEMBERS);
        let soon = last_delay + LATE_HOLD;
        assert_eq!(starvation.state(soon), CpuState::Recovering);

        starvation.record_false_suspicion(soon);
        assert_eq!(starvation.state(soon), CpuState::Starved);

        let later = last_delay + TRAFFIC_HOLD;
        starvation.record_false_suspicion(later);
        assert_eq!(starvation.state(later), CpuState::Normal);
    }
}
