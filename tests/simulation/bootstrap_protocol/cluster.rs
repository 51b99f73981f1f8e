//! Simulates a cluster of bootstrap state machines with one clock, one random seed, and network and crash faults.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use chronik_agent::{
    bootstrap::{
        Attestation, BallotTiming, Bootstrap, BootstrapPolicy, BootstrapRecord, ClusterId, Config, Contact,
        Decision, DirectiveScope, Electorate, Founder, FounderExpectation, Message, Outgoing, PeerView,
        PeerViewEntry, SeedGate, ServerJoinMethod,
    },
    node::{NodeId, Role},
    signing::NodeKey,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use zeroize::Zeroizing;

use crate::support::wait;

/// Interval at which each state machine receives the gossip view.
const GOSSIP_INTERVAL: Duration = Duration::from_millis(200);
/// Time without contact after which gossip considers a node failed.
const DETECTION_TIME: Duration = Duration::from_secs(2);

/// A simulated server: its state machine, if running, and its disk.
pub(crate) struct SimulatedFounder {
    pub(crate) machine: Option<Bootstrap>,
    disk: BootstrapRecord,
    expect: u16,
    /// The last observed state of each peer.
    seen: BTreeMap<NodeId, PeerObservation>,
    /// Side of a network partition. Only servers on the same side can communicate.
    pub(crate) side: u8,
    /// Whether all outgoing messages are dropped. Incoming messages still arrive.
    pub(crate) mute: bool,
}

/// A peer's last observed state, and when it was observed.
struct PeerObservation {
    sighting: PeerViewEntry,
    at: Instant,
}

enum BootstrapSimEvent {
    Deliver { from: NodeId, message: Message },
    Timeout,
    Gossip,
}

/// All simulated servers, their network, and every cluster that has appeared in a decision.
pub(crate) struct BootstrapSimulation {
    pub(crate) now: Instant,
    pub(crate) rng: StdRng,
    pub(crate) servers: Vec<SimulatedFounder>,
    /// Pending events and their servers, ordered by time and then by sequence number.
    queue: BTreeMap<(Instant, u64), (usize, BootstrapSimEvent)>,
    events: u64,
    /// Percentage of messages that are lost.
    pub(crate) loss: u32,
    /// Probability per thousand of a crash just before a disk write, and again just after it.
    pub(crate) crashes: u32,
    /// Every cluster that has appeared in a decision, with its founders.
    pub(crate) decided_clusters: BTreeMap<ClusterId, Vec<Founder>>,
}

impl BootstrapSimulation {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            now: wait::now(),
            rng: StdRng::seed_from_u64(seed),
            servers: Vec::new(),
            queue: BTreeMap::new(),
            events: 0,
            loss: 10,
            crashes: 0,
            decided_clusters: BTreeMap::new(),
        }
    }

    /// Generates a new node key.
    fn fresh_key(&mut self) -> NodeKey {
        NodeKey::new(&Zeroizing::new(self.rng.random()))
    }

    /// Starts one new server with no data for each `--bootstrap-expect` value in `expects`.
    pub(crate) fn add_all(&mut self, expects: &[u16]) {
        expects.iter().for_each(|expect| self.add(*expect));
    }

    fn add(&mut self, expect: u16) {
        let disk = BootstrapRecord::blank(self.fresh_key());
        self.servers.push(SimulatedFounder {
            machine: None,
            disk,
            expect,
            seen: BTreeMap::new(),
            side: 0,
            mute: false,
        });
        self.start(self.servers.len() - 1);
    }

    fn founder(&self, server: usize) -> Founder {
        Founder {
            id: self.servers[server].disk.node_id(),
            name: format!("node-{server}").parse().unwrap(),
            addr: format!("10.0.0.{server}:7946").parse().unwrap(),
            endpoints: [("raft".parse().unwrap(), format!("10.0.0.{server}:5001"))].into(),
        }
    }

    /// Starts a server from its disk.
    pub(crate) fn start(&mut self, server: usize) {
        let founder = self.founder(server);
        let config = Config {
            cluster_name: "sim".parse().unwrap(),
            role: Role::Server,
            name: founder.name,
            addr: founder.addr,
            endpoints: founder.endpoints,
            zone: Some(format!("zone-{}", server % 2)),
            terms: Some(FounderExpectation::Count(self.servers[server].expect.try_into().unwrap())),
            admission: BootstrapPolicy::Found,
            entry: ServerJoinMethod::Free,
            seed_gate: SeedGate::Patient,
            words: DirectiveScope::Here,
            timing: BallotTiming::LAN,
        };
        let rng = StdRng::seed_from_u64(self.rng.random());
        let node = &mut self.servers[server];
        node.machine = Some(Bootstrap::new(config, node.disk.clone(), self.now, rng));
        self.schedule(server, Duration::ZERO, BootstrapSimEvent::Gossip);
        self.drain(server);
    }

    /// Kills a server; its disk stays.
    pub(crate) fn kill(&mut self, server: usize) {
        self.servers[server].machine = None;
    }

    /// Kills a server, wipes its disk and restarts it with a new id.
    pub(crate) fn wipe(&mut self, server: usize) {
        self.kill(server);
        self.servers[server].disk = BootstrapRecord::blank(self.fresh_key());
        self.servers[server].seen.clear();
        self.start(server);
    }

    /// Restarts a server with a new `--bootstrap-expect` value.
    pub(crate) fn change_expect(&mut self, server: usize, expect: u16) {
        self.servers[server].expect = expect;
        self.start(server);
    }

    fn schedule(&mut self, server: usize, after: Duration, event: BootstrapSimEvent) {
        self.events += 1;
        self.queue.insert((self.now + after, self.events), (server, event));
    }

    /// Lets simulated time pass.
    pub(crate) fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while let Some(entry) = self.queue.first_entry().filter(|entry| entry.key().0 <= end) {
            let ((at, _), (server, event)) = entry.remove_entry();
            self.now = at;
            self.handle(server, event);
        }
        self.now = end;
    }

    fn handle(&mut self, server: usize, event: BootstrapSimEvent) {
        let now = self.now;
        if self.servers[server].machine.is_none() {
            return;
        }
        match event {
            BootstrapSimEvent::Gossip => {
                let view = self.view(server);
                self.machine(server).handle_sightings(view, now);
                let jitter = Duration::from_millis(self.rng.random_range(0..50));
                self.schedule(server, GOSSIP_INTERVAL + jitter, BootstrapSimEvent::Gossip);
            }
            BootstrapSimEvent::Deliver { from, message } => {
                self.machine(server).handle_message(from, &message, now)
            }
            BootstrapSimEvent::Timeout => self.machine(server).handle_timeout(now),
        }
        self.drain(server);
    }

    fn machine(&mut self, server: usize) -> &mut Bootstrap {
        self.servers[server].machine.as_mut().unwrap()
    }

    fn is_connected(&self, from: usize, to: usize) -> bool {
        let (from, to) = (&self.servers[from], &self.servers[to]);
        from.side == to.side && !from.mute
    }

    /// Returns the server's current gossip view, in which all connected peers have just been heard from.
    fn view(&mut self, server: usize) -> PeerView {
        for other in 0..self.servers.len() {
            let founder = self.founder(other);
            let zone = Some(format!("zone-{}", other % 2));
            let node = &self.servers[other];
            let Some(machine) = node.machine.as_ref().filter(|_| other != server) else {
                continue;
            };
            if self.is_connected(other, server) {
                let entry = PeerViewEntry {
                    founder,
                    zone,
                    role: Role::Server,
                    contact: Contact::Direct,
                    expect: Some(node.expect),
                    named: None,
                    cluster_id: machine.cluster().map(|cluster| cluster.id),
                    attestation: Attestation::Silent,
                    knowledge: machine.knowledge(),
                };
                let id = node.disk.node_id();
                self.servers[server].seen.insert(id, PeerObservation { sighting: entry, at: self.now });
            }
        }
        let seen = &mut self.servers[server].seen;
        for heard in seen.values_mut() {
            if heard.at + DETECTION_TIME < self.now {
                heard.sighting.contact = Contact::Remembered;
            }
        }
        PeerView {
            nodes: seen.iter().map(|(id, heard)| (*id, heard.sighting.clone())).collect(),
            counted: Electorate {
                ids: seen.iter().map(|(id, heard)| (*id, heard.sighting.founder.addr)).collect(),
                silent: BTreeSet::new(),
            },
            seeds: 3,
            unanswered_seeds: BTreeMap::new(),
            unheard_providers: false,
            duplicate: None,
        }
    }

    /// Processes pending output in the agent's order: disk writes, messages, then timers. May simulate a crash around
    /// each write.
    fn drain(&mut self, server: usize) {
        let now = self.now;
        while let Some(unsaved) = self.machine(server).poll_save() {
            if self.rng.random_ratio(self.crashes, 1_000) {
                return self.kill(server);
            }
            self.servers[server].disk = unsaved.record().clone();
            if self.rng.random_ratio(self.crashes, 1_000) {
                return self.kill(server);
            }
            self.machine(server).saved(unsaved, now);
        }
        let from = self.servers[server].disk.node_id();
        while let Some(Outgoing { to, message }) = self.machine(server).poll_message() {
            let Some(to) = self.servers.iter().position(|other| other.disk.node_id() == to) else {
                continue;
            };
            if !self.is_connected(server, to) {
                continue;
            }
            for _ in 0..self.rng.random_range(1..=2) {
                if !self.rng.random_ratio(self.loss, 100) {
                    let late = self.rng.random_ratio(1, 20);
                    let delay = self.rng.random_range(1..if late { 3_000 } else { 30 });
                    self.schedule(
                        to,
                        Duration::from_millis(delay),
                        BootstrapSimEvent::Deliver { from, message: message.clone() },
                    );
                }
            }
        }
        if let Some(at) = self.machine(server).poll_timeout() {
            assert!(at > now, "an expired timeout was not handled");
            self.schedule(server, at - now, BootstrapSimEvent::Timeout);
        }
        self.check_decision(server);
    }

    /// Asserts that a cluster's founders are the same on all servers and at all times.
    fn check_decision(&mut self, server: usize) {
        let group = match self.machine(server).decision() {
            Decision::Wait { .. } => return,
            Decision::Conflict(conflict) => {
                let clusters = conflict.clusters.clone();
                for id in clusters {
                    self.decided_clusters.entry(id).or_default();
                }
                return;
            }
            Decision::Bootstrap(group) | Decision::Resume(group) | Decision::Join(group) => group.clone(),
        };
        let founders = self.decided_clusters.entry(group.cluster_id).or_default();
        if founders.is_empty() {
            founders.clone_from(&group.founders);
        }
        assert_eq!(*founders, group.founders, "one cluster id, two lists of founders");
    }

    /// Returns the distinct decision names of the running servers.
    pub(crate) fn decisions(&self) -> BTreeSet<&'static str> {
        let running = self.servers.iter().filter_map(|server| server.machine.as_ref());
        running
            .map(|machine| match machine.decision() {
                Decision::Wait { .. } => "wait",
                Decision::Bootstrap(_) => "bootstrap",
                Decision::Resume(_) => "resume",
                Decision::Join(_) => "join",
                Decision::Conflict(_) => "conflict",
            })
            .collect()
    }

    /// Returns the reason codes for which `server` is waiting.
    pub(crate) fn reasons(&self, server: usize) -> Vec<&'static str> {
        match self.servers[server].machine.as_ref().map(Bootstrap::decision) {
            Some(Decision::Wait { reasons }) => reasons.iter().map(|reason| reason.code()).collect(),
            _ => Vec::new(),
        }
    }
}
