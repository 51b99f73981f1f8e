//! Derives the desired number of voters from the replicas of a Kubernetes StatefulSet (`--statefulset`).

use std::{ops::Range, time::Duration};

#[cfg(feature = "k8s")]
use chronik_providers::StatefulSet;
use chronik_rules::admission::VoterCount;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Interval between requests while they fail, so that the agents do not burden an API server that is recovering.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// A source of the ordinals of the StatefulSet's desired pods.
#[derive(Debug)]
pub(crate) struct ReplicaReader {
    #[cfg(feature = "k8s")]
    statefulset: StatefulSet,
}

#[cfg(feature = "k8s")]
impl ReplicaReader {
    pub(crate) fn new(name: &str) -> Self {
        Self {
            statefulset: StatefulSet::new(name),
        }
    }

    pub(crate) async fn read(&mut self) -> Result<Range<u32>, String> {
        Box::pin(self.statefulset.ordinals())
            .await
            .map_err(|error| error.message)
    }
}

#[cfg(not(feature = "k8s"))]
impl ReplicaReader {
    pub(crate) fn new(_: &str) -> Self {
        Self {}
    }

    pub(crate) fn read(&mut self) -> impl Future<Output = Result<Range<u32>, String>> {
        std::future::ready(Err("this build lacks the `k8s` feature".to_owned()))
    }
}

/// Passes on the ordinals after each poll, unless there are none. While the API server cannot be reached, the last known
/// value applies. Without a `name` (`--statefulset`), it does nothing and never returns.
pub(crate) async fn watch(name: Option<String>, publish: impl Fn(Range<u32>)) -> ! {
    let Some(name) = name else {
        std::future::pending::<!>().await;
    };

    let mut reader = ReplicaReader::new(&name);
    let mut previous = None;
    loop {
        let result = reader.read().await;
        let has_changed = previous.as_ref() != Some(&result);
        if has_changed {
            match &result {
                Ok(ordinals) => tracing::info!(
                    statefulset = name,
                    replicas = ordinals.len(),
                    "read the StatefulSet's replicas"
                ),
                Err(error) => tracing::warn!(
                    statefulset = name,
                    error,
                    "cannot read the StatefulSet's replicas"
                ),
            }
        }

        // Scaling to zero stops the cluster, and does not shrink it.
        if let Ok(ordinals) = &result
            && !ordinals.is_empty()
        {
            publish(ordinals.clone());
        }

        let interval = if result.is_ok() {
            POLL_INTERVAL
        } else {
            RETRY_INTERVAL
        };
        tokio::time::sleep(interval).await;
        previous = Some(result);
    }
}

/// Returns the largest odd number of voters that the replicas allow, or `limit` (`--voters`) if that is lower.
pub(crate) fn desired_voters(
    replicas: Option<u32>,
    limit: Option<VoterCount>,
) -> Option<VoterCount> {
    match (replicas.and_then(largest_voter_count), limit) {
        (Some(allowed), Some(limit)) => Some(allowed.min(limit)),
        (allowed, limit) => allowed.or(limit),
    }
}

/// Rounds `replicas` down to an odd number. Returns `None` if that is not a valid number of voters.
fn largest_voter_count(replicas: u32) -> Option<VoterCount> {
    let odd = if replicas.is_multiple_of(2) {
        replicas.checked_sub(1)?
    } else {
        replicas
    };
    VoterCount::try_from(u16::try_from(odd).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voters_are_the_largest_odd_number_within_the_replicas_and_the_limit() {
        let desired = |replicas, limit: u16| {
            desired_voters(replicas, limit.try_into().ok()).map(VoterCount::get)
        };
        assert_eq!(
            [1, 2, 3, 4, 5].map(|replicas| desired(Some(replicas), 0)),
            [1, 1, 3, 3, 5].map(Some)
        );
        assert_eq!(
            [desired(Some(9), 5), desired(Some(3), 5), desired(None, 5)],
            [5, 3, 5].map(Some)
        );
        assert_eq!([desired(None, 0), desired(Some(0), 0)], [None, None]);
    }
}
