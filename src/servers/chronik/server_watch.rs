//! Watches the server from `exec`: records its version, has its copy checked, and finds out whether it hangs and whether
//! a restart would lose its schemas.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::{sync::watch, task::spawn_blocking, time::sleep};

use super::{copy_check::CopyCheck, data_format, failover::FAILOVER_TIME, versions::Version};
use crate::{
    capabilities::ServerFacts,
    driver::{Fault, PROBE_TIMEOUT},
};

const STARTUP_INTERVAL: Duration = Duration::from_millis(250);
const INTERVAL: Duration = Duration::from_secs(1);
/// A server hangs once this many probes in a row are unanswered. They are counted instead of timed, so that a pause of the
/// whole host is no hang.
const HANG_PROBES: u64 = 3;
/// Together they last as long as a failover. An overloaded server answers within this time, and keeps running.
const HANG_PROBE_TIMEOUT: Duration = Duration::from_secs(FAILOVER_TIME.as_secs() / HANG_PROBES);

pub(super) struct ServerWatch {
    pub(super) copy: CopyCheck,
    pub(super) facts: watch::Sender<ServerFacts>,
}

impl ServerWatch {
    /// Begins once the server has answered, because a long recovery of its logs looks like a hang.
    pub(super) async fn run(self) -> ! {
        let version = loop {
            if let Ok(text) = self.copy.local.version(PROBE_TIMEOUT).await {
                break Version::parse(&text);
            }
            sleep(STARTUP_INTERVAL).await;
        };

        // Without a record, the format of the catalog decides alone.
        if let Some(version) = version {
            let dir = self.copy.dir.clone();
            spawn_blocking(move || data_format::record(&dir, version))
                .await
                .ok();
        }

        let publish = |doubt| self.facts.send_modify(|facts| facts.copy_doubt = doubt);
        tokio::select! {
            never = Box::pin(self.copy.run(version, publish)) => never,
            never = Box::pin(self.probe()) => never,
        }
    }

    async fn probe(&self) -> ! {
        let local = &self.copy.local;
        let mut unanswered = 0;
        loop {
            let health = local.health(HANG_PROBE_TIMEOUT).await;
            let is_silent = health.is_err_and(|error| matches!(error.fault, Fault::Silent(_)));
            unanswered = if is_silent { unanswered + 1 } else { 0 };

            let is_hung = unanswered >= HANG_PROBES && self.do_others_work().await;
            self.facts.send_modify(|facts| facts.is_hung = is_hung);
            if !is_silent && let Some(has_schemas) = local.has_schemas().await {
                self.facts
                    .send_modify(|facts| facts.has_schemas = has_schemas);
            }
            sleep(INTERVAL).await;
        }
    }

    /// Returns true if another server leads, which it does only with a quorum.
    async fn do_others_work(&self) -> bool {
        let CopyCheck {
            me, local, voters, ..
        } = &self.copy;
        let others = voters.iter().filter(|(id, _)| *id != me);
        let probes = others.map(async |(id, endpoints)| {
            let Some(peer) = local.peer_at(endpoints) else {
                return false;
            };
            let health = peer.health(PROBE_TIMEOUT).await;
            health.is_ok_and(|view| view.node_id == *id && view.is_leader)
        });
        join_all(probes).await.contains(&true)
    }
}
