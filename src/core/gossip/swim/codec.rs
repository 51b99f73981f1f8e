//! Binary encoding of SWIM messages. The codec uses fixed layouts, checks the length of every read and does not
//! allocate.

use bytes::{Buf, BufMut};

use super::{
    member::{MemberState, SwimStatus},
    message::{MessageType, SwimHeader},
};
use crate::gossip::identity::peer::{
    MAX_PEER_LEN, Peer, PeerError, get_generation, get_peer, put_generation, put_peer,
};

/// An error encoding or decoding a SWIM message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CodecError {
    /// The buffer is full.
    #[error("no room left")]
    Full,
    /// The input is truncated or contains an invalid peer identity.
    #[error(transparent)]
    Peer(#[from] PeerError),
    /// An unknown message type or member state tag.
    #[error("unknown {0}")]
    Unknown(&'static str),
}

impl From<bytes::TryGetError> for CodecError {
    fn from(error: bytes::TryGetError) -> Self {
        Self::Peer(error.into())
    }
}

/// Maximum header length: source with address, source incarnation, destination without address, type tag, probe number
/// and one more peer.
pub(super) const MAX_HEADER_LEN: usize = MAX_PEER_LEN + 2 + 24 + 1 + 1 + MAX_PEER_LEN;
/// Maximum length of a member state: the peer, its incarnation and its status.
pub(super) const MAX_MEMBER_LEN: usize = MAX_PEER_LEN + 2 + 1;

/// Encodes a message header.
pub(crate) fn put_header(header: &SwimHeader, out: &mut impl BufMut) {
    put_peer(&header.src, out);
    out.put_u16(header.src_incarnation);
    put_generation(&header.dst, out);

    let (tag, probe, peer) = match &header.message {
        MessageType::Ping(probe) => (1, Some(probe), None),
        MessageType::Ack(probe) => (2, Some(probe), None),
        MessageType::PingReq {
            target,
            probe_number,
        } => (3, Some(probe_number), Some(target)),
        MessageType::IndirectPing {
            origin,
            probe_number,
        } => (4, Some(probe_number), Some(origin)),
        MessageType::IndirectAck {
            target,
            probe_number,
        } => (5, Some(probe_number), Some(target)),
        MessageType::ForwardedAck {
            origin,
            probe_number,
        } => (6, Some(probe_number), Some(origin)),
        MessageType::Announce => (7, None, None),
        MessageType::Feed => (8, None, None),
        MessageType::Gossip => (9, None, None),
        MessageType::Broadcast => (10, None, None),
        MessageType::DeclaredDown => (11, None, None),
    };

    out.put_u8(tag);
    if let Some(probe) = probe {
        out.put_u8(*probe);
    }
    if let Some(peer) = peer {
        put_peer(peer, out);
    }
}

/// Decodes the output of `put_header`. The destination's address is not encoded, and is left unspecified.
pub(crate) fn get_header(bytes: &mut impl Buf) -> Result<SwimHeader, CodecError> {
    let src = get_peer(bytes)?;
    let src_incarnation = bytes.try_get_u16()?;
    let dst = get_generation(bytes)?;

    let message = match bytes.try_get_u8()? {
        1 => MessageType::Ping(bytes.try_get_u8()?),
        2 => MessageType::Ack(bytes.try_get_u8()?),
        3 => MessageType::PingReq {
            probe_number: bytes.try_get_u8()?,
            target: get_peer(bytes)?,
        },
        4 => MessageType::IndirectPing {
            probe_number: bytes.try_get_u8()?,
            origin: get_peer(bytes)?,
        },
        5 => MessageType::IndirectAck {
            probe_number: bytes.try_get_u8()?,
            target: get_peer(bytes)?,
        },
        6 => MessageType::ForwardedAck {
            probe_number: bytes.try_get_u8()?,
            origin: get_peer(bytes)?,
        },
        7 => MessageType::Announce,
        8 => MessageType::Feed,
        9 => MessageType::Gossip,
        10 => MessageType::Broadcast,
        11 => MessageType::DeclaredDown,
        _ => return Err(CodecError::Unknown("message")),
    };

    Ok(SwimHeader {
        src,
        src_incarnation,
        dst,
        message,
    })
}

/// Encodes a member state.
pub(crate) fn put_member(member: &MemberState, out: &mut impl BufMut) {
    put_peer(&member.peer, out);
    out.put_u16(member.incarnation);
    out.put_u8(match member.status {
        SwimStatus::Alive => 0,
        SwimStatus::Suspect => 1,
        SwimStatus::Down => 2,
    });
}

/// Decodes the output of `put_member`.
pub(crate) fn get_member(bytes: &mut impl Buf) -> Result<MemberState, CodecError> {
    let peer = get_peer(bytes)?;
    let incarnation = bytes.try_get_u16()?;
    let status = match bytes.try_get_u8()? {
        0 => SwimStatus::Alive,
        1 => SwimStatus::Suspect,
        2 => SwimStatus::Down,
        _ => return Err(CodecError::Unknown("state")),
    };
    Ok(MemberState::new(peer, incarnation, status))
}

/// Appends a length-prefixed piggybacked item to a message.
pub(crate) fn put_item(item: &[u8], message: &mut Vec<u8>) {
    message.put_u16(u16::try_from(item.len()).unwrap_or(0));
    message.put_slice(item);
}

/// Length of a peer's id and generation, as `put_generation` writes them.
const GENERATION_LEN: usize = 24;
/// Length of what precedes a message's destination: the source's generation, address family, IP, port and incarnation.
const DESTINATION_OFFSET_V4: usize = GENERATION_LEN + 1 + 4 + 2 + 2;
const DESTINATION_OFFSET_V6: usize = GENERATION_LEN + 1 + 16 + 2 + 2;

/// Returns the offset of the destination field, which follows the source and its incarnation.
fn destination_offset(message: &[u8]) -> Option<usize> {
    // The source's address family follows its generation.
    let offset = match message.get(GENERATION_LEN)? {
        4 => DESTINATION_OFFSET_V4,
        6 => DESTINATION_OFFSET_V6,
        _ => return None,
    };
    (message.len() >= offset + GENERATION_LEN).then_some(offset)
}

fn fingerprint(destination: &[u8]) -> [u8; 4] {
    crc32fast::hash(destination).to_be_bytes()
}

/// Number of bytes saved by `shorten`, which replaces a message's 24-byte destination with a 4-byte checksum.
pub(crate) const SHORTENED_BY: usize = 20;

/// Replaces a message's 24-byte destination with a 4-byte checksum for transmission. The receiver only needs to check
/// that the message is addressed to its current identity.
pub(crate) fn shorten(message: &[u8]) -> Vec<u8> {
    let at = destination_offset(message).expect("the codec produced a valid header");
    let (before, rest) = message.split_at(at);
    let (destination, after) = rest.split_at(GENERATION_LEN);
    [before, &fingerprint(destination), after].concat()
}

/// Reverses `shorten`. Returns an empty message if the destination is not `me`, or `None` if the input is truncated.
pub(crate) fn restore(short: &[u8], me: &Peer) -> Option<Vec<u8>> {
    let offset = if *short.get(GENERATION_LEN)? == 4 {
        DESTINATION_OFFSET_V4
    } else {
        DESTINATION_OFFSET_V6
    };
    let (before, rest) = short.split_at_checked(offset)?;
    let (checksum, after) = rest.split_first_chunk::<4>()?;

    let mut destination = Vec::with_capacity(GENERATION_LEN);
    put_generation(me, &mut destination);
    if *checksum != fingerprint(&destination) {
        return Some(Vec::new());
    }
    Some([before, &destination, after].concat())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::{Epoch, NodeId};

    fn peer(last: u8) -> Peer {
        let mut id = [7; 16];
        id[15] = last;
        let addr = format!("[fd00::{last}]:7946").parse().unwrap();
        Peer::new(
            NodeId::try_from(id).unwrap(),
            addr,
            Epoch(1_700_000_000_000),
            3,
        )
    }

    #[test]
    fn headers_round_trip_and_truncated_ones_are_rejected() {
        let probe_number = 250;
        let target = peer(3);
        let origin = peer(4);
        let messages = [
            MessageType::Ping(0),
            MessageType::Ack(255),
            MessageType::PingReq {
                target,
                probe_number,
            },
            MessageType::IndirectPing {
                origin,
                probe_number,
            },
            MessageType::IndirectAck {
                target,
                probe_number,
            },
            MessageType::ForwardedAck {
                origin,
                probe_number,
            },
            MessageType::Announce,
            MessageType::Feed,
            MessageType::Gossip,
            MessageType::Broadcast,
            MessageType::DeclaredDown,
        ];

        for message in messages {
            let header = SwimHeader {
                src: peer(1),
                src_incarnation: 9,
                dst: peer(2),
                message,
            };
            let mut bytes = Vec::new();
            put_header(&header, &mut bytes);

            assert!(bytes.len() <= MAX_HEADER_LEN, "{header:?}");
            assert_eq!(get_header(&mut &bytes[..]).unwrap(), header);

            for length in 0..bytes.len() {
                assert!(
                    get_header(&mut &bytes[..length]).is_err(),
                    "{header:?} cut to {length} bytes"
                );
            }
        }
    }

    /// Shortening replaces the destination's identity with a checksum. The receiver fills in its own if that matches.
    #[test]
    fn shortened_message_is_restored_only_by_its_destination() {
        const IDENTITY_LEN: usize = 24;
        const CHECKSUM_LEN: usize = 4;
        let destination = peer(2);
        let next_generation =
            destination.with_generation(destination.epoch(), destination.rejoins() + 1);

        // The sender's address precedes the destination in the header, so both address lengths are tried.
        let v6 = peer(1);
        assert!(v6.addr().is_ipv6());
        let v4 = Peer::new(
            v6.id,
            ([10, 0, 0, 1], 7946).into(),
            v6.epoch(),
            v6.rejoins(),
        );

        for src in [v6, v4] {
            let header = SwimHeader {
                src,
                src_incarnation: 9,
                dst: destination,
                message: MessageType::Ping(7),
            };
            let mut whole = Vec::new();
            put_header(&header, &mut whole);

            let short = shorten(&whole);
            assert_eq!(
                short.len(),
                whole.len() - IDENTITY_LEN + CHECKSUM_LEN,
                "from {src:?}"
            );
            assert_eq!(restore(&short, &destination), Some(whole), "from {src:?}");

            // A receiver that is not the destination gets an empty message.
            assert_eq!(
                restore(&short, &next_generation),
                Some(vec![]),
                "another generation of the destination"
            );

            // A truncated message is rejected. `restore` does not read the last two bytes, the ping's tag and number.
            for length in 0..short.len() - 2 {
                assert_eq!(
                    restore(&short[..length], &destination),
                    None,
                    "from {src:?}, cut to {length} bytes"
                );
            }
        }
    }

    #[test]
    fn member_state_round_trips() {
        for state in [SwimStatus::Alive, SwimStatus::Suspect, SwimStatus::Down] {
            let member = MemberState::new(peer(1), 12, state);
            let mut bytes = Vec::new();
            put_member(&member, &mut bytes);

            assert_eq!(get_member(&mut &bytes[..]).unwrap(), member);
            assert_eq!(bytes.len(), MAX_MEMBER_LEN, "{state:?}");
        }
    }
}
