//! Simulates the network and clock around the production core: latency, loss, partitions, crashes, restarts and pauses.
//! A host runs either gossip alone, or the full state machine with bootstrap, a disk and a server. A random seed always
//! produces the same run, byte for byte.

mod blocked_member;
mod cpu_limit;
pub(crate) mod deployment;
pub(crate) mod discovery;
mod event_queue;
pub(crate) mod history;
pub(crate) mod host_costs;
mod hosts;
pub(crate) mod invariants;
pub(crate) mod member_views;
mod neighbour;
pub(crate) mod network;
pub(crate) mod plain_foca;
mod process;
pub(crate) mod record_cache;
mod replay_attacker;
pub(crate) mod servers;
pub(crate) mod services;
pub(crate) mod traffic_log;

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    time::{Duration, Instant},
};

use chronik_core::{
    bootstrap::NodeRecord,
    gossip::{DialError, Event, Gossip, Peer, Timing, Transmit},
    membership::Metadata,
    node::ClusterName,
    seats::{Participation, SuccessionRecord},
    wire::Keyring,
};
use rand::{SeedableRng as _, rngs::StdRng};

use self::{
    blocked_member::BlockedIo,
    cpu_limit::CpuLimit,
    discovery::{PollMutant, SimBalancer, SimDiscovery},
    event_queue::SimEventQueue,
    history::MembershipHistory,
    host_costs::CostMeter,
    invariants::InvariantChecker,
    network::{SimEvent, SimNetwork},
    process::SimProcess,
    replay_attacker::SimTraffic,
    servers::{SimBootstrapSettings, SimDiskFaults, SimServer},
    traffic_log::{SentPacketKind, TrafficHash},
};
use crate::support::wait;

/// Number of datagrams that a paused process's socket buffers: 212 KB of minimum-size datagrams.
const SOCKET_BUFFER: usize = 280;

/// The index of a host in the simulation.
pub(crate) type HostIndex = usize;

/// One host: its disk, which survives a crash, and the process if it runs.
struct SimHost {
    name: String,
    addr: SocketAddr,
    cluster: ClusterName,
    seeds: Vec<SocketAddr>,
    discovery: SimDiscovery,
    disk: Option<NodeRecord>,
    /// The host's part in the succession of voters, if it has one, and its stored record.
    succession: Option<(Participation, Option<SuccessionRecord>)>,
    /// Bootstrap settings; `None` if the host runs only gossip.
    bootstrap_settings: Option<SimBootstrapSettings>,
    /// The local server, if it sends heartbeats.
    server: Option<SimServer>,
    /// Offset of the host's wall clock from the simulation's.
    skew_ms: i64,
    lacks_sweeps: bool,
    /// What the next process announces, in place of the usual metadata.
    metadata: Option<Metadata>,
    process: Option<SimProcess>,
    /// Number of the current process, counted over restarts.
    boot: u32,
    /// Input that waits in the sockets while the process is paused.
    paused: Option<Vec<SimEvent>>,
    /// Input and output that wait while only the timers of the process run.
    blocked: Option<BlockedIo>,
    /// Version of the member list that was last recorded in the history.
    seen_index: u64,
    /// Version of the bootstrap and quorum state that the invariant checker last examined.
    decided_index: u64,
    /// Time of the host's next wake-up. Later wake-ups still in the queue are ignored.
    next_wake: Option<Instant>,
    /// The member to which the agent keeps a connection.
    neighbour: Option<Peer>,
    /// Time of the host's last activity.
    awake_at: Option<Instant>,
    /// Set once the host has sent something that it has not persisted; it then crashes at the end of the turn. Only
    /// used for that injected bug.
    crash_after_turn: bool,
    meter: CostMeter,
    cpu_limit: Option<CpuLimit>,
}

/// A simulated network with its hosts and one clock.
pub(crate) struct Simulation {
    pub(crate) now: Instant,
    start: Instant,
    /// Wall clock at `start`, in milliseconds since 1970.
    pub(crate) unix_ms: u64,
    pub(crate) timing: Timing,
    /// Gossip keys for processes started from now on.
    pub(crate) keyring: Option<Keyring>,
    /// If set, processes that start from now on are the SWIM engine alone.
    pub(crate) plain_foca_config: Option<foca::Config>,
    /// If set, processes that start from now on do not share verified records, so that their CPU time is realistic.
    pub(crate) verifies_every_record: bool,
    pub(crate) network: SimNetwork,
    /// Disk fault settings.
    pub(crate) disk: SimDiskFaults,
    hosts: Vec<SimHost>,
    by_addr: BTreeMap<SocketAddr, HostIndex>,
    balancers: BTreeMap<SocketAddr, SimBalancer>,
    /// An injected bug in the polling of providers.
    pub(crate) poll_mutant: Option<PollMutant>,
    /// An injected bug: processes that start from now on do not slow down when they lack CPU time.
    pub(crate) ignores_starvation: bool,
    /// An injected bug: processes that start from now on exchange members with any cluster.
    pub(crate) ignores_lineage: bool,
    /// Number of polls that all hosts have made.
    pub(crate) provider_calls: u64,
    queue: SimEventQueue,
    pub(crate) rng: StdRng,
    /// True if the hosts that are added from now on lack sweeps and the digests in pings, as a mutant.
    pub(crate) adds_hosts_without_sweeps: bool,
    /// History of the membership changes that the hosts have published.
    pub(crate) history: MembershipHistory,
    /// Everything sent, in order, as a running hash.
    pub(crate) traffic_hash: TrafficHash,
    /// Counts of what was sent.
    pub(crate) traffic: SimTraffic,
    /// Checker for the safety invariants.
    pub(crate) invariants: InvariantChecker,
}

impl Simulation {
    pub(crate) fn new(seed: u64) -> Self {
        let start = wait::now();
        Self {
            now: start,
            start,
            unix_ms: 1_700_000_000_000,
            timing: Timing::LAN,
            keyring: None,
            plain_foca_config: None,
            verifies_every_record: false,
            network: SimNetwork::default(),
            disk: SimDiskFaults::default(),
            hosts: Vec::new(),
            adds_hosts_without_sweeps: false,
            by_addr: BTreeMap::new(),
            balancers: BTreeMap::new(),
            poll_mutant: None,
            ignores_starvation: false,
            ignores_lineage: false,
            provider_calls: 0,
            queue: SimEventQueue::default(),
            rng: StdRng::seed_from_u64(seed),
            history: MembershipHistory::default(),
            traffic_hash: TrafficHash::default(),
            traffic: SimTraffic::default(),
            invariants: InvariantChecker::default(),
        }
    }

    /// Adds `count` hosts of one cluster that all know the first as their seed; none runs yet.
    pub(crate) fn add_hosts(&mut self, count: usize, cluster: &str) -> Vec<HostIndex> {
        let first = self.hosts.len();
        let seed = Self::addr_of(first);
        (0..count)
            .map(|_| self.add_host(cluster, vec![seed]))
            .collect()
    }

    /// Adds a host that knows `seeds`; it does not run yet.
    pub(crate) fn add_host(&mut self, cluster: &str, seeds: Vec<SocketAddr>) -> HostIndex {
        let node = self.hosts.len();
        let addr = Self::addr_of(node);
        self.by_addr.insert(addr, node);
        self.hosts.push(SimHost {
            name: format!("n{node}"),
            addr,
            cluster: cluster.parse().unwrap(),
            seeds,
            discovery: SimDiscovery::default(),
            disk: None,
            succession: None,
            bootstrap_settings: None,
            server: None,
            skew_ms: 0,
            lacks_sweeps: self.adds_hosts_without_sweeps,
            metadata: None,
            process: None,
            boot: 0,
            paused: None,
            blocked: None,
            seen_index: 0,
            decided_index: 0,
            next_wake: None,
            neighbour: None,
            awake_at: None,
            crash_after_turn: false,
            meter: CostMeter::default(),
            cpu_limit: None,
        });
        node
    }

    /// Adds an address that reaches a host, but that the host does not know as its own.
    pub(crate) fn add_alias(&mut self, node: HostIndex, addr: SocketAddr) {
        self.by_addr.insert(addr, node);
    }

    pub(crate) fn addr_of(node: HostIndex) -> SocketAddr {
        let [.., high, low] = u32::try_from(node).unwrap().to_be_bytes();
        ([10, 0, high, low], 7946).into()
    }

    pub(crate) fn leave(&mut self, node: HostIndex) {
        let now = self.now;
        self.hosts[node].process.as_mut().unwrap().leave(now);
        self.drain(node);
    }

    /// Calls `input` with the gossip of a running node, and sends what follows from it.
    pub(crate) fn drive_gossip<R>(
        &mut self,
        node: HostIndex,
        input: impl FnOnce(&mut Gossip, Instant) -> R,
    ) -> R {
        let now = self.now;
        let gossip = self.hosts[node]
            .process
            .as_mut()
            .and_then(SimProcess::gossip_mut)
            .unwrap();
        let result = input(gossip, now);
        self.drain(node);
        result
    }

    /// Runs until `done`, and returns how long that took; `None` if `limit` expires first.
    pub(crate) fn run_until(
        &mut self,
        limit: Duration,
        done: impl Fn(&Self) -> bool,
    ) -> Option<Duration> {
        let (begin, end) = (self.now, self.now + limit);
        while !done(self) {
            // Checked at most once a millisecond, and only after a change: some conditions take long to check.
            let (version, checked) = (self.history.version, self.now);
            while self.history.version == version || self.now < checked + Duration::from_millis(1) {
                if self.queue.next_at().is_none_or(|at| at > end) {
                    self.now = end;
                    return None;
                }
                self.step();
            }
        }
        Some(self.now.duration_since(begin))
    }

    pub(crate) fn run_for(&mut self, time: Duration) {
        self.run_until_time(self.now + time);
    }

    fn run_until_time(&mut self, end: Instant) {
        while self.queue.next_at().is_some_and(|at| at <= end) {
            self.step();
        }
        self.now = end;
    }

    fn step(&mut self) {
        let Some((at, sim_event)) = self.queue.pop() else {
            return;
        };
        self.now = self.now.max(at);
        let node = sim_event.node();
        if let Some(later) = self.throttled_until(node) {
            return self.push(later, sim_event);
        }
        let Some(sim_event) = self.hold_back(node, sim_event) else {
            return;
        };
        match &mut self.hosts[node].paused {
            Some(_) if matches!(sim_event, SimEvent::Wake(_)) => self.hosts[node].next_wake = None,
            Some(_) if matches!(sim_event, SimEvent::Heartbeat(..)) => {
                self.retry_heartbeat(sim_event)
            }
            // Only datagrams may be dropped, because every dial must end.
            Some(waiting)
                if waiting.len() >= SOCKET_BUFFER
                    && matches!(sim_event, SimEvent::Datagram { .. }) => {}
            Some(waiting) => waiting.push(sim_event),
            None => self.deliver(node, sim_event),
        }
    }

    fn deliver(&mut self, node: HostIndex, sim_event: SimEvent) {
        let now = self.now;
        let boot = self.hosts[node].boot;
        let verified_before = record_cache::reads();
        let process = self.hosts[node].process.as_mut();
        match sim_event {
            SimEvent::Datagram { from, payload, .. } => {
                if let Some(process) = process {
                    process.handle_datagram(from, &payload, now);
                }
            }
            SimEvent::Request {
                from,
                boot,
                exchange,
                frame,
                ..
            } => {
                let from_addr = self.source_addr(from);
                let answer = match self.hosts[node].process.as_mut() {
                    None => Err(DialError::Refused),
                    Some(gossip) => {
                        let answer = gossip.handle_request(from_addr, &frame, now);
                        let sent = if answer.is_some() {
                            SentPacketKind::Reply
                        } else {
                            SentPacketKind::Close
                        };
                        self.hash_packet(
                            sent,
                            node,
                            from_addr,
                            answer.as_deref().unwrap_or_default(),
                        );
                        answer
                            .ok_or_else(|| DialError::Failed("closed without an answer".to_owned()))
                    }
                };
                let answer = answer.map(|answer| self.forge_coordinate(node, answer));
                let sim_event = SimEvent::Reply {
                    to: from,
                    boot,
                    exchange,
                    answer,
                };
                self.send_stream(node, from, sim_event);
            }
            SimEvent::Reply {
                boot: asked,
                exchange,
                answer,
                ..
            } => {
                if let Some(process) = process
                    && asked == boot
                {
                    process.handle_reply(exchange, answer.as_deref().map_err(Clone::clone), now);
                    self.hosts[node].meter.answered = answer.is_ok().then_some(exchange);
                }
            }
            SimEvent::NeighbourClosed(_, neighbour) => self.close_connection(node, neighbour),
            SimEvent::Wake(_) => return self.wake(node),
            SimEvent::Heartbeat(_, scheduled_boot) => {
                return self.send_heartbeat(node, scheduled_boot);
            }
        }

        let verified = record_cache::reads() - verified_before;
        self.hosts[node].meter.costs.work += 1 + verified;
        self.drain(node);
    }

    fn wake(&mut self, node: HostIndex) {
        let now = self.now;
        let host = &mut self.hosts[node];
        if host.next_wake.is_some_and(|alarm| alarm <= now) {
            host.next_wake = None;
        }
        let Some(process) = host.process.as_mut() else {
            return;
        };
        if process.is_due(now) {
            process.handle_timeout(now);
            self.drain(node);
            let due = self
                .machine_mut(node)
                .and_then(|machine| machine.poll_timeout());
            // Only gossip may ask for another turn at once.
            assert!(
                due.is_none_or(|due| due > now) || due == self.gossip(node).poll_timeout(),
                "an expired timeout was not handled"
            );
            return;
        }
        // The timer that caused this wake-up has been postponed.
        let due = process.poll_timeout(now);
        self.schedule_wake(node, due);
    }

    fn schedule_wake(&mut self, node: HostIndex, due: Option<Instant>) {
        let Some(due) = due else { return };
        let alarm = &mut self.hosts[node].next_wake;
        if alarm.is_none_or(|alarm| due < alarm) {
            *alarm = Some(due);
            self.push(due, SimEvent::Wake(node));
        }
    }

    /// Ends a node's turn: persists its state, sends its output, and records what it publishes.
    fn drain(&mut self, node: HostIndex) {
        if !self.save(node) {
            return self.crash(node);
        }
        self.poll_provider(node);
        let now = self.now;
        let host = &mut self.hosts[node];
        self.traffic.wakes += u64::from(host.awake_at.replace(now) != Some(now));
        let Some(gossip) = host.process.as_mut() else {
            return;
        };
        let (mut transmits, mut dials, mut left) = (Vec::new(), Vec::new(), false);
        while let Some(event) = gossip.poll_event() {
            match &event {
                Event::SaveEpoch(epoch) => host.disk.as_mut().unwrap().epoch = *epoch,
                Event::Left => left = true,
                Event::ChangeKeys(change) => gossip.change_keys(change),
                Event::BootstrapMessage(..)
                | Event::JoinEnded(..)
                | Event::RecordAccepted(_)
                | Event::KeysAnswered(..)
                | Event::DuplicateId { .. }
                | Event::ForeignLife(_)
                | Event::DuplicateGone => {}
            }
            self.history.add_event(node, event);
        }
        while let Some(transmit) = gossip.poll_transmit() {
            transmits.push(transmit);
        }
        while let Some(dial) = gossip.poll_dial() {
            dials.push(dial);
        }
        let due = gossip.poll_timeout(now);
        self.record_changes(node);
        self.check_decision(node);
        if let Some(blocked) = &mut self.hosts[node].blocked {
            blocked.hold(transmits.drain(..), dials.drain(..));
        }
        for Transmit { to, payload } in transmits {
            self.send_datagram(node, to, payload);
        }
        for dial in dials {
            self.open_stream(node, dial);
        }
        self.follow_neighbour(node);
        self.schedule_wake(node, due);
        let host = &mut self.hosts[node];
        if left | std::mem::take(&mut host.crash_after_turn) {
            self.crash(node);
        }
    }

    fn push(&mut self, at: Instant, sim_event: SimEvent) {
        self.queue.push(at.max(self.now), sim_event);
    }
}
