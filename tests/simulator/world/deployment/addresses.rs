//! Moves hosts to other addresses, and registers those as the drivers do.

use std::{net::SocketAddr, time::Duration};

use chronik_rules::planner::{Safeguard, unused_spelling};

use super::{
    Deployment, ServerKind,
    faults::FaultKind,
    raft::{Configuration, Seat},
};
use crate::world::{HostIndex, Simulation};

/// How long a host is off while it gets another address.
pub(crate) const REBOOT_TIME: Duration = Duration::from_secs(5);
/// The distance from a host's first address to one that no host has had.
const UNUSED_OFFSET: usize = 200;

impl Deployment {
    /// Reboots each of `hosts` at an address that nobody has had.
    pub(crate) fn move_to_new_addresses(&mut self, hosts: &[HostIndex]) {
        for host in hosts {
            self.reboot_at(*host, Simulation::addr_of(host + UNUSED_OFFSET));
        }
    }

    /// Reboots each of `hosts` at the address of the next one, and the last at that of the first.
    pub(crate) fn rotate_addresses(&mut self, hosts: &[HostIndex]) {
        let mut addresses = Vec::from_iter(hosts.iter().map(|host| self.address(*host)));
        addresses.rotate_left(1);

        for (host, address) in hosts.iter().zip(addresses) {
            self.reboot_at(*host, address);
        }
    }

    /// Reboots `host` at the address of `lost`, which is gone.
    pub(crate) fn take_address(&mut self, host: HostIndex, lost: HostIndex) {
        self.reboot_at(host, self.address(lost));
    }

    /// Returns true if each member is listed at its host's address, in the usual spelling.
    pub(crate) fn are_addresses_registered(&self) -> bool {
        let mut seats = self.raft.configuration().values();
        seats.all(|seat| seat.listed_address() == self.address(seat.host).to_string())
    }

    /// Returns the host that has `address` now.
    pub(super) fn host_at(&self, address: SocketAddr) -> Option<HostIndex> {
        self.world.by_addr.get(&address).copied()
    }

    /// Returns the text that the driver sends to the server for a member's new `address`.
    pub(super) fn spelling(&self, address: &str, members: &Configuration) -> String {
        let breaks_cycles = self.setup.kind == ServerKind::Etcd
            && self.setup.mutant != Some(Safeguard::AddressCycle);
        if !breaks_cycles {
            return address.to_owned();
        }

        let listed = Vec::from_iter(members.values().map(Seat::listed_address));
        unused_spelling(address, &Vec::from_iter(listed.iter().map(String::as_str)))
    }

    fn address(&self, host: HostIndex) -> SocketAddr {
        self.world.current_addr(host)
    }

    fn reboot_at(&mut self, host: HostIndex, address: SocketAddr) {
        self.inject(FaultKind::PowerCut, host, REBOOT_TIME);
        self.note(format_args!("n{host} moves to {address}"));

        self.world.by_addr.retain(|_, holder| *holder != host);
        self.world.move_to_address(host, address);
        self.raft.servers[host].moved_to = Some(address);
    }
}
