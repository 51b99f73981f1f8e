//! Asks the agent at an address for its node id, and sends it a member list only if `join::introduction` accepts it.
//!
//! An address is not an identity, so every request with member entries passes through here. The answer also names
//! the node's clusters (see `join::lineage`). An unknown node at an outdated seed makes the shell poll its providers again.
//!
//! An address may also lead to many nodes, so an exchange keeps its connection, and only the advertised address always
//! counts as a node's own.

use std::{net::SocketAddr, time::Instant};

use super::{
    component_dispatch::GossipComponents,
    encoding::{
        cbor,
        tcp_messages::{DECLINED_ERROR, EncodedState, Reply, Request},
    },
    inter_component_action::DialPurpose,
    net::{
        dial_queue::QueuedDial,
        request_content::{DialContent, Recipient},
    },
    read_only_context::gossip_context,
};
use crate::{
    node::NodeId,
    wire::{Kind, OpenedPacket, WireError},
};

/// Error message for a dial that reached another node than the one that it was meant for.
pub(super) const UNKNOWN_NODE_ERROR: &str =
    "the agent there is not a member, and no provider has listed it yet";

/// Error message for a dial that reached an agent of another cluster with the same name.
pub(super) const OTHER_CLUSTER_ERROR: &str =
    "the agent there belongs to another cluster, and clusters never merge: check the address";

/// Error message for a dial that reached this node.
pub(super) const OWN_ADDRESS_ERROR: &str = "this is the agent's own address";

/// How an exchange goes on after a response. Only the response to an identity query can continue it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum IdentityOutcome {
    /// The held request has been queued.
    Continues,
    /// No request follows: none was held, or it would bring nothing new.
    Finished,
}

impl GossipComponents {
    /// Queues a request that carries member entries, which must not reach an agent of another deployment. It is sent at
    /// once if the node at `to` has just named itself as `recipient`. Otherwise an identity query is sent, and the
    /// request is held until its response has been accepted.
    pub(super) fn queue_checked(
        &mut self,
        (to, purpose): (SocketAddr, DialPurpose),
        content: DialContent,
        recipient: Option<NodeId>,
    ) {
        if let Some(id) = recipient {
            self.link
                .queue_request_for(to, purpose, content, Recipient::Identified(id));
            return;
        }

        let query = Request::Exchange(EncodedState::identity_query(self.swim.me().addr()));
        let held = Recipient::Unidentified(Box::new(content));
        self.link
            .queue_request_for(to, purpose, DialContent::encode(&query), held);
    }

    /// Handles the response to an identity query, and queues the `held` request on the same connection if it is still
    /// needed.
    ///
    /// # Errors
    /// Fails if the response names no node, this node, or one that is not accepted.
    pub(super) fn handle_identity(
        &mut self,
        dial: QueuedDial,
        held: DialContent,
        response: &OpenedPacket<'_>,
        now: Instant,
    ) -> Result<IdentityOutcome, String> {
        if response.kind != Kind::Reply {
            return Err(WireError::Foreign.to_string());
        }
        let state = match cbor::read(&response.payload).ok() {
            Some(Reply::State(state)) => state,
            Some(Reply::Declined) => return Err(DECLINED_ERROR.to_owned()),
            _ => return Err(WireError::Foreign.to_string()),
        };

        let peer = state.sender().map_err(|error| error.to_string())?;

        // The dial has reached this node itself. The address is remembered as its own.
        if peer == self.swim.me() {
            self.joining.mark_own(dial.to);
            return Err(OWN_ADDRESS_ERROR.to_owned());
        }

        self.joining.record_identity(dial.to, &peer);

        // If the dialled address is only an alias, such as a load balancer, that has led to an active member, the state
        // exchange is skipped. Anti-entropy already syncs with that member at its own address.
        let is_alias_of_member = peer.addr() != dial.to && self.members.liveness(&peer).is_active();
        if dial.purpose == DialPurpose::Exchange
            && is_alias_of_member
            && self.joining.is_alias(dial.to)
        {
            self.joining.mark_answered(dial.to, peer.addr());
            return Ok(IdentityOutcome::Finished);
        }

        let context = gossip_context!(self, now);
        // `accept` requires a known node, or an introduction by an operator or a provider. Otherwise it records the
        // unknown node, and requests a new provider poll if the address is a seed.
        let is_accepted = self.joining.accept(dial.to, peer.id, &context);
        if !is_accepted {
            return Err(UNKNOWN_NODE_ERROR.to_owned());
        }

        if !self
            .joining
            .is_related((peer.id, dial.to), state.lineage(), &context)
        {
            self.joining.mark_foreign(dial.to);
            return Err(OTHER_CLUSTER_ERROR.to_owned());
        }

        self.link
            .continue_request(dial, held, Recipient::Identified(peer.id));
        Ok(IdentityOutcome::Continues)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::{
        inter_component_action::Action,
        tests::{joined_pair, machine_at, start},
    };

    /// Member entries must not reach a node that has merely taken over a member's address, or two clusters could merge.
    #[test]
    fn unknown_node_at_a_member_address_is_sent_no_member_entries() {
        const UNKNOWN_NODE: u8 = 3;
        let now = start();
        let (member, mut local) = joined_pair(now);
        let to = member.me().addr();
        let mut unknown = machine_at(UNKNOWN_NODE, to, now);

        local.run_actions([Action::sync(to)], now);
        let dial = local.poll_dial().unwrap();
        // Every member entry contains a node id, so a request without the ids carries no entries.
        for id in [local.me().id, member.me().id] {
            let has_id = dial
                .frame
                .windows(NodeId::LEN)
                .any(|bytes| bytes == id.as_bytes());
            assert!(!has_id, "the request reveals {id:?}");
        }
        let reply = unknown.handle_request(local.me().addr(), &mut dial.frame.to_vec(), now);
        local.handle_reply(dial.exchange, Ok(&mut reply.unwrap().to_vec()), now);

        // The reply names the unknown node, so nothing more is sent.
        assert!(local.poll_dial().is_none());
        assert!(local.metadata(unknown.me().id).is_none());
    }
}
