//! Decides when a node that was paused can trust its view again.
//!
//! The packets that have waited in its socket show only who was alive during the pause. It therefore pings the voters, and
//! counts nothing but the acks of pings that it has sent since.

use std::collections::BTreeSet;

use crate::{
    gossip::{identity::peer::Peer, read_only_context::GossipContext},
    node::NodeId,
};

/// Number of members that are pinged if no voters are known. One answer is enough, but some members may have died.
const WITNESSES_WITHOUT_VOTERS: usize = 3;

/// The answers since the last pause.
#[derive(Debug, Default)]
pub(super) struct PauseCheck {
    answered: BTreeSet<NodeId>,
}

impl PauseCheck {
    /// Records the ack of a ping that was sent after the pause.
    pub(super) fn record_answer(&mut self, id: NodeId) {
        self.answered.insert(id);
    }

    /// Returns the members whose answers are still needed. There are none once a majority has answered, or once all the
    /// silent voters are listed as down, so that the member list itself shows the loss of the quorum.
    ///
    /// `required` is the size of the quorum. It exceeds a majority of `voters` if some voters' agents are unknown.
    pub(super) fn awaited(
        &self,
        voters: &[NodeId],
        required: usize,
        context: &GossipContext<'_>,
    ) -> Vec<Peer> {
        if voters.is_empty() && self.answered.is_empty() {
            return context
                .swim
                .members()
                .take(WITNESSES_WITHOUT_VOTERS)
                .copied()
                .collect();
        }

        let (answered, silent): (Vec<NodeId>, Vec<NodeId>) = voters
            .iter()
            .filter(|id| context.members.is_active(id))
            .partition(|id| **id == context.me().id || self.answered.contains(id));
        if answered.len() >= required.max(voters.len() / 2 + 1) {
            return Vec::new();
        }
        silent
            .iter()
            .filter_map(|id| context.members.peer(id))
            .collect()
    }
}
