//! Protocol versions, and the recognition of agents that speak another one. `src/core/gossip/PROTOCOL.md` has the rules
//! that later versions must follow.
//!
//! Releases from 0.1.1 on speak protocol 2. Those before [`OLDEST_RELEASE`] have other rules for the same messages, so
//! they are refused too. They are identified by the version in their signed record.
//!
//! Protocol 1 has the same envelopes as protocol 2 but unsigned records and messages. Its agents close the connection
//! on a state that they cannot decode, as many other programs do, so they are identified by their response to
//! [`PROBE`].

use std::net::SocketAddr;

use minicbor::{Decode, Decoder, Encode};

use super::cbor;
use crate::{
    bootstrap::incompatible_peers::PeerProtocolMismatch,
    gossip::identity::peer::get_peer,
    release::OLDEST_RELEASE,
    server_version::MinorVersion,
    wire::{Kind, OpenedPacket},
};

/// The version of the requests and replies that this agent speaks.
const PROTOCOL: u32 = 2;

/// A request that detects agents of protocol version 1. It is an empty, unsigned bootstrap message: CBOR
/// `[2, [sender id, ""]]`. A version 1 agent acknowledges and discards it, whereas a version 2 agent closes the
/// connection because the signature is missing.
pub(crate) const PROBE: &[u8] = b"\x82\x02\x82\x50protocol probe 1\x40";

/// The TCP replies that reveal which protocol version a peer speaks. Their variant numbers are shared with the `Reply`
/// enum.
#[derive(Debug, Encode, Decode)]
enum VersionReply {
    #[n(3)]
    Ack,
    /// The request is unknown to the peer, which speaks this range of protocol versions.
    #[n(8)]
    Unsupported {
        #[n(0)]
        oldest: u32,
        #[n(1)]
        newest: u32,
    },
}

/// Encodes the reply to a request that this agent does not understand. It lists the protocol versions that this agent
/// supports.
pub(crate) fn unsupported() -> Vec<u8> {
    cbor::write(&VersionReply::Unsupported {
        oldest: PROTOCOL,
        newest: PROTOCOL,
    })
}

/// Encodes the reply to an outdated release. It names a later protocol, because only that makes such an agent hold its
/// bootstrap and tell its operator to upgrade it.
pub(crate) fn upgrade_required() -> Vec<u8> {
    cbor::write(&VersionReply::Unsupported {
        oldest: PROTOCOL + 1,
        newest: PROTOCOL + 1,
    })
}

/// Returns true if the agent `version` is of a release that this agent refuses.
pub(crate) fn is_outdated(version: &str) -> bool {
    let oldest = MinorVersion::parse(OLDEST_RELEASE).expect("the constant is a version");
    MinorVersion::parse(version).is_some_and(|release| release < oldest)
}

/// Returns whether `response` shows that the peer's protocol version is too old or too new, or `None` if it shows
/// neither. `answers_probe` is true if the request was [`PROBE`], which only older agents acknowledge.
pub(crate) fn mismatch(
    response: &OpenedPacket<'_>,
    answers_probe: bool,
) -> Option<PeerProtocolMismatch> {
    if response.kind != Kind::Reply {
        return None;
    }

    match minicbor::decode(&response.payload).ok()? {
        VersionReply::Ack if answers_probe => Some(PeerProtocolMismatch::Older),
        VersionReply::Unsupported { oldest, .. } if oldest > PROTOCOL => {
            Some(PeerProtocolMismatch::Newer)
        }
        VersionReply::Ack | VersionReply::Unsupported { .. } => None,
    }
}

/// Detects a push/pull request from an agent of protocol version 1, and returns that agent's advertised address. Such a
/// request is recognised by field 0 of its first metadata record, which version 2 does not have.
pub(crate) fn older_sender(request: &[u8]) -> Option<SocketAddr> {
    // The request is variant 0, an exchange, whose only field is the state.
    let mut decoder = Decoder::new(request);
    decoder.array().ok()?;
    expect_number(&mut decoder, 0)?;
    decoder.array().ok()?;
    decoder.map().ok()?;

    // Fields 0 to 2 of the state are byte strings. Only the sender is needed, once the version is known.
    let sender = read_bytes_field(&mut decoder, 0);
    let _members = read_bytes_field(&mut decoder, 1);
    let _leave_messages = read_bytes_field(&mut decoder, 2);

    // Field 3 is the list of metadata records.
    expect_number(&mut decoder, 3)?;
    let record_count = decoder.array().ok()??;
    if record_count == 0 {
        return None;
    }
    decoder.map().ok()?;
    expect_number(&mut decoder, 0)?;

    let sender = get_peer(&mut sender?).ok()?;
    Some(sender.addr())
}

/// Reads a field or variant number. Returns `None` unless it is `expected`.
fn expect_number(decoder: &mut Decoder<'_>, expected: u8) -> Option<()> {
    let number = decoder.u8().ok()?;
    (number == expected).then_some(())
}

/// Reads a map field that has the given number and holds a byte string.
fn read_bytes_field<'b>(decoder: &mut Decoder<'b>, number: u8) -> Option<&'b [u8]> {
    expect_number(decoder, number)?;
    decoder.bytes().ok()
}
