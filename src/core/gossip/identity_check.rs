//! Asks the agent at an address for its node id, and sends it a member list only if `join::introduction` accepts it.
//!
//! An address is not an identity, so every request with member entries passes through here. The question is skipped if
//! any node is accepted at that address. An unknown node at an outdated seed makes the shell poll its providers again.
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
    /// once if the node at `to` has just named itself as `recipient`, if an operator asked to join that address, or if
    /// any node at that address counts as introduced (see `join::introduction`) and the address is not an alias, such
    /// as a load balancer. Otherwise an identity query is sent, and the request is held until its response has been
    /// accepted.
    pub(super) fn queue_checked(
        &mut self,
        (to, purpose): (SocketAddr, DialPurpose),
        content: DialContent,
        recipient: Option<NodeId>,
        now: Instant,
    ) {
        if let Some(id) = recipient {
            self.link
                .queue_request_for(to, purpose, content, Recipient::Identified(id));
            return;
        }

        let is_operator_join = matches!(purpose, DialPurpose::OperatorJoin(_));
        let context = gossip_context!(self, now);
        if is_operator_join || self.joining.needs_no_identity(to, &context) {
            self.link.queue_request(to, purpose, content);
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
        let peer = match cbor::read(&response.payload).ok() {
            Some(Reply::State(state)) => state.sender().map_err(|error| error.to_string())?,
            Some(Reply::Declined) => return Err(DECLINED_ERROR.to_owned()),
            _ => return Err(WireError::Foreign.to_string()),
        };

        // The dial has reached this node itself. The address is remembered as its own.
        if peer == self.swim.me() {
            self.joining.mark_own(dial.to);
            return Err(OWN_ADDRESS_ERROR.to_owned());
        }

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

        self.link
            .continue_request(dial, held, Recipient::Identified(peer.id));
        Ok(IdentityOutcome::Continues)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        gossip::{
            Gossip, SeedListings,
            fixture::cluster,
            inter_component_action::Action,
            tests::{exchange_all, joined_pair, machine, machine_at, start},
        },
        wire,
    };

    /// Sends `to` the state of `from` as releases up to 0.4.0 do, and returns true if it was merged.
    fn is_state_accepted_by(from: &Gossip, to: &mut Gossip) -> bool {
        let request = cbor::write(&Request::Exchange(from.parts.shared_state().encode()));
        let mut frame = wire::seal(&cluster(), Kind::Request, &request).to_vec();
        to.handle_request(from.me().addr(), &mut frame, start())
            .unwrap();
        to.status(from.me().id).is_some()
    }

    /// Agents up to 0.4.0 send their state to a peer's address without checking who holds it now. A new node at that
    /// address must decline the state if it has its own way to find a cluster, or two clusters could merge.
    #[test]
    fn older_agent_that_dials_the_previous_holder_is_declined_by_a_node_with_seeds() {
        const NEW_NODE: u8 = 3;
        const UNRELATED_SEED: u8 = 4;
        const JOINER: u8 = 5;

        let now = start();
        let (older_agent, previous_holder) = joined_pair(now);
        let reused_addr = previous_holder.me().addr();

        // A node with another host as its seed declines.
        let mut with_seed = machine_at(NEW_NODE, reused_addr, now);
        with_seed.set_seeds([machine(UNRELATED_SEED, now).me().addr()], now);
        assert!(!is_state_accepted_by(&older_agent, &mut with_seed));

        // So does a node whose provider lists all hosts.
        let mut with_provider = machine_at(NEW_NODE, reused_addr, now);
        let complete_listing = SeedListings {
            finds_all_hosts: true,
            ..Default::default()
        };
        with_provider.set_seed_listings(complete_listing, now);
        assert!(!is_state_accepted_by(&older_agent, &mut with_provider));

        // An older agent that never knew the previous holder means to join the new node, and is accepted.
        let older_joiner = machine(JOINER, now);
        assert!(is_state_accepted_by(&older_joiner, &mut with_seed));
    }

    /// Agents up to 0.4.0 send their state to a peer's address without checking who holds it now. A new node at that
    /// address accepts the state if nothing else would connect it to a cluster.
    #[test]
    fn node_that_is_its_own_only_seed_accepts_an_older_agent_that_dials_the_previous_holder() {
        const NEW_NODE: u8 = 3;
        let now = start();
        let (older_agent, previous_holder) = joined_pair(now);
        let reused_addr = previous_holder.me().addr();

        let mut new_node = machine_at(NEW_NODE, reused_addr, now);
        new_node.set_seeds([reused_addr], now);

        assert!(is_state_accepted_by(&older_agent, &mut new_node));
    }

    /// An older agent sends its state without checking who holds an address. A seed that was reinstalled with a new
    /// node id must judge from its own seed list whether that agent belongs to its cluster.
    #[test]
    fn reinstalled_seed_accepts_an_older_agent_depending_on_its_other_seeds() {
        const REINSTALLED: u8 = 3;
        const SECOND_SEED: u8 = 4;
        const UNKNOWN_SEED: u8 = 5;
        let now = start();

        // The older agent has both original seeds as members.
        let (mut older, mut first) = joined_pair(now);
        let mut second = machine(SECOND_SEED, now);
        older.join([second.me().addr()], now);
        exchange_all(&mut older, &mut second, now);
        exchange_all(&mut older, &mut first, now);
        let own_addr = first.me().addr();
        let known_seed = second.me().addr();
        let unknown_seed = machine(UNKNOWN_SEED, now).me().addr();

        // The first seed is reinstalled: a new node has its address, and has had `seeds` as its seed list since it
        // started.
        let reinstalled = |seeds: &[SocketAddr], started_at| {
            let mut seed = machine_at(REINSTALLED, own_addr, started_at);
            let complete_listing = SeedListings {
                finds_all_hosts: true,
                ..Default::default()
            };
            seed.set_seed_listings(complete_listing, started_at);
            seed.set_seeds(seeds.iter().copied(), started_at);
            seed
        };
        let long_ago = now - std::time::Duration::from_secs(30);

        let mut with_known_seed = reinstalled(&[own_addr, known_seed], now);
        assert!(
            is_state_accepted_by(&older, &mut with_known_seed),
            "the agent has the other seed as a member"
        );

        let mut sole_seed_for_long = reinstalled(&[own_addr], long_ago);
        assert!(
            is_state_accepted_by(&older, &mut sole_seed_for_long),
            "nothing else would connect it"
        );

        let mut sole_seed_just_started = reinstalled(&[own_addr], now);
        assert!(
            !is_state_accepted_by(&older, &mut sole_seed_just_started),
            "other seeds may still be starting"
        );

        // A seed that the agent does not know suggests another cluster, so only an operator's join connects the two.
        let mut with_unknown_seed = reinstalled(&[own_addr, unknown_seed], long_ago);
        assert!(!is_state_accepted_by(&older, &mut with_unknown_seed));

        with_unknown_seed.join([older.me().addr()], now);
        exchange_all(&mut with_unknown_seed, &mut older, now);
        let is_member = with_unknown_seed.status(older.me().id).is_some();
        assert!(is_member);
    }

    /// Member entries must not reach a node that has merely taken over a member's address, or two clusters could merge.
    /// The test plays that node as an older agent, which omits its id from the reply to a digest, and answers an
    /// identity query with its whole state.
    #[test]
    fn unknown_older_agent_at_a_member_address_is_sent_no_member_entries() {
        const UNKNOWN_NODE: u8 = 3;
        let now = start();
        let (member, mut local) = joined_pair(now);

        // An unknown node now holds the member's address.
        let to = member.me().addr();
        let unknown = machine_at(UNKNOWN_NODE, to, now);

        // A sync sends a digest, and then an identity query because the reply names no sender.
        local.run_actions([Action::sync(to)], now);
        let no_sender_id = None;
        let reply_to_digest = Reply::Differ(Vec::new().into(), no_sender_id, None, None);
        let reply_to_identity_query = Reply::State(unknown.parts.shared_state().encode());

        for reply in [reply_to_digest, reply_to_identity_query] {
            // Every member entry contains a node id, so a request without the ids carries no entries.
            let dial = local.poll_dial().unwrap();
            for id in [local.me().id, member.me().id] {
                let has_id = dial
                    .frame
                    .windows(NodeId::LEN)
                    .any(|bytes| bytes == id.as_bytes());
                assert!(!has_id, "the request reveals {id:?}");
            }

            let mut frame = wire::seal(&cluster(), Kind::Reply, &cbor::write(&reply)).to_vec();
            local.handle_reply(dial.exchange, Ok(&mut frame), now);
        }

        // The second reply reveals the unknown node, so nothing more is sent and its state is not merged.
        assert!(local.poll_dial().is_none());
        assert!(local.metadata(unknown.me().id).is_none());
    }
}
