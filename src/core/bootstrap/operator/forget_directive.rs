//! Defines the `forget` directive, a tombstone that hides a failed or departed node from every view until it proves
//! that it is alive.

use std::net::SocketAddr;

use minicbor::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::{
    bootstrap::cbor,
    node::{Epoch, NodeId},
};

/// Records that an operator ran `forget` on a node, and how that node was last seen. The tombstone stops applying if
/// the node comes back: it restarts, rejoins, or gossips a server status with a different sequence number.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Encode, Decode,
)]
#[serde(deny_unknown_fields)]
#[cbor(map)]
pub struct NodeTombstone {
    /// Id of the forgotten node.
    #[cbor(n(0), with = "cbor::node_id")]
    pub id: NodeId,
    /// Identifies the last known run of the forgotten node's agent, so that a restart or rejoin can be recognised.
    /// `None` if the node was not a gossip member and was known only from the replicated state.
    #[n(1)]
    pub last: Option<LastNodeGeneration>,
    /// Sequence number of the last server status that the node gossiped; 0 if it gossiped none.
    #[n(2)]
    pub report: u64,
    /// True if the node counted as a possible bootstrap participant, meaning that it may have cast a Paxos vote.
    #[n(3)]
    pub counts: bool,
}

/// The last known generation (run of its agent, or rejoin within a run) and address of a node.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Encode, Decode,
)]
#[serde(deny_unknown_fields)]
#[cbor(map)]
pub struct LastNodeGeneration {
    /// The timestamp of the node's latest start, which increases each time its agent restarts.
    #[cbor(n(0), with = "cbor::epoch")]
    pub epoch: Epoch,
    /// Number of times that the node rejoined after being declared failed, during that run of its agent.
    #[n(1)]
    #[serde(rename = "bump")]
    pub rejoins: u16,
    /// The node's gossip address.
    #[cbor(n(2), with = "cbor::text")]
    pub addr: SocketAddr,
}

/// The reason why a `forget` command was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ForgetRefused {
    /// The node is alive.
    #[error(
        "{0} is alive: stop its agent first, with `chronik-agent leave` on its host, and then retry"
    )]
    Alive(String),
    /// The node is this agent.
    #[error(
        "{0} is this agent, which is running: to remove it, run `chronik-agent leave`, and then forget it on another \
         agent"
    )]
    Myself(NodeId),
    /// The node is unknown.
    #[error("no node {0} is known here: `chronik-agent members` lists the known nodes")]
    Unknown(NodeId),
}
