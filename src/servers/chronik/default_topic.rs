//! Finds the empty partitions of `chronik-default`, which need no protection.
//!
//! Chronik creates that topic, with one replica, when a client asks a cluster without topics for its metadata. A dead
//! server cannot be asked about its partitions, so every agent asks every server while it runs.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use tokio::time::timeout;

use super::{
    admin_api::{AdminApi, Partition, Status},
    kafka_offsets,
};
use crate::client::url::Url;

const TOPIC: &str = "chronik-default";

/// Short enough that a blocked port does not make the list of partitions miss its poll.
const TIMEOUT: Duration = Duration::from_millis(500);

/// How long a server may run without answering before its last answer expires. It closes its ports one by one when it stops.
pub(super) const MAX_GAP: Duration = Duration::from_secs(15);

/// What one request has shown about a server.
#[derive(Debug, Clone)]
pub(super) enum Observation {
    /// These partitions have never had a message.
    Empty(BTreeSet<u32>),
    /// The server may be running, but has not said.
    Unknown,
    Absent,
}

/// The partitions that are empty on one server, or were when it stopped.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct EmptyPartitions {
    numbers: BTreeSet<u32>,
    expires_at: Option<Instant>,
}

impl EmptyPartitions {
    /// Records an observation, after which the next is due in `pause`.
    pub(super) fn observe(&mut self, observation: Observation, pause: Duration, now: Instant) {
        // This also covers a time in which this agent has not looked.
        if self.expires_at.is_some_and(|at| now > at) {
            self.numbers.clear();
        }

        match observation {
            Observation::Empty(numbers) => self.numbers = numbers,
            Observation::Absent => {}
            Observation::Unknown => return,
        }
        self.expires_at = Some(now + pause + MAX_GAP);
    }

    pub(super) fn contains(&self, partition: &Partition) -> bool {
        self.numbers.contains(&partition.partition)
    }
}

/// Returns the only replica of `partition`, if that is a partition of the topic as Chronik creates it.
pub(super) fn sole_holder(partition: &Partition) -> Option<u16> {
    match partition.replicas[..] {
        [holder] if partition.topic == TOPIC => Some(holder),
        _ => None,
    }
}

/// Asks node `id`, which has just sent `status` from `api`, about its own partitions.
pub(super) async fn ask(id: u16, status: &Status, api: &AdminApi, kafka_port: u16) -> Observation {
    let held = status
        .partitions
        .iter()
        .filter(|partition| sole_holder(partition) == Some(id));
    let numbers: Vec<_> = held.map(|partition| partition.partition).collect();
    if numbers.is_empty() {
        return Observation::Empty(BTreeSet::new());
    }

    let url = Url {
        port: kafka_port,
        ..api.client.url().clone()
    };
    let request = kafka_offsets::empty_partitions(&url, api.client.tls(), TOPIC, &numbers);
    match timeout(TIMEOUT, Box::pin(request)).await {
        Ok(Some(empty)) => Observation::Empty(empty),
        Ok(None) | Err(_) => Observation::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use chronik_os::clock::now;

    use super::{
        Observation::{Absent, Empty, Unknown},
        *,
    };

    /// Partition 0 is empty at first. Each of the `later` observations has its time in seconds.
    fn is_empty_after(later: &[(u64, Observation)]) -> bool {
        let start = now();
        let mut partitions = EmptyPartitions::default();
        partitions.observe(Empty([0].into()), Duration::ZERO, start);

        for (seconds, observation) in later {
            let at = start + Duration::from_secs(*seconds);
            partitions.observe(observation.clone(), Duration::ZERO, at);
        }
        partitions.contains(&Partition::default())
    }

    #[test]
    fn partition_stays_empty_while_its_server_is_down() {
        assert!(is_empty_after(&[
            (1, Unknown),
            (10, Absent),
            (20, Absent),
            (30, Absent)
        ]));
    }

    #[test]
    fn partition_that_may_have_received_a_message_is_protected() {
        assert!(!is_empty_after(&[(1, Empty([].into())), (2, Absent)]));
        assert!(!is_empty_after(&[
            (10, Unknown),
            (20, Unknown),
            (21, Absent)
        ]));
        assert!(!is_empty_after(&[(60, Absent)]));
    }
}
