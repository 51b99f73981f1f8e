//! Limits the resources that untrusted peers can consume, with a quota per source and a total quota. A reservation is
//! released when its guard is dropped. The quotas are lock-free counters, and source addresses are hashed into a fixed
//! number of buckets, so memory use does not depend on the number of sources.

use std::{
    hash::{BuildHasher as _, RandomState},
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

/// Number of per-source buckets. The hash is keyed, so an attacker cannot force two sources to share one.
const ACCOUNTS: usize = 512;
/// Minimum interval between log messages about one quota. Rejections in between are only counted.
const TOLD_EVERY: Duration = Duration::from_secs(60);

/// A quota on one scarce resource, with a total limit and a per-source limit.
#[derive(Debug)]
pub struct Budget {
    name: &'static str,
    limit: usize,
    share: usize,
    used: AtomicUsize,
    accounts: Box<[AtomicUsize]>,
    keys: RandomState,
    refused: AtomicU64,
    telling: Seldom,
}

/// The current usage of a quota, for metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Use {
    /// The quota's name in metrics.
    pub name: &'static str,
    /// The amount in use.
    pub used: usize,
    /// The total limit.
    pub limit: usize,
    /// Number of rejected reservations since the agent started.
    pub refused: u64,
}

/// The limit that caused a reservation to be rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Short {
    /// The per-source limit would be exceeded.
    Source,
    /// The total limit would be exceeded.
    All,
}

impl Budget {
    /// Creates a quota with a total of `limit`, of which one source may use at most `share`.
    pub(crate) fn new(name: &'static str, limit: usize, share: usize) -> Arc<Self> {
        let accounts = (0..ACCOUNTS).map(|_| AtomicUsize::new(0)).collect();
        Arc::new(Self {
            name,
            limit,
            share,
            used: AtomicUsize::new(0),
            accounts,
            keys: RandomState::new(),
            refused: AtomicU64::new(0),
            telling: Seldom::default(),
        })
    }

    /// Reserves `amount` for a source. A rejection is counted, and logged at a limited rate.
    pub(crate) fn take(self: &Arc<Self>, from: IpAddr, amount: usize) -> Result<Held, Short> {
        let mut held = Held { budget: self.clone(), account: self.account(from), amount: 0 };
        held.grow(from, amount).map(|()| held)
    }

    fn account(&self, from: IpAddr) -> usize {
        let digest = self.keys.hash_one(source(from));
        usize::try_from(digest % ACCOUNTS as u64).unwrap_or_default()
    }

    fn refuse(&self, from: IpAddr, short: Short) -> Short {
        let refused = self.refused.fetch_add(1, Ordering::Relaxed) + 1;
        if self.telling.is_due() {
            let of = match short {
                Short::Source => "per-source limit reached",
                Short::All => "total limit reached",
            };
            tracing::warn!(
                budget = self.name, %from, of, limit = self.limit, share = self.share, refused,
                "a resource limit for peers and clients was reached (logged at most once a minute)"
            );
        }
        short
    }

    /// Returns the quota's current usage.
    pub(crate) fn use_now(&self) -> Use {
        let used = self.used.load(Ordering::Relaxed);
        Use { name: self.name, used, limit: self.limit, refused: self.refused.load(Ordering::Relaxed) }
    }
}

/// A thread-safe rate limiter that allows one log message per minute.
#[derive(Debug)]
pub(crate) struct Seldom {
    begun: Instant,
    /// Time of the last message in milliseconds since `begun`, plus one so that 0 means never.
    told: AtomicU64,
}

impl Default for Seldom {
    fn default() -> Self {
        Self { begun: now(), told: AtomicU64::new(0) }
    }
}

impl Seldom {
    /// Returns true if the caller may log now, and if so starts the next interval.
    pub(crate) fn is_due(&self) -> bool {
        let at = u64::try_from(self.begun.elapsed().as_millis()).unwrap_or(u64::MAX).saturating_add(1);
        let told = self.told.load(Ordering::Relaxed);
        let is_due = told == 0 || u128::from(at - told.min(at)) >= TOLD_EVERY.as_millis();
        is_due && self.told.compare_exchange(told, at, Ordering::Relaxed, Ordering::Relaxed).is_ok()
    }
}

/// Returns the key by which a source is rate-limited: its IPv4 address, or its IPv6 /64 prefix, because one host often
/// has a whole /64.
pub(crate) fn source(from: IpAddr) -> IpAddr {
    match from.to_canonical() {
        IpAddr::V6(ip) => IpAddr::V6((ip.to_bits() & !u128::from(u64::MAX)).into()),
        ip @ IpAddr::V4(_) => ip,
    }
}

/// A reservation from a quota, released on drop.
#[derive(Debug)]
pub struct Held {
    budget: Arc<Budget>,
    account: usize,
    amount: usize,
}

impl Held {
    /// Increases the reservation by `more`, unless that would exceed a limit.
    pub(crate) fn grow(&mut self, from: IpAddr, more: usize) -> Result<(), Short> {
        let Budget { limit, share, used, accounts, .. } = &*self.budget;
        let account = &accounts[self.account];
        if account.fetch_add(more, Ordering::Relaxed) + more > *share {
            account.fetch_sub(more, Ordering::Relaxed);
            return Err(self.budget.refuse(from, Short::Source));
        }
        if used.fetch_add(more, Ordering::Relaxed) + more > *limit {
            used.fetch_sub(more, Ordering::Relaxed);
            account.fetch_sub(more, Ordering::Relaxed);
            return Err(self.budget.refuse(from, Short::All));
        }
        self.amount += more;
        Ok(())
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.budget.used.fetch_sub(self.amount, Ordering::Relaxed);
        self.budget.accounts[self.account].fetch_sub(self.amount, Ordering::Relaxed);
    }
}

#[expect(clippy::disallowed_methods, reason = "the shell reads the clock")]
fn now() -> Instant {
    Instant::now()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_has_its_share_and_all_together_the_whole_and_what_is_dropped_is_there_again() {
        let budget = Budget::new("test", 100, 40);
        let from = |last: u8| IpAddr::from([10, 0, 0, last]);
        let mut first = budget.take(from(1), 30).unwrap();
        assert_eq!(budget.take(from(1), 11).unwrap_err(), Short::Source);
        first.grow(from(1), 10).unwrap();
        let others: Vec<_> = (2..100).filter_map(|last| budget.take(from(last), 20).ok()).collect();
        assert_eq!((others.len(), budget.use_now().used), (3, 100));
        assert_eq!(budget.take(from(200), 1).unwrap_err(), Short::All);
        drop(others);
        assert_eq!(budget.use_now().used, 40);
        assert!(budget.use_now().refused > 90);
        drop(first);
        assert_eq!(budget.use_now().used, 0);
    }

    #[test]
    fn all_addresses_of_a_host_are_one_source() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        assert_eq!(source(ip("fd00::1:2")), source(ip("fd00::ffff:0:0:9")));
        assert_ne!(source(ip("fd00::1")), source(ip("fd00:0:0:1::1")));
        assert_eq!(source(ip("::ffff:10.0.0.1")), ip("10.0.0.1"));
    }
}
