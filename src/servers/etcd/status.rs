//! Reads the state of the running members.

pub(super) mod cluster_version;
pub(super) mod hashes;
pub(super) mod local_member;
pub(super) mod progress;
pub(super) mod status_from_metrics;
