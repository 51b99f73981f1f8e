//! Results of TCP exchanges: a decoded inbound request, and a finished outbound dial.

use std::net::SocketAddr;

use bytes::Bytes;

use super::request_content::Recipient;
use crate::{
    gossip::{
        encoding::tcp_messages::Request, inter_component_action::DialPurpose, output::DialError,
    },
    protocol_checks::PeerProtocolMismatch,
    wire::{OpenedPacket, PacketOrigin},
};

/// Error message for a dial that was dropped from the queue.
pub(crate) const DIAL_DROPPED_ERROR: &str =
    "no connection attempted: too many addresses were requested at once; try again with fewer";

/// The result of decoding an inbound request frame.
#[derive(Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "it is only returned, never stored"
)]
pub(crate) enum InboundRequest {
    /// A request for the caller to handle (`None` if it is malformed). With encryption, the second field is the
    /// request's packet id and key, which are needed to encrypt the response.
    Request(Option<Request>, Option<PacketOrigin>),
    /// The request needs no further handling. Holds the response frame to send, if any.
    Answered(Option<Bytes>),
}

/// The result of a finished outbound request.
#[derive(Debug)]
pub(crate) struct FinishedDial<'a> {
    pub(crate) to: SocketAddr,
    pub(crate) purpose: DialPurpose,
    pub(crate) recipient: Recipient,
    /// The peer's response, or an error message.
    pub(crate) response: Result<OpenedPacket<'a>, String>,
    /// The error if the connection itself failed, for example because it was refused or timed out. The failure detector
    /// uses it to tell a crashed process from an unreachable host.
    pub(crate) failure: Option<DialError>,
    /// The name with which the peer answered, if it is another cluster's. With encryption, that answer is authenticated.
    pub(crate) other_cluster: Option<String>,
    /// Set if the peer has shown that it is incompatible. With encryption, that answer is authenticated.
    pub(crate) mismatch: Option<PeerProtocolMismatch>,
}
