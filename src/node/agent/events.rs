//! Turns changes into events, and runs the handlers of `--on`.
//!
//! `snapshot_diff`, `seat_changes`, `server_changes` and `user_events` produce the events. `dispatch` puts them into the
//! `queue` of each `handler`.

mod datacenter_notices;
pub(super) mod dispatch;
pub(super) mod handler;
mod queue;
pub(super) mod seat_changes;
pub(super) mod server_changes;
pub(super) mod snapshot_diff;
pub(super) mod user_events;
