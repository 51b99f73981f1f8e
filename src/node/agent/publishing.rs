//! Turns the event loop's state into snapshots and log messages.

mod directive_log;
mod member_servers;
pub(super) mod publish_snapshots;
mod snapshot_schedule;
mod view_driver;
mod wait_reason_log;
