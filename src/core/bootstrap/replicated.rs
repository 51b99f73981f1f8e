//! The state that agents replicate among themselves, and what is derived from it.

pub(crate) mod active_clusters;
pub(crate) mod anti_entropy;
pub(crate) mod node_report;
pub(crate) mod report_authority;
pub(crate) mod state;
