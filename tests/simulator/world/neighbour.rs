//! Simulates the connection that each agent keeps to its neighbour. It closes when that process exits.

use std::time::Duration;

use chronik_core::gossip::Peer;

use super::{HostIndex, SimEvent, Simulation, process::SimProcess};

/// The time that a kernel takes to close the sockets of a killed process.
const CLOSE_DELAY: Duration = Duration::from_millis(20);

impl Simulation {
    /// Connects to the host's present neighbour, which refuses that if its process has exited.
    pub(super) fn follow_neighbour(&mut self, host: HostIndex) {
        let neighbour = match &self.hosts[host].process {
            None | Some(SimProcess::PlainFoca(_)) => None,
            Some(process) => process.gossip().neighbour(),
        };
        if std::mem::replace(&mut self.hosts[host].neighbour, neighbour) == neighbour {
            return;
        }

        if let Some(neighbour) = neighbour
            && let Some(other) = self.by_addr.get(&neighbour.addr())
            && self.hosts[*other].process.is_none()
        {
            self.push(
                self.now + CLOSE_DELAY,
                SimEvent::NeighbourClosed(host, neighbour),
            );
        }
    }

    /// Closes the connections of a process that has exited.
    pub(super) fn close_connections_of(&mut self, exited: HostIndex) {
        self.hosts[exited].neighbour = None;

        for host in 0..self.hosts.len() {
            if let Some(neighbour) = self.hosts[host].neighbour
                && neighbour.addr() == self.hosts[exited].addr
            {
                self.push(
                    self.now + CLOSE_DELAY,
                    SimEvent::NeighbourClosed(host, neighbour),
                );
            }
        }
    }

    /// Tells the host that its connection has closed, unless the network hides that.
    pub(super) fn close_connection(&mut self, host: HostIndex, neighbour: Peer) {
        let is_reachable = self
            .by_addr
            .get(&neighbour.addr())
            .is_some_and(|other| !self.network.is_cut_either_way(host, *other));
        if !is_reachable || self.hosts[host].neighbour != Some(neighbour) {
            return;
        }

        let now = self.now;
        match &mut self.hosts[host].process {
            Some(SimProcess::Gossip(gossip)) => gossip.handle_neighbour_closed(neighbour, now),
            Some(SimProcess::Machine(machine)) => machine.handle_neighbour_closed(neighbour, now),
            None | Some(SimProcess::PlainFoca(_)) => {}
        }
    }

    /// Closes the host's connection although its neighbour runs, as a proxy may.
    pub(crate) fn break_connection(&mut self, host: HostIndex) {
        if let Some(neighbour) = self.hosts[host].neighbour {
            self.push(self.now, SimEvent::NeighbourClosed(host, neighbour));
        }
    }
}
