//! Defines the errors for rejected packets.

use super::key::KeyId;

/// The reason that a packet was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// The packet is not a chronik-agent packet, is truncated, or is too long.
    #[error("not a chronik-agent packet")]
    Foreign,
    /// The checksum does not match: the packet was corrupted or truncated in transit.
    #[error("corrupted in transit: its checksum does not match")]
    Damaged,
    /// The packet uses a protocol version that this agent does not support.
    #[error(
        "it speaks version {0} of the protocol, which this agent does not: upgrade the older of the two"
    )]
    Version(u8),
    /// The packet belongs to another cluster.
    #[error(
        "it belongs to cluster \"{0}\": give both agents the same --cluster, or remove the address"
    )]
    OtherCluster(String),
    /// The packet is encrypted, but this agent has no gossip key.
    #[error("it is encrypted, and this agent has no key: give it the cluster's --encrypt-key-file")]
    Encrypted,
    /// The packet is not encrypted, but this agent requires encryption.
    #[error("it is not encrypted: give the agent there the cluster's --encrypt-key-file")]
    Plain,
    /// The packet is encrypted with a key that is not in the keyring.
    #[error(
        "wrong key: it is encrypted under key {0}, which is not in this agent's --encrypt-key-file"
    )]
    UnknownKey(KeyId),
    /// The packet names a known key but fails authentication: it was modified in transit, belongs to another cluster,
    /// or does not answer this request.
    #[error("encrypted under key {0}, but modified in transit or from another cluster")]
    Forged(KeyId),
}
