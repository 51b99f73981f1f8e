//! Renews and watches this host's certificates, and publishes the fingerprints of its secrets.
//!
//! `pki` reads the CA file and issues certificates, at the times that `rules/certificate` sets. `exec/tls` renews the
//! server's and `task` the agent's, so neither depends on the other process. The agent reads expiry dates from
//! handshakes. `servers/etcd/security/auto_tls` has etcd's flags, and `peer_scheme` moves a member to TLS.

pub(crate) mod endpoint;
#[cfg(feature = "drivers")]
pub(super) mod etcd_auth;
pub(super) mod secrets_watch;
pub(super) mod state;
pub(super) mod task;
