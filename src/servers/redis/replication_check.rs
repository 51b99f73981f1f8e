//! Checks that the replicas have the master's data.

use std::{collections::BTreeSet, time::Duration};

use futures_util::future::try_join_all;
use tokio::time::{sleep, timeout};

use super::{
    client::RedisClient,
    replies::{Info, SentinelView},
};
use crate::driver::ServerRequestError;

/// Timeout for a replica that responds to reach the master's replication offset.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(1_750);
/// Interval between replication checks, short because writes may be paused.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Checks that every replica which Sentinel could promote catches up with the replication offset in `master`, the
/// master's `INFO` reply. Returns a description of one that does not; otherwise `None`.
pub(super) async fn lagging_replica(
    client: &RedisClient,
    monitor: &SentinelView,
    master: &Info,
) -> Result<Option<String>, ServerRequestError> {
    let mut addresses: BTreeSet<&String> = BTreeSet::new();
    addresses.extend(master.replicas.iter().map(|replica| &replica.address));
    addresses.extend(monitor.replicas.iter().map(|replica| &replica.address));

    let checks = addresses
        .into_iter()
        .map(|address| promotion_risk(client, monitor, master, address));
    let problems = try_join_all(checks).await?;
    Ok(problems.into_iter().flatten().next())
}

/// Describes why promoting the replica at `address` could lose writes. Returns `None` if it has caught up, or if
/// Sentinel would not promote it.
async fn promotion_risk(
    client: &RedisClient,
    monitor: &SentinelView,
    master: &Info,
    address: &str,
) -> Result<Option<String>, ServerRequestError> {
    let problem = match catch_up(client, address, master).await {
        Ok(replica) => {
            let is_never_promoted = replica.priority == Some(0);
            if replica.has_caught_up_with(master) || is_never_promoted {
                return Ok(None);
            }
            if replica.is_linked_to(master) {
                "is behind the master"
            } else {
                "has not finished synchronising with the master"
            }
        }
        Err(error) => {
            // Sentinel does not promote a replica that it considers down.
            let mut replicas = monitor.replicas.iter();
            if replicas.any(|replica| replica.address == address && replica.is_down) {
                return Ok(None);
            }
            // After an error such as a rejected password, the replica may be running, and its offset is unknown.
            if error.fault.is_inconclusive() {
                return Err(error);
            }
            "does not respond"
        }
    };
    Ok(Some(format!("replica {address} {problem}")))
}

/// Returns the state of the server at `address`. If it is receiving the writes of `master`, it gets time to catch up.
pub(super) async fn catch_up(
    client: &RedisClient,
    address: &str,
    master: &Info,
) -> Result<Info, ServerRequestError> {
    let replica = client.for_address(address)?;
    let mut info = replica.info().await?;

    let wait = async {
        while info.is_linked_to(master) && !info.has_caught_up_with(master) {
            sleep(POLL_INTERVAL).await;
            info = replica.info().await?;
        }
        Ok::<_, ServerRequestError>(())
    };
    match timeout(CATCH_UP_TIMEOUT, wait).await {
        Ok(Err(error)) => Err(error),
        // On timeout, the last state shows that the replica is behind.
        Ok(Ok(())) | Err(_) => Ok(info),
    }
}
