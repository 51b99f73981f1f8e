//! Checks that the replicas have the master's data.

use std::{collections::BTreeSet, time::Duration};

use futures_util::future::try_join_all;
use tokio::time::{sleep, timeout};

use super::{
    client::RedisClient,
    replies::{Info, SentinelView},
};
use crate::servers::driver::ServerRequestError;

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
    let mut replicas: BTreeSet<&String> = master.replicas.iter().map(|it| &it.address).collect();
    replicas.extend(monitor.replicas.iter().map(|it| &it.address));
    let checks = replicas.into_iter().map(|address| async move {
        let problem = match catch_up(client, address, master).await {
            Ok(it) if it.has_caught_up_with(master) || it.priority == Some(0) => return Ok(None),
            Ok(it) if it.is_linked_to(master) => "is behind the master",
            Ok(_) => "has not finished synchronising with the master",
            // Sentinel does not promote a replica that it considers down.
            Err(_)
                if monitor
                    .replicas
                    .iter()
                    .any(|it| it.address == *address && it.is_down) =>
            {
                return Ok(None);
            }
            Err(error) if error.fault.is_inconclusive() => return Err(error),
            Err(_) => "does not respond",
        };
        Ok(Some(format!("replica {address} {problem}")))
    });
    Ok(try_join_all(checks).await?.into_iter().flatten().next())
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
    timeout(CATCH_UP_TIMEOUT, wait).await.unwrap_or(Ok(()))?;
    Ok(info)
}
