//! Outputs of the gossip state machine: datagrams to send, connections to open, and events for the caller.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use bytes::Bytes;

use super::identity::signed_record::Stamp;
use crate::{
    node::{Epoch, NodeId},
    wire::{KeyChange, MemberKeys, PacketId},
};

/// A datagram to send.
#[derive(Clone, PartialEq, Eq)]
pub struct Transmit {
    /// Address to send to.
    pub to: SocketAddr,
    /// The complete packet, encrypted if encryption is on.
    pub payload: Bytes,
}

/// The id that matches a response to its dial.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ExchangeId(pub(super) u64);

/// An outbound connection for the caller to open. The caller writes the frame and reads one response frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dial {
    /// The id to pass to `handle_reply` with the response.
    pub exchange: ExchangeId,
    /// Address to dial.
    pub to: SocketAddr,
    /// The request frame, encrypted if encryption is on.
    pub frame: Bytes,
    /// The request's packet id, if encryption is on. A large response is read only if its first bytes show that it
    /// answers this request.
    pub stamp: Option<PacketId>,
    /// Connect timeout. If it expires, the caller reports [`DialError::Unreached`].
    pub connect_within: Duration,
}

/// The reason why a dial got no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DialError {
    /// The connection was refused: no process listens at that address.
    #[error("connection refused: nothing listens there")]
    Refused,
    /// The connection was neither accepted nor refused within this timeout.
    #[error("no connection within {0:?}")]
    Unreached(Duration),
    /// The peer closed the connection without responding.
    #[error(
        "it closed the connection without an answer: check that the peer is a chronik-agent, and whether \
         it requires a gossip key (--encrypt-key-file)"
    )]
    Closed,
    /// Any other failure, with a human-readable description.
    #[error("{0}")]
    Failed(String),
}

/// The id that matches an `Event::JoinEnded` to its `join` call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct JoinId(pub(super) u64);

/// The id that matches an `Event::KeysAnswered` to its keyring request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeysId(pub(super) u64);

/// An event for the caller to handle, other than a membership change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// This node's epoch (start timestamp) has increased. The caller must persist it before sending anything.
    SaveEpoch(Epoch),
    /// A `join` has finished. Lists each address, with its error if the dial failed.
    JoinEnded(JoinId, Vec<(SocketAddr, Option<String>)>),
    /// A bootstrap message has arrived from the given node.
    BootstrapMessage(NodeId, Vec<u8>),
    /// This node or an authenticated member requests this keyring change, which the caller should apply.
    ChangeKeys(KeyChange),
    /// A keyring request has finished. Holds every member's response or error.
    KeysAnswered(KeysId, Vec<MemberKeys>),
    /// A member has taken this version of this node's record, after `offer_record`.
    RecordAccepted(Stamp),
    /// The leave message has been disseminated, so the process may exit.
    Left,
    /// Another process has run with this node's key, and this node's state directory has no record of that run. The
    /// directory must have been copied or restored from a backup. The flag is true if that process is known to be still
    /// running.
    ForeignLife(bool),
    /// Another process uses this node's id. Of the two, the one that started later stops gossiping.
    DuplicateId {
        /// Address of the other process.
        addr: SocketAddr,
        /// True if this node is the one that has stopped.
        stopped: bool,
    },
    /// The process that used this node's id is gone.
    DuplicateGone,
}

impl std::fmt::Debug for Transmit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} bytes to {}", self.payload.len(), self.to)
    }
}

/// A period in which this node has heard from nobody, despite several probes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Silence {
    /// The start of the period.
    pub began: Instant,
    /// `None` while it lasts.
    pub ended: Option<Instant>,
}
