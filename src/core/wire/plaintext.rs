//! The unencrypted envelope. It adds a CRC-32 because the UDP checksum has only 16 bits and may be disabled, and a
//! single flipped bit in an id would create a phantom member.
//!
//! ```text
//! magic 0xC7 | version 1 | kind | length of the name | cluster name | CRC-32 of all the rest | payload
//! ```

use bytes::{BufMut, Bytes, BytesMut};

use super::{
    error::WireError,
    packet::{CHECKSUM_LEN, Kind, MAGIC, MAX_PLAIN_ENVELOPE, PLAIN_VERSION},
};
use crate::node::ClusterName;

/// Returns the number of bytes that the envelope adds to a payload.
pub(super) fn overhead(cluster: &ClusterName) -> usize {
    4 + cluster.as_str().len() + CHECKSUM_LEN
}

/// Wraps `payload` for `cluster`.
pub fn seal(cluster: &ClusterName, kind: Kind, payload: &[u8]) -> Bytes {
    let name = cluster.as_str().as_bytes();
    let mut packet = BytesMut::with_capacity(MAX_PLAIN_ENVELOPE + payload.len());
    packet.put_u8(MAGIC);
    packet.put_u8(PLAIN_VERSION);
    packet.put_u8(kind as u8);
    packet.put_u8(u8::try_from(name.len()).expect("a cluster name has at most 32 bytes"));
    packet.put_slice(name);
    packet.put_u32(checksum(&packet, payload));
    packet.put_slice(payload);
    packet.freeze()
}

/// Unwraps an unencrypted packet and checks that it belongs to `cluster`.
///
/// # Errors
/// Fails if the packet is malformed or corrupted, has another version, or belongs to another cluster.
pub fn open<'a>(cluster: &ClusterName, packet: &'a [u8]) -> Result<(Kind, &'a [u8]), WireError> {
    let [MAGIC, version, kind, name_length, rest @ ..] = packet else {
        return Err(WireError::Foreign);
    };
    if *version != PLAIN_VERSION {
        return Err(WireError::Version(*version));
    }

    let (name, rest) = rest
        .split_at_checked(usize::from(*name_length))
        .ok_or(WireError::Foreign)?;
    let (sum, payload) = rest
        .split_first_chunk::<CHECKSUM_LEN>()
        .ok_or(WireError::Foreign)?;

    // Check the sum first, so that a corrupted name is not taken for another cluster's.
    let head = &packet[..4 + name.len()];
    if u32::from_be_bytes(*sum) != checksum(head, payload) {
        return Err(WireError::Damaged);
    }

    let name: ClusterName = std::str::from_utf8(name)
        .ok()
        .and_then(|name| name.parse().ok())
        .ok_or(WireError::Foreign)?;
    let kind = Kind::from_byte(*kind).ok_or(WireError::Foreign)?;
    if name != *cluster {
        return Err(WireError::OtherCluster(name.into()));
    }
    Ok((kind, payload))
}

/// Computes the CRC-32 of the envelope's header and the payload.
fn checksum(head: &[u8], payload: &[u8]) -> u32 {
    let mut sum = crc32fast::Hasher::new();
    sum.update(head);
    sum.update(payload);
    sum.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(name: &str) -> ClusterName {
        name.parse().unwrap()
    }

    #[test]
    fn packet_opens_only_in_its_own_cluster() {
        let packet = seal(&cluster("a"), Kind::Swim, b"payload");
        assert_eq!(packet.len(), overhead(&cluster("a")) + b"payload".len());

        assert_eq!(
            open(&cluster("a"), &packet),
            Ok((Kind::Swim, &b"payload"[..]))
        );
        assert_eq!(
            open(&cluster("b"), &packet),
            Err(WireError::OtherCluster("a".into()))
        );
    }

    #[test]
    fn unknown_packet_kind_is_foreign_in_every_cluster() {
        let mut packet = seal(&cluster("a"), Kind::Swim, b"payload").to_vec();

        // Overwrite the kind, and correct the checksum that follows the five-byte header.
        packet[2] = 0xff;
        let sum = checksum(&packet[..5], b"payload").to_be_bytes();
        packet[5..5 + CHECKSUM_LEN].copy_from_slice(&sum);

        assert_eq!(open(&cluster("a"), &packet), Err(WireError::Foreign));
        assert_eq!(open(&cluster("b"), &packet), Err(WireError::Foreign));
    }

    #[test]
    fn rejects_truncated_or_corrupted_packet() {
        let packet = seal(&cluster("chronik"), Kind::Request, b"xyz");

        // A cut in the header makes the packet unrecognisable. A cut in the payload fails the checksum.
        for length in 0..packet.len() {
            let error = open(&cluster("chronik"), &packet[..length]).unwrap_err();
            let wanted = if length < packet.len() - b"xyz".len() {
                WireError::Foreign
            } else {
                WireError::Damaged
            };
            assert_eq!(error, wanted, "cut to {length} bytes");
        }

        for bit in 0..packet.len() * 8 {
            let mut damaged = packet.to_vec();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(
                open(&cluster("chronik"), &damaged).is_err(),
                "bit {bit} is flipped"
            );
        }
    }

    #[test]
    fn rejects_stray_traffic_and_unknown_version() {
        assert_eq!(
            open(&cluster("chronik"), b"GET / HTTP/1.1\r\n\r\n"),
            Err(WireError::Foreign)
        );

        let unknown_version = 9;
        assert_eq!(
            open(&cluster("chronik"), &[MAGIC, unknown_version, 1, 0]),
            Err(WireError::Version(unknown_version))
        );
    }
}
