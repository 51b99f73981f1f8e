//! The request handlers, one module for each group of routes.

pub(crate) mod backup;
pub(crate) mod bootstrap;
pub(crate) mod clone;
pub(crate) mod config;
pub(crate) mod discovery;
pub(crate) mod events;
pub(crate) mod health;
pub(crate) mod info;
pub(crate) mod join_leave;
pub(crate) mod keys;
pub(crate) mod local_server;
pub(crate) mod maintenance;
pub(crate) mod members;
pub(crate) mod metrics;
pub(crate) mod notices;
pub(crate) mod old_data;
pub(crate) mod quorum;
pub(crate) mod reachability;
pub(crate) mod rtt;
pub(crate) mod server_disk;
pub(super) mod server_status;
pub(crate) mod servers;
pub(crate) mod statefulset;
pub(crate) mod status;
pub(crate) mod ui;
pub(crate) mod voters;
