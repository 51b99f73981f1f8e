//! Limits event-loop time per TCP source. A source that recently exceeded its share is refused until its allowance
//! refills, so one host cannot starve the others. Datagrams are not counted, because an attacker could spoof a member's
//! address to get that member blocked.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    time::{Duration, Instant},
};

use chronik_os::quota::{QuotaUsage, source_key};
use rustix::time::{ClockId, clock_gettime};

/// CPU time that requests from one IP address may use in a burst before they are rate-limited. Handling a join by a
/// node that knows 10,000 members uses half of it.
const BURST_ALLOWANCE: Duration = if cfg!(debug_assertions) {
    Duration::from_secs(8)
} else {
    Duration::from_secs(1)
};
/// Divisor that limits one source IP address to a quarter of the event loop's time in the long run.
const SHARE_DIVISOR: u32 = 4;
/// Target maximum duration of one event loop iteration, so that probes and clients wait no longer than a network round
/// trip.
const TARGET_ITERATION_TIME: Duration = Duration::from_millis(20);
/// Maximum number of source IP addresses whose CPU use is tracked. When the table is full, the one with the least
/// recent usage is evicted.
const MAX_SOURCES: usize = 1_024;
/// Minimum interval between log messages.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// A leaky-bucket limiter of event-loop CPU time per source address.
#[derive(Debug, Default)]
pub(crate) struct CpuLimiter {
    sources: BTreeMap<IpAddr, SourceCpuUsage>,
    refused: u64,
    last_logged: Option<Instant>,
    /// The longest event loop iteration since the agent started.
    longest_iteration: Duration,
    /// Number of event loop iterations that exceeded the target duration.
    slow_iterations: u64,
}

#[derive(Debug, Clone, Copy)]
struct SourceCpuUsage {
    used: Duration,
    at: Instant,
}

impl SourceCpuUsage {
    /// Returns the CPU time still counted against the source at `now`.
    fn remaining(&self, now: Instant) -> Duration {
        self.used
            .saturating_sub(now.saturating_duration_since(self.at) / SHARE_DIVISOR)
    }
}

impl CpuLimiter {
    /// Returns true if the address `from` is within its CPU time allowance, so that its request should be handled.
    pub(crate) fn allow(&mut self, from: IpAddr, now: Instant) -> bool {
        // All IPv6 addresses of one /64 share a key, and so an allowance. Only `charge` adds to the usage, and
        // `remaining` is the part of the usage that has not drained away yet.
        let usage = self.sources.get(&source_key(from));
        if usage.is_none_or(|usage| usage.remaining(now) < BURST_ALLOWANCE) {
            return true;
        }

        self.refused += 1;
        let is_log_due = self
            .last_logged
            .is_none_or(|logged| now.saturating_duration_since(logged) >= LOG_INTERVAL);
        if is_log_due {
            self.last_logged = Some(now);
            tracing::warn!(
                budget = "core_milliseconds",
                %from,
                limit = BURST_ALLOWANCE.as_secs_f64() * 1000.0,
                refused = self.refused,
                "a resource limit for peers and clients was reached: one remote address is using \
                 too much of the agent's CPU time (logged at most once a minute)"
            );
        }
        false
    }

    /// Charges the address `from` for the CPU time used since `began`.
    pub(crate) fn charge(&mut self, from: IpAddr, began: CpuStopwatch, now: Instant) {
        let took = began.elapsed();
        let from = source_key(from);
        if self.sources.len() >= MAX_SOURCES && !self.sources.contains_key(&from) {
            self.evict(now);
        }

        let usage = self.sources.entry(from).or_insert(SourceCpuUsage {
            used: Duration::ZERO,
            at: now,
        });
        *usage = SourceCpuUsage {
            used: usage.remaining(now) + took,
            at: now,
        };
    }

    /// Makes room for another source: forgets those that are no longer charged anything, or else the lightest one.
    fn evict(&mut self, now: Instant) {
        self.sources
            .retain(|_, usage| !usage.remaining(now).is_zero());
        if self.sources.len() < MAX_SOURCES {
            return;
        }

        let lightest = self
            .sources
            .iter()
            .min_by_key(|(_, usage)| usage.remaining(now));
        if let Some((&source, _)) = lightest {
            self.sources.remove(&source);
        }
    }

    /// Records the duration of one event loop iteration.
    pub(crate) fn record_iteration(&mut self, took: Duration) {
        self.longest_iteration = self.longest_iteration.max(took);
        self.slow_iterations += u64::from(took > TARGET_ITERATION_TIME);
    }

    /// Returns the usage of the heaviest source and the duration of the longest loop iteration, for metrics.
    pub(crate) fn usage(&self, now: Instant) -> [QuotaUsage; 2] {
        let heaviest = self
            .sources
            .values()
            .map(|usage| usage.remaining(now))
            .max()
            .unwrap_or_default();
        let ms = |time: Duration| usize::try_from(time.as_millis()).unwrap_or(usize::MAX);

        [
            QuotaUsage {
                name: "core_milliseconds",
                used: ms(heaviest),
                limit: ms(BURST_ALLOWANCE),
                refused: self.refused,
            },
            QuotaUsage {
                name: "turn_milliseconds",
                used: ms(self.longest_iteration),
                limit: ms(TARGET_ITERATION_TIME),
                refused: self.slow_iterations,
            },
        ]
    }
}

/// A reading of this thread's CPU clock, which does not advance while the thread is descheduled.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CpuStopwatch(Duration);

impl CpuStopwatch {
    pub(crate) fn start() -> Self {
        Self(thread_cpu_time())
    }

    pub(crate) fn elapsed(self) -> Duration {
        thread_cpu_time().saturating_sub(self.0)
    }
}

fn thread_cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    let secs = u64::try_from(time.tv_sec).unwrap_or_default();
    let nanos = u32::try_from(time.tv_nsec).unwrap_or_default();
    Duration::new(secs, nanos)
}

#[cfg(test)]
mod tests {
    use chronik_os::clock::now;

    use super::*;

    #[test]
    fn throttles_only_the_source_that_exceeded_its_share() {
        let start = now();
        let greedy = IpAddr::from([10, 0, 0, 1]);
        let other = IpAddr::from([10, 0, 0, 2]);
        let mut limiter = CpuLimiter::default();
        assert!(limiter.allow(greedy, start));

        let whole_allowance = SourceCpuUsage {
            used: BURST_ALLOWANCE,
            at: start,
        };
        limiter.sources.insert(greedy, whole_allowance);

        assert!(!limiter.allow(greedy, start));
        assert!(limiter.allow(other, start));
        let [cpu_metrics, _iteration_metrics] = limiter.usage(start);
        assert_eq!(cpu_metrics.refused, 1, "the one refusal of `greedy`");

        // Recorded usage drains over time, so it is below the allowance a moment later.
        assert!(limiter.allow(greedy, start + Duration::from_millis(1)));
    }

    /// A source's recorded CPU time drains by one second every `SHARE_DIVISOR` seconds.
    #[test]
    fn source_is_refused_until_its_usage_drains_below_the_allowance() {
        let start = now();
        let source = IpAddr::from([10, 0, 0, 1]);
        let mut limiter = CpuLimiter::default();
        let two_allowances = SourceCpuUsage {
            used: 2 * BURST_ALLOWANCE,
            at: start,
        };
        limiter.sources.insert(source, two_allowances);

        let time_to_drain_one = BURST_ALLOWANCE * SHARE_DIVISOR;
        assert!(!limiter.allow(source, start + time_to_drain_one));
        assert!(limiter.allow(source, start + 2 * time_to_drain_one));
    }

    #[test]
    fn source_table_is_bounded_and_keeps_heaviest_source() {
        let begin = now();
        let heaviest = IpAddr::from([9, 9, 9, 9]);
        let mut limiter = CpuLimiter::default();
        limiter.sources.insert(
            heaviest,
            SourceCpuUsage {
                used: BURST_ALLOWANCE * 9,
                at: begin,
            },
        );

        // Far more sources arrive than fit. Each is charged this test's own CPU time, far less than `heaviest` used.
        let cpu_time_of_this_test = CpuStopwatch(Duration::ZERO);
        let light_sources: u32 = 10_000;
        for number in 0..light_sources {
            let light_source = IpAddr::from(number.to_be_bytes());
            limiter.charge(light_source, cpu_time_of_this_test, begin);
        }

        assert_eq!(limiter.sources.len(), MAX_SOURCES);
        assert!(
            limiter.sources.contains_key(&heaviest),
            "the heaviest source is not evicted"
        );
    }
}
