//! Takes backups, and recovers the cluster from the most advanced copy of its data.

pub(crate) mod command;
pub(crate) mod endpoint;
pub(super) mod state;
pub(super) mod task;
pub(crate) mod voters_recover;
