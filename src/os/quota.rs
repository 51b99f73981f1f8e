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

use crate::clock::now;

/// Number of hash buckets in which a quota tracks usage by source IP address. The hash is keyed, so an attacker cannot
/// force two sources to share one.
const BUCKETS: usize = 512;
/// Minimum interval between log messages about one quota. Rejections in between are only counted.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// A quota on one scarce resource, with a total limit and a per-source limit.
#[derive(Debug)]
pub struct Quota {
    name: &'static str,
    limit: usize,
    per_source_limit: usize,
    used: AtomicUsize,
    buckets: Box<[AtomicUsize]>,
    hasher: RandomState,
    refused: AtomicU64,
    log_throttle: LogThrottle,
}

/// The current usage of a quota, for metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QuotaUsage {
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
pub enum QuotaRejection {
    /// The per-source limit would be exceeded.
    Source,
    /// The total limit would be exceeded.
    All,
}

impl Quota {
    /// Creates a quota with a total of `limit`, of which one source may use at most `share`.
    pub fn new(name: &'static str, limit: usize, share: usize) -> Arc<Self> {
        let buckets = (0..BUCKETS).map(|_| AtomicUsize::new(0)).collect();
        Arc::new(Self {
            name,
            limit,
            per_source_limit: share,
            used: AtomicUsize::new(0),
            buckets,
            hasher: RandomState::new(),
            refused: AtomicU64::new(0),
            log_throttle: LogThrottle::default(),
        })
    }

    /// Reserves `amount` for a source. A rejection is counted, and logged at a limited rate.
    pub fn reserve(
        self: &Arc<Self>,
        from: IpAddr,
        amount: usize,
    ) -> Result<QuotaReservation, QuotaRejection> {
        let mut reservation = QuotaReservation {
            quota: self.clone(),
            bucket: self.bucket(from),
            amount: 0,
        };
        reservation.grow(from, amount)?;
        Ok(reservation)
    }

    fn bucket(&self, from: IpAddr) -> usize {
        let digest = self.hasher.hash_one(source_key(from));
        usize::try_from(digest % BUCKETS as u64).unwrap_or_default()
    }

    /// Counts a rejection, logs it at a limited rate, and returns it.
    fn refuse(&self, from: IpAddr, rejection: QuotaRejection) -> QuotaRejection {
        let refused = self.refused.fetch_add(1, Ordering::Relaxed) + 1;
        if self.log_throttle.is_due() {
            let of = match rejection {
                QuotaRejection::Source => "per-source limit reached",
                QuotaRejection::All => "total limit reached",
            };
            tracing::warn!(
                budget = self.name,
                %from,
                of,
                limit = self.limit,
                share = self.per_source_limit,
                refused,
                "peer or client refused: resource limit named in `budget` reached \
                 (logged at most once a minute)"
            );
        }
        rejection
    }

    /// Returns the quota's current usage.
    pub fn usage(&self) -> QuotaUsage {
        let used = self.used.load(Ordering::Relaxed);
        QuotaUsage {
            name: self.name,
            used,
            limit: self.limit,
            refused: self.refused.load(Ordering::Relaxed),
        }
    }
}

/// A thread-safe rate limiter that allows one log message per minute.
#[derive(Debug)]
pub struct LogThrottle {
    created: Instant,
    /// Time of the last message in milliseconds since `created`, plus one so that 0 means never.
    last_logged_ms: AtomicU64,
}

impl Default for LogThrottle {
    fn default() -> Self {
        Self {
            created: now(),
            last_logged_ms: AtomicU64::new(0),
        }
    }
}

impl LogThrottle {
    /// Returns true if the caller may log now, and if so starts the next interval.
    pub fn is_due(&self) -> bool {
        let now_ms = u64::try_from(self.created.elapsed().as_millis())
            .unwrap_or(u64::MAX)
            .saturating_add(1);
        let last_ms = self.last_logged_ms.load(Ordering::Relaxed);

        let has_logged = last_ms != 0;
        if has_logged && u128::from(now_ms.saturating_sub(last_ms)) < LOG_INTERVAL.as_millis() {
            return false;
        }

        // If several threads get here at once, only one of them logs.
        self.last_logged_ms
            .compare_exchange(last_ms, now_ms, Ordering::Relaxed, Ordering::Relaxed)
            .is_ok()
    }
}

/// Returns the key by which a source is rate-limited: its IPv4 address, or its IPv6 /64 prefix, because one host often
/// has a whole /64.
pub fn source_key(from: IpAddr) -> IpAddr {
    match from.to_canonical() {
        IpAddr::V6(ip) => IpAddr::V6((ip.to_bits() & !u128::from(u64::MAX)).into()),
        ip @ IpAddr::V4(_) => ip,
    }
}

/// A reservation from a quota, released on drop.
#[derive(Debug)]
pub struct QuotaReservation {
    quota: Arc<Quota>,
    bucket: usize,
    amount: usize,
}

impl QuotaReservation {
    /// Increases the reservation by `more`, unless that would exceed a limit.
    pub fn grow(&mut self, from: IpAddr, more: usize) -> Result<(), QuotaRejection> {
        let quota = &*self.quota;
        let bucket = &quota.buckets[self.bucket];

        // Each counter is raised first and lowered again on a rejection, so that no lock is needed.
        let used_by_source = bucket.fetch_add(more, Ordering::Relaxed) + more;
        if used_by_source > quota.per_source_limit {
            bucket.fetch_sub(more, Ordering::Relaxed);
            return Err(quota.refuse(from, QuotaRejection::Source));
        }

        let used_in_total = quota.used.fetch_add(more, Ordering::Relaxed) + more;
        if used_in_total > quota.limit {
            quota.used.fetch_sub(more, Ordering::Relaxed);
            bucket.fetch_sub(more, Ordering::Relaxed);
            return Err(quota.refuse(from, QuotaRejection::All));
        }

        self.amount += more;
        Ok(())
    }
}

impl Drop for QuotaReservation {
    fn drop(&mut self) {
        self.quota.used.fetch_sub(self.amount, Ordering::Relaxed);
        self.quota.buckets[self.bucket].fetch_sub(self.amount, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn enforces_per_source_and_total_limits_and_releases_on_drop() {
        let total_limit = 100;
        let source_limit = 40;
        let quota = Quota::new("test", total_limit, source_limit);
        let from = |last: u8| IpAddr::from([10, 0, 0, last]);

        // One source can reach its own limit, but not exceed it.
        let mut first = quota.reserve(from(1), source_limit - 10).unwrap();
        assert_eq!(
            quota.reserve(from(1), 11).unwrap_err(),
            QuotaRejection::Source
        );
        first.grow(from(1), 10).unwrap();

        // Many other sources compete for the rest of the total.
        let amount = 20;
        let other_sources = 2..100_u8;
        let attempts = other_sources.len();
        let others: Vec<_> = other_sources
            .filter_map(|last| quota.reserve(from(last), amount).ok())
            .collect();
        assert_eq!(others.len(), (total_limit - source_limit) / amount);
        assert_eq!(quota.usage().used, total_limit);
        let refused_others = (attempts - others.len()) as u64;

        // Sources that hash to the same bucket share a limit, so pick one whose bucket is unused.
        let is_unused = |ip: &IpAddr| quota.buckets[quota.bucket(*ip)].load(Ordering::Relaxed) == 0;
        let new_source = (200..=255).map(from).find(is_unused).unwrap();
        assert_eq!(
            quota.reserve(new_source, 1).unwrap_err(),
            QuotaRejection::All
        );

        drop(others);
        assert_eq!(quota.usage().used, source_limit);
        assert!(quota.usage().refused > refused_others);

        drop(first);
        assert_eq!(quota.usage().used, 0);
    }

    #[test]
    fn ipv6_prefix_and_mapped_ipv4_count_as_one_source() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();

        // An IPv6 source is a /64 network.
        assert_eq!(
            source_key(ip("fd00::1:2")),
            source_key(ip("fd00::ffff:0:0:9"))
        );
        assert_ne!(source_key(ip("fd00::1")), source_key(ip("fd00:0:0:1::1")));

        assert_eq!(source_key(ip("::ffff:10.0.0.1")), ip("10.0.0.1"));
    }
}
