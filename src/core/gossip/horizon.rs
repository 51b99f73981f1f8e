//! Rejects implausible epochs. Epochs are timestamps, and no clock is assumed to be more than a year ahead. Without
//! this limit, one packet could exhaust a node's epochs and lock it out of the cluster permanently.

use std::time::{Duration, Instant};

use crate::node::Epoch;

/// Maximum time by which another node's clock may be ahead of this node's.
const AHEAD: Duration = Duration::from_secs(366 * 86_400);
/// 2026-01-01 as an epoch. A local clock earlier than this is assumed to be unset and is not used to judge other nodes'
/// epochs.
const SET_FROM: Epoch = Epoch(1_767_225_600_000);

/// An estimate of wall-clock time, from this node's startup epoch and the monotonic clock.
#[derive(Debug, Clone, Copy)]
pub(super) struct Horizon {
    start: Epoch,
    at: Instant,
}

impl Horizon {
    /// Creates the estimate for a node that started at instant `at` with epoch `start`.
    pub(super) fn new(start: Epoch, at: Instant) -> Self {
        Self { start, at }
    }

    /// Returns the estimated Unix time: the startup epoch plus the time elapsed since startup.
    pub(super) fn since_1970(&self, now: Instant) -> Duration {
        Duration::from_millis(self.start.0).saturating_add(now.saturating_duration_since(self.at))
    }

    /// Returns true if `epoch` is plausible at `now`: below the maximum and, if the local clock is set, at most a year
    /// ahead.
    pub(super) fn reaches(&self, epoch: Epoch, now: Instant) -> bool {
        let latest = self.since_1970(now).saturating_add(AHEAD);
        epoch < Epoch::LAST && (self.start < SET_FROM || u128::from(epoch.0) <= latest.as_millis())
    }
}

#[cfg(test)]
mod tests {
    use super::{super::fixture::start, *};

    #[test]
    fn an_epoch_more_than_a_year_ahead_is_not_believed_by_a_clock_that_is_set() {
        let (now, day) = (start(), Duration::from_secs(86_400));
        let horizon = Horizon::new(Epoch(SET_FROM.0 + 1), now);
        let later = |days: u32| Epoch(SET_FROM.0 + u64::try_from((day * days).as_millis()).unwrap());
        assert!(horizon.reaches(later(366), now) && !horizon.reaches(later(367), now));
        assert!(horizon.reaches(later(367), now + day), "time goes on");
        assert!(!horizon.reaches(Epoch::LAST, now));
        assert!(
            Horizon::new(Epoch(0), now).reaches(later(9_999), now),
            "a clock that is not set judges nobody"
        );
    }
}
