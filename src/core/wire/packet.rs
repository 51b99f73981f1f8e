//! Defines packet size limits, packet kinds, and the result of unwrapping a packet.

use std::borrow::Cow;

use super::{key::KeyId, packet_id::PacketId};

/// First byte of every packet, chosen so that common stray traffic does not start with it.
pub(super) const MAGIC: u8 = 0xC7;
/// Version of the unencrypted envelope. It is raised when older agents could no longer read what newer ones write.
pub(super) const PLAIN_VERSION: u8 = 1;
/// Version of the encrypted envelope.
pub(super) const SEALED_VERSION: u8 = 2;
/// Version of the encrypted envelope for long frames, which has an extra authentication tag after the header.
pub(super) const LONG_VERSION: u8 = 3;

/// Largest datagram sent or accepted, in bytes. 1232 bytes fit the minimum IPv6 MTU (1280 minus 48 bytes of headers),
/// so datagrams are not fragmented, even in tunnels and overlay networks.
pub const MAX_DATAGRAM: usize = 1232;
/// Length of an unencrypted packet's checksum, in bytes.
pub(super) const CHECKSUM_LEN: usize = 4;
/// Maximum overhead of the unencrypted envelope: four header bytes, the longest cluster name and the checksum.
pub(super) const MAX_PLAIN_ENVELOPE: usize = 4 + 32 + CHECKSUM_LEN;
/// Maximum payload of a datagram, in bytes. It allows for the longest cluster name, so it is the same for all agents.
/// Encryption adds five more bytes of overhead than is allowed for here. The datagram still fits, because each SWIM
/// message is shortened by twenty bytes before it is sent.
pub const MAX_PAYLOAD: usize = MAX_DATAGRAM - MAX_PLAIN_ENVELOPE;
/// Maximum size of a TCP frame: enough for the full state of 10,000 members with 500 bytes of metadata each.
pub const MAX_FRAME: usize = 8 << 20;

/// Size threshold for encrypted TCP frames, in bytes. A frame of at least this size must prove in its first bytes that
/// the sender has the key, so no more than this is ever read from an unauthenticated peer. Nearly all frames are
/// shorter.
pub const LONG_FRAME: usize = 4 << 10;

/// The kind of a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A datagram with a SWIM message.
    Swim = 1,
    /// A datagram with the sender's leave message.
    Goodbye = 2,
    /// A TCP frame with a request.
    Request = 3,
    /// A TCP frame with a response.
    Reply = 4,
    /// A TCP frame that tells a peer that it has reached another cluster. Without encryption, it rejects a request and
    /// names the responder's cluster. With encryption, the same kind is used both to ask for the cluster name and to
    /// answer.
    Refusal = 5,
    /// A TCP frame that rejects a request as a possible replay. The requester must send the request again and include
    /// this frame's packet id, which proves that the request is new.
    Challenge = 6,
}

impl Kind {
    /// All packet kinds, in the order of their wire values.
    pub(crate) const ALL: [Self; 6] = [
        Self::Swim,
        Self::Goodbye,
        Self::Request,
        Self::Reply,
        Self::Refusal,
        Self::Challenge,
    ];

    pub(super) fn from_byte(byte: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| *kind as u8 == byte)
    }
}

/// An unwrapped packet: its kind, payload and origin.
#[derive(Debug)]
pub(crate) struct OpenedPacket<'a> {
    pub(crate) kind: Kind,
    pub(crate) payload: Cow<'a, [u8]>,
    /// The packet's id and encryption key; `None` if encryption is off.
    pub(crate) origin: Option<PacketOrigin>,
}

/// The id of an encrypted packet, and the key that it was encrypted with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PacketOrigin {
    /// The packet's id, which also identifies the sending process.
    pub(crate) packet: PacketId,
    /// Id of the key that the packet was encrypted with.
    pub(crate) key: KeyId,
}

/// The result of the replay check on a request.
#[derive(Debug)]
pub(crate) enum ReplayCheck<'a> {
    /// The request is fresh and may be executed. Contains its payload.
    Fresh(&'a [u8]),
    /// The request may be a replay and must not be executed.
    PossibleReplay,
}
