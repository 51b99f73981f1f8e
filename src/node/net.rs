//! The agent's sockets: binding, address selection, the gossip TCP transport and connection limits.

pub mod advertise;
pub(crate) mod half_open;
pub(crate) mod member_query;
pub(crate) mod neighbour;
pub(crate) mod outer_address;
pub(crate) mod own_instance;
pub(crate) mod seed_address;
pub(crate) mod send_errors;
pub mod sockets;
pub mod transport;
