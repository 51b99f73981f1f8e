//! Simulates how a host that runs only gossip finds its peers: a provider whose results age, the peer cache, and
//! addresses that pass from one host to another.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use chronik_core::{gossip::SeedListings, node::NodeId};

use super::{HostIndex, Simulation, process::SimProcess};

/// A host's provider and peer cache. A host without a provider has fixed seeds that never become outdated.
#[derive(Default)]
pub(super) struct SimDiscovery {
    /// What the provider would return now. The agent polls it at startup and when gossip asks, but never on a timer.
    listed: Option<Vec<SocketAddr>>,
    is_down: bool,
    pub(super) cached: BTreeMap<SocketAddr, NodeId>,
}

impl Simulation {
    /// Sets what the providers of `hosts` return at their next poll.
    pub(crate) fn list_in_provider(&mut self, hosts: &[HostIndex], addrs: Vec<SocketAddr>) {
        for host in hosts {
            self.hosts[*host].seeds.clear();
            self.hosts[*host].discovery.listed = Some(addrs.clone());
        }
    }

    pub(crate) fn set_provider_down(&mut self, host: HostIndex, is_down: bool) {
        self.hosts[host].discovery.is_down = is_down;
    }

    /// Writes the peer cache, which the host's next start reads.
    pub(crate) fn save_peers(&mut self, host: HostIndex) {
        let (membership, me) = (self.gossip(host).membership(), self.id(host));
        let others = membership.active().filter(|member| member.id != me);
        self.hosts[host].discovery.cached = others.map(|member| (member.addr, member.id)).collect();
    }

    /// Gives a host that does not run an address, which then no longer reaches its previous holder.
    pub(crate) fn move_to_address(&mut self, host: HostIndex, addr: SocketAddr) {
        assert!(self.hosts[host].process.is_none());
        self.hosts[host].addr = addr;
        self.by_addr.insert(addr, host);
    }

    pub(crate) fn current_addr(&self, host: HostIndex) -> SocketAddr {
        self.hosts[host].addr
    }

    /// Polls the provider if the host has just started or its gossip asks for a poll.
    pub(super) fn poll_provider(&mut self, host: HostIndex, is_starting: bool) {
        let (now, host) = (self.now, &mut self.hosts[host]);
        let Some(gossip) = host.process.as_mut().and_then(SimProcess::gossip_mut) else { return };
        let Some(addrs) = host.discovery.listed.as_ref().filter(|_| !host.discovery.is_down) else { return };
        if gossip.take_poll_request() || is_starting {
            // The result is later than the answer that prompted the poll.
            let listed_at = addrs.iter().map(|addr| (*addr, now + Duration::from_nanos(1))).collect();
            gossip.set_seed_listings(SeedListings { listed_at, finds_all_hosts: true }, now);
            gossip.set_seeds(addrs.iter().copied(), now);
        }
    }
}
