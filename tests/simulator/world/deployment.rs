//! Simulates a deployment: on each host an agent with its planner, a launcher and a model server.
//!
//! Gossip, bootstrap, the membership RPC, the planner, the status and the backup controller are the shipped code. `reconciler`,
//! `driver`, `launcher` and `recovery` stand in for the I/O around them.

pub(crate) mod addresses;
mod driver;
pub(crate) mod faults;
mod launcher;
pub(crate) mod operator;
pub(crate) mod oracle;
pub(crate) mod ports;
pub(crate) mod raft;
mod reconciler;
mod recovery;
mod removal;
mod rival;
pub(crate) mod space;
mod status;
pub(crate) mod store;
pub(crate) mod turns;
mod unmanaged;
mod without_store;

use std::{collections::BTreeMap, fmt::Write as _, time::Duration};

use chronik_core::{
    bootstrap::{DirectiveScope, ServerId, ServerJoinMethod},
    node::NodeId,
    wire::{Key, Keyring},
};
use chronik_rules::{
    admission::ReconfigCapabilities,
    planner::{Abilities, History, Safeguard, Takeover},
};

use self::{
    faults::Fault,
    launcher::Launcher,
    operator::Operator,
    oracle::Oracle,
    raft::{ClusterNumber, MemberId, Raft, TICK},
    reconciler::Reconciler,
    recovery::HostRecovery,
    store::{Contents, Site},
};
use super::{HostIndex, Simulation, record_cache, servers::SimBootstrapSettings};

/// `--replace-failed`. It is shorter than the default to keep runs short, and longer than every other repair timeout.
pub(crate) const LONG_TIMEOUT: Duration = Duration::from_secs(90);
/// The time allowed to reach the desired state. It covers two newcomers that time out, and three repairs in a row.
const CONVERGENCE_LIMIT: Duration = Duration::from_secs(900);
/// Hosts that are not started until they are needed in place of lost ones.
const RESERVE: usize = 4;
const CLUSTERS_PER_SITE: ClusterNumber = 30;
const ZONES: [&str; 3] = ["a", "b", "c"];

/// The server whose membership rules the model follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ServerKind {
    Etcd,
    ZooKeeper,
    WithoutLearners,
    /// Has learners and no driver, and reports neither its progress nor its contact with the members.
    WithoutProgress,
}

/// Whether the agents have `--backup` and `--auto-recover`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Recovery {
    Off,
    /// They have only a gossip key, with which `voters recover` makes a new cluster.
    WithoutStore,
    Automatic,
    /// Without `--auto-recover`.
    OnRequest,
    /// Injected bug: the cloud is asked only about the recorded members.
    WithoutInventory,
}

/// The hosts and settings of a deployment.
#[derive(Debug, Clone)]
pub(crate) struct Setup {
    pub(crate) kind: ServerKind,
    /// `--voters`. The first hosts are the founders.
    pub(crate) voters: usize,
    /// Further hosts, whose servers run as learners or wait.
    pub(crate) spares: usize,
    /// Agents with the default role and no server.
    pub(crate) bystanders: usize,
    /// The hosts are dealt out to this many zones.
    pub(crate) zones: usize,
    /// The time that a new member needs to copy the data.
    pub(crate) snapshot_time: Duration,
    /// True if no client writes.
    pub(crate) is_idle: bool,
    /// False for `--replace-failed never`.
    pub(crate) repairs: bool,
    /// True if an agent is killed once before and once after each membership change that it makes.
    pub(crate) restarts_at_each_step: bool,
    /// True if the members have no ordinals, whatever the kind of server.
    pub(crate) is_unnumbered: bool,
    /// True if a start on old data needs the launcher's resume guard, as it does for NATS.
    pub(crate) rejoins_on_start: bool,
    /// True if a downgraded server's agent sees the cluster version fall to that server's, as it can with etcd.
    pub(crate) lowers_cluster_version: bool,
    /// The rule that the planners run without.
    pub(crate) mutant: Option<Safeguard>,
    pub(crate) recovery: Recovery,
}

#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum Lifecycle {
    #[default]
    Unused,
    InService,
    Gone,
}

#[derive(Default)]
struct Host {
    lifecycle: Lifecycle,
    /// The history in the agent's state directory.
    history: History,
    /// True if the agent's state directory has `removed.json`.
    is_removal_recorded: bool,
    /// The earliest time at which the service manager starts the agent.
    restart_at: Duration,
    reconciler: Reconciler,
    launcher: Launcher,
    alone: unmanaged::WithoutAgent,
    /// What answers at the host's address while the host is off or gone.
    neighbour: Option<ports::Neighbour>,
    space: space::Space,
    recovery: HostRecovery,
    turn: chronik_core::turn::HostTurn,
    /// The running `maintenance run`.
    job: Option<turns::Job>,
}

pub(crate) struct Deployment {
    setup: Setup,
    world: Simulation,
    raft: Raft,
    pub(crate) site: Site,
    /// What each staged cluster begins with. Its log starts again, as etcd's does.
    inherited: BTreeMap<ClusterNumber, Contents>,
    /// The hosts with a server. The bystanders follow them in `world`.
    hosts: Vec<Host>,
    /// The faults that have begun, with their times counted from the start of the simulation.
    pub(crate) faults: Vec<Fault>,
    active_faults: Vec<Fault>,
    pub(crate) operator: Operator,
    /// The version of the configuration at which an agent was last killed before a change.
    interrupted_version: Option<usize>,
    /// The time since the start of the simulation.
    now: Duration,
    pub(crate) oracle: Oracle,
    /// The events of the run, for failure messages.
    pub(crate) log: String,
}

impl ServerKind {
    fn abilities(self) -> Abilities {
        let (learner_room, takeover) = match self {
            Self::Etcd => (1, Takeover::MoveLeadership),
            Self::ZooKeeper => (usize::MAX, Takeover::ThroughFollower),
            Self::WithoutLearners => (0, Takeover::Unsupported),
            Self::WithoutProgress => (1, Takeover::Unsupported),
        };
        let (can_swap, admits_beside_the_dead) = (self == Self::ZooKeeper, self != Self::Etcd);
        Abilities {
            changes: Some(ReconfigCapabilities {
                learner_room,
                can_swap,
                admits_beside_the_dead,
            }),
            has_comparable_index: self != Self::WithoutProgress,
            can_move_learner: self != Self::Etcd,
            is_status_optional: self == Self::WithoutProgress,
            joins_itself: false,
            is_leader_optional: false,
            can_move_voter: true,
            can_hand_over: self == Self::Etcd,
            has_hashes: false,
            takeover,
        }
    }
}

impl Setup {
    fn has_store(&self) -> bool {
        !matches!(self.recovery, Recovery::Off | Recovery::WithoutStore)
    }

    /// Returns a busy etcd cluster in one zone, with repair on.
    pub(crate) fn etcd(voters: usize, spares: usize) -> Self {
        Self {
            kind: ServerKind::Etcd,
            voters,
            spares,
            bystanders: 0,
            zones: 1,
            snapshot_time: Duration::from_secs(1),
            is_idle: false,
            repairs: true,
            restarts_at_each_step: false,
            is_unnumbered: false,
            rejoins_on_start: false,
            lowers_cluster_version: false,
            mutant: None,
            recovery: Recovery::Off,
        }
    }
}

impl Deployment {
    /// Bootstraps a cluster whose leader is host 0, and waits until its spares are ready.
    pub(crate) fn new(seed: u64, setup: &Setup) -> Self {
        record_cache::clear();
        let mut deployment = Self::empty(seed, setup, Site::new(0));
        deployment.form_cluster();
        deployment.setup = setup.clone();
        deployment.oracle.had_quorum.clear();
        deployment
    }

    /// Returns a deployment in which no host has been launched.
    pub(crate) fn empty(seed: u64, setup: &Setup, site: Site) -> Self {
        let mut world = Simulation::new(seed);
        world.keyring = Some(Keyring::single(Key::new([1; 32].into())));
        world.history.is_paused = true;
        let recovers = setup.recovery != Recovery::Off;
        let count = setup.voters + setup.spares + if recovers { 2 * RESERVE } else { RESERVE };
        for host in 0..count + setup.bystanders {
            let settings = SimBootstrapSettings {
                zone: Some(ZONES[host % setup.zones]),
                join_method: ServerJoinMethod::Admitted,
                directive_scope: if recovers {
                    DirectiveScope::Everywhere
                } else {
                    DirectiveScope::Here
                },
                ..SimBootstrapSettings::expect(setup.voters.try_into().unwrap())
            };
            // As from a provider, a new host learns of all that were there before it.
            world.add_server(
                settings,
                (0..host.clamp(setup.voters, count))
                    .map(Simulation::addr_of)
                    .collect(),
            );
        }
        Self {
            setup: Setup {
                restarts_at_each_step: false,
                ..setup.clone()
            },
            world,
            raft: Raft::new(
                count,
                setup.kind,
                setup.snapshot_time,
                site.number * CLUSTERS_PER_SITE + u16::from(recovers),
            ),
            site,
            inherited: BTreeMap::new(),
            hosts: (0..count).map(|_| Host::default()).collect(),
            faults: Vec::new(),
            active_faults: Vec::new(),
            operator: Operator::default(),
            interrupted_version: None,
            now: Duration::ZERO,
            oracle: Oracle::default(),
            log: String::new(),
        }
    }

    fn form_cluster(&mut self) {
        let Setup {
            kind,
            voters,
            spares,
            bystanders,
            ..
        } = self.setup;
        let members = voters + spares.min(kind.abilities().changes.unwrap().learner_room);
        (0..voters).for_each(|_| self.add_host());
        self.wait_for(|it| it.working_voters().len() == voters);
        self.raft
            .move_leadership(0, raft::member_at(self.raft.configuration(), 0).unwrap())
            .unwrap();
        for host in voters..voters + spares {
            self.add_host();
            self.wait_for(|it| host >= members || it.raft.configuration().len() > host);
        }
        for host in self.hosts.len()..self.hosts.len() + bystanders {
            self.world.start(host);
            if host % 10 == 0 {
                self.tick();
            }
        }
        self.wait_for(|it| (0..members).all(|host| it.raft.answers(host)));
        self.run_for(Duration::from_secs(10));
    }

    fn wait_for(&mut self, done: impl Fn(&mut Self) -> bool) {
        assert!(
            self.run_until(CONVERGENCE_LIMIT, done).is_some(),
            "no cluster formed\n{}",
            self.describe()
        );
    }

    pub(crate) fn next_host(&self) -> Option<HostIndex> {
        self.hosts
            .iter()
            .position(|host| host.lifecycle == Lifecycle::Unused)
    }

    /// Launches the next unused host.
    pub(crate) fn add_host(&mut self) {
        if let Some(host) = self.next_host() {
            self.hosts[host].lifecycle = Lifecycle::InService;
            self.note(format_args!("n{host} is launched"));
        }
    }

    /// Changes `--voters` on every host.
    pub(crate) fn set_voters(&mut self, voters: usize) {
        self.setup.voters = voters;
    }

    /// Runs until every fault, whose time counts from now, has begun and ended.
    pub(crate) fn run_schedule(&mut self, faults: &[Fault]) {
        let start = self.now;
        while faults.iter().any(|fault| self.now <= start + fault.end()) {
            let now = self.now;
            for fault in faults.iter().filter(|fault| start + fault.at == now) {
                self.inject(fault.kind, fault.host, fault.lasts);
            }
            self.tick();
        }
    }

    /// Replaces missing hosts as an autoscaler does, and runs until the cluster is complete and every agent says so.
    /// That is required only while a majority of the voters has its data.
    pub(crate) fn converge(&mut self) {
        let is_over = |it: &mut Self| {
            if (0..it.hosts.len())
                .filter(|host| it.is_usable(*host))
                .count()
                < it.setup.voters
            {
                it.add_host();
            }
            it.has_converged() || !it.has_majority_of_data()
        };
        if self.run_until(CONVERGENCE_LIMIT, is_over).is_none() {
            self.violate(
                oracle::Property::Convergence,
                "the cluster has not converged",
            );
        }
    }

    pub(crate) fn run_for(&mut self, time: Duration) {
        self.run_until(time, |_| false);
    }

    /// Runs until `done`, and returns how long that took; `None` if `limit` expires first.
    pub(crate) fn run_until(
        &mut self,
        limit: Duration,
        done: impl Fn(&mut Self) -> bool,
    ) -> Option<Duration> {
        let start = self.now;
        while !done(self) {
            if self.now >= start + limit {
                return None;
            }
            self.tick();
        }
        Some(self.now - start)
    }

    fn tick(&mut self) {
        self.end_faults();
        for host in 0..self.hosts.len() {
            self.run_database(host);
            if self.hosts[host].lifecycle != Lifecycle::InService {
                continue;
            }
            if !self.world.is_running(host)
                && self.now >= self.hosts[host].restart_at
                && self.may_run_agent(host)
            {
                self.start_agent(host);
            }
            self.run_without_agent(host);
            if self.has_agent(host) {
                self.run_launcher(host);
                self.watch_removal(host);
                self.run_reconciler(host);
                self.run_job(host);
            }
            if self.has_agent(host)
                && self.raft.servers[host].process.is_some()
                && self.now.subsec_nanos() == 0
            {
                self.advance_without_store(host);
            }
            if self.setup.has_store() && self.has_agent(host) {
                self.run_recovery(host);
            }
        }
        if self.setup.recovery != Recovery::Off {
            self.update_cloud();
        }
        self.world.run_for(TICK);
        self.now += TICK;
        self.raft.tick(!self.setup.is_idle);
        (0..self.hosts.len()).for_each(|host| self.hand_over(host));
        self.observe();
    }

    /// Returns the hosts of the voters, in ascending order.
    pub(crate) fn voters(&self) -> Vec<HostIndex> {
        (0..self.hosts.len())
            .filter(|host| self.raft.voters().any(|(_, it)| it == *host))
            .collect()
    }

    /// Returns the hosts of the voters that replicate, in ascending order.
    pub(crate) fn working_voters(&self) -> Vec<HostIndex> {
        let working = self
            .raft
            .voters()
            .filter(|(id, host)| self.raft.works(*id, *host));
        let mut hosts: Vec<_> = working.map(|(_, host)| host).collect();
        hosts.sort_unstable();
        hosts
    }

    /// Returns the log of the run, followed by each agent's decision and verdict.
    pub(crate) fn describe(&mut self) -> String {
        let mut text = self.log.clone();
        for host in 0..self.hosts.len() {
            if self.has_agent(host) {
                let status = self.status(host);
                let (decision, reasons) =
                    (self.world.decision_name(host), self.world.reasons(host));
                let step = self.hosts[host]
                    .recovery
                    .controller
                    .as_ref()
                    .map(|it| &it.state().waiting);
                let obstacle = self.obstacle(host);
                writeln!(
                    text,
                    "n{host}: {decision} {reasons:?} {obstacle:?} {step:?} {status:?}"
                )
                .unwrap();
            }
        }
        text
    }

    pub(crate) fn has_data(&self, host: HostIndex) -> bool {
        self.raft.servers[host].data.is_some()
    }

    pub(crate) fn has_server(&self, host: HostIndex) -> bool {
        self.raft.servers[host].process.is_some()
    }

    fn has_agent(&self, host: HostIndex) -> bool {
        self.world.is_running(host) && !self.world.is_paused(host)
    }

    fn node_id(&self, host: HostIndex) -> NodeId {
        self.world.record(host).bootstrap.node_id()
    }

    fn note(&mut self, event: impl std::fmt::Display) {
        writeln!(self.log, "{:7.2} {event}", self.now.as_secs_f64()).unwrap();
    }
}

/// With recovery on, clusters are numbered from 1, and the id names the cluster as etcd's does.
fn server_id(member: MemberId) -> ServerId {
    let id = match raft::cluster_of(member) {
        0 => format!("model:cluster/{member}"),
        cluster => format!("etcd:{}/{member}", ports::etcd_id(cluster)),
    };
    id.try_into().unwrap()
}
