//! Status types for gossip encryption. They contain key ids, never key material.

use std::{net::SocketAddr, time::Instant};

use super::{error::WireError, key::KeyId};
use crate::node::NodeId;

/// The status of gossip encryption on this node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EncryptionStatus {
    /// Ids of the keys, the primary one first; empty if gossip is not encrypted.
    pub keys: Vec<KeyId>,
    /// The error from the last keyring change or key file reload, if it failed.
    pub trouble: Option<String>,
    /// The most recent sender that shares no gossip key with this agent.
    pub stranger: Option<ForeignSender>,
}

/// State of a keyring.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyState {
    /// Ids of the keys, the primary one first.
    pub keys: Vec<KeyId>,
    /// The error from the last keyring change or key file reload, if it failed.
    pub trouble: Option<String>,
}

/// One member's answer to a keyring request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberKeys {
    /// The member's node id.
    pub id: NodeId,
    /// The member's gossip address.
    pub addr: SocketAddr,
    /// The state of the member's keyring, or the reason that it did not respond.
    pub state: Result<KeyState, String>,
}

/// A sender whose packets cannot be read: an agent with a different key or no key, or an attacker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForeignSender {
    /// Source address of the packet.
    pub from: SocketAddr,
    /// The reason that the packet was rejected.
    pub why: WireError,
    /// Time at which the packet arrived.
    pub at: Instant,
}
