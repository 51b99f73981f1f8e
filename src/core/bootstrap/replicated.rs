//! The state that agents replicate among themselves, and what is derived from it.

pub(crate) mod active_clusters;
pub(crate) mod anti_entropy;
pub(crate) mod authoritative_reports;
pub(crate) mod checkpoint;
pub(crate) mod reported_endpoints;
pub(crate) mod signed_server_report;
pub(crate) mod state;
