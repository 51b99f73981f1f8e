//! Simulates how a host finds its peers: a provider that is polled on the shipped schedule, the peer cache, load
//! balancers, and addresses that pass from one host to another.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use chronik_core::{
    discovery::{self, Gap, LaunchedInstance, Listing, PollResult, ProviderSeeds, ProviderTraits},
    gossip::ExchangeId,
    membership::standing,
    node::NodeId,
    poll_schedule::{Poll, PollIntervals, PollOutcome, PollSchedule, PollView},
    quorum::Quorum,
};
use rand::RngExt as _;

use super::{HostIndex, SimHost, Simulation, process::SimProcess};

const SPEC: &str = "provider=aws tag_key=chronik tag_value=server";
/// The cadence of `provider=aws`.
const INTERVALS: PollIntervals = PollIntervals {
    floor: Duration::from_secs(15),
    settled: Duration::from_secs(300),
    is_rationed: true,
};
const TRAITS: ProviderTraits = ProviderTraits {
    is_fixed: false,
    finds_all_hosts: true,
    is_inventory: true,
    is_rationed: true,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PollMutant {
    /// An agent on standby does not notice that those who poll for it are gone.
    NoTakeover,
    /// An agent does not announce that its provider fails.
    HidesFailures,
    /// A name that cannot be looked up counts as absent.
    PartialIsComplete,
    /// The instances' launch times are not read.
    IgnoresAge,
    /// A server that is not listed keeps to the usual intervals.
    NoHurry,
    /// A voter leaves the polling to others although it misses another voter.
    VoterOnStandby,
    /// A member may act although no provider lists it.
    TrustsEveryone,
    /// A restart ends the trust in the members that are down.
    StoresOnlyLiveMembers,
}

/// A host's provider and peer cache. A host without a provider has fixed seeds that never become outdated.
#[derive(Default)]
pub(super) struct SimDiscovery {
    /// What the provider would return now.
    listed: Option<Vec<SocketAddr>>,
    /// The provider's spec, if it is not [`SPEC`].
    spec: Option<&'static str>,
    is_down: bool,
    /// The addresses whose names cannot be looked up.
    unresolved: Vec<SocketAddr>,
    /// The addresses of each host that the provider lists more than once.
    same_host: Vec<BTreeSet<SocketAddr>>,
    /// How long before the simulation this host was launched.
    age: Duration,
    /// True if the cloud lists this host as stopped.
    is_stopped: bool,
    /// `None` until the process has polled.
    schedule: Option<PollSchedule>,
    pub(super) seeds: Option<ProviderSeeds>,
    pub(super) cached: BTreeMap<SocketAddr, NodeId>,
    pub(super) trusted: Vec<NodeId>,
}

impl SimDiscovery {
    pub(super) fn restart(&mut self) {
        self.schedule = None;
        self.seeds = None;
    }

    fn is_due(&self, now: Instant) -> bool {
        self.schedule
            .as_ref()
            .and_then(PollSchedule::next_poll)
            .is_none_or(|at| at <= now)
    }
}

/// A TCP load balancer that gives each new connection to the next backend.
#[derive(Default)]
pub(super) struct SimBalancer {
    backends: Vec<HostIndex>,
    /// The backend of each connection, by the caller's host, process and exchange.
    connections: BTreeMap<(HostIndex, u32, ExchangeId), HostIndex>,
}

impl Simulation {
    /// Sets what the providers of `hosts` return at their next poll.
    pub(crate) fn list_in_provider(&mut self, hosts: &[HostIndex], addrs: Vec<SocketAddr>) {
        for host in hosts {
            self.hosts[*host].seeds.clear();
            self.hosts[*host].discovery.listed = Some(addrs.clone());
        }
    }

    /// Gives a host that has not polled yet another spec than the others have.
    pub(crate) fn set_provider_spec(&mut self, host: HostIndex, spec: &'static str) {
        self.hosts[host].discovery.spec = Some(spec);
    }

    /// Makes the providers of `readers` say that `addrs` are those of one host.
    pub(crate) fn list_as_one_host(&mut self, readers: &[HostIndex], addrs: [SocketAddr; 2]) {
        for reader in readers {
            self.hosts[*reader].discovery.same_host.push(addrs.into());
        }
    }

    pub(crate) fn set_provider_down(&mut self, host: HostIndex, is_down: bool) {
        self.hosts[host].discovery.is_down = is_down;
    }

    /// Sets the hosts whose names the providers of `readers` fail to look up.
    pub(crate) fn fail_lookups(&mut self, readers: &[HostIndex], hosts: &[HostIndex]) {
        let addrs: Vec<_> = hosts.iter().map(|host| self.current_addr(*host)).collect();
        for reader in readers {
            self.hosts[*reader].discovery.unresolved.clone_from(&addrs);
        }
    }

    pub(crate) fn set_instance_age(&mut self, hosts: &[HostIndex], age: Duration) {
        for host in hosts {
            self.hosts[*host].discovery.age = age;
        }
    }

    pub(crate) fn list_as_stopped(&mut self, hosts: &[HostIndex]) {
        for host in hosts {
            self.hosts[*host].discovery.is_stopped = true;
        }
    }

    /// Writes the peer cache, which the host's next start reads.
    pub(crate) fn save_peers(&mut self, host: HostIndex) {
        let me = self.id(host);
        let mut membership = self.gossip(host).membership();
        let mut trusted = Vec::new();
        if let Some(machine) = self.machine_mut(host) {
            membership = machine.membership().clone();
            trusted = machine.trusted_ids();
        }

        let others = membership
            .active()
            .filter(|member| member.id != me && standing::is_trusted(member));
        let discovery = &mut self.hosts[host].discovery;
        let peers = BTreeMap::from_iter(others.map(|member| (member.addr, member.id)));
        // Like the real agent, one that is alone keeps its previous peers.
        if !peers.is_empty() {
            discovery.cached = peers;
        }
        discovery.trusted = trusted;
        if self.poll_mutant == Some(PollMutant::StoresOnlyLiveMembers) {
            discovery.trusted = discovery.cached.values().copied().collect();
        }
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

    /// Puts a load balancer at `addr`, or changes its backends.
    pub(crate) fn add_balancer(&mut self, addr: SocketAddr, backends: &[HostIndex]) {
        self.balancers.entry(addr).or_default().backends = backends.to_vec();
    }

    /// Returns the host that a request reaches. The requests of one exchange share a connection.
    pub(super) fn route_stream(
        &mut self,
        from: HostIndex,
        exchange: ExchangeId,
        to: SocketAddr,
    ) -> Option<HostIndex> {
        if self.network.bridged.contains(&to) {
            return None;
        }
        let Some(balancer) = self.balancers.get_mut(&to) else {
            return self.by_addr.get(&to).copied();
        };

        let next = balancer.backends[balancer.connections.len() % balancer.backends.len()];
        Some(
            *balancer
                .connections
                .entry((from, self.hosts[from].boot, exchange))
                .or_insert(next),
        )
    }

    /// Polls the host's provider if that is due, and shows the schedule the current members.
    pub(super) fn poll_provider(&mut self, host: HostIndex) {
        if self.hosts[host].discovery.listed.is_none() || self.hosts[host].process.is_none() {
            return;
        }
        if self.hosts[host].discovery.is_due(self.now) {
            self.call_provider(host);
        }

        let now = self.now;
        let SimHost {
            discovery, process, ..
        } = &mut self.hosts[host];
        let (schedule, process) = (
            discovery.schedule.as_mut().unwrap(),
            process.as_mut().unwrap(),
        );
        let is_far = schedule
            .next_poll()
            .is_some_and(|at| at > now + Duration::from_secs(60));
        if is_far && self.poll_mutant == Some(PollMutant::NoTakeover) {
            return;
        }

        let me = process.gossip().me().id;
        let seeds = &Vec::from_iter(discovery.seeds.iter().flat_map(ProviderSeeds::addrs));
        let is_requested = match process {
            SimProcess::Machine(machine) => {
                let cluster = machine.bootstrap_status().cluster.as_ref();
                let is_voter = cluster.is_some_and(|cluster| cluster.has_voter(me))
                    && self.poll_mutant != Some(PollMutant::VoterOnStandby);
                let (membership, quorum) = (machine.membership(), machine.quorum());
                schedule.handle_view(
                    &PollView {
                        me,
                        membership,
                        quorum,
                        has_cluster: cluster.is_some(),
                        is_voter,
                        seeds,
                    },
                    now,
                );
                machine.take_poll_request()
            }
            SimProcess::Gossip(gossip) => {
                let membership = &gossip.membership();
                let quorum = &Quorum::forming(membership, None);
                schedule.handle_view(
                    &PollView {
                        me,
                        membership,
                        quorum,
                        has_cluster: false,
                        is_voter: false,
                        seeds,
                    },
                    now,
                );
                gossip.take_poll_request()
            }
            SimProcess::PlainFoca(_) => false,
        };
        if is_requested {
            schedule.handle_request(now);
        }
    }

    fn call_provider(&mut self, host: HostIndex) {
        let result = self.poll_result(host);
        let own_addr = self.current_addr(host);
        let now = self.now;
        let SimHost {
            discovery, process, ..
        } = &mut self.hosts[host];
        let process = process.as_mut().unwrap();
        self.provider_calls += 1;

        let spec = discovery.spec.unwrap_or(SPEC);
        let seeds = discovery
            .seeds
            .get_or_insert_with(|| ProviderSeeds::new("aws", spec.to_owned(), TRAITS));
        let hides_result = discovery.is_down && self.poll_mutant == Some(PollMutant::HidesFailures);
        if !hides_result {
            // The result is later than an answer in the same instant.
            seeds.handle_poll(result, now + Duration::from_nanos(1));
        }
        let is_listed = seeds.addrs().any(|addr| addr == own_addr);

        let outcome = if discovery.is_down {
            PollOutcome::Failed
        } else {
            PollOutcome::Listed { valid_for: None }
        };
        let schedule = discovery
            .schedule
            .get_or_insert_with(|| PollSchedule::new(spec, self.rng.random()));
        schedule.handle_poll(Poll {
            intervals: INTERVALS,
            outcome,
            is_unlisted: !is_listed && self.poll_mutant != Some(PollMutant::NoHurry),
            began: now,
            ended: now,
        });

        let providers = [Arc::new(seeds.clone())];
        if let Some(machine) = process.machine_mut() {
            machine.set_providers(&providers, now);
        } else if let Some(gossip) = process.gossip_mut() {
            gossip.set_seed_listings(discovery::listings(&providers), now);
            gossip.set_seeds(seeds.addrs(), now);
        }
    }

    /// Returns what the host's provider answers now.
    fn poll_result(&self, host: HostIndex) -> PollResult {
        let discovery = &self.hosts[host].discovery;
        if discovery.is_down {
            return PollResult::Failed;
        }

        let launched = |host: HostIndex| SystemTime::UNIX_EPOCH - self.hosts[host].discovery.age;
        let mut listing = Listing {
            addrs: discovery.listed.clone().unwrap(),
            same_host: discovery.same_host.clone(),
            own_launch: Some(launched(host)),
            ..Listing::default()
        };
        listing
            .addrs
            .retain(|addr| !discovery.unresolved.contains(addr));
        for addr in &listing.addrs {
            if let Some(other) = self.by_addr.get(addr)
                && self.poll_mutant != Some(PollMutant::IgnoresAge)
            {
                let instance = LaunchedInstance {
                    id: format!("i-{other}"),
                    launched: launched(*other),
                };
                if self.hosts[*other].discovery.is_stopped {
                    listing.stopped.insert(*addr, instance);
                } else {
                    listing.running.insert(*addr, instance);
                }
            }
        }
        listing.addrs.retain(|addr| {
            let other = self.by_addr.get(addr);
            other.is_none_or(|other| !self.hosts[*other].discovery.is_stopped)
        });

        if discovery.unresolved.is_empty()
            || self.poll_mutant == Some(PollMutant::PartialIsComplete)
        {
            PollResult::Complete(listing)
        } else {
            PollResult::Partial(listing, Gap::Unresolved)
        }
    }
}
