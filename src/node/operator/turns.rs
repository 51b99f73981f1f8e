//! Maintenance turns, in which one host at a time may stop its server, and maintenance mode, which pauses repair.

pub(crate) mod drain_endpoint;
pub(crate) mod endpoint;
pub(crate) mod fleet_lock;
pub(crate) mod launch_endpoint;
mod running_server;
pub(super) mod seat_turn;
pub(super) mod state;
pub(super) mod task;
pub(super) mod window;
pub(crate) mod window_endpoint;
pub(super) mod window_relay;
