//! Keeps the maintenance window and this node's gossip tag in step, and logs the window's start and end.

use std::time::{Duration, Instant};

use chronik_core::{machine::Machine, membership::ReservedTag};

use super::state::Turns;

/// The smallest change of the window's end that is logged. Smaller ones are corrections of a relayed estimate.
const MIN_LOGGED_CHANGE: Duration = Duration::from_secs(60);

/// The event loop's side of the maintenance window.
#[derive(Debug, Default)]
pub(crate) struct MaintenanceRelay {
    /// The end of the open window, as last logged.
    logged: Option<Instant>,
}

impl MaintenanceRelay {
    /// Merges the members' tags into the window, and publishes this node's tag if it has changed.
    pub(crate) fn sync(&mut self, machine: &mut Machine, turns: &Turns, now: Instant) {
        turns
            .window
            .update(|window| window.merge(machine.membership(), machine.me().id, now));
        let window = turns.window();
        self.log(window.until(now), now);
        machine.set_maintenance(window.until(now).is_some());
        machine.set_tag(ReservedTag::Maintenance, window.tag().as_deref(), now);
    }

    /// Logs that maintenance mode has started, has ended, or has an end that differs by at least [`MIN_LOGGED_CHANGE`]
    /// from the logged one. `until` is its current end, or `None` if it is off.
    fn log(&mut self, until: Option<Instant>, now: Instant) {
        let remaining =
            |end: Instant| humantime::format_duration(Duration::from_secs((end - now).as_secs()));
        match (self.logged, until) {
            (None, Some(end)) => tracing::info!(
                remaining = %remaining(end),
                "maintenance mode started; voters are not replaced automatically"
            ),
            (Some(old), Some(end)) if old.max(end) - old.min(end) >= MIN_LOGGED_CHANGE => {
                tracing::info!(remaining = %remaining(end), "maintenance mode has a new end");
            }
            (Some(_), None) => tracing::info!("maintenance mode ended"),
            (None, None) | (Some(_), Some(_)) => return,
        }
        self.logged = until;
    }
}
