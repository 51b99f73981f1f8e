//! Notes when this agent last regained contact with the others, because what it knew before that is outdated.

use std::time::{Duration, Instant};

use chronik_core::counters::Counters;
use chronik_rules::planner::POLL_INTERVAL;

/// The longest time without contact that counts as a blip.
const BLIP_TIME: Duration = Duration::from_secs(5);
/// The time that a server gets to catch up after a blip. Its return can cause an election, as in etcd 3.4.
const CATCH_UP_TIME: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct OwnContact {
    stale_since: Option<Instant>,
    /// How often the agent has rejoined after being declared failed.
    renewals: u64,
    /// How often it has suspected another. The shortest outages leave no other trace on its side.
    suspicions: u64,
    suspected_at: Option<Instant>,
    returned_at: Option<Instant>,
    long_outage_ended_at: Option<Instant>,
}

impl OwnContact {
    pub(super) fn next(mut self, is_stale: bool, counters: &Counters, now: Instant) -> Self {
        if is_stale {
            self.stale_since.get_or_insert(now);
        } else if let Some(since) = self.stale_since.take() {
            self.returned_at = Some(now);
            if now > since + BLIP_TIME {
                self.long_outage_ended_at = Some(now);
            }
        }

        if counters.renewals > self.renewals {
            self.renewals = counters.renewals;
            self.returned_at = Some(now);
        }
        if counters.suspicions > self.suspicions {
            self.suspicions = counters.suspicions;
            self.suspected_at = Some(now);
        }
        self
    }

    /// Returns true if the server could still be making up for a blip at `verdict_at`.
    pub(crate) fn is_catching_up(self, verdict_at: Instant) -> bool {
        let is_recent = |at: Instant| verdict_at < at + CATCH_UP_TIME;
        self.returned_at.is_some_and(is_recent) && !self.long_outage_ended_at.is_some_and(is_recent)
    }

    /// Returns true if this host may have been in a blip at `verdict_at`.
    pub(crate) fn may_have_blipped(self, verdict_at: Instant) -> bool {
        self.suspected_at
            .is_some_and(|at| verdict_at < at + BLIP_TIME)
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
    use chronik_os::clock::now;

    use super::*;

    #[test]
    fn verdict_counts_again_one_round_after_a_return() {
        let back = now();
        let later = back + POLL_INTERVAL;
        let steady = OwnContact::default().next(false, &with_renewals(0), back);
        assert!(!steady.may_predate_return(back));

        for (was_stale, renewals) in [(true, 0), (false, 1)] {
            let contact = steady
                .next(was_stale, &with_renewals(0), back)
                .next(false, &with_renewals(renewals), back)
                .next(false, &with_renewals(renewals), later);

            assert!(contact.may_predate_return(back));
            assert!(!contact.may_predate_return(later));
        }
    }

    #[test]
    fn only_a_blip_gives_time_to_catch_up() {
        for (outage, is_blip) in [(BLIP_TIME, true), (2 * BLIP_TIME, false)] {
            let lost = now();
            let back = lost + outage;
            let contact = OwnContact::default()
                .next(true, &with_renewals(0), lost)
                .next(false, &with_renewals(0), back)
                .next(false, &with_renewals(1), back);

            assert_eq!(contact.is_catching_up(back + POLL_INTERVAL), is_blip);
            assert!(!contact.is_catching_up(back + CATCH_UP_TIME));
        }
    }

    fn with_renewals(renewals: u64) -> Counters {
        Counters {
            renewals,
            ..Counters::default()
        }
    }
}
