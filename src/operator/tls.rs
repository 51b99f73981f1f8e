//! Renews and watches this host's certificates, and publishes the fingerprints of its secrets.

pub(crate) mod command;
pub(crate) mod endpoint;
pub(super) mod etcd_auth;
pub(super) mod secrets_watch;
pub(super) mod state;
pub(super) mod task;
