//! Reads and edits the data of a stopped member.

pub(super) mod cluster_id;
pub(super) mod database;
pub(super) mod log_tail;
pub(super) mod stored_members;
#[cfg(feature = "tls")]
pub(crate) mod unused_data;
pub(super) mod wal;
