//! Starts the server once that is safe: `exec`, and the agent's answers to its checks.

pub mod exec;
pub(crate) mod old_data;
pub(crate) mod server_disk;
pub(crate) mod server_status;
pub(super) mod state;
