//! Decodes as much of the agent's packets as the synthetic peers need. All addresses are IPv4.

use std::net::SocketAddr;

use bytes::Buf as _;
use chacha20poly1305::{
    AeadInOut as _, KeyInit as _, Tag, XChaCha20Poly1305, XNonce, aead::inout::InOutBuf,
};
use chronik_core::wire::LONG_FRAME;
use minicbor::{Decode, Decoder, bytes::ByteVec};

use crate::wire::frames::CLUSTER;

/// The fleet's gossip key.
pub(crate) const KEY: [u8; 32] = *b"the key of many synthetic peers.";

pub(crate) const PACKET_ID_LEN: usize = 22;
const HEADER_LEN: usize = 7 + PACKET_ID_LEN;
const TAG_LEN: usize = 16;
pub(crate) const GENERATION_LEN: usize = 24;
/// A datagram has a checksum in place of its destination's generation.
pub(crate) const CHECKSUM_LEN: usize = 4;
pub(crate) const PEER_LEN: usize = GENERATION_LEN + 7;

/// The types of SWIM messages.
pub(crate) mod message_type {
    pub(crate) const PING: u8 = 1;
    pub(crate) const ACK: u8 = 2;
    pub(crate) const PING_REQ: u8 = 3;
    pub(crate) const FORWARDED_ACK: u8 = 6;
    pub(crate) const GOSSIP: u8 = 9;
}

/// The types of the items that follow a message's updates.
pub(crate) mod item_type {
    pub(crate) const ACCUSED: u8 = 4;
    pub(crate) const CHECK: u8 = 5;
    pub(crate) const NACK: u8 = 6;
    pub(crate) const COORDINATE: u8 = 8;
}

/// The states in a membership update.
pub(crate) mod status {
    pub(crate) const ALIVE: u8 = 0;
    pub(crate) const SUSPECT: u8 = 1;
    pub(crate) const DOWN: u8 = 2;
}

/// The variants of TCP requests.
pub(crate) mod request {
    pub(crate) const EXCHANGE: u64 = 0;
    pub(crate) const SYNC_DIGEST: u64 = 1;
    pub(crate) const BOOTSTRAP: u64 = 2;
    pub(crate) const SWIM: u64 = 3;
    pub(crate) const SYNC_ENTRIES: u64 = 4;
}

/// The variants of TCP replies.
pub(crate) mod reply {
    pub(crate) const STATE: u64 = 0;
    pub(crate) const SAME: u64 = 1;
    pub(crate) const ACK: u64 = 3;
    pub(crate) const SWIM: u64 = 4;
}

/// A node's id, generation and address, as on the wire.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct WirePeer(pub(crate) [u8; PEER_LEN]);

impl WirePeer {
    /// Decodes the start of `bytes`.
    pub(crate) fn new(bytes: &[u8]) -> Self {
        Self(*bytes.first_chunk().unwrap())
    }

    pub(crate) fn id(&self) -> &[u8] {
        &self.0[..16]
    }

    pub(crate) fn generation(&self) -> &[u8] {
        &self.0[..GENERATION_LEN]
    }

    pub(crate) fn epoch(&self) -> u64 {
        (&self.0[16..]).get_u64() >> 16
    }

    pub(crate) fn addr(&self) -> SocketAddr {
        let mut bytes = &self.0[GENERATION_LEN + 1..];
        (bytes.get_u32().to_be_bytes(), bytes.get_u16()).into()
    }
}

/// A membership update.
pub(crate) struct MemberUpdate {
    pub(crate) peer: WirePeer,
    pub(crate) incarnation: u16,
    pub(crate) status: u8,
}

impl MemberUpdate {
    pub(crate) const LEN: usize = PEER_LEN + 3;

    pub(crate) fn new(mut bytes: &[u8]) -> Self {
        Self {
            peer: WirePeer::new(take(&mut bytes, PEER_LEN)),
            incarnation: bytes.get_u16(),
            status: bytes.get_u8(),
        }
    }
}

/// A SWIM message from the agent.
pub(crate) struct SwimMessage<'a> {
    pub(crate) message_type: u8,
    /// The number of a probe, followed by its target if it is indirect.
    pub(crate) probe: &'a [u8],
    pub(crate) updates: Vec<MemberUpdate>,
    pub(crate) items: Vec<&'a [u8]>,
}

impl<'a> SwimMessage<'a> {
    pub(crate) fn new(mut bytes: &'a [u8], destination_len: usize) -> Self {
        bytes.advance(PEER_LEN + size_of::<u16>() + destination_len);
        let message_type = bytes.get_u8();
        let probe_len = match message_type {
            message_type::PING | message_type::ACK => 1,
            message_type::PING_REQ..=message_type::FORWARDED_ACK => 1 + PEER_LEN,
            _ => 0,
        };
        let probe = take(&mut bytes, probe_len);

        let count = bytes.try_get_u16().unwrap_or(0);
        let updates = (0..count)
            .map(|_| MemberUpdate::new(take(&mut bytes, MemberUpdate::LEN)))
            .collect();

        let mut items = Vec::new();
        while let Ok(length) = bytes.try_get_u16() {
            items.push(take(&mut bytes, length.into()));
        }
        Self {
            message_type,
            probe,
            updates,
            items,
        }
    }
}

/// The agent's reply to a state exchange.
#[derive(Decode)]
#[cbor(map)]
pub(crate) struct AgentState {
    #[n(0)]
    pub(crate) sender: ByteVec,
    #[n(1)]
    pub(crate) members: ByteVec,
    #[n(3)]
    pub(crate) records: Vec<StateRecord>,
}

/// A member's record in a state.
#[derive(PartialEq, Eq, Decode)]
#[cbor(map)]
pub(crate) struct StateRecord {
    #[n(3)]
    pub(crate) metadata: ByteVec,
    #[n(4)]
    pub(crate) owner: ByteVec,
}

/// Returns the variant of a request or reply, and a decoder at its first field.
pub(crate) fn read_variant(payload: &[u8]) -> (u64, Decoder<'_>) {
    let mut decoder = Decoder::new(payload);
    decoder.array().unwrap();
    let variant = decoder.u64().unwrap();
    decoder.array().unwrap();
    (variant, decoder)
}

/// Decrypts a packet. A reply needs the encrypted request that it answers.
pub(crate) fn decrypt(packet: &[u8], request: Option<&[u8]>) -> Vec<u8> {
    let head_len = if packet.len() < LONG_FRAME {
        HEADER_LEN
    } else {
        HEADER_LEN + TAG_LEN
    };
    let (head, rest) = packet.split_at(head_len);
    let (ciphertext, tag) = rest.split_last_chunk::<TAG_LEN>().unwrap();

    let (boot_id, number) = packet_id(packet).split_at(16);
    let mut nonce = XNonce::default();
    nonce.copy_from_slice(&[boot_id, &[0, 0], number].concat());

    let name_len = u8::try_from(CLUSTER.len()).unwrap();
    let request_id = request.map(packet_id).unwrap_or_default();
    let associated_data = [head, &[name_len], CLUSTER.as_bytes(), request_id].concat();

    let mut text = ciphertext.to_vec();
    XChaCha20Poly1305::new(&KEY.into())
        .decrypt_inout_detached(
            &nonce,
            &associated_data,
            InOutBuf::from(&mut text[..]),
            &Tag::from(*tag),
        )
        .unwrap();
    text
}

fn packet_id(packet: &[u8]) -> &[u8] {
    &packet[HEADER_LEN - PACKET_ID_LEN..HEADER_LEN]
}

fn take<'a>(bytes: &mut &'a [u8], length: usize) -> &'a [u8] {
    bytes.split_off(..length).unwrap()
}
