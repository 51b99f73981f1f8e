//! Agents that run the production state machine, and a cluster of them whose voters are replaced one by one.

use std::{
    collections::BTreeMap,
    sync::LazyLock,
    time::{Duration, Instant},
};

use rand::{SeedableRng as _, rngs::StdRng};

use crate::{
    bootstrap::{
        Ballot, Body, BootstrapRecord, Certificate, Config, DirectiveScope, EstablishedReport,
        InitialConfig, Message, PeerView, ReplicatedState, ReplicatedStateResponse, ServerReport,
        VoterRef, VoterReport,
        fixture::{certify, config, founder, id, key, name, peer_entry},
    },
    start::fixture::Agent as AgentState,
};

/// The cluster, whose initial members are hosts 0 to 2.
pub(crate) static CLUSTER: LazyLock<Certificate> = LazyLock::new(|| {
    let ballot = Ballot {
        round: 1,
        node: id(0),
    };
    let founders = (0..3).map(founder).collect();
    certify(&InitialConfig::new(&name(), ballot, founders, None))
});

/// A server's start counter before its promotion.
pub(crate) const STARTS_AS_LEARNER: u64 = 1;
/// A server's start counter when it is replaced.
pub(crate) const STARTS_AS_VOTER: u64 = 2;

pub(crate) struct Agent {
    pub(crate) host: usize,
    pub(crate) machine: AgentState,
    pub(crate) now: Instant,
}

impl Agent {
    pub(crate) fn new(host: usize, scope: DirectiveScope) -> Self {
        Self::restart(host, scope, BootstrapRecord::empty(key(host)))
    }

    pub(crate) fn restart(host: usize, scope: DirectiveScope, record: BootstrapRecord) -> Self {
        #[expect(
            clippy::disallowed_methods,
            reason = "only differences between instants matter"
        )]
        let now = Instant::now();
        let config = Config {
            directive_scope: scope,
            ..config(host)
        };
        let machine = AgentState::new(config, record, now, StdRng::seed_from_u64(7));

        let mut agent = Self { host, machine, now };
        agent.save();
        agent
    }

    pub(crate) fn record(&self) -> &BootstrapRecord {
        self.machine.paxos.record()
    }

    pub(crate) fn state(&self) -> &ReplicatedState {
        &self.record().replicated_state
    }

    /// Returns the hosts that this agent takes for the voters.
    pub(crate) fn voters(&self) -> Vec<usize> {
        let cluster = self.machine.cluster().unwrap();
        (0..256)
            .filter(|host| cluster.has_voter(id(*host)))
            .collect()
    }

    /// Shows exactly these hosts as alive.
    pub(crate) fn see(&mut self, hosts: &[usize]) {
        let nodes = hosts.iter().map(|host| (id(*host), peer_entry(*host)));
        let view = PeerView {
            nodes: nodes.collect(),
            ..PeerView::default()
        };
        self.machine.handle_sightings(view, self.now);
        self.save();
    }

    /// Receives `state` from the host `from` as an encoded response, and returns the part that was verified.
    pub(crate) fn pull(&mut self, from: usize, state: &ReplicatedState) -> ReplicatedState {
        let response = ReplicatedStateResponse {
            number: self.machine.timers.state_request_nonce(id(from)),
            replicated_state: state.clone(),
        };
        let sent = Message {
            cluster_name: name(),
            body: Body::Answer(Box::new(response)),
        };

        let received = self
            .machine
            .open(id(from), &minicbor::to_vec(sent).unwrap())
            .unwrap();
        self.machine.handle_message(id(from), &received, self.now);
        self.save();

        let Body::Answer(verified) = received.body else {
            panic!("the response was dropped")
        };
        verified.replicated_state
    }

    pub(crate) fn attest(&mut self, server: ServerReport) {
        self.machine.server_attests(server, self.now);
        self.save();
    }

    /// Reports the voters. Each has its host's number plus one as its member number.
    pub(crate) fn report_voters(&mut self, index: u64, voters: &[usize]) {
        let entry = |host: &usize| VoterReport {
            voter: VoterRef::Id(id(*host)),
            number: u16::try_from(host + 1).ok(),
        };
        let report = EstablishedReport {
            cluster_id: CLUSTER.id(),
            config_index: Some(index),
            voters: voters.iter().map(entry).collect(),
            highest_number: None,
            adopt: false,
        };
        self.machine.established(&report, self.now).unwrap();
        self.save();
    }

    /// Completes the disk writes, and drops the messages.
    pub(crate) fn save(&mut self) {
        while let Some(unsaved) = self.machine.poll_save() {
            self.machine.saved(unsaved, self.now);
        }
        while self.machine.poll_message().is_some() {}
        self.now += Duration::from_millis(1);
    }
}

pub(crate) fn empty_server(host: usize) -> ServerReport {
    ServerReport::blank(format!("s{host}").try_into().unwrap())
}

pub(crate) fn server_with_data(host: usize, starts: Option<u64>) -> ServerReport {
    ServerReport::running(empty_server(host).server_id, Some(CLUSTER.id()), starts)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Turnover {
    /// The oldest voter is replaced, and every voter reports the list.
    Everyone,
    /// Host 0 stays, and only it reports the list, so each list overwrites the last.
    AroundLeader,
}

/// The stages of a server's life. Its agent's state is copied at the end of each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    Empty,
    Learner,
    Voter,
}

pub(crate) struct Deployment {
    pub(crate) scope: DirectiveScope,
    turnover: Turnover,
    /// The voters, the oldest first.
    pub(crate) agents: Vec<Agent>,
    pub(crate) snapshots: BTreeMap<(usize, Stage), BootstrapRecord>,
    next_host: usize,
}

impl Deployment {
    pub(crate) fn start(scope: DirectiveScope, turnover: Turnover) -> Self {
        let mut deployment = Self {
            scope,
            turnover,
            agents: Vec::new(),
            snapshots: BTreeMap::new(),
            next_host: 0,
        };
        for _ in 0..3 {
            deployment.add_server();
        }
        deployment.report_voters();
        deployment
    }

    pub(crate) fn hosts(&self) -> Vec<usize> {
        self.agents.iter().map(|agent| agent.host).collect()
    }

    pub(crate) fn replace_voters(&mut self, count: usize) {
        for _ in 0..count {
            self.add_server();

            let position = usize::from(self.turnover == Turnover::AroundLeader);
            let removed = self.agents.remove(position);
            self.take_snapshot(&removed, Stage::Voter);
            self.report_voters();
        }
    }

    /// Lets a host that is no voter hear from all voters.
    pub(crate) fn inform(&self, agent: &mut Agent) {
        agent.see(&self.hosts());
        for voter in &self.agents {
            agent.pull(voter.host, voter.state());
        }
    }

    /// Lets each agent pull the state of every other.
    pub(crate) fn sync(&mut self) {
        for position in 0..self.agents.len() {
            let mut agent = self.agents.remove(position);
            self.inform(&mut agent);
            self.agents.insert(position, agent);
        }
    }

    fn add_server(&mut self) {
        let host = self.next_host;
        self.next_host += 1;

        let mut agent = Agent::new(host, self.scope);
        agent.machine.paxos.store_certificate(CLUSTER.clone());
        agent.attest(empty_server(host));
        self.inform(&mut agent);
        self.take_snapshot(&agent, Stage::Empty);

        agent.attest(server_with_data(host, Some(STARTS_AS_LEARNER)));
        self.take_snapshot(&agent, Stage::Learner);
        self.agents.push(agent);
    }

    fn report_voters(&mut self) {
        let voters = self.hosts();
        for agent in &mut self.agents {
            agent.attest(server_with_data(agent.host, Some(STARTS_AS_VOTER)));
            if self.turnover == Turnover::Everyone || agent.host == 0 {
                agent.report_voters(self.next_host as u64, &voters);
            }
        }
        self.sync();
    }

    fn take_snapshot(&mut self, agent: &Agent, stage: Stage) {
        self.snapshots
            .insert((agent.host, stage), agent.record().clone());
    }
}
