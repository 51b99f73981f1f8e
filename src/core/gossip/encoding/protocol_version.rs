//! Protocol versions, and the recognition of agents that speak another one. `docs/reference/protocol.md` has the rules
//! that later versions must follow.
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
    wire::{Kind, OpenedPacket},
};

/// The version of the requests and replies that this agent speaks.
const PROTOCOL: u32 = 2;

/// An empty, unsigned bootstrap message: CBOR `[2, [sender id, ""]]`. Protocol 1 acknowledges it and then discards it.
/// Protocol 2 requires a signature in place of the id and closes the connection.
pub(crate) const PROBE: &[u8] = b"\x82\x02\x82\x50protocol probe 1\x40";

/// The replies that identify a protocol. They share their numbering with `Reply`.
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

/// The reply to a request of a later version.
pub(crate) fn unsupported() -> Vec<u8> {
    cbor::write(&VersionReply::Unsupported { oldest: PROTOCOL, newest: PROTOCOL })
}

/// Returns the protocol mismatch that a response proves, if any. `answers_probe` is true if the request was [`PROBE`].
pub(crate) fn mismatch(response: &OpenedPacket<'_>, answers_probe: bool) -> Option<PeerProtocolMismatch> {
    if response.kind != Kind::Reply {
        return None;
    }
    match minicbor::decode(&response.payload).ok()? {
        VersionReply::Ack => answers_probe.then_some(PeerProtocolMismatch::Older),
        VersionReply::Unsupported { oldest, .. } => {
            (oldest > PROTOCOL).then_some(PeerProtocolMismatch::Newer)
        }
    }
}

/// The advertised address of the sender, if `request` is a state exchange of protocol 1. Reads only as far as the first
/// record, whose field 0 does not exist in protocol 2.
pub(crate) fn older_sender(request: &[u8]) -> Option<SocketAddr> {
    let mut decoder = Decoder::new(request);
    let number = |decoder: &mut Decoder<'_>, number| (decoder.u8().ok()? == number).then_some(());
    decoder.array().ok()?;
    number(&mut decoder, 0)?;
    decoder.array().ok()?;
    decoder.map().ok()?;
    let [sender, _members, _left] = [0, 1, 2].map(|field| {
        number(&mut decoder, field)?;
        decoder.bytes().ok()
    });
    number(&mut decoder, 3)?;
    decoder.array().ok()?.filter(|records| *records > 0)?;
    decoder.map().ok()?;
    number(&mut decoder, 0)?;
    Some(get_peer(&mut sender?).ok()?.addr())
}
