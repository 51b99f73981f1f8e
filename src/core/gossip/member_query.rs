//! Reads other agents' member lists without joining them.
//!
//! The request is a state exchange whose sender has no signed record. Every protocol 2 agent discards such a state,
//! and still replies with its own.

use std::{net::SocketAddr, time::Instant};

use super::{
    encoding::{
        cbor,
        tcp_messages::{Reply, Request, SharedState},
    },
    identity::{
        peer::Peer,
        signed_record::{Record, RecordVerifier},
    },
    inter_component_action::DialPurpose,
    net::{packet_io::Link, request_content::DialContent},
    output::{Dial, DialError, ExchangeId},
    swim::member::SwimStatus,
};
use crate::{
    membership::ReservedTag,
    node::{ClusterName, Epoch, NodeId, NodeName},
    wire::{Encryption, Gate, Wire},
};

/// A client for member lists. Call [`Self::ask`], then pass the result of each [`Self::poll_dial`] to
/// [`Self::handle_reply`] until no dial is left.
#[derive(Debug)]
pub struct MemberQuery {
    link: Link,
    sender: Peer,
}

/// What was found at an address.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum QueryAnswer {
    /// An agent with the same cluster name and gossip key.
    Members(RemoteMembers),
    /// An agent with another cluster name.
    OtherCluster,
    /// A process that accepts the connection but sends no list, such as an agent with another gossip key.
    Unidentified,
    /// The connection failed.
    Silent,
}

/// Another agent's member list.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct RemoteMembers {
    /// The agent that answered.
    pub agent: Peer,
    /// That agent's name.
    pub name: Option<NodeName>,
    /// Its members, each with true if it is alive. An isolated agent cannot tell, so none of its members are.
    pub members: Vec<(Peer, bool)>,
    /// That agent's announcement of the voters, if the agents have replaced any.
    pub succession: Option<String>,
}

impl MemberQuery {
    /// Creates a client at `addr`. `id` must not belong to any node.
    pub fn new(
        cluster: ClusterName,
        encryption: Option<Encryption>,
        id: NodeId,
        addr: SocketAddr,
    ) -> Self {
        // The secret protects only datagrams, and none are exchanged.
        Self {
            link: Link::new(Wire::new(cluster, encryption), 0),
            sender: Peer::new(id, addr, Epoch(1), 0),
        }
    }

    /// Returns the filter for large replies.
    pub fn gate(&self) -> Gate {
        self.link.wire().gate()
    }

    /// Queues a request to `to`.
    pub fn ask(&mut self, to: SocketAddr) {
        self.link
            .queue_request(to, DialPurpose::Exchange, DialContent::State);
    }

    /// Returns the next connection to open.
    pub fn poll_dial(&mut self) -> Option<Dial> {
        let (waiting, content) = self.link.next_dial()?;
        if let DialContent::Retry(again) = content {
            return Some(self.link.open_retry(&waiting, again));
        }
        let state = SharedState::empty(self.sender);
        Some(
            self.link
                .open_stream(&waiting, cbor::write(&Request::Exchange(state.encode()))),
        )
    }

    /// Handles the result of a dial. Returns `None` if the request is being retried.
    pub fn handle_reply(
        &mut self,
        exchange: ExchangeId,
        reply: Result<&mut [u8], DialError>,
        now: Instant,
    ) -> Option<(SocketAddr, QueryAnswer)> {
        let ended = self.link.end(exchange, reply, now)?;
        let response = ended.response.ok();
        let members = response.and_then(|opened| self.decode(&opened.payload));
        // A peer that closes the connection without an answer has still accepted it.
        let has_connected = matches!(ended.failure, None | Some(DialError::Closed));

        let answer = if let Some(members) = members {
            QueryAnswer::Members(members)
        } else if ended.other_cluster.is_some() {
            QueryAnswer::OtherCluster
        } else if has_connected {
            QueryAnswer::Unidentified
        } else {
            QueryAnswer::Silent
        };
        Some((ended.to, answer))
    }

    /// Decodes a reply that holds an agent's state. Returns `None` for any other reply, or a malformed state.
    fn decode(&self, payload: &[u8]) -> Option<RemoteMembers> {
        let Reply::State(state) = cbor::read(payload).ok()? else {
            return None;
        };

        // Read the metadata records, and skip the leave messages.
        let verifier = RecordVerifier::new(self.link.wire().cluster().clone(), Record::read);
        let state =
            SharedState::decode(state, |_| true, |_| false, self.sender.id, &verifier).ok()?;
        let sender_record = state
            .records
            .iter()
            .find(|record| record.owner() == state.sender.id);

        // The agent counts itself among its recent contacts, so a count of one means that it is isolated and cannot
        // tell who is alive.
        let has_contact = state.strength.recent_contacts > 1;
        let members = state.members.iter().map(|member| {
            let is_alive = has_contact && member.status == SwimStatus::Alive;
            (member.peer, is_alive)
        });

        let succession =
            sender_record.and_then(|record| ReservedTag::Succession.of(&record.metadata().tags));

        Some(RemoteMembers {
            agent: state.sender,
            name: sender_record.map(|record| record.metadata().name.clone()),
            members: members.collect(),
            succession: succession.map(str::to_owned),
        })
    }
}
