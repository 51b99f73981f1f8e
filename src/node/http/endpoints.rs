//! The request handlers, one module for each group of routes.

pub(crate) mod bootstrap;
pub(crate) mod clone;
pub(crate) mod config;
mod data_dir;
pub(crate) mod discovery;
pub(crate) mod drain;
pub(crate) mod events;
pub(crate) mod info;
pub(crate) mod join_leave;
pub(crate) mod keys;
pub(crate) mod local_server;
pub(crate) mod members;
pub(crate) mod metrics;
pub(crate) mod notices;
pub(crate) mod peers;
pub(crate) mod quorum;
pub(crate) mod reachability;
pub(crate) mod rtt;
mod seat_requests;
pub(crate) mod ui;
pub(crate) mod user_events;
