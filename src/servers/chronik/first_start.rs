//! Runs the first process of a new server only until it has joined. There are two reasons.
//!
//! That process counts no voters at its start. If it led the cluster at its next count, it would reassign partitions to
//! itself.
//!
//! It must also store a snapshot with its own address. As the leader, it sends its stored snapshot to the next new server,
//! which replies to the address in there. Chronik takes one only every 10,000 entries, so the first process takes one
//! after each. That would be too slow for a server in use.

use std::time::Duration;

use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use super::admin_api::AdminApi;
use crate::driver::PROBE_TIMEOUT;

pub(super) const SNAPSHOT_EVERY: &str = "CHRONIK_CATALOG_SNAPSHOT_EVERY";
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The time in which the server writes what it has applied.
const WRITE_TIME: Duration = Duration::from_secs(1);

/// The time for the entries that follow the leader's snapshot. It ends long before a count or a failover.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) const RESTARTING: &str =
    "it has joined, and must restart once, or it could reassign all partitions";

pub(super) struct FirstStart {
    pub(super) me: u16,
    pub(super) raft_addr: Option<String>,
    pub(super) local: AdminApi,
    /// Receives the reason why the server must stop.
    pub(super) objection: watch::Sender<Option<String>>,
}

impl FirstStart {
    /// Returns once the server has stored the voters and, normally, its own address.
    pub(super) async fn await_join(&self) {
        while !self.has_joined().await {
            sleep(CHECK_INTERVAL).await;
        }
        timeout(REPLAY_TIMEOUT, Box::pin(self.await_own_address()))
            .await
            .ok();

        sleep(WRITE_TIME).await;
    }

    pub(super) async fn has_joined(&self) -> bool {
        let health = self.local.health(PROBE_TIMEOUT).await;
        health.is_ok_and(|view| view.voters.contains(&self.me))
    }

    /// The address is stored between the node's removal and its addition, so the voters are checked after it.
    async fn await_own_address(&self) {
        loop {
            let status = self.local.status(REPLAY_TIMEOUT).await;
            if status.is_ok_and(|status| status.address_of(self.me) == self.raft_addr.as_deref())
                && self.has_joined().await
            {
                return;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }
}
