//! Keeps the members' views consistent: rumours, anti-entropy and recovery from partitions.

pub(crate) mod announcement_pacer;
pub(crate) mod anti_entropy;
mod lasting_differences;
pub(crate) mod merge;
pub(crate) mod partition_recovery;
pub(crate) mod relay;
pub(crate) mod rumours;
