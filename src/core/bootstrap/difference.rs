//! Compares replicated state digests from gossip to decide whether to push state to a peer, pull from it, or both.

use std::collections::BTreeMap;

use super::sightings::Sighting;
use crate::node::NodeId;

/// The anti-entropy action needed to synchronise the replicated state with one peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Difference {
    /// No action: the digests are equal.
    None,
    /// Push: the peer's state is empty.
    Tell,
    /// Pull: this node's state is empty.
    Ask,
    /// Push and pull: each node may have entries that the other lacks.
    Exchange,
}

impl Difference {
    /// Returns the action needed for each live peer whose digest differs from `ours`.
    pub(super) fn of_all(ours: Option<u64>, nodes: &BTreeMap<NodeId, Sighting>) -> BTreeMap<NodeId, Self> {
        let alive = nodes.iter().filter(|(_, node)| node.is_alive());
        let compared = alive.map(|(id, node)| (*id, Self::between(ours, node.knowledge)));
        compared.filter(|(_, difference)| *difference != Self::None).collect()
    }

    /// Chooses the action by comparing this node's state digest with the one that a peer advertises.
    pub(super) fn between(ours: Option<u64>, theirs: Option<u64>) -> Self {
        match (ours, theirs) {
            (ours, theirs) if ours == theirs => Self::None,
            (Some(_), None) => Self::Tell,
            (None, _) => Self::Ask,
            (Some(_), Some(_)) => Self::Exchange,
        }
    }

    /// Returns true if this node should push its state to the peer.
    pub(super) fn is_to_tell(self) -> bool {
        matches!(self, Self::Tell | Self::Exchange)
    }

    /// Returns true if this node should request the peer's state.
    pub(super) fn is_to_ask(self) -> bool {
        matches!(self, Self::Ask | Self::Exchange)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_is_told_and_asked_for_what_only_one_of_both_can_know() {
        for (ours, theirs, is_to_tell, is_to_ask) in [
            (None, None, false, false),
            (Some(1), Some(1), false, false),
            (Some(1), None, true, false),
            (None, Some(1), false, true),
            (Some(1), Some(2), true, true),
        ] {
            let difference = Difference::between(ours, theirs);
            assert_eq!((difference.is_to_tell(), difference.is_to_ask()), (is_to_tell, is_to_ask));
            assert_eq!(difference == Difference::None, ours == theirs);
        }
    }
}
