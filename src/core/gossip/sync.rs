//! Keeps the members' views consistent: rumours, anti-entropy and recovery from partitions.
//!
//! Each node decides alone which departed members it keeps (`members/retention`), so digests can differ permanently. A
//! node that has dropped members therefore syncs again early only after news, and `lasting_differences` slows down the
//! peers that would keep syncing.

pub(crate) mod announcement_pacer;
pub(crate) mod anti_entropy;
pub(crate) mod buckets;
pub(crate) mod difference;
pub(crate) mod healing_pacer;
mod lasting_differences;
pub(crate) mod merge;
pub(crate) mod partition_recovery;
pub(crate) mod probe_digest;
pub(crate) mod relay;
pub(crate) mod rumours;
