//! Estimates the round-trip time to each remote datacenter, as TCP does for a connection (RFC 6298).

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use crate::gossip::members::DatacenterKey;

/// The bound that is assumed before the first sample. It covers any intercontinental route.
const INITIAL_BOUND: Duration = Duration::from_millis(400);
/// The largest bound, so that a few very late acks cannot delay failure detection for long.
const MAX_BOUND: Duration = Duration::from_secs(1);
/// Maximum number of links remembered. Members choose their datacenters' names, so the table needs a limit.
const MAX_LINKS: usize = 256;

#[derive(Debug, Clone, Copy)]
struct Estimate {
    mean: Duration,
    deviation: Duration,
    sampled_at: Instant,
}

/// The round-trip times of the links from this datacenter to the others.
#[derive(Debug, Default)]
pub(super) struct LinkRtts {
    links: BTreeMap<DatacenterKey, Estimate>,
}

impl LinkRtts {
    /// Adds a round-trip time to the smoothed estimate for a datacenter.
    pub(super) fn record(&mut self, to: DatacenterKey, rtt: Duration, now: Instant) {
        // A full table starts afresh. Each link then has `INITIAL_BOUND` until its next sample.
        if self.links.len() >= MAX_LINKS && !self.links.contains_key(&to) {
            self.links.clear();
        }

        // As in RFC 6298, a new sample has a weight of 1/8 in the mean and 1/4 in the deviation. The first deviation is
        // smaller than the RFC's, so that the first bound is 1.5 round trips instead of 3.
        let estimate = match self.links.get(&to) {
            Some(old) => Estimate {
                mean: (old.mean * 7 + rtt) / 8,
                deviation: (old.deviation * 3 + old.mean.abs_diff(rtt)) / 4,
                sampled_at: now,
            },
            None => Estimate {
                mean: rtt,
                deviation: rtt / 8,
                sampled_at: now,
            },
        };
        self.links.insert(to, estimate);
    }

    /// Returns the time within which nearly every round trip to a datacenter completes.
    pub(super) fn bound(&self, to: DatacenterKey) -> Duration {
        self.links.get(&to).map_or(INITIAL_BOUND, |link| {
            (link.mean + link.deviation * 4).min(MAX_BOUND)
        })
    }

    /// Returns true if any member of a datacenter has answered a probe after `since`.
    pub(super) fn has_answered_since(&self, to: DatacenterKey, since: Instant) -> bool {
        self.links
            .get(&to)
            .is_some_and(|link| link.sampled_at > since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::fixture::start;

    #[test]
    fn bound_covers_the_jitter_and_is_capped() {
        let mut links = LinkRtts::default();
        let link = DatacenterKey::default();
        let now = start();
        assert_eq!(links.bound(link), INITIAL_BOUND);

        for millis in [180, 220].repeat(20) {
            links.record(link, Duration::from_millis(millis), now);
        }
        assert!(
            (220..300).contains(&links.bound(link).as_millis()),
            "{:?}",
            links.bound(link)
        );

        links.record(link, Duration::from_secs(5), now);
        assert_eq!(links.bound(link), MAX_BOUND);
    }
}
