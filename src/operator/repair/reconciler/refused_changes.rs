//! Tracks a membership change that the server keeps refusing.

use std::{
    ops::Range,
    time::{Duration, Instant},
};

use chronik_core::admission::Change;

use crate::servers::{Fault, ServerRequestError};

/// Consecutive refusals after which a change counts as stuck. Attempts are half a second apart, and etcd routinely
/// refuses changes for five seconds after a member connects.
const STUCK_AFTER: u32 = 20;
/// The same limit as a time, for attempts that fail slowly, such as a hook that times out.
const STUCK_TIME: Duration = Duration::from_secs(10);
/// Time without another attempt after which a refusal is forgotten, because the change is no longer wanted.
const FORGET_AFTER: Duration = Duration::from_secs(20);
/// Minimum time between two leadership transfers by this agent.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(120);

/// A tracker of the server's consecutive refusals of a membership change.
#[derive(Debug, Default)]
pub(super) struct RefusalTracker {
    last: Option<Refusal>,
    count: u32,
    /// The start of the first refused attempt.
    since: Option<Instant>,
    /// Number of consecutive refusals of a membership change during which every voter was up.
    count_while_healthy: u32,
    transferred: Option<Instant>,
}

/// One attempt that the server has refused.
#[derive(Debug)]
struct Refusal {
    change: Change,
    error: ServerRequestError,
    ended_at: Instant,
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
        let is_repeat = self
            .current(attempt.start)
            .is_some_and(|last| last.change == *change);
        if !is_repeat {
            self.clear();
        }

        self.since.get_or_insert(attempt.start);
        self.count = self.count.saturating_add(1);
        self.count_while_healthy = if all_voters_up {
            self.count_while_healthy.saturating_add(1)
        } else {
            0
        };
        self.last = Some(Refusal {
            change: change.clone(),
            error: error.clone(),
            ended_at: attempt.end,
        });
    }

    pub(super) fn clear(&mut self) {
        *self = Self {
            transferred: self.transferred,
            ..Self::default()
        };
    }

    /// Describes the server's refusal of a membership change, if it persists or needs an operator.
    pub(super) fn problem(&self, now: Instant) -> Option<String> {
        let Refusal {
            change,
            error,
            ended_at,
        } = self.current(now)?;
        let needs_operator = matches!(error.fault, Fault::Secret(_));
        let has_lasted = self
            .since
            .is_some_and(|since| *ended_at >= since + STUCK_TIME);
        let persists = self.count >= STUCK_AFTER || has_lasted;
        if !needs_operator && !persists {
            return None;
        }
        Some(format!("the leader cannot {change}: {error}"))
    }

    /// Returns the change that [`Self::problem`] describes, with that description.
    pub(super) fn lasting(&self, now: Instant) -> Option<(Change, String)> {
        Some((self.current(now)?.change.clone(), self.problem(now)?))
    }

    /// Returns the last error if `change` must not be attempted now: it is stuck, and its last attempt got no usable
    /// reply less than [`STUCK_TIME`] ago. Attempts that time out back to back would leave no time to answer an
    /// operator.
    pub(super) fn check_backoff(
        &self,
        change: &Change,
        now: Instant,
    ) -> Result<(), ServerRequestError> {
        let Some(last) = &self.last else {
            return Ok(());
        };

        let is_stuck =
            matches!(last.error.fault, Fault::NotUnderstood(_)) && self.problem(now).is_some();
        let is_recent = now < last.ended_at + STUCK_TIME;
        if is_stuck && is_recent && last.change == *change {
            Err(last.error.clone())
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

    fn current(&self, now: Instant) -> Option<&Refusal> {
        self.last
            .as_ref()
            .filter(|last| now < last.ended_at + FORGET_AFTER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use chronik_core::admission::NamedMember;

    #[test]
    fn leadership_transfer_needs_healthy_cluster_and_is_rate_limited() {
        #[expect(
            clippy::disallowed_methods,
            reason = "tests need an arbitrary start time"
        )]
        let now = Instant::now();
        let change = Change::Promote(NamedMember {
            id: "d".to_owned().try_into().unwrap(),
            name: "d".to_owned(),
        });
        let fault = Fault::Refused("unhealthy cluster".to_owned());
        let error = ServerRequestError {
            place: String::new(),
            path: String::new(),
            fault,
        };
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
        assert!(
            refusals
                .problem(later)
                .unwrap()
                .contains("unhealthy cluster")
        );
        assert_eq!(refusals.problem(later + FORGET_AFTER), None);
    }
}
