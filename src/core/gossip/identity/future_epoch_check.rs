//! Rejects implausible epochs. Epochs are timestamps, and no clock is assumed to be more than a year ahead. Without
//! this limit, one packet could exhaust a node's epochs and lock it out of the cluster permanently.

use std::time::{Duration, Instant};

use crate::node::Epoch;

/// Maximum time by which another node's clock may be ahead of this node's.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(366 * 86_400);
/// 2026-01-01 in Unix milliseconds. A local clock earlier than this is assumed to be unset and is not used to judge
/// other nodes' epochs.
const MIN_VALID_CLOCK: Epoch = Epoch(1_767_225_600_000);

/// Returns true if a node whose clock shows `clock` refuses the start timestamp `epoch`.
pub fn is_far_ahead(epoch: Epoch, clock: Epoch) -> bool {
    let lead = Duration::from_millis(epoch.0.saturating_sub(clock.0));
    clock >= MIN_VALID_CLOCK && lead > MAX_CLOCK_SKEW
}

/// An estimate of wall-clock time, from this node's start timestamp and the monotonic clock.
#[derive(Debug, Clone, Copy)]
pub(crate) struct EpochLimit {
    start: Epoch,
    at: Instant,
}

impl EpochLimit {
    /// Creates the estimate for a node that started at instant `at` with the Unix timestamp `start`.
    pub(crate) fn new(start: Epoch, at: Instant) -> Self {
        Self { start, at }
    }

    /// Returns the estimated Unix time: this node's start timestamp plus the time elapsed since startup.
    pub(crate) fn unix_time(&self, now: Instant) -> Duration {
        Duration::from_millis(self.start.0).saturating_add(now.saturating_duration_since(self.at))
    }

    /// Returns true if `epoch`, a node's start timestamp, is plausible at `now`: below the maximum and, if the local
    /// clock is set, at most a year ahead.
    pub(crate) fn allows(&self, epoch: Epoch, now: Instant) -> bool {
        let latest = self.unix_time(now).saturating_add(MAX_CLOCK_SKEW);
        epoch < Epoch::LAST
            && (self.start < MIN_VALID_CLOCK || u128::from(epoch.0) <= latest.as_millis())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::fixture::start;

    #[test]
    fn rejects_epoch_over_a_year_ahead_if_clock_is_set() {
        let now = start();
        let day = Duration::from_secs(86_400);
        let epoch_limit = EpochLimit::new(Epoch(MIN_VALID_CLOCK.0 + 1), now);
        let days_ahead =
            |days: u32| Epoch(MIN_VALID_CLOCK.0 + u64::try_from((day * days).as_millis()).unwrap());

        assert!(epoch_limit.allows(days_ahead(366), now));
        assert!(!epoch_limit.allows(days_ahead(367), now));
        assert!(
            epoch_limit.allows(days_ahead(367), now + day),
            "the limit advances with time"
        );
        assert!(!epoch_limit.allows(Epoch::LAST, now));

        assert!(
            EpochLimit::new(Epoch(0), now).allows(days_ahead(9_999), now),
            "no limit applies if the local clock is unset"
        );
    }
}
