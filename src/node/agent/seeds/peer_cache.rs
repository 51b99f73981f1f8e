//! Caches the members' addresses and ids in the state directory, so that the agent finds and trusts them again after a restart.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use chronik_core::{membership::Member, node::NodeId};
use tokio::task::JoinSet;

use crate::storage::{peer_ids, state_dir::StateDir, trusted_ids};

/// The time between two writes grows by this much with each member, because a large fleet changes all the time.
const INTERVAL_PER_PEER: Duration = Duration::from_millis(10);
/// A small fleet's list must be recent: a restarted agent probes the members in it, and might take another application
/// for one that has gone. Hosts that all restart with only their first peer may also form islands.
const MIN_INTERVAL: Duration = Duration::from_millis(500);
const MAX_INTERVAL: Duration = Duration::from_secs(10);

/// The most recently cached addresses, and any write in progress.
pub(crate) struct PeerAddressCache {
    state: Arc<StateDir>,
    peers: Vec<(SocketAddr, NodeId)>,
    trusted: Vec<NodeId>,
    next_write_at: Instant,
    writes: JoinSet<()>,
}

impl PeerAddressCache {
    pub(crate) fn new(state: Arc<StateDir>, now: Instant) -> Self {
        Self {
            state,
            peers: Vec::new(),
            trusted: Vec::new(),
            next_write_at: now,
            writes: JoinSet::new(),
        }
    }

    /// Saves the addresses of the other members in the view, and the trusted ids, if they have changed. Writes on a blocking thread,
    /// because the disk may be slow. A node that is alone keeps its previously cached addresses. Nothing is saved
    /// during another write or before `next_write_at`. A failed write is logged, and is not repeated until the members
    /// change again.
    pub(crate) fn save_if_changed<'a>(
        &mut self,
        others: impl Iterator<Item = &'a Member>,
        trusted: impl FnOnce() -> Vec<NodeId>,
        now: Instant,
    ) {
        self.remove_finished_writes();
        if now < self.next_write_at || !self.writes.is_empty() {
            return;
        }

        let peers: Vec<_> = others.map(|member| (member.addr, member.id)).collect();
        let new_peers = (!peers.is_empty() && peers != self.peers).then_some(peers);
        let new_trusted = Some(trusted()).filter(|ids| *ids != self.trusted);
        if new_peers.is_none() && new_trusted.is_none() {
            return;
        }

        if let Some(peers) = &new_peers {
            self.peers.clone_from(peers);
        }
        if let Some(ids) = &new_trusted {
            self.trusted.clone_from(ids);
        }
        let interval = INTERVAL_PER_PEER * u32::try_from(self.peers.len()).unwrap_or(u32::MAX);
        self.next_write_at = now + interval.clamp(MIN_INTERVAL, MAX_INTERVAL);

        let state = self.state.clone();
        self.writes.spawn_blocking(move || {
            let peers = new_peers.map(|peers| write_peers(&state, peers));
            let trusted = new_trusted.map(|ids| trusted_ids::save(state.path(), ids));
            let trusted = trusted.map(|result| result.map_err(|error| error.to_string()));
            if let Some(error) = peers.into_iter().chain(trusted).find_map(Result::err) {
                tracing::warn!(
                    %error,
                    "cannot save the members' addresses for the next start: \
                     make the state directory writable"
                );
            }
        });
    }

    /// Waits for any write in progress, which is short.
    pub(crate) async fn finish(&mut self) {
        while self.writes.join_next().await.is_some() {}
    }

    fn remove_finished_writes(&mut self) {
        while self.writes.try_join_next().is_some() {}
    }
}

fn write_peers(state: &StateDir, peers: Vec<(SocketAddr, NodeId)>) -> Result<(), String> {
    let addrs: Vec<_> = peers.iter().map(|(addr, _)| *addr).collect();

    // The ids come first, because an address without one is trusted more.
    peer_ids::save(state.path(), peers.into_iter().collect()).map_err(|error| error.to_string())?;
    state.keep_peers(&addrs).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use chronik_os::clock::now;

    use super::*;
    use crate::http::fixture;

    /// Saves this many members at `now`, and returns the number of addresses on disk.
    async fn save(cache: &mut PeerAddressCache, count: u8, now: Instant) -> usize {
        let sample = &fixture::snapshot(1).membership.members[&fixture::id(1)];
        let members = Vec::from_iter((1..=count).map(|number| Member {
            id: fixture::id(number),
            addr: ([10, 0, 0, number], 7946).into(),
            ..sample.clone()
        }));

        cache.save_if_changed(members.iter(), Vec::new, now);
        cache.finish().await;
        cache.state.peers().len()
    }

    #[tokio::test]
    async fn changes_are_saved_twice_a_second_and_less_often_among_many_peers() {
        let dir = tempfile::tempdir().unwrap();
        let state = StateDir::open(&dir.path().join("state")).unwrap();
        let start = now();
        let mut cache = PeerAddressCache::new(state.into(), start);

        for (millis, members, saved) in [
            (0, 7, 7),
            (499, 200, 7),
            (500, 200, 200),
            (2_499, 9, 200),
            // Neither an unchanged list nor an empty one is written, so they do not delay the next write.
            (2_500, 200, 200),
            (2_500, 0, 200),
            (2_500, 9, 9),
        ] {
            let now = start + Duration::from_millis(millis);

            assert_eq!(
                save(&mut cache, members, now).await,
                saved,
                "{members} members at {millis} ms"
            );
        }
    }
}
