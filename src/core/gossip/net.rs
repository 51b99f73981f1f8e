//! The boundary between gossip and the network: packets, connections and their limits.

pub(crate) mod address_validation;
pub(crate) mod dial_queue;
pub(crate) mod packet_io;
pub(crate) mod retry;
pub(crate) mod tcp_exchange;
