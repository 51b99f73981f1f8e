//! Notes when this agent last regained contact with the others, because what it knew before that is outdated.

use std::time::Instant;

use chronik_rules::planner::POLL_INTERVAL;

#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct OwnContact {
    is_stale: bool,
    /// How often the agent has rejoined after being declared failed. A short outage leaves no other trace on its side.
    renewals: u64,
    returned_at: Option<Instant>,
}

impl OwnContact {
    pub(super) fn next(self, is_stale: bool, renewals: u64, now: Instant) -> Self {
        let has_returned = renewals > self.renewals || (self.is_stale && !is_stale);
        Self {
            is_stale,
            renewals,
            returned_at: has_returned.then_some(now).or(self.returned_at),
        }
    }

    /// Returns true if a verdict or a snapshot from `known_at` may be outdated. The verdict's round may have begun during
    /// the outage, and the others' state takes a moment to arrive.
    pub(crate) fn may_predate_return(self, known_at: Instant) -> bool {
        self.returned_at
            .is_some_and(|at| known_at < at + POLL_INTERVAL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::os::clock::now;

    #[test]
    fn verdict_counts_again_one_round_after_a_return() {
        let back = now();
        let later = back + POLL_INTERVAL;
        let steady = OwnContact::default().next(false, 0, back);
        assert!(!steady.may_predate_return(back));

        for (was_stale, renewals) in [(true, 0), (false, 1)] {
            let contact = steady
                .next(was_stale, 0, back)
                .next(false, renewals, back)
                .next(false, renewals, later);

            assert!(contact.may_predate_return(back));
            assert!(!contact.may_predate_return(later));
        }
    }
}
