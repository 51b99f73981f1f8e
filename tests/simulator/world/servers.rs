//! Simulates hosts that run the full state machine, with a disk that may fail between any two writes, and a local
//! server that sends heartbeats, crashes with the agent and may lose its data.

use std::{
    net::SocketAddr,
    num::NonZeroU16,
    time::{Duration, Instant},
};

use chronik_core::{
    bootstrap::{
        self, BallotTiming, BootstrapPolicy, ClusterId, Decision, DirectiveScope,
        EstablishedReport, FounderExpectation, NodeRecord, Reason, ServerJoinMethod, ServerReport,
        VoterRef,
    },
    gossip::Gossip,
    machine::{Machine, RecordKind},
    node::Role,
    quorum::Quorum,
    seats::Participation,
    trust::TrustSettings,
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::{HostIndex, Simulation, discovery::PollMutant, network::SimEvent, process::SimProcess};

/// Interval of a server's heartbeats.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);

/// The default of `--replace-failed`.
pub(crate) const REPLACE_AFTER: Duration = Duration::from_mins(10);

/// An agent's bootstrap settings.
#[derive(Clone)]
pub(crate) struct SimBootstrapSettings {
    pub(crate) role: Role,
    pub(crate) expect: Option<NonZeroU16>,
    pub(crate) admission: BootstrapPolicy,
    pub(crate) join_method: ServerJoinMethod,
    pub(crate) directive_scope: DirectiveScope,
    /// Ballot timeouts, as set by `--profile`.
    pub(crate) timing: BallotTiming,
    /// `--tag zone=…`.
    pub(crate) zone: Option<&'static str>,
}

impl SimBootstrapSettings {
    /// Returns settings with only `--bootstrap-expect`.
    pub(crate) fn expect(expect: u16) -> Self {
        Self {
            role: Role::Server,
            expect: NonZeroU16::new(expect),
            admission: BootstrapPolicy::Found,
            join_method: ServerJoinMethod::Free,
            directive_scope: DirectiveScope::Here,
            timing: BallotTiming::LAN,
            zone: Some("a"),
        }
    }
}

/// Disk fault settings.
#[derive(Default)]
pub(crate) struct SimDiskFaults {
    /// Writes per thousand that crash before they are durable. The same number crash just after.
    pub(crate) crashes: u32,
    /// Injected bug: the agent sends before it persists, and crashes in between.
    pub(crate) sends_before_persist: bool,
    /// Injected bug: a wiped disk keeps the node id.
    pub(crate) keeps_id: bool,
    /// The scenario completes the writes of the succession's record itself.
    pub(crate) holds_succession_writes: bool,
}

impl SimDiskFaults {
    /// The usual share of writes that end in a crash: 2 % before, 2 % after.
    pub(crate) fn failing() -> Self {
        Self {
            crashes: 20,
            ..Self::default()
        }
    }
}

/// A server that sends heartbeats to its agent.
pub(crate) struct SimServer {
    /// Part of the server's id. Increases when it loses its data, because it is then a different server.
    number: u32,
    /// The cluster that the server's data belongs to.
    cluster: Option<ClusterId>,
}

impl SimServer {
    /// Turns the server into a new one with no data.
    pub(super) fn lose_data(&mut self) {
        self.number += 1;
        self.cluster = None;
    }
}

impl Simulation {
    /// Adds a host with the full state machine, without starting it.
    pub(crate) fn add_server(
        &mut self,
        plan: SimBootstrapSettings,
        seeds: Vec<SocketAddr>,
    ) -> HostIndex {
        let node = self.add_host("chronik", seeds);
        self.hosts[node].bootstrap_settings = Some(plan);
        node
    }

    /// Adds `count` hosts with the full state machine, each with all of them as seeds, without starting them.
    pub(crate) fn add_servers(&mut self, count: usize, expect: u16) -> Vec<HostIndex> {
        let first = self.hosts.len();
        let seeds: Vec<_> = (first..first + count).map(Self::addr_of).collect();
        (0..count)
            .map(|_| self.add_server(SimBootstrapSettings::expect(expect), seeds.clone()))
            .collect()
    }

    /// Starts new servers, and waits until they have bootstrapped a cluster and settled.
    pub(crate) fn bootstrap(&mut self, nodes: &[HostIndex], limit: Duration) {
        self.start_all(nodes);
        let took = self.run_until(limit, |world| {
            let decided =
                |node: &HostIndex| !matches!(world.decision(*node), Decision::Wait { .. });
            nodes.iter().all(decided) && world.all_agree(nodes)
        });
        assert!(took.is_some(), "not bootstrapped\n{}", self.describe());
        self.run_for(Duration::from_secs(30));
    }

    /// Attaches a local server that sends heartbeats to an agent that is not yet running.
    pub(crate) fn attach_server(&mut self, node: HostIndex) {
        self.hosts[node].server = Some(SimServer {
            number: 1,
            cluster: None,
        });
    }

    /// Destroys the local server's data. The agent keeps its state.
    pub(crate) fn lose_server_data(&mut self, node: HostIndex) {
        self.hosts[node].server.as_mut().unwrap().lose_data();
    }

    /// Destroys only the agent's saved state.
    pub(crate) fn lose_agent_state(&mut self, node: HostIndex) {
        self.hosts[node].disk = None;
    }

    /// Reports to the agent that its state cannot be written to disk.
    pub(crate) fn fail_disk(&mut self, node: HostIndex) {
        let now = self.now;
        self.machine_mut(node).unwrap().handle_fault(
            Reason::Fault {
                why: "no space left on device".to_owned(),
            },
            now,
        );
        self.drain(node);
    }

    /// Changes the flags of a host for its next start.
    pub(crate) fn change_settings(
        &mut self,
        node: HostIndex,
        change: impl FnOnce(&mut SimBootstrapSettings),
    ) {
        change(self.hosts[node].bootstrap_settings.as_mut().unwrap());
    }

    /// Sets the addresses that the provider lists for this host from now on.
    pub(crate) fn set_seeds(&mut self, node: HostIndex, seeds: Vec<SocketAddr>) {
        let now = self.now;
        self.hosts[node].seeds.clone_from(&seeds);
        if let Some(machine) = self.machine_mut(node) {
            machine.set_seeds(seeds, now);
            self.drain(node);
        }
    }

    /// Sets a host's wall clock, for its next start.
    pub(crate) fn set_skew(&mut self, node: HostIndex, ms: i64) {
        self.hosts[node].skew_ms = ms;
    }

    /// Replaces a crashed host with a new one that has an empty disk.
    pub(crate) fn replace(&mut self, node: HostIndex) {
        let key = self.hosts[node]
            .disk
            .as_ref()
            .unwrap()
            .bootstrap
            .key
            .clone();
        self.wipe(node);
        if self.disk.keeps_id {
            let record = bootstrap::BootstrapRecord::empty(key);
            self.hosts[node].disk = Some(NodeRecord {
                epoch: chronik_core::node::Epoch(0),
                bootstrap: record,
            });
        }
    }

    pub(crate) fn is_running(&self, node: HostIndex) -> bool {
        self.hosts[node].process.is_some()
    }

    pub(crate) fn is_paused(&self, node: HostIndex) -> bool {
        self.hosts[node].paused.is_some()
    }

    pub(crate) fn never_ran(&self, node: HostIndex) -> bool {
        self.hosts[node].disk.is_none()
    }

    pub(crate) fn has_server(&self, node: HostIndex) -> bool {
        self.hosts[node].server.is_some()
    }

    /// Simulated time since the beginning.
    pub(crate) fn elapsed(&self) -> Duration {
        self.now.duration_since(self.start)
    }

    pub(crate) fn record(&self, node: HostIndex) -> &NodeRecord {
        self.hosts[node].disk.as_ref().unwrap()
    }

    pub(crate) fn machine(&self, node: HostIndex) -> &Machine {
        self.hosts[node]
            .process
            .as_ref()
            .and_then(SimProcess::machine)
            .unwrap()
    }

    /// Calls `input` with the state machine of a running node, and saves and sends what follows from it.
    pub(crate) fn drive_machine<R>(
        &mut self,
        node: HostIndex,
        input: impl FnOnce(&mut Machine, Instant) -> R,
    ) -> R {
        let now = self.now;
        let result = input(self.machine_mut(node).unwrap(), now);
        self.drain(node);
        result
    }

    pub(crate) fn machine_mut(&mut self, node: HostIndex) -> Option<&mut Machine> {
        self.hosts[node]
            .process
            .as_mut()
            .and_then(SimProcess::machine_mut)
    }

    /// Gives an agent the zone that a provider reports for it.
    pub(crate) fn set_provider_zone(&mut self, node: HostIndex, zone: &str) {
        let now = self.now;
        self.machine_mut(node).unwrap().note_zone(zone, now);
    }

    pub(crate) fn decision(&self, node: HostIndex) -> &Decision {
        &self.machine(node).bootstrap_status().decision
    }

    pub(crate) fn quorum(&self, node: HostIndex) -> &Quorum {
        self.machine(node).quorum()
    }

    /// Returns the name of the node's decision, or `down` if its agent is not running.
    pub(crate) fn decision_name(&self, node: HostIndex) -> &'static str {
        if !self.is_running(node) {
            return "down";
        }
        match self.decision(node) {
            Decision::Wait { .. } => "wait",
            Decision::Bootstrap(_) => "bootstrap",
            Decision::Resume(_) => "resume",
            Decision::Join(_) => "join",
            Decision::Conflict(_) => "conflict",
        }
    }

    /// The reasons to wait.
    pub(crate) fn reasons(&self, node: HostIndex) -> &[Reason] {
        match self.decision(node) {
            Decision::Wait { reasons } => reasons,
            Decision::Bootstrap(_)
            | Decision::Resume(_)
            | Decision::Join(_)
            | Decision::Conflict(_) => &[],
        }
    }

    /// True if the rollback guard holds this server back, and no majority of the voters' agents is running.
    pub(crate) fn lacks_majority(&self, node: HostIndex) -> bool {
        let Some(cluster) = &self.machine(node).bootstrap_status().cluster else {
            return false;
        };
        let running = (0..self.hosts.len()).filter(|other| {
            self.is_running(*other) && cluster.has_voter(self.record(*other).bootstrap.node_id())
        });
        super::invariants::is_guarded(self.reasons(node))
            && 2 * running.count() <= cluster.voters.len()
    }

    /// The codes of the reasons to wait.
    pub(crate) fn reason_codes(&self, node: HostIndex) -> Vec<&'static str> {
        self.reasons(node).iter().map(Reason::code).collect()
    }

    /// Describes each host in one line, for failure messages.
    pub(crate) fn describe(&self) -> String {
        let line = |node: HostIndex| {
            let host = &self.hosts[node];
            let why = if self.is_running(node) {
                self.reason_codes(node).join(",")
            } else {
                String::new()
            };
            format!(
                "  {} {} {} {why}",
                host.name,
                self.decision_name(node),
                if host.paused.is_some() { "paused" } else { "" }
            )
        };
        (0..self.hosts.len())
            .filter(|node| self.hosts[*node].bootstrap_settings.is_some())
            .map(line)
            .collect::<Vec<_>>()
            .join("\n")
    }

    pub(super) fn start_machine(&mut self, node: HostIndex, gossip: Gossip, record: NodeRecord) {
        let rng = StdRng::seed_from_u64(self.rng.random());
        let host = &mut self.hosts[node];
        let plan = host.bootstrap_settings.clone().unwrap();
        let config = bootstrap::Config {
            cluster_name: host.cluster.clone(),
            role: plan.role,
            name: host.name.parse().unwrap(),
            addr: host.addr,
            endpoints: gossip.own_metadata().endpoints.clone(),
            zone: plan.zone.map(str::to_owned),
            terms: plan.expect.map(FounderExpectation::Count),
            admission: plan.admission,
            entry: plan.join_method,
            directive_scope: plan.directive_scope,
            timing: plan.timing,
        };
        let mut machine = Machine::new(gossip, config, record, rng, self.now);
        if self.poll_mutant != Some(PollMutant::TrustsEveryone) {
            machine.limit_trust(TrustSettings {
                remembered: host.discovery.trusted.clone(),
                ..TrustSettings::default()
            });
        }
        machine.set_seeds(host.seeds.iter().copied(), self.now);
        if let Some((participation, stored)) = host.succession.clone() {
            machine.start_succession(participation, stored, self.rng.random(), self.now);
            machine.set_replace_after(Some(REPLACE_AFTER));
        }
        host.process = Some(SimProcess::Machine(Box::new(machine)));
        let boot = host.boot;
        if host.server.is_some() {
            let after = self.rng.random_range(10..500);
            self.push(
                self.now + Duration::from_millis(after),
                SimEvent::Heartbeat(node, boot),
            );
        }
    }

    /// Gives a host a part in the succession of voters from its next start.
    pub(crate) fn set_participation(&mut self, node: HostIndex, participation: Participation) {
        self.hosts[node].succession = Some((participation, None));
    }

    fn save_succession(&mut self, node: HostIndex) {
        let host = &mut self.hosts[node];
        let Some((_, stored)) = &mut host.succession else {
            return;
        };
        let Some(machine) = host.process.as_mut().and_then(SimProcess::machine_mut) else {
            return;
        };

        while let Some(save) = machine.poll_save_of(RecordKind::Succession) {
            *stored = save.succession_record();
            machine.saved(save, self.now);
        }
    }

    /// Writes what must be durable before anything is sent. Returns false if the host crashed in the middle.
    pub(super) fn save(&mut self, node: HostIndex) -> bool {
        let now = self.now;
        let Some(machine) = self.machine_mut(node) else {
            return true;
        };
        machine.finish_input(now);
        if !self.disk.holds_succession_writes {
            self.save_succession(node);
        }
        while let Some(machine) = self.machine_mut(node)
            && let Some(save) = machine.poll_save_of(RecordKind::Node)
        {
            let crashes = |world: &mut Self| world.rng.random_ratio(world.disk.crashes, 1_000);
            let lost = crashes(self);
            if lost && !self.disk.sends_before_persist {
                return false;
            }
            self.hosts[node].crash_after_turn |= lost;
            if !self.hosts[node].crash_after_turn {
                let record = save.node_record().unwrap();
                let before = self.hosts[node].disk.replace(record.clone()).unwrap();
                self.invariants.check_record(&before, &record);
                if crashes(self) {
                    return false;
                }
            }
            self.machine_mut(node).unwrap().saved(save, now);
        }
        true
    }

    pub(super) fn check_decision(&mut self, node: HostIndex) {
        let id = self.hosts[node]
            .disk
            .as_ref()
            .map(|disk| disk.bootstrap.node_id());
        if let (Some(SimProcess::Machine(machine)), Some(id)) = (&self.hosts[node].process, id) {
            let index = machine.bootstrap_status().index + machine.quorum().index;
            self.invariants
                .check_decision(id, machine.bootstrap_status());
            let seen = &mut self.hosts[node].decided_index;
            self.history.version += u64::from(*seen != index);
            *seen = index;
        }
    }

    /// Sends the server's heartbeat, and carries out the decision that it reads.
    pub(super) fn send_heartbeat(&mut self, node: HostIndex, boot: u32) {
        let now = self.now;
        let host = &mut self.hosts[node];
        let (Some(SimProcess::Machine(machine)), Some(server)) =
            (&mut host.process, &mut host.server)
        else {
            return;
        };
        if host.boot != boot {
            return;
        }
        let server_id = format!("{}-{}", host.name, server.number)
            .try_into()
            .unwrap();
        let report = ServerReport {
            has_state: server.cluster.is_some(),
            cluster_id: server.cluster,
            ..ServerReport::blank(server_id)
        };
        let server_id = report.server_id.clone();
        machine.server_attests(report, now);
        machine.finish_input(now);
        machine.server_asks(Some(&server_id), now);
        self.drain(node);
        let host = &mut self.hosts[node];
        let (Some(SimProcess::Machine(machine)), Some(server)) =
            (&mut host.process, &mut host.server)
        else {
            return;
        };
        match machine.bootstrap_status().decision.clone() {
            Decision::Bootstrap(group) => {
                server.cluster = Some(group.cluster_id);
                let voters = (1_u16..)
                    .zip(&group.founders)
                    .map(|(ordinal, _)| VoterRef::Ordinal(ordinal).into());
                let report = EstablishedReport {
                    cluster_id: group.cluster_id,
                    config_index: Some(1),
                    voters: voters.collect(),
                    highest_number: None,
                    adopt: false,
                };
                machine.established(&report, now).unwrap();
                self.drain(node);
            }
            Decision::Resume(group) | Decision::Join(group) => {
                server.cluster = Some(group.cluster_id)
            }
            Decision::Wait { .. } | Decision::Conflict(_) => {}
        }
        self.retry_heartbeat(SimEvent::Heartbeat(node, boot));
    }

    pub(super) fn retry_heartbeat(&mut self, heartbeat: SimEvent) {
        self.push(self.now + HEARTBEAT_INTERVAL, heartbeat);
    }
}
