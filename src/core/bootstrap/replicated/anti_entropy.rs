//! Compares replicated state digests from gossip to decide whether to push state to a peer, pull from it, or both.

use std::collections::BTreeMap;

use crate::{bootstrap::peer_view::PeerViewEntry, node::NodeId};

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
    pub(crate) fn for_peers(
        ours: Option<u64>,
        nodes: &BTreeMap<NodeId, PeerViewEntry>,
    ) -> BTreeMap<NodeId, Self> {
        let alive = nodes
            .iter()
            .filter(|(_, node)| node.is_alive() && !node.only_pulls());
        let compared = alive.map(|(id, node)| (*id, Self::between(ours, node.knowledge)));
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
