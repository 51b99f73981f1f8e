//! Planned failover of the local master without losing acknowledged writes.
//!
//! `SENTINEL FAILOVER` alone promotes a replica while the old master keeps acknowledging writes, which are later
//! discarded. So writes are paused first, every replica that Sentinel could promote catches up, and the pause ends only
//! when the old master has become a replica. The writes that were waiting then fail with `READONLY`.

use std::sync::atomic::{AtomicBool, Ordering};

use super::{
    client::RedisClient,
    replication_check::{POLL_INTERVAL, lagging_replica},
    replies::{SentinelView, split},
};
use crate::driver::{Fault, ServerRequestError};

/// The duration of the `CLIENT PAUSE` that blocks writes during a planned failover. The agent normally ends the pause
/// sooner, so this matters only if the agent dies.
///
/// It is three times the `failover-timeout` in the Sentinel template. The pause also blocks the Sentinels' hello
/// messages, so within that time they consider the paused master down and replace it.
const PAUSE_MILLISECONDS: &str = "60000";

/// A deliberate transfer of the Redis master role to a replica. It remembers whether a transfer is unfinished, so that
/// a later poll can complete one that timed out.
#[derive(Debug, Default)]
pub(super) struct PlannedRedisFailover {
    is_pending: AtomicBool,
}

impl PlannedRedisFailover {
    /// Transfers the master role from `server` to a replica: pauses writes, asks `sentinel` for a failover, and waits
    /// for the new master. `monitor` is that Sentinel's view, and must name `server` as the master. The future may be
    /// cancelled safely, because `is_pending` stays set and a later poll completes the failover or ends the pause.
    pub(super) async fn run(
        &self,
        server: &RedisClient,
        sentinel: &RedisClient,
        monitor: &SentinelView,
    ) -> Result<(), ServerRequestError> {
        let was_pending = self.is_pending.swap(true, Ordering::Relaxed);
        if let Err(error) = start(server, sentinel, monitor).await {
            // The failover of an earlier attempt may still be running.
            if !was_pending {
                self.unpause(server).await.ok();
            }
            return Err(error);
        }

        // The caller's timeout ends this loop if Sentinel aborts the failover or takes too long.
        loop {
            // Unlike `SENTINEL MASTERS`, this names the new master as soon as it is promoted.
            let reply = sentinel
                .run_command(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", &monitor.master.name])
                .await?;
            let [host, port] = &reply[..] else {
                return Err(
                    sentinel.fault(Fault::not_understood("the master's address is missing"))
                );
            };

            let master = (host.as_str(), port.as_str());
            if master != split(&monitor.master.address) {
                return self.finish(server, master).await;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) fn is_pending(&self) -> bool {
        self.is_pending.load(Ordering::Relaxed)
    }

    /// Completes a planned failover: makes the old master `server` a replica of the new master at `host` and `port`,
    /// and ends the pause of its clients' writes.
    pub(super) async fn finish(
        &self,
        server: &RedisClient,
        (host, port): (&str, &str),
    ) -> Result<(), ServerRequestError> {
        server.run_command(&["REPLICAOF", host, port]).await?;
        self.unpause(server).await?;
        // Otherwise the server would restart as a master.
        server.run_command(&["CONFIG", "REWRITE"]).await.map(drop)
    }

    /// Ends the write pause on `server`, and records that no planned failover is in progress.
    pub(super) async fn unpause(&self, server: &RedisClient) -> Result<(), ServerRequestError> {
        self.is_pending.store(false, Ordering::Relaxed);
        server.run_command(&["CLIENT", "UNPAUSE"]).await.map(drop)
    }
}

/// Pauses writes, waits for the promotable replicas to catch up, and requests the failover. An error means that this
/// call started no failover. The writes may then still be paused.
async fn start(
    server: &RedisClient,
    sentinel: &RedisClient,
    monitor: &SentinelView,
) -> Result<(), ServerRequestError> {
    server
        .run_command(&["CLIENT", "PAUSE", PAUSE_MILLISECONDS, "WRITE"])
        .await?;

    let paused_state = server.info().await?;
    if let Some(problem) = lagging_replica(server, monitor, &paused_state).await? {
        return Err(server.fault(Fault::Refused(format!(
            "cannot transfer the master role: {problem}"
        ))));
    }

    match request_failover(sentinel, &monitor.master.name).await {
        Err(error) if matches!(error.fault, Fault::Refused(_) | Fault::Secret(_)) => Err(error),
        // Without a reply, the failover may have started.
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Starts a failover without the agreement of the other Sentinels, unless one is in progress.
pub(super) async fn request_failover(
    sentinel: &RedisClient,
    name: &str,
) -> Result<(), ServerRequestError> {
    match sentinel.run_command(&["SENTINEL", "FAILOVER", name]).await {
        Err(ServerRequestError {
            fault: Fault::Refused(text),
            ..
        }) if text.starts_with("INPROG") => Ok(()),
        result => result.map(drop),
    }
}
