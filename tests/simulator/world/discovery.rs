//! Simulates how a host finds its peers: a provider that is polled on the shipped schedule, the peer cache, load
//! balancers, and addresses that pass from one host to another.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    time::{Duration, Instant},
};

use chronik_core::{
    gossip::{ExchangeId, SeedListings},
    membership::ReservedTag,
    node::NodeId,
    poll_schedule::{self, Poll, PollIntervals, PollOutcome, PollSchedule, PollView},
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

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PollMutant {
    /// An agent on standby does not notice that those who poll for it are gone.
    NoTakeover,
    /// An agent does not announce that its provider fails.
    HidesFailures,
}

/// A host's provider and peer cache. A host without a provider has fixed seeds that never become outdated.
#[derive(Default)]
pub(super) struct SimDiscovery {
    /// What the provider would return now.
    listed: Option<Vec<SocketAddr>>,
    is_down: bool,
    /// `None` until the process has polled.
    schedule: Option<PollSchedule>,
    /// The result of the last successful poll.
    seeds: Vec<SocketAddr>,
    pub(super) cached: BTreeMap<SocketAddr, NodeId>,
}

impl SimDiscovery {
    pub(super) fn restart(&mut self) {
        self.schedule = None;
        self.seeds.clear();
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

        let (me, seeds) = (process.gossip().me().id, &discovery.seeds);
        let is_requested = match process {
            SimProcess::Machine(machine) => {
                let has_cluster = machine.founding().cluster.is_some();
                let (membership, quorum) = (machine.membership(), machine.quorum());
                schedule.handle_view(
                    &PollView {
                        me,
                        membership,
                        quorum,
                        has_cluster,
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
        let now = self.now;
        let SimHost {
            discovery, process, ..
        } = &mut self.hosts[host];
        let process = process.as_mut().unwrap();
        self.provider_calls += 1;

        let outcome = if discovery.is_down {
            PollOutcome::Failed
        } else {
            PollOutcome::Listed { valid_for: None }
        };
        let schedule = discovery
            .schedule
            .get_or_insert_with(|| PollSchedule::new(SPEC, self.rng.random()));
        schedule.handle_poll(Poll {
            intervals: INTERVALS,
            outcome,
            began: now,
            ended: now,
        });

        if let Some(machine) = process.machine_mut() {
            let is_failing =
                discovery.is_down && self.poll_mutant != Some(PollMutant::HidesFailures);
            let announcement = poll_schedule::announcement([(SPEC, is_failing)].into_iter());
            machine.set_tag(ReservedTag::Seeds, announcement.as_deref(), now);
        }
        if discovery.is_down {
            return;
        }

        discovery.seeds = discovery.listed.clone().unwrap();
        let seeds = discovery.seeds.iter().copied();
        // The result is later than an answer in the same instant.
        let listed_at = seeds
            .clone()
            .map(|addr| (addr, now + Duration::from_nanos(1)))
            .collect();
        let listings = SeedListings {
            listed_at,
            finds_all_hosts: true,
        };
        if let Some(machine) = process.machine_mut() {
            machine.set_seed_listings(listings, now);
            machine.set_seeds(seeds, now);
        } else if let Some(gossip) = process.gossip_mut() {
            gossip.set_seed_listings(listings, now);
            gossip.set_seeds(seeds, now);
        }
    }
}
