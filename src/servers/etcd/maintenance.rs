//! Measures and defragments the database, and moves the leadership.

pub(super) mod defrag;
pub(super) mod offline_defrag;
pub(super) mod space;
pub(super) mod takeover;
