//! Limits event-loop time per TCP source. A source that recently exceeded its share is refused until its allowance
//! refills, so one host cannot starve the others. Datagrams are not counted, because an attacker could spoof a member's
//! address to get that member blocked.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    time::{Duration, Instant},
};

use rustix::time::{ClockId, clock_gettime};

use crate::budget::{Use, source};

/// Burst allowance of CPU time per source. A join by a node that knows 10,000 members uses half of it.
const AT_ONCE: Duration =
    if cfg!(debug_assertions) { Duration::from_secs(8) } else { Duration::from_secs(1) };
/// Divisor for a source's sustained share of event-loop time: a quarter.
const SHARE: u32 = 4;
/// Target maximum duration of one event loop iteration, so that probes and clients wait no longer than a network round
/// trip.
const TURN: Duration = Duration::from_millis(20);
/// Maximum number of tracked sources. When the table is full, the one with the least recent usage is evicted.
const ACCOUNTS: usize = 1_024;
/// Minimum interval between log messages.
const TOLD_EVERY: Duration = Duration::from_secs(60);

/// A leaky-bucket limiter of event-loop CPU time per source address.
#[derive(Debug, Default)]
pub(super) struct Tolls {
    debts: BTreeMap<IpAddr, Debt>,
    refused: u64,
    told: Option<Instant>,
    /// The longest event loop iteration since the agent started.
    longest: Duration,
    /// Number of event loop iterations that exceeded the target duration.
    long_turns: u64,
}

#[derive(Debug, Clone, Copy)]
struct Debt {
    owed: Duration,
    at: Instant,
}

impl Debt {
    /// Returns the CPU time still counted against the source at `now`.
    fn left(&self, now: Instant) -> Duration {
        self.owed.saturating_sub(now.saturating_duration_since(self.at) / SHARE)
    }
}

impl Tolls {
    /// Returns true if the source is within its allowance, so that its request should be handled.
    pub(super) fn admit(&mut self, from: IpAddr, now: Instant) -> bool {
        let debt = self.debts.get(&source(from)).map(|debt| debt.left(now));
        if debt.is_none_or(|debt| debt < AT_ONCE) {
            return true;
        }
        self.refused += 1;
        if self.told.is_none_or(|told| now.saturating_duration_since(told) >= TOLD_EVERY) {
            self.told = Some(now);
            tracing::warn!(
                budget = "core_milliseconds", %from, limit = AT_ONCE.as_secs_f64() * 1000.0, refused = self.refused,
                "a resource limit for peers and clients was reached: this source is using more than its share of the \
                 agent's time (logged at most once a minute)"
            );
        }
        false
    }

    /// Charges a source for the CPU time used since `began`.
    pub(super) fn charge(&mut self, from: IpAddr, began: Took, now: Instant) {
        let took = began.elapsed();
        let from = source(from);
        if self.debts.len() >= ACCOUNTS && !self.debts.contains_key(&from) {
            self.make_room(now);
        }
        let debt = self.debts.entry(from).or_insert(Debt { owed: Duration::ZERO, at: now });
        *debt = Debt { owed: debt.left(now) + took, at: now };
    }

    fn make_room(&mut self, now: Instant) {
        self.debts.retain(|_, debt| !debt.left(now).is_zero());
        let least = self.debts.iter().min_by_key(|(_, debt)| debt.left(now)).map(|(from, _)| *from);
        if self.debts.len() >= ACCOUNTS
            && let Some(least) = least
        {
            self.debts.remove(&least);
        }
    }

    /// Records the duration of one event loop iteration.
    pub(super) fn note_turn(&mut self, took: Duration) {
        self.longest = self.longest.max(took);
        self.long_turns += u64::from(took > TURN);
    }

    /// Returns the usage of the heaviest source and the duration of the longest loop iteration, for metrics.
    pub(super) fn use_now(&self, now: Instant) -> [Use; 2] {
        let most = self.debts.values().map(|debt| debt.left(now)).max().unwrap_or_default();
        let ms = |time: Duration| usize::try_from(time.as_millis()).unwrap_or(usize::MAX);
        [
            Use { name: "core_milliseconds", used: ms(most), limit: ms(AT_ONCE), refused: self.refused },
            Use {
                name: "turn_milliseconds",
                used: ms(self.longest),
                limit: ms(TURN),
                refused: self.long_turns,
            },
        ]
    }
}

/// A reading of this thread's CPU clock, which does not advance while the thread is descheduled.
#[derive(Debug, Clone, Copy)]
pub(super) struct Took(Duration);

impl Took {
    pub(super) fn begin() -> Self {
        Self(of_this_thread())
    }

    pub(super) fn elapsed(self) -> Duration {
        of_this_thread().saturating_sub(self.0)
    }
}

fn of_this_thread() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    let (secs, nanos) = (u64::try_from(time.tv_sec), u32::try_from(time.tv_nsec));
    Duration::new(secs.unwrap_or_default(), nanos.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whoever_has_had_its_share_waits_and_others_do_not() {
        #[expect(clippy::disallowed_methods, reason = "any instant will do to count from")]
        let begin = Instant::now();
        let (greedy, other) = (IpAddr::from([10, 0, 0, 1]), IpAddr::from([10, 0, 0, 2]));
        let mut tolls = Tolls::default();
        let owes = |tolls: &mut Tolls, owed, at| tolls.debts.insert(greedy, Debt { owed, at });
        assert!(tolls.admit(greedy, begin));
        owes(&mut tolls, AT_ONCE, begin);
        assert!(!tolls.admit(greedy, begin) && tolls.admit(other, begin));
        assert_eq!(tolls.use_now(begin)[0].refused, 1);
        assert!(tolls.admit(greedy, begin + Duration::from_millis(1)), "it pays as time passes");
        owes(&mut tolls, 2 * AT_ONCE, begin);
        assert!(
            !tolls.admit(greedy, begin + AT_ONCE * SHARE) && tolls.admit(greedy, begin + AT_ONCE * SHARE * 2)
        );
    }

    #[test]
    fn there_are_as_many_accounts_however_many_sources_there_are() {
        #[expect(clippy::disallowed_methods, reason = "any instant will do to count from")]
        let begin = Instant::now();
        let mut tolls = Tolls::default();
        tolls.debts.insert(IpAddr::from([9, 9, 9, 9]), Debt { owed: AT_ONCE * 9, at: begin });
        for number in 0..10_000_u32 {
            tolls.charge(IpAddr::from(number.to_be_bytes()), Took(Duration::ZERO), begin);
        }
        assert_eq!(tolls.debts.len(), ACCOUNTS);
        assert!(tolls.debts.contains_key(&IpAddr::from([9, 9, 9, 9])), "whoever owes most is remembered");
    }
}
