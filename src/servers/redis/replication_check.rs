//! Checks that the replicas have the master's data and that the Sentinels could fail over to them.

use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use tokio::time::{sleep, timeout};

use super::{
    client::RedisClient,
    replies::{Info, SentinelView},
};
use crate::servers::{driver::ServerRequestError, health_check_results::Replication};

/// Timeout for a replica to reach the master's replication offset. It is longer than a request to a dead host takes to
/// fail.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(1_750);
/// Interval between replication checks, short because writes may be paused.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Checks that every running Redis replica has caught up with the master, and that the Sentinels have discovered all
/// members. Members that are down are ignored here; the quorum checks for membership changes account for them.
pub(super) async fn check(
    client: &RedisClient,
    monitor: &SentinelView,
) -> Result<Replication, ServerRequestError> {
    let master = client.for_address(&monitor.master.address)?.info().await?;
    let (replica, sentinel) = tokio::try_join!(
        lagging_replica(client, monitor, &master),
        lagging_sentinel(client, monitor, &master)
    )?;
    Ok(replica.or(sentinel).map_or(Replication::Complete, Replication::Pending))
}

/// Checks that the running replicas catch up with the replication offset in `master`, the master's `INFO` reply.
/// Returns a description of one that does not, or that Sentinel has not discovered yet; otherwise `None`.
pub(super) async fn lagging_replica(
    client: &RedisClient,
    monitor: &SentinelView,
    master: &Info,
) -> Result<Option<String>, ServerRequestError> {
    let is_known = |address: &String| monitor.replicas.iter().any(|known| known.address == *address);
    if let Some(new) = master.replicas.iter().find(|replica| !is_known(&replica.address)) {
        return Ok(Some(format!("Sentinel has not discovered replica {} yet", new.address)));
    }
    let checks = monitor.replicas.iter().map(|replica| async move {
        let port = client.for_address(&replica.address)?;
        let problem = match timeout(CATCH_UP_TIMEOUT, catch_up(&port, master)).await {
            Ok(Ok(true)) => return Ok(None),
            Ok(Ok(false)) => "has not finished synchronising with the master",
            Err(_) => "is behind the master",
            Ok(Err(error)) if error.fault.is_inconclusive() => return Err(error),
            // Sentinel does not promote a replica that it considers down.
            Ok(Err(_)) if replica.is_down => return Ok(None),
            Ok(Err(_)) => "does not respond",
        };
        Ok(Some(format!("replica {} {problem}", replica.address)))
    });
    Ok(try_join_all(checks).await?.into_iter().flatten().next())
}

/// Waits until a replica has caught up. Returns false immediately if it is not receiving the master's writes.
async fn catch_up(replica: &RedisClient, master: &Info) -> Result<bool, ServerRequestError> {
    loop {
        let info = replica.info().await?;
        if info.has_caught_up_with(master) {
            return Ok(true);
        }
        if !info.is_linked_to(master) {
            return Ok(false);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Checks that there are at least as many up-to-date Sentinels as running Redis servers, and returns an error message
/// if not. A Sentinel is up to date if it knows the current master, its replicas and the other Sentinels.
async fn lagging_sentinel(
    client: &RedisClient,
    monitor: &SentinelView,
    master: &Info,
) -> Result<Option<String>, ServerRequestError> {
    let replicas = master.streaming().count();
    let is_ready = |view: &SentinelView| {
        view.master.address == monitor.master.address
            && view.knows_replicas_of(master)
            && view.peers.len() >= replicas
    };
    let views = monitor
        .peers
        .iter()
        .map(|peer| async move { client.for_address(&peer.address)?.sentinel_view().await });
    let mut ready = usize::from(is_ready(monitor));
    for view in join_all(views).await {
        match view {
            Ok(view) => ready += usize::from(view.as_ref().is_some_and(is_ready)),
            Err(error) if error.fault.is_inconclusive() => return Err(error),
            Err(_) => {}
        }
    }
    let servers = replicas + 1;
    Ok((ready < servers)
        .then(|| format!("{ready} of {servers} Sentinels are running and have discovered all members")))
}
