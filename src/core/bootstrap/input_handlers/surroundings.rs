//! Records what gossip and discovery know about the other agents.

use std::time::Duration;

use crate::{
    bootstrap::{
        Bootstrap,
        config::{Config, ServerJoinMethod},
    },
    node::NodeId,
    protocol_checks::ProtocolCheckResults,
};

impl Bootstrap {
    /// Stores which peers have an incompatible or still unchecked protocol version. This takes effect when the state
    /// machine handles its next input.
    pub(crate) fn set_protocols(&mut self, protocols: ProtocolCheckResults) {
        self.inputs.set_protocols(protocols);
    }

    /// Takes the `agents` whose servers are running, and tells the rollback guard whether the cluster is down: a driver
    /// manages the servers, and no voter's server runs. This takes effect with the next input.
    pub(crate) fn set_running_servers(&mut self, mut agents: impl Iterator<Item = NodeId>) {
        let has_running_voter = self
            .cluster()
            .is_some_and(|cluster| agents.any(|id| cluster.has_voter(id)));
        self.rollback_guard.is_cluster_down =
            self.config().entry != ServerJoinMethod::Free && !has_running_voter;
    }

    /// Stores whether a provider lists the address of the peer `id`. Call it before handling a message from that peer.
    pub(crate) fn set_seed_peer(&mut self, id: NodeId, is_seed: bool) {
        if is_seed {
            self.seed_peers.insert(id);
        } else {
            self.seed_peers.remove(&id);
        }
    }

    /// Adapts the timeouts to the round-trip time to the farthest server.
    pub(crate) fn adapt_to_link(&mut self, round_trip: Duration) {
        self.timers.adapt_to_link(round_trip);
    }

    pub(crate) fn config(&self) -> &Config {
        self.inputs.config()
    }
}
