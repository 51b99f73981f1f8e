//! Combines the state of all features into the cluster's health and advice.

pub(crate) mod assessed;
pub(crate) mod current;
pub(crate) mod endpoint;
pub(super) mod finding_log;
pub(super) mod host_checks;
pub(crate) mod hosts_endpoint;
mod loopback_endpoints;
mod old_backups;
mod providers;
pub(crate) mod report;
pub(super) mod state;
mod stray_hosts;
pub(super) mod tracker;
