//! The wire format of gossip. `src/core/gossip/PROTOCOL.md` has the rules for changing it.

pub(crate) mod cbor;
#[cfg(test)]
pub(crate) mod golden_packets;
pub(crate) mod keyring_messages;
pub(crate) mod metadata;
pub(crate) mod packet;
pub(crate) mod protocol_version;
pub(crate) mod tcp_messages;
