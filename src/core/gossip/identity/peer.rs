//! Peer identity: a node's id, address and generation, with their wire encoding and ordering.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use bytes::{Buf, BufMut};

use crate::node::{Epoch, NodeId};

/// A node's identity in the SWIM protocol: its id, address, start timestamp (epoch) and rejoin count (`rejoins`). A node
/// gets a new identity, called a generation, when it restarts or when it rejoins after being declared failed.
///
/// Equality ignores the address, because a node can only move by restarting. The struct is 43 bytes with no padding,
/// because each of 10,000 nodes may hold 10,000 peers.
#[derive(Clone, Copy)]
pub struct Peer {
    /// Id of the node.
    pub id: NodeId,
    /// The node's generation (which start or rejoin of its agent) and gossip address.
    pub(crate) slot: PeerSlot,
}

/// A `Peer` without its node id: only the start timestamp, rejoin count and address. Used as the value in maps that are
/// keyed by node id.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PeerSlot {
    /// Epoch (start timestamp) and rejoin count in big-endian wire format, so that a later generation compares greater.
    order: [u8; EPOCH_BYTES + 2],
    ip: IpAddr,
    port: [u8; 2],
}

impl PeerSlot {
    /// Combines this generation (start timestamp and rejoin count) and address with a node id into a peer.
    pub(crate) fn with_id(self, id: NodeId) -> Peer {
        Peer { id, slot: self }
    }
}

/// Identifies one start or rejoin of a node, by its epoch (start timestamp) and rejoin count. A later one compares
/// greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GenerationNumber {
    pub(crate) epoch: Epoch,
    pub(crate) rejoins: u16,
}

impl Peer {
    /// Creates a peer that gossips at `addr`. `epoch` identifies the node's current run, and `rejoins` counts how often it
    /// has rejoined in that run after being declared failed. Only the IP, the port and 48 bits of the epoch are kept; a
    /// larger epoch is clamped to [`Epoch::LAST`].
    pub fn new(id: NodeId, addr: SocketAddr, epoch: Epoch, rejoins: u16) -> Self {
        let order = (epoch.min(Epoch::LAST).0 << 16) | u64::from(rejoins);
        PeerSlot {
            order: order.to_be_bytes(),
            ip: addr.ip(),
            port: addr.port().to_be_bytes(),
        }
        .with_id(id)
    }

    /// Returns the peer's gossip address. It is unspecified for a message's destination, which is encoded without one.
    pub fn addr(&self) -> SocketAddr {
        SocketAddr::new(self.slot.ip, u16::from_be_bytes(self.slot.port))
    }

    /// Returns the peer's start timestamp, which increases each time the node restarts.
    pub fn epoch(&self) -> Epoch {
        Epoch(self.order() >> 16)
    }

    /// Returns how often the node has rejoined since its agent started, after being declared failed.
    pub fn rejoins(&self) -> u16 {
        let [.., high, low] = self.slot.order;
        u16::from_be_bytes([high, low])
    }

    /// Returns the peer's generation number, which grows each time the node restarts or rejoins.
    pub(crate) fn generation(&self) -> GenerationNumber {
        GenerationNumber {
            epoch: self.epoch(),
            rejoins: self.rejoins(),
        }
    }

    /// Returns the start timestamp and rejoin count as one integer, which grows each time the node restarts or rejoins.
    fn order(&self) -> u64 {
        u64::from_be_bytes(self.slot.order)
    }

    /// Returns the same node and address with a different generation (start timestamp and rejoin count).
    pub(crate) fn with_generation(&self, epoch: Epoch, rejoins: u16) -> Self {
        Self::new(self.id, self.addr(), epoch, rejoins)
    }

    /// Returns the identity under which this node rejoins after being declared failed, or `None` if the rejoin count is
    /// exhausted.
    pub(crate) fn next_generation(&self) -> Option<Self> {
        self.rejoins()
            .checked_add(1)
            .map(|rejoins| self.with_generation(self.epoch(), rejoins))
    }

    /// Returns true if this is a later start or rejoin than `other`, which should be the same node.
    pub(crate) fn is_later_than(&self, other: &Self) -> bool {
        self.order() > other.order()
    }
}

impl std::fmt::Debug for Peer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{} at {}, generation {}.{}",
            self.id,
            self.addr(),
            self.epoch(),
            self.rejoins()
        )
    }
}

impl PartialEq for Peer {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id && self.order() == other.order()
    }
}

impl Eq for Peer {}

/// An error decoding a peer identity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The input is truncated.
    #[error("truncated")]
    Short,
    /// A field has an invalid value.
    #[error("invalid peer: {0}")]
    Invalid(&'static str),
}

impl From<bytes::TryGetError> for PeerError {
    fn from(_: bytes::TryGetError) -> Self {
        Self::Short
    }
}

/// Encoded length of a node's start timestamp. It is in Unix milliseconds and has 48 bits, which lasts until the year
/// 10889.
const EPOCH_BYTES: usize = 6;

/// Length in bytes of a socket address in signed content.
pub(crate) const SOCKET_LEN: usize = 18;

/// Encodes an address for signing: the port, then the IP as IPv6, with IPv4 in mapped form.
pub(crate) fn socket_bytes(addr: SocketAddr) -> [u8; SOCKET_LEN] {
    let ip = match addr.ip() {
        IpAddr::V4(ip) => ip.to_ipv6_mapped().octets(),
        IpAddr::V6(ip) => ip.octets(),
    };
    let mut bytes = [0; SOCKET_LEN];
    bytes[..2].copy_from_slice(&addr.port().to_be_bytes());
    bytes[2..].copy_from_slice(&ip);
    bytes
}

/// Encodes a peer's id and generation (start timestamp and rejoin count), without its address, in 24 bytes.
pub(crate) fn put_generation(peer: &Peer, out: &mut impl BufMut) {
    out.put_slice(peer.id.as_bytes());
    out.put_slice(&peer.slot.order);
}

/// Decodes the output of `put_generation`. The peer's address is left unspecified.
pub(crate) fn get_generation(bytes: &mut impl Buf) -> Result<Peer, PeerError> {
    let mut id = [0; NodeId::LEN];
    bytes.try_copy_to_slice(&mut id)?;
    let id = NodeId::try_from(id).map_err(|_| PeerError::Invalid("nil id"))?;

    let mut order = [0; EPOCH_BYTES + 2];
    bytes.try_copy_to_slice(&mut order)?;

    let slot = PeerSlot {
        order,
        ip: Ipv4Addr::UNSPECIFIED.into(),
        port: [0; 2],
    };
    Ok(slot.with_id(id))
}

/// Encodes a peer with its address: 31 bytes for IPv4, 43 for IPv6.
pub(crate) fn put_peer(peer: &Peer, out: &mut impl BufMut) {
    put_generation(peer, out);
    match peer.slot.ip {
        IpAddr::V4(ip) => {
            out.put_u8(4);
            out.put_slice(&ip.octets());
        }
        IpAddr::V6(ip) => {
            out.put_u8(6);
            out.put_slice(&ip.octets());
        }
    }
    out.put_slice(&peer.slot.port);
}

/// Maximum encoded length of a peer, reached with an IPv6 address.
pub(crate) const MAX_PEER_LEN: usize = 24 + 1 + 16 + 2;

/// Decodes the output of `put_peer`, rejecting addresses that cannot be sent to.
pub(crate) fn get_peer(bytes: &mut impl Buf) -> Result<Peer, PeerError> {
    let Peer { id, slot } = get_generation(bytes)?;
    let ip: IpAddr = match bytes.try_get_u8()? {
        4 => Ipv4Addr::from_bits(bytes.try_get_u32()?).into(),
        6 => Ipv6Addr::from_bits(bytes.try_get_u128()?).into(),
        _ => return Err(PeerError::Invalid("address family")),
    };
    let port = bytes.try_get_u16()?;
    if ip.is_unspecified() || ip.is_multicast() || port == 0 {
        return Err(PeerError::Invalid(
            "address that is not a valid destination",
        ));
    }

    let slot = PeerSlot {
        ip,
        port: port.to_be_bytes(),
        ..slot
    };
    Ok(slot.with_id(id))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn any_peer() -> impl Strategy<Value = Peer> {
        (
            1..u128::MAX,
            any::<IpAddr>(),
            1..u16::MAX,
            0..1_u64 << 48,
            any::<u16>(),
        )
            .prop_filter_map(
                "address that can be sent to",
                |(id, ip, port, epoch, rejoins)| {
                    let sendable = !ip.is_unspecified() && !ip.is_multicast();
                    let id = NodeId::try_from(id.to_be_bytes()).unwrap();
                    sendable
                        .then(|| Peer::new(id, SocketAddr::new(ip, port), Epoch(epoch), rejoins))
                },
            )
    }

    proptest! {
        #[test]
        fn peer_encoding_round_trips_and_rejects_truncation(peer in any_peer()) {
            let mut bytes = Vec::new();
            put_peer(&peer, &mut bytes);
            prop_assert!(bytes.len() <= MAX_PEER_LEN);

            let read = get_peer(&mut &bytes[..]).unwrap();
            prop_assert_eq!(read, peer);
            prop_assert_eq!(read.addr(), peer.addr());

            for length in 0..bytes.len() {
                prop_assert_eq!(get_peer(&mut &bytes[..length]).unwrap_err(), PeerError::Short);
            }
        }

        #[test]
        fn exactly_one_of_two_generations_wins_address_conflict(a in any_peer(), epoch in 0..1_u64 << 48, rejoins: u16) {
            let b = a.with_generation(Epoch(epoch), rejoins);

            // The later generation wins a conflict. Of two that differ, exactly one must be the later.
            prop_assert_eq!(a != b, a.is_later_than(&b) ^ b.is_later_than(&a));
        }
    }
}
