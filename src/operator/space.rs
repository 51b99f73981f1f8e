//! Watches the size of the server's database, and defragments it.

pub(crate) mod endpoint;
pub(super) mod state;
pub(super) mod task;
