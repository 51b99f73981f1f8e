//! Simulates a fleet of web hosts, and the agents among them that answer clients.
//!
//! A `host` runs its own check. A `client` runs the shipped view, its probes and two handlers. The `oracle` knows which
//! services really work for that client, and compares its answers with that.

mod client;
pub(crate) mod cloud;
pub(crate) mod host;
pub(crate) mod oracle;
pub(crate) mod status;

use std::{collections::BTreeMap, time::Duration};

use rand::{RngExt as _, rngs::StdRng};

use self::{
    client::Client,
    host::{Check, Service, WebHost},
    oracle::{Oracle, Violation},
};
use super::{HostIndex, Simulation};

/// Checks, probes and views advance in these steps. Gossip keeps its exact times.
const TICK: Duration = Duration::from_millis(50);
const BRIDGE_IP: [u8; 4] = [172, 17, 0, 2];
/// The first hosts of a fleet have clients.
pub(crate) const MAX_CLIENTS: usize = 3;

/// A bug that is injected through the inputs or the results of the shipped rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ViewMutant {
    /// An open port passes for the announced check.
    TrustsOpenPort,
    /// An open gossip port passes for a running agent.
    MissesFrozenAgent,
    /// A service goes with its agent.
    NoProbeSucceeds,
    /// A port that has been unreachable is not probed again.
    FailureIsFinal,
    /// Handlers hear nothing while the agent is cut off.
    WithholdsEvents,
    /// Joins are reported before departures.
    JoinsFirst,
    /// A member that has left is also reported as updated.
    UpdatesDepartedMember,
    /// Every new list is reported at once.
    NoPacing,
    /// A host that has vanished, or a port that has refused, passes for a service that is only slow.
    OverlooksVacancy,
    /// Nobody tests whether a closed port accepts connections too.
    TrustsProxy,
    /// Gossip's `alive` passes for a reachable address.
    TrustsAdvertisedAddress,
}

pub(crate) struct ServiceFleet {
    world: Simulation,
    hosts: Vec<WebHost>,
    /// The running agents that have clients.
    clients: BTreeMap<HostIndex, Client>,
    /// The number of hosts, from the first, whose agents have clients.
    answering_hosts: usize,
    oracle: Oracle,
    mutant: Option<ViewMutant>,
}

impl ServiceFleet {
    /// Starts hosts with random kinds of checks. Every fourth seed has a service mesh.
    pub(crate) fn start(size: usize, seed: u64, mutant: Option<ViewMutant>) -> Self {
        let mut world = Simulation::new(seed);
        world.history.is_paused = true;

        let seeds: Vec<_> = (0..size.min(3)).map(Simulation::addr_of).collect();
        let mut hosts = Vec::new();
        for _ in 0..size {
            let index = world.add_host("chronik", seeds.clone());
            let check = Check::MIX[world.rng.random_range(0..Check::MIX.len())];
            let mut host = WebHost::new(index, check, world.now);
            host.has_mesh_proxy = seed % 4 == 3;
            host.is_gossip_proxied = seed % 8 == 7;
            hosts.push(host);
        }

        Self::launch(world, hosts, mutant)
    }

    fn launch(world: Simulation, hosts: Vec<WebHost>, mutant: Option<ViewMutant>) -> Self {
        let size = hosts.len();
        let mut fleet = Self {
            world,
            hosts,
            clients: BTreeMap::new(),
            answering_hosts: MAX_CLIENTS,
            oracle: Oracle::default(),
            mutant,
        };
        for host in 0..size {
            fleet.start_agent(host);
            fleet.world.run_for(TICK);
        }
        fleet
    }

    pub(crate) fn size(&self) -> usize {
        self.hosts.len()
    }

    pub(crate) fn rng(&mut self) -> &mut StdRng {
        &mut self.world.rng
    }

    /// Advances the time, and checks every client's answers at each step.
    pub(crate) fn run(&mut self, time: Duration) -> Result<(), Violation> {
        let end = self.world.now + time;
        while self.world.now < end {
            self.tick();
            self.oracle
                .check_answers(&self.world, &self.hosts, &self.clients)?;
        }
        Ok(())
    }

    fn tick(&mut self) {
        self.world.run_for(TICK);
        for host in &mut self.hosts {
            host.run_own_check(&mut self.world);
        }
        for client in self.clients.values_mut() {
            client.step(&mut self.world, &self.hosts);
        }
    }

    /// Checks what the handlers have built from their events. The fleet must be at rest.
    pub(crate) fn check_handlers(&self) -> Result<(), Violation> {
        for client in self.clients.values() {
            oracle::check_roster(client, &self.world, &self.hosts)?;
        }
        self.check_lists()
    }

    /// Checks only the handlers of `servers-changed`.
    pub(crate) fn check_lists(&self) -> Result<(), Violation> {
        self.clients.values().try_for_each(oracle::check_last_list)
    }

    /// Returns true if the gossip of a client lists more members as live than there are agents.
    pub(crate) fn has_undecided_failure(&self) -> bool {
        let running = (0..self.size())
            .filter(|host| self.world.is_running(*host))
            .count();
        self.clients
            .keys()
            .any(|host| self.world.gossip(*host).membership().active().count() > running)
    }

    /// Returns the average since each agent's start. All must be running.
    pub(crate) fn tcp_requests_per_agent(&self) -> u64 {
        let requests =
            (0..self.size()).map(|host| self.world.gossip(host).counters().exchanges_out);
        requests.sum::<u64>() / self.size() as u64
    }

    /// Returns the most runs that any handler of `servers-changed` has had since the last call.
    pub(crate) fn take_list_runs(&mut self) -> usize {
        let clients = self.clients.values_mut();
        let runs = clients.map(|client| std::mem::take(&mut client.list_runs));
        runs.max().unwrap_or_default()
    }

    pub(crate) fn start_agent(&mut self, host: HostIndex) {
        // The process of a graceful stop may still be announcing it.
        self.world.crash(host);

        self.hosts[host].is_leaving = false;
        self.hosts[host].is_draining = false;
        self.hosts[host].check_once(self.world.now);
        self.world.hosts[host].metadata = Some(self.hosts[host].metadata());
        self.world.start(host);
        if self.world.machine_mut(host).is_some() {
            self.hosts[host].announce_metadata(&mut self.world);
        }

        if host < self.answering_hosts {
            let client = Client::new(host, &self.world, self.mutant);
            self.clients.insert(host, client);
        }
    }

    /// Drains a host until its agent starts again.
    pub(crate) fn drain(&mut self, host: HostIndex) {
        self.hosts[host].is_draining = true;
        self.hosts[host].announce_metadata(&mut self.world);
    }

    pub(crate) fn stop_agent(&mut self, host: HostIndex) {
        self.close_client(host);
        self.hosts[host].is_leaving = true;
        self.world.leave(host);
    }

    pub(crate) fn kill_agent(&mut self, host: HostIndex) {
        self.close_client(host);
        self.world.crash(host);
    }

    pub(crate) fn delete_state(&mut self, host: HostIndex) {
        self.world.crash(host);
        self.world.wipe(host);
        self.oracle.forget_client(host);
    }

    pub(crate) fn pause_agent(&mut self, host: HostIndex) {
        self.world.pause(host);
    }

    pub(crate) fn resume_agent(&mut self, host: HostIndex) {
        self.world.resume(host);
    }

    pub(crate) fn set_service(&mut self, host: HostIndex, service: Service) {
        self.hosts[host].service = service;
    }

    pub(crate) fn power_off(&mut self, hosts: &[HostIndex]) {
        for host in hosts {
            self.kill_agent(*host);
            self.hosts[*host].service = Service::PoweredOff;
        }
        self.rewire();
    }

    /// Powers hosts on with this service. Their agents do not start by themselves.
    pub(crate) fn power_on(&mut self, hosts: &[HostIndex], service: Service) {
        for host in hosts {
            self.hosts[*host].service = service;
        }
        self.rewire();
    }

    /// Cuts exactly these hosts off from the others, but not from each other.
    pub(crate) fn isolate(&mut self, hosts: &[HostIndex]) {
        for host in &mut self.hosts {
            host.is_isolated = hosts.contains(&host.index);
        }
        self.rewire();
    }

    /// Drops the gossip of exactly these hosts, whose services stay reachable.
    pub(crate) fn block_gossip(&mut self, hosts: &[HostIndex]) {
        for host in &mut self.hosts {
            host.is_gossip_blocked = hosts.contains(&host.index);
        }
        self.rewire();
    }

    /// Drops the datagrams to and from exactly these hosts.
    pub(crate) fn block_udp(&mut self, hosts: &[HostIndex]) {
        for host in &mut self.hosts {
            host.is_udp_blocked = hosts.contains(&host.index);
        }
        self.rewire();
    }

    /// Makes a host's next agent advertise an address that leads to another web server, or its own again.
    pub(crate) fn misaddress(&mut self, host: HostIndex, is_misaddressed: bool) {
        self.world.crash(host);
        self.hosts[host].is_misaddressed = is_misaddressed;

        let mut addr = Simulation::addr_of(host);
        if is_misaddressed {
            addr.set_ip(BRIDGE_IP.into());
            self.world.network.bridged.insert(addr);
        }
        self.world.move_to_address(host, addr);
    }

    fn close_client(&mut self, host: HostIndex) {
        if self.clients.remove(&host).is_some() {
            self.world.save_peers(host);
        }
    }

    fn rewire(&mut self) {
        self.world.heal();
        for from in &self.hosts {
            for to in &self.hosts {
                if !from.gossips_with(to) {
                    self.world.cut_one_way(from.index, to.index);
                }
                if from.is_udp_blocked || to.is_udp_blocked {
                    self.world.network.udp_cuts.insert((from.index, to.index));
                }
            }
        }
    }
}
