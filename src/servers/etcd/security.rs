//! Sets up etcd's TLS and authentication.

pub(super) mod auto_tls;
pub(crate) mod enable_auth;
pub(super) mod peer_scheme;
pub(super) mod shared_port;
