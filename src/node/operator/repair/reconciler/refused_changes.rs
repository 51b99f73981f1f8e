//! Chooses the remedies for a membership change that the server keeps refusing: a pause, or another leader.

use std::{
    ops::Range,
    time::{Duration, Instant},
};

use chronik_rules::admission::Change;
use chronik_servers::{Fault, ServerRequestError};

/// Consecutive refusals after which the leader counts as stuck. Attempts are half a second apart, and etcd routinely
/// refuses changes for five seconds after a member connects.
const STUCK_AFTER: u32 = 20;
/// The pause after an attempt without a usable reply, or one that has taken this long. It covers several rounds.
const BACKOFF: Duration = Duration::from_secs(10);
/// Time without another attempt after which a refusal is forgotten, because the change is no longer wanted.
const FORGET_AFTER: Duration = Duration::from_secs(20);
/// Minimum time between two leadership transfers by this agent.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(120);

/// A tracker of the server's consecutive refusals of a membership change.
#[derive(Debug, Default)]
pub(super) struct RefusalTracker {
    last: Option<Refusal>,
    /// Number of consecutive refusals of a membership change during which every voter was up.
    count_while_healthy: u32,
    transferred: Option<Instant>,
}

/// One attempt that the server has refused.
#[derive(Debug)]
struct Refusal {
    change: Change,
    error: ServerRequestError,
    attempt: Range<Instant>,
}

impl RefusalTracker {
    /// Counts a refused attempt. The count starts again for another change, or after a long pause.
    pub(super) fn record(
        &mut self,
        change: &Change,
        error: &ServerRequestError,
        all_voters_up: bool,
        attempt: Range<Instant>,
    ) {
        let is_repeat = self.last.as_ref().is_some_and(|last| {
            last.change == *change && attempt.start < last.attempt.end + FORGET_AFTER
        });
        if !is_repeat {
            self.clear();
        }

        self.count_while_healthy = if all_voters_up {
            self.count_while_healthy.saturating_add(1)
        } else {
            0
        };
        self.last = Some(Refusal {
            change: change.clone(),
            error: error.clone(),
            attempt,
        });
    }

    pub(super) fn clear(&mut self) {
        *self = Self {
            transferred: self.transferred,
            ..Self::default()
        };
    }

    /// Returns the last error if a change that keeps failing must not be attempted now. Attempts that time out back to
    /// back would leave no time to answer an operator, or to tell the other agents before the verdict has expired.
    pub(super) fn check_backoff(&self, now: Instant) -> Result<(), ServerRequestError> {
        let Some(Refusal { error, attempt, .. }) = &self.last else {
            return Ok(());
        };

        let was_slow = attempt.end >= attempt.start + BACKOFF;
        let needs_pause = was_slow || matches!(error.fault, Fault::NotUnderstood(_));
        if needs_pause && now < attempt.end + BACKOFF {
            Err(error.clone())
        } else {
            Ok(())
        }
    }

    /// Returns true if leadership should be transferred now, because the leader keeps refusing a membership change
    /// although every voter is up. Returns true at most once per [`TRANSFER_INTERVAL`].
    pub(super) fn take_transfer(&mut self, now: Instant) -> bool {
        let is_due = self.count_while_healthy >= STUCK_AFTER
            && self
                .transferred
                .is_none_or(|at| now >= at + TRANSFER_INTERVAL);
        if is_due {
            self.transferred = Some(now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use chronik_os::clock::now;
    use chronik_rules::admission::NamedMember;

    use super::*;

    #[test]
    fn leadership_transfer_needs_healthy_cluster_and_is_rate_limited() {
        let now = now();
        let change = promotion();
        let error = refusal();
        let mut refusals = RefusalTracker::default();
        let mut refuse = |times, all_up, at| {
            (0..times).for_each(|_| refusals.record(&change, &error, all_up, at..at));
            refusals.take_transfer(at)
        };
        assert!(!refuse(STUCK_AFTER, false, now));
        assert!(!refuse(STUCK_AFTER - 1, true, now));
        assert!(refuse(1, true, now));
        assert!(!refuse(STUCK_AFTER, true, now));
        let later = now + TRANSFER_INTERVAL;
        assert!(refuse(STUCK_AFTER, true, later));
    }

    #[test]
    fn only_a_slow_refusal_is_followed_by_a_pause() {
        let start = now();
        for (took, pauses) in [(Duration::ZERO, false), (BACKOFF, true)] {
            let end = start + took;
            let mut refusals = RefusalTracker::default();

            refusals.record(&promotion(), &refusal(), true, start..end);

            assert_eq!(refusals.check_backoff(end).is_err(), pauses);
            assert!(refusals.check_backoff(end + BACKOFF).is_ok());
        }
    }

    fn promotion() -> Change {
        Change::Promote(NamedMember {
            id: "d".to_owned().try_into().unwrap(),
            name: "d".to_owned(),
        })
    }

    fn refusal() -> ServerRequestError {
        ServerRequestError {
            place: String::new(),
            path: String::new(),
            fault: Fault::Refused("unhealthy cluster".to_owned()),
        }
    }
}
