//! Reads the members' hashes in the background, so that the polls continue.

use chronik_core::planner::{HashRequest, Hashes};
use tokio::task::JoinSet;

use super::observe::Poll;
use crate::{
    config::Config,
    servers::{EtcdHashes, ServerFlag},
};

/// At most one pass.
#[derive(Debug, Default)]
pub(super) struct Hashing(JoinSet<Hashes>);

impl Hashing {
    /// Starts a pass, and aborts the previous one.
    pub(super) fn start(
        &mut self,
        HashRequest { others, revision }: HashRequest,
        poll: Poll<'_>,
        config: &Config,
    ) {
        let Some(ServerFlag::Etcd(url)) = &config.server else { return };
        let (local, bytes) = (poll.response.identity.clone(), poll.driver.data_bytes().unwrap_or(0));
        let etcd = EtcdHashes::new(url.clone(), config.server_tls.clone(), local, bytes);
        self.0 = JoinSet::new();
        self.0.spawn(async move {
            let hashes = Box::pin(etcd.read(&others, revision)).await;
            hashes
                .inspect_err(|error| tracing::info!(%error, "cannot compare the members' data"))
                .unwrap_or_default()
        });
    }

    /// Returns the result of the pass, once.
    pub(super) fn take_result(&mut self) -> Option<Hashes> {
        Some(self.0.try_join_next()?.unwrap_or_default())
    }
}
