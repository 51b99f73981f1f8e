//! Tests real agent processes on loopback.

mod address_reuse;
mod addresses;
mod drain;
mod embedded;
mod encryption;
#[cfg(feature = "file")]
mod file_provider;
mod forget;
mod host_conditions;
mod kept_connection;
mod kubernetes;
mod large_seed_lists;
mod maintenance;
mod malformed_input;
pub(crate) mod malicious_packets;
mod membership;
mod protocol_version;
mod reload;
mod seats;
#[cfg(feature = "aws")]
mod secret_masking;
pub(crate) mod secret_sources;
pub(crate) mod server_driver;
mod state_dir;
mod succession;
mod systemd;
mod user_events;
mod watchdog;
