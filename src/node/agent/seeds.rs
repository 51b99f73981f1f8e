//! Supplies the addresses to join, from the providers and the previous run, and what the cloud says about this host.

mod cloud_region;
pub(super) mod cloud_tags;
pub(super) mod peer_cache;
pub(super) mod provider_reports;
pub(super) mod provider_updates;
pub(super) mod seed_polling;
