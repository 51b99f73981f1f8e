//! Decides whether a host's volume has only what the cluster has too, so that the agent may let it be deleted.
//!
//! Not being a member proves nothing: neither is a host that a recovery has left behind.

use chronik_core::{bootstrap::Attestation, node::NodeId};
use chronik_rules::survivors::Position;

use crate::snapshot::Snapshot;

/// What gossip says about the data on one host.
#[derive(Debug, Clone, Copy)]
pub(super) struct DataCopy {
    /// True if its server has no data, or last reported data of this agent's cluster.
    pub(super) is_known: bool,
    /// True if it or this agent is on the side that a recovery has left behind.
    pub(super) has_diverged: bool,
}

impl DataCopy {
    /// Judges the data on the host of `node`. The data of a host that is not in the member list counts as unknown.
    pub(super) fn of(snapshot: &Snapshot, node: NodeId) -> Self {
        let bootstrap = &snapshot.founding;
        let agent = snapshot.membership.members.get(&node);

        let is_known = agent.is_some_and(|agent| {
            let own_cluster = bootstrap.cluster.as_ref().map(|cluster| cluster.id);
            // `holders` has the agents whose servers hold data of this agent's cluster.
            let is_holder = bootstrap.holders.values().any(|holder| *holder == node);
            let holds_own_data = is_holder && agent.bootstrap.cluster_id == own_cluster;
            holds_own_data || agent.bootstrap.attestation == Attestation::Empty
        });

        // This agent's position counts too. If it has diverged, the cluster that it sees is the side left behind.
        let has_diverged = [agent, snapshot.myself()]
            .into_iter()
            .flatten()
            .filter_map(Position::of)
            .any(Position::has_diverged);
        Self {
            is_known,
            has_diverged,
        }
    }

    /// Returns the reason to keep the volume even if a working cluster can do without the server.
    pub(super) fn objection(self) -> Option<&'static str> {
        if self.has_diverged {
            Some("its data may have writes that the other side of a recovery lacks")
        } else if !self.is_known {
            Some("its data is not known to be this cluster's")
        } else {
            None
        }
    }
}
