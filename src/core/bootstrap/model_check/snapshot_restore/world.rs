//! Three hosts and their network. The agents are production state machines; etcd, `exec`, the driver and the `adopt`
//! command are reduced to the calls that they make.

use std::time::Instant;

use rand::{SeedableRng, rngs::StdRng};

use crate::{
    bootstrap::{
        Attestation, Author, Ballot, Body, BootstrapRecord, ClusterId, Config, Decision,
        DirectiveScope, EstablishedReport, InitialConfig, Message, PeerView, PeerViewEntry, Reason,
        ReplicatedState, ReplicatedStateResponse, ServerId, ServerJoinMethod, ServerReport,
        VoterRef,
        fixture::{certify, config, founder, id, key, name, peer_entry},
    },
    membership::BootstrapSummary,
    start::fixture::Agent,
};

pub(super) const HOSTS: usize = 3;
/// The length of a restored log, which has one entry for each member.
const RESTORED_INDEX: u64 = HOSTS as u64;
/// The length of the log once the server has had a leader.
const LED_INDEX: u64 = 10;

/// etcd's own cluster id, in hexadecimal.
pub(super) type Identity = &'static str;
const BOOTSTRAPPED: Identity = "a";

#[derive(Debug, Clone, Copy)]
pub(super) enum Step {
    /// The driver polls a running server, or `exec` reports a waiting one and starts it if it may.
    Poll(usize),
    /// The operator runs `bootstrap adopt`.
    Adopt(usize),
    /// The agent restarts from its disk. The server is unaffected.
    Restart(usize),
}

/// The messages that arrive after a step. The others stay in flight.
#[derive(Debug, Clone, Copy)]
pub(super) enum Network {
    /// All, in order.
    Prompt,
    /// Only the newest one for each host.
    Reordering,
    /// All but those from and to this host.
    Isolating(usize),
}

/// An injected bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mutant {
    /// The length of the log is not compared.
    IgnoresLogIndex,
    /// A heartbeat does not end the operator's confirmation.
    KeepsConfirmation,
    /// A restored log is not told from a copy of the data directory.
    TakesRestoreForBackup,
    /// The command is accepted while the cluster runs.
    IgnoresRunningVoters,
    /// The command is also refused because of servers that run on the restored data.
    CountsRestoredVoters,
    /// The command does not give up the known cluster.
    KeepsKnownCluster,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Violation {
    /// A server started on restored data that the operator has not confirmed.
    StartedWithoutCommand,
    /// An agent left its cluster without the command, or while a server of that cluster was running.
    ClusterReplaced,
    /// An agent gave a reason that lets `exec` move data aside. Any data in this model may be the only good copy.
    DataMayBeMoved,
    /// The restored servers do not all run in one cluster after the command.
    NotConverged,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Process {
    Stopped,
    /// `exec` is waiting for the decision.
    Waiting,
    Running,
}

#[derive(Debug, Clone, Copy)]
struct Server {
    process: Process,
    identity: Identity,
    index: u64,
    /// True if the data comes from the latest restore.
    is_restored: bool,
}

struct Host {
    agent: Agent,
    disk: BootstrapRecord,
    server: Server,
    /// The cluster whose voters the driver has reported since the agent started. It does not repeat an unchanged list.
    reported: Option<ClusterId>,
}

/// A copy of one agent's replicated state on its way to another.
struct InFlight {
    from: usize,
    to: usize,
    state: ReplicatedState,
}

pub(super) struct World {
    hosts: Vec<Host>,
    in_flight: Vec<InFlight>,
    scope: DirectiveScope,
    mutant: Option<Mutant>,
    /// The agents' cluster before the latest restore.
    previous: ClusterId,
    /// True if an `adopt` was accepted since the latest restore.
    is_confirmed: bool,
    now: Instant,
}

impl World {
    /// Returns a running cluster that the agents have bootstrapped.
    pub(super) fn bootstrapped(
        scope: DirectiveScope,
        mutant: Option<Mutant>,
    ) -> Result<Self, Violation> {
        #[expect(
            clippy::disallowed_methods,
            reason = "the model needs one fixed instant"
        )]
        let now = Instant::now();
        let ballot = Ballot {
            round: 1,
            node: id(0),
        };
        let initial_config =
            InitialConfig::new(&name(), ballot, (0..HOSTS).map(founder).collect(), None);
        let previous = initial_config.id();
        let host = |me| {
            let mut disk = BootstrapRecord::empty(key(me));
            disk.replicated_state
                .initial_configs
                .insert(previous, certify(&initial_config));
            let server = Server {
                process: Process::Running,
                identity: BOOTSTRAPPED,
                index: LED_INDEX,
                is_restored: false,
            };
            Host {
                agent: start_agent(me, &disk, scope, now),
                disk,
                server,
                reported: None,
            }
        };
        let hosts = (0..HOSTS).map(host).collect();
        let mut world = Self {
            hosts,
            in_flight: Vec::new(),
            scope,
            mutant,
            previous,
            is_confirmed: false,
            now,
        };
        world.settle()?;
        Ok(world)
    }

    /// Copies a settled world in which all servers run. A state machine cannot be cloned, so each is rebuilt.
    pub(super) fn duplicate(&self) -> Self {
        let copy = |(me, host): (usize, &Host)| {
            let mut agent = start_agent(me, &host.disk, self.scope, self.now);
            peers(me).for_each(|peer| agent.rollback_guard.record_response(id(peer)));
            agent.server_attests(self.server_report(me), self.now);
            Host {
                agent,
                disk: host.disk.clone(),
                ..*host
            }
        };
        Self {
            hosts: self.hosts.iter().enumerate().map(copy).collect(),
            in_flight: Vec::new(),
            ..*self
        }
    }

    pub(super) fn identity(&self) -> Identity {
        self.hosts[0].server.identity
    }

    pub(super) fn has_key(&self) -> bool {
        self.scope == DirectiveScope::Everywhere
    }

    pub(super) fn is_running(&self, me: usize) -> bool {
        self.hosts[me].server.process == Process::Running
    }

    /// Restores the first `count` hosts and starts `exec` on them.
    pub(super) fn restore(&mut self, identity: Identity, count: usize, others_run: bool) {
        self.previous = self.cluster_id(0).unwrap();
        self.is_confirmed = false;
        for (me, Host { server, .. }) in self.hosts.iter_mut().enumerate() {
            *server = if me < count {
                Server {
                    process: Process::Waiting,
                    identity,
                    index: RESTORED_INDEX,
                    is_restored: true,
                }
            } else {
                let process = if others_run {
                    Process::Running
                } else {
                    Process::Stopped
                };
                Server {
                    process,
                    is_restored: false,
                    ..*server
                }
            };
        }
    }

    /// Takes one step and delivers messages, checking the safety properties after each.
    pub(super) fn apply(&mut self, step: Step, network: Network) -> Result<(), Violation> {
        match step {
            Step::Poll(me) => self.poll(me)?,
            Step::Adopt(me) => self.adopt(me)?,
            Step::Restart(me) => self.restart(me),
        }
        match network {
            Network::Prompt => self.deliver_all(|_| true),
            Network::Isolating(host) => {
                self.deliver_all(|message| message.from != host && message.to != host)
            }
            Network::Reordering => (0..HOSTS).try_for_each(|to| {
                let newest = self.in_flight.iter().rposition(|message| message.to == to);
                newest.map_or(Ok(()), |at| self.deliver(at))
            }),
        }
    }

    /// Delivers all messages and polls all servers, until that changes nothing.
    pub(super) fn settle(&mut self) -> Result<(), Violation> {
        let progress = |world: &Self| -> Vec<_> {
            world
                .hosts
                .iter()
                .map(|host| (host.agent.replicated_state(), host.server.process))
                .collect()
        };
        self.deliver_all(|_| true)?;
        for _ in 0..10 {
            let before = progress(self);
            (0..HOSTS).try_for_each(|me| self.apply(Step::Poll(me), Network::Prompt))?;
            if progress(self) == before {
                return Ok(());
            }
        }
        Err(Violation::NotConverged)
    }

    /// Starts `exec` on the hosts that were stopped but not restored.
    pub(super) fn start_stopped_servers(&mut self) -> Result<(), Violation> {
        for me in 0..HOSTS {
            if self.hosts[me].server.process == Process::Stopped {
                self.hosts[me].server.process = Process::Waiting;
                self.apply(Step::Poll(me), Network::Prompt)?;
            }
        }
        Ok(())
    }

    /// Checks that the first `count` servers run in one cluster, and that their agents know no other.
    pub(super) fn check_converged(&self, count: usize) -> Result<(), Violation> {
        let has_converged = |me: usize| {
            let Host {
                agent,
                disk,
                reported,
                ..
            } = &self.hosts[me];
            self.is_running(me)
                && matches!(agent.decision(), Decision::Resume(_))
                && disk.active_clusters().clusters.into_keys().eq(*reported)
                && *reported == self.cluster_id(0)
        };
        (0..count)
            .all(has_converged)
            .then_some(())
            .ok_or(Violation::NotConverged)
    }

    fn poll(&mut self, me: usize) -> Result<(), Violation> {
        let (
            Server {
                process,
                identity,
                is_restored,
                ..
            },
            now,
        ) = (self.hosts[me].server, self.now);
        if process == Process::Stopped {
            return Ok(());
        }
        let is_fellow = |peer: usize| {
            let other = self.hosts[peer].server;
            self.is_running(peer) && other.identity == identity && other.is_restored == is_restored
        };
        let has_leader = process == Process::Running && peers(me).any(is_fellow);
        if has_leader {
            self.hosts[me].server.index = LED_INDEX;
        }
        let report = self.attest(me)?;
        let own_cluster = report
            .cluster_id
            .filter(|id| Some(*id) == self.cluster_id(me));
        let host = &mut self.hosts[me];
        if process == Process::Waiting && host.agent.decision().group().is_some() {
            if is_restored && !self.is_confirmed {
                return Err(Violation::StartedWithoutCommand);
            }
            if host.agent.server_begins(report, now).group().is_some() {
                host.server.process = Process::Running;
            }
        } else if let Some(cluster_id) =
            own_cluster.filter(|id| has_leader && host.reported != Some(*id))
        {
            assert_eq!(
                host.agent
                    .established(&voter_list(cluster_id, Some(LED_INDEX)), now),
                Ok(())
            );
            host.reported = Some(cluster_id);
        }
        self.save(me)
    }

    fn attest(&mut self, me: usize) -> Result<ServerReport, Violation> {
        let report = self.server_report(me);
        self.hosts[me]
            .agent
            .server_attests(report.clone(), self.now);
        self.save(me).map(|()| report)
    }

    /// Returns the report of `exec` or the driver. The cluster id is the one that the data proves, if any.
    fn server_report(&self, me: usize) -> ServerReport {
        let Host { agent, server, .. } = &self.hosts[me];
        let derived = self.derived_id(me);
        let cluster_id = agent
            .cluster()
            .and_then(|cluster| match cluster.initial_config {
                Some(_) if server.identity == BOOTSTRAPPED => Some(cluster.id),
                Some(_) => Some(derived),
                None => (cluster.id == derived).then_some(derived),
            });
        let starts = match self.mutant {
            Some(Mutant::IgnoresLogIndex) => None,
            Some(Mutant::TakesRestoreForBackup) => Some(server.index + 1),
            _ => Some(server.index),
        };
        let once = !self.is_running(me) || self.mutant == Some(Mutant::KeepsConfirmation);
        ServerReport {
            once,
            ..ServerReport::running(self.server_id(me), cluster_id, starts)
        }
    }

    /// Follows the `adopt` command and its HTTP endpoint. The operator has seen the local server's current status.
    fn adopt(&mut self, me: usize) -> Result<(), Violation> {
        self.attest(me)?;
        let known = self.cluster_id(me).unwrap();
        let disagrees = matches!(
            self.hosts[me].agent.decision().reasons(),
            [Reason::ServerDisagrees { .. }]
        );
        let adopted = if disagrees {
            self.derived_id(me)
        } else {
            known
        };
        let is_obstacle = |peer: usize| {
            let (cluster_id, server_up) = (self.cluster_id(peer), Some(self.is_running(peer)));
            match self.mutant {
                Some(Mutant::IgnoresRunningVoters) => false,
                Some(Mutant::CountsRestoredVoters) => self.is_running(peer),
                _ => BootstrapSummary {
                    cluster_id,
                    server_up,
                    ..BootstrapSummary::default()
                }
                .runs_server_outside(adopted),
            }
        };
        if adopted != known && peers(me).any(is_obstacle) {
            return Ok(());
        }
        let (agent, list) = (&mut self.hosts[me].agent, voter_list(adopted, None));
        let result = if self.mutant == Some(Mutant::KeepsKnownCluster) {
            agent.established(&list, self.now)
        } else {
            agent.established_by(&list, Author::default(), self.now)
        };
        self.is_confirmed |= result.is_ok();
        self.save(me)
    }

    /// Restarts an agent. Responses to its previous process are lost, and it asks its peers again.
    fn restart(&mut self, me: usize) {
        let host = &mut self.hosts[me];
        (host.agent, host.reported) = (start_agent(me, &host.disk, self.scope, self.now), None);
        self.in_flight.retain(|message| message.to != me);
        peers(me).for_each(|peer| self.send(peer, me));
    }

    fn send(&mut self, from: usize, to: usize) {
        self.in_flight.push(InFlight {
            from,
            to,
            state: self.hosts[from].disk.replicated_state.clone(),
        });
    }

    fn deliver_all(&mut self, is_deliverable: impl Fn(&InFlight) -> bool) -> Result<(), Violation> {
        while let Some(at) = self.in_flight.iter().position(&is_deliverable) {
            self.deliver(at)?;
        }
        Ok(())
    }

    /// Delivers a message as the response to a request, because an agent merges no other state.
    fn deliver(&mut self, at: usize) -> Result<(), Violation> {
        let InFlight { from, to, state } = self.in_flight.remove(at);
        let agent = &mut self.hosts[to].agent;
        let number = agent.timers.state_request_nonce(id(from));
        let body = Body::Answer(Box::new(ReplicatedStateResponse {
            number,
            replicated_state: state,
        }));
        agent.handle_message(
            id(from),
            &Message {
                cluster_name: name(),
                body,
            },
            self.now,
        );
        self.save(to)
    }

    /// Writes an agent's record, sends its state if its own report has changed, and checks the safety properties.
    fn save(&mut self, me: usize) -> Result<(), Violation> {
        let Host { agent, disk, .. } = &mut self.hosts[me];
        let before = disk.replicated_state.last_report_number(id(me));
        while let Some(unsaved) = agent.poll_save() {
            disk.clone_from(unsaved.record());
            agent.saved(unsaved, self.now);
        }
        if disk.replicated_state.last_report_number(id(me)) != before {
            peers(me).for_each(|peer| self.send(me, peer));
        }
        let reasons = self.hosts[me].agent.decision().reasons();
        if matches!(
            reasons,
            [Reason::RemovedVoter { .. } | Reason::ServerBehind { .. }]
        ) {
            return Err(Violation::DataMayBeMoved);
        }
        let runs_previous =
            |host: usize| self.is_running(host) && !self.hosts[host].server.is_restored;
        // A server that returns to a cluster that was given up without a gossip key has no majority, and harms nobody.
        let must_stay = !self.is_confirmed
            || (0..HOSTS).any(runs_previous) && self.has_key()
            || runs_previous(me);
        if must_stay && self.cluster_id(me) != Some(self.previous) {
            return Err(Violation::ClusterReplaced);
        }
        Ok(())
    }

    fn cluster_id(&self, me: usize) -> Option<ClusterId> {
        self.hosts[me].agent.cluster().map(|cluster| cluster.id)
    }

    fn server_id(&self, me: usize) -> ServerId {
        format!("etcd:{}/{me}", self.hosts[me].server.identity)
            .try_into()
            .unwrap()
    }

    fn derived_id(&self, me: usize) -> ClusterId {
        ClusterId::of_server_data(&name(), &self.server_id(me)).unwrap()
    }
}

fn peers(me: usize) -> impl Iterator<Item = usize> {
    (0..HOSTS).filter(move |peer| *peer != me)
}

/// Lists all hosts as voters. Only the operator's list has no index.
fn voter_list(cluster_id: ClusterId, config_index: Option<u64>) -> EstablishedReport {
    let voters = (0..HOSTS)
        .map(|host| VoterRef::Id(id(host)).into())
        .collect();
    EstablishedReport {
        cluster_id,
        config_index,
        voters,
        highest_number: None,
        adopt: config_index.is_none(),
    }
}

fn start_agent(me: usize, disk: &BootstrapRecord, scope: DirectiveScope, now: Instant) -> Agent {
    let config = Config {
        entry: ServerJoinMethod::Admitted,
        directive_scope: scope,
        ..config(me)
    };
    let mut agent = Agent::new(config, disk.clone(), now, StdRng::seed_from_u64(7));
    let entry = |peer| PeerViewEntry {
        attestation: Attestation::HoldsData,
        ..peer_entry(peer)
    };
    let nodes = peers(me).map(|peer| (id(peer), entry(peer))).collect();
    agent.handle_sightings(
        PeerView {
            nodes,
            ..PeerView::default()
        },
        now,
    );
    agent
}
