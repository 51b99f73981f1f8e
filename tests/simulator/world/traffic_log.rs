//! Hashes all sent packets in order, so that runs with the same hash are identical. Nothing else affects the hash.

use std::net::{IpAddr, SocketAddr};

use super::{HostIndex, Simulation};

/// Constants of FNV-1 with words of 64 bits.
const FNV_OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0100_0000_01b3;

/// Kinds of packets.
#[derive(Clone, Copy)]
pub(super) enum SentPacketKind {
    Datagram = 1,
    /// A TCP connection opened with a request.
    Dial,
    /// The response on a TCP connection.
    Reply,
    /// A TCP connection that the dialled host closes without responding.
    Close,
}

/// A running hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TrafficHash(u64);

impl Default for TrafficHash {
    fn default() -> Self {
        Self(FNV_OFFSET)
    }
}

impl TrafficHash {
    /// Returns the hash of all packets sent so far.
    pub(crate) fn hash(self) -> u64 {
        self.0
    }

    /// Hashes bytes, zero-padded to whole words.
    fn add(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks();
        let mut last = [0; 8];
        last[..rest.len()].copy_from_slice(rest);
        for word in words.iter().chain([&last]) {
            self.0 = self.0.wrapping_mul(FNV_PRIME) ^ u64::from_le_bytes(*word);
        }
    }

    /// Hashes a packet. Its length is hashed first, so that packet boundaries affect the result.
    fn add_packet(&mut self, sent: SentPacketKind, from: HostIndex, to: SocketAddr, bytes: &[u8]) {
        self.add(&[sent as u8]);
        self.add(&(from as u64).to_le_bytes());
        match to.ip() {
            IpAddr::V4(ip) => self.add(&ip.octets()),
            IpAddr::V6(ip) => self.add(&ip.octets()),
        }
        self.add(&to.port().to_le_bytes());
        self.add(&(bytes.len() as u64).to_le_bytes());
        self.add(bytes);
    }
}

impl Simulation {
    pub(super) fn hash_packet(
        &mut self,
        sent: SentPacketKind,
        from: HostIndex,
        to: SocketAddr,
        bytes: &[u8],
    ) {
        self.traffic_hash.add_packet(sent, from, to, bytes);
    }
}
