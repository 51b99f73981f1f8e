//! Reads the members' hashes in the background, so that the polls continue.

use chronik_rules::planner::{HashRequest, Hashes};
use tokio::task::JoinSet;

use super::observe::Poll;
use crate::config::Config;

/// At most one pass.
#[derive(Debug, Default)]
pub(super) struct Hashing(JoinSet<Hashes>);

impl Hashing {
    /// Starts a pass, and aborts the previous one. It does neither if this kind of server cannot ask its peers. A pass
    /// that fails is logged, and gives no hashes.
    pub(super) fn start(&mut self, request: HashRequest, poll: Poll<'_>, config: &Config) {
        let Some(peers) = config
            .server
            .as_ref()
            .and_then(|flag| flag.peer_inspection(&config.server_tls))
        else {
            return;
        };
        let local = poll.response.identity.clone();
        let bytes = poll.driver.data_bytes().unwrap_or(0);
        let hashes = peers.hashes(request, local, bytes);

        // Dropping the old set aborts its task.
        self.0 = JoinSet::new();
        self.0.spawn(async move {
            hashes
                .await
                .inspect_err(|error| tracing::info!(%error, "cannot compare the members' data"))
                .unwrap_or_default()
        });
    }

    /// Returns the result of the pass, once.
    pub(super) fn take_result(&mut self) -> Option<Hashes> {
        Some(self.0.try_join_next()?.unwrap_or_default())
    }
}
