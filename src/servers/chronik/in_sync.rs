//! Decides which of the followers that a partition's leader lists as in sync really have its messages.
//!
//! A new leader lists all replicas until it has measured them, and a new follower counts as in sync although it is empty.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use super::admin_api::Partition;

/// Chronik's two grace periods end within 15 seconds.
const GRACE_PERIOD: Duration = Duration::from_secs(16);

/// For each topic, the time from which each follower counts, by partition and node id.
#[derive(Debug, Default)]
pub(super) struct InSyncTracker(BTreeMap<String, BTreeMap<(u32, u16), Instant>>);

impl InSyncTracker {
    /// Reduces the in-sync replicas that node `leader` has listed to the confirmed ones. A follower is confirmed once it
    /// has had no lag, or has stayed in the list for `GRACE_PERIOD`.
    pub(super) fn confirm(&mut self, leader: u16, partitions: &mut [Partition], now: Instant) {
        let previous = std::mem::take(&mut self.0);

        for partition in partitions {
            if partition.leader != Some(leader) {
                continue;
            }
            let previous_times = previous.get(&partition.topic);
            let times = self.0.entry(partition.topic.clone()).or_default();
            let mut confirmed = vec![leader];

            for &follower in partition.isr.iter().filter(|id| **id != leader) {
                let key = (partition.partition, follower);
                let has_no_lag = partition
                    .replica_lag
                    .iter()
                    .any(|replica| replica.node_id == follower && replica.lag == 0);
                let previous_time = previous_times.and_then(|times| times.get(&key)).copied();
                // A follower with lag keeps the time that it was given earlier, so one that is confirmed stays
                // confirmed for as long as the leader lists it. A newly listed one must wait.
                let counts_from = if has_no_lag {
                    now
                } else {
                    previous_time.unwrap_or(now + GRACE_PERIOD)
                };

                times.insert(key, counts_from);
                if counts_from <= now {
                    confirmed.push(follower);
                }
            }
            partition.isr = confirmed;
        }
    }
}

#[cfg(test)]
mod tests {
    use chronik_os::clock::now;

    use super::*;
    use crate::chronik::admin_api::ReplicaLag;

    #[test]
    fn follower_counts_after_it_has_caught_up_or_outlasted_the_grace_period() {
        let start = now();
        let mut tracker = InSyncTracker::default();

        for (seconds, isr, lag_of_2, confirmed) in [
            (0, vec![1, 2, 3], 5, vec![1]),
            (1, vec![1, 2, 3], 0, vec![1, 2]),
            (15, vec![1, 2, 3], 5, vec![1, 2]),
            (16, vec![1, 2, 3], 5, vec![1, 2, 3]),
            (17, vec![1, 3], 0, vec![1, 3]),
            (18, vec![1, 2, 3], 5, vec![1, 3]),
        ] {
            let replica_lag = vec![ReplicaLag {
                node_id: 2,
                lag: lag_of_2,
            }];
            let mut partitions = [Partition {
                leader: Some(1),
                isr,
                replica_lag,
                ..Partition::default()
            }];
            tracker.confirm(1, &mut partitions, start + Duration::from_secs(seconds));
            assert_eq!(partitions[0].isr, confirmed, "after {seconds} s");
        }
    }
}
