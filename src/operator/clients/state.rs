//! Holds the list of servers that clients should use.

use std::sync::Arc;

use super::live_servers;
use crate::{
    operator::published::{Changes, Published},
    server_list::ShownServers,
    snapshot::Snapshot,
};

#[derive(Debug)]
pub(crate) struct Clients {
    pub(super) servers: Published<ShownServers>,
}

impl Clients {
    pub(crate) fn new(changes: &Changes) -> Self {
        Self {
            servers: Published::new(changes),
        }
    }

    pub(crate) fn servers(&self) -> Arc<ShownServers> {
        self.servers.get()
    }

    /// Returns the list for clients. Without any server it may have thousands of entries, so it is built on request.
    pub(crate) fn servers_in(&self, snapshot: &Snapshot) -> ShownServers {
        if live_servers::is_discovery_only(snapshot) {
            return ShownServers {
                index: self.index_in(snapshot),
                list: Ok(live_servers::list(snapshot)),
            };
        }
        ShownServers::clone(&self.servers())
    }

    /// Returns the change index of [`Self::servers_in`].
    pub(crate) fn index_in(&self, snapshot: &Snapshot) -> u64 {
        if live_servers::is_discovery_only(snapshot) {
            // The quorum's index covers `stale`.
            return snapshot.membership.index + snapshot.quorum.index;
        }
        self.servers().index
    }
}
