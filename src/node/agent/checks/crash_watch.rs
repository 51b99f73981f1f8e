//! Notices that a server without a driver has crashed, long before its heartbeats time out.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use chronik_core::machine::Machine;
use chronik_os::listening_socket::is_listening;

/// Interval between checks. With gossip, the whole cluster then learns of a crash within a second.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Watches the announced TCP ports of a server that sends heartbeats. It has no effect unless one was seen open, so a
/// server in another network namespace is judged by its heartbeats alone.
#[derive(Debug, Default)]
pub(crate) struct CrashWatch {
    /// True if the server was up and had an open port at the last check.
    was_open: bool,
    next_check: Option<Instant>,
}

impl CrashWatch {
    /// Returns the time at which the event loop must wake up for the next check.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        if self.was_open { self.next_check } else { None }
    }

    /// Runs [`Self::check`] if it is due.
    pub(crate) fn handle_timeout(&mut self, machine: &mut Machine, now: Instant) {
        if self.next_check.is_some_and(|due| due <= now) {
            self.check(machine, now);
        }
    }

    /// Marks the server as down if its last open port has closed. The first call starts the periodic checks.
    pub(crate) fn check(&mut self, machine: &mut Machine, now: Instant) {
        let server = machine.bootstrap_status().server.as_ref();
        let is_up = server.is_some_and(|server| server.up == Some(true));
        // If the kernel cannot be asked, the last result stays.
        let is_open =
            is_up && ports(machine).any(|addr| is_listening(addr).unwrap_or(self.was_open));

        if is_up && self.was_open && !is_open {
            machine.server_is_silent(now);
        }

        self.was_open = is_open;
        self.next_check = Some(now + CHECK_INTERVAL);
    }
}

/// Returns the addresses of the announced endpoints. A host name stands for the agent's own address.
fn ports(machine: &Machine) -> impl Iterator<Item = SocketAddr> {
    let own_ip = machine.me().addr().ip();
    let endpoints = machine.gossip().own_metadata().endpoints.values();

    endpoints.filter_map(move |endpoint| {
        if let Ok(addr) = endpoint.parse::<SocketAddr>() {
            return Some(addr);
        }
        let (_host, port) = endpoint.rsplit_once(':')?;
        Some(SocketAddr::new(own_ip, port.parse().ok()?))
    })
}
