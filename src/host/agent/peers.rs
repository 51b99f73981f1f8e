//! Caches the members' addresses in the state directory, for use as seeds after a restart.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::task::JoinSet;

use crate::{membership::Membership, node::NodeId, state_dir::StateDir};

/// Shortest interval between two writes of the members' addresses.
const INTERVAL: Duration = Duration::from_secs(10);

/// The most recently cached addresses, and any write in progress.
pub(super) struct KeptPeers {
    state: Arc<StateDir>,
    peers: Vec<SocketAddr>,
    next_at: Instant,
    writes: JoinSet<()>,
}

impl KeptPeers {
    pub(super) fn new(state: Arc<StateDir>, now: Instant) -> Self {
        Self { state, peers: Vec::new(), next_at: now, writes: JoinSet::new() }
    }

    /// Saves the addresses of the active members other than `me` if they have changed. Writes on a blocking thread,
    /// because the disk may be slow. A node that is alone keeps its previously cached addresses.
    pub(super) fn keep(&mut self, membership: &Membership, me: NodeId, now: Instant) {
        self.reap();
        if now < self.next_at || !self.writes.is_empty() {
            return;
        }
        let others = membership.active().filter(|member| member.id != me);
        let peers: Vec<_> = others.map(|member| member.addr).collect();
        if peers.is_empty() || peers == self.peers {
            return;
        }
        self.peers.clone_from(&peers);
        self.next_at = now + INTERVAL;
        let state = self.state.clone();
        self.writes.spawn_blocking(move || {
            if let Err(error) = state.keep_peers(&peers) {
                tracing::warn!(
                    %error,
                    "cannot save the members' addresses for the next start: make the state directory writable"
                );
            }
        });
    }

    /// Waits for any write in progress, which is short.
    pub(super) async fn finish(&mut self) {
        while self.writes.join_next().await.is_some() {}
    }

    fn reap(&mut self) {
        while self.writes.try_join_next().is_some() {}
    }
}
