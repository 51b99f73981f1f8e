//! Compares replicated state digests from gossip to decide whether to push state to a peer, pull from it, or both.
//!
//! A *replica* announces its digest and is sent changes. A *follower* announces none, and pulls from the replicas. Observers
//! are followers. In all but small fleets, so are the hosts that have the server role but neither a vote nor a server.

use std::collections::BTreeMap;

use crate::{
    bootstrap::{
        cluster::Cluster,
        peer_view::{PeerView, PeerViewEntry},
    },
    node::{NodeId, Role},
};

/// Largest number of members among which every server is a replica: that of the largest usual set of voters.
const MAX_SMALL_FLEET: usize = 7;

pub(crate) fn is_small_fleet(peers: &PeerView) -> bool {
    peers.nodes.len() < MAX_SMALL_FLEET
}

/// Returns the peers that are sent changes in the replicated state, alive or not. A host that has just joined is not
/// among them: it pulls anyway, and every member would dial it.
pub(crate) fn replicas<'a>(
    peers: &'a PeerView,
    cluster: Option<&'a Cluster>,
) -> impl Iterator<Item = &'a PeerViewEntry> {
    peers.nodes.values().filter(move |node| {
        let has_say = || cluster.is_some_and(|cluster| cluster.has_say(node.founder.id));
        let is_awaited = node.role == Role::Server && (is_small_fleet(peers) || has_say());
        node.replicated_state.is_some() || is_awaited
    })
}

/// Returns the peer that a host without any state asks first. One in direct contact is best, because the others may not
/// have heard of this host yet, and could not answer.
pub(crate) fn first_source(peers: &PeerView) -> Option<NodeId> {
    let sources = peers.nodes.values().filter(|node| {
        node.is_alive() && (node.replicated_state.is_some() || node.cluster_id.is_some())
    });
    let best = sources.max_by_key(|node| (node.contact, node.replicated_state.is_some()))?;
    Some(best.founder.id)
}

/// The anti-entropy action needed to synchronise the replicated state with one peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StateSyncAction {
    /// No action: the digests are equal.
    None,
    /// Push: the peer's state is empty.
    Push,
    /// Pull: this node's state is empty.
    Pull,
    /// Push and pull: each node may have entries that the other lacks.
    PushPull,
}

impl StateSyncAction {
    /// Returns the action needed for each live peer whose digest differs from `ours`.
    pub(crate) fn for_peers<'a>(
        ours: Option<u64>,
        nodes: impl Iterator<Item = &'a PeerViewEntry>,
    ) -> BTreeMap<NodeId, Self> {
        let alive = nodes.filter(|node| node.is_alive());
        let compared =
            alive.map(|node| (node.founder.id, Self::between(ours, node.replicated_state)));
        compared
            .filter(|(_, difference)| *difference != Self::None)
            .collect()
    }

    /// Chooses the action by comparing this node's state digest with the one that a peer advertises.
    pub(crate) fn between(ours: Option<u64>, theirs: Option<u64>) -> Self {
        match (ours, theirs) {
            (ours, theirs) if ours == theirs => Self::None,
            (Some(_), None) => Self::Push,
            (None, _) => Self::Pull,
            (Some(_), Some(_)) => Self::PushPull,
        }
    }

    /// Returns true if this node should push its state to the peer.
    pub(crate) fn should_push(self) -> bool {
        matches!(self, Self::Push | Self::PushPull)
    }

    /// Returns true if this node should request the peer's state.
    pub(crate) fn should_pull(self) -> bool {
        matches!(self, Self::Pull | Self::PushPull)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node with an empty state has no digest, and nothing to send.
    #[test]
    fn digests_determine_whether_to_push_or_pull() {
        for (ours, theirs, should_push, should_pull) in [
            (None, None, false, false),
            (Some(1), Some(1), false, false),
            (Some(1), None, true, false),
            (None, Some(1), false, true),
            (Some(1), Some(2), true, true),
        ] {
            let action = StateSyncAction::between(ours, theirs);

            let case = format!("ours {ours:?}, theirs {theirs:?}");
            assert_eq!(action.should_push(), should_push, "{case}");
            assert_eq!(action.should_pull(), should_pull, "{case}");
            assert_eq!(action == StateSyncAction::None, ours == theirs, "{case}");
        }
    }
}
