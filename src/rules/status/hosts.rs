//! Determines the state of each host from gossip, the view of usable members, and the states of the voters.
//!
//! The counts, the problems about hosts, `/v1/hosts` and the status page all come from this one description.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::SocketAddr,
};

use chronik_core::{
    bootstrap::Attestation,
    membership::{Member, MemberStatus, Membership, Reach},
    node::{EndpointName, NodeId, Role},
    problem_code::Code,
    seats,
    view::check_failures::FailureKind,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    facts::Facts,
    problem::Problem,
    services::{self, Service, ServiceState},
    voters::{ServerSummary, VoterState},
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostState {
    /// `None` for a voter that is known only by an endpoint.
    pub id: Option<NodeId>,
    pub name: String,
    /// `None` if this agent has not seen the host.
    pub agent: Option<MemberStatus>,
    pub role: HostRole,
    pub health: HostHealth,
    /// True if the host has no vote, and could take the place of a voter.
    pub is_waiting: bool,
    pub server: ServerSummary,
    pub services: Vec<Service>,
    pub remarks: Vec<Remark>,
}

/// A host's part in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum HostRole {
    /// The voter whose server leads.
    Leader,
    /// Any other voter.
    Voter,
    /// The local server lists the host as a member without a vote.
    Learner,
    /// The host has the role `server`, and no vote.
    Server,
    /// The host has the role `observer`.
    Observer,
}

/// The most serious state of a host's agent, server and services.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum HostHealth {
    /// Nothing is wrong.
    Ok,
    /// The host is drained on purpose.
    Draining,
    /// The agent has left, or another has taken its address, and the cluster does not need it.
    Left,
    /// The host works, but is suspected, lags or has another problem.
    Warning,
    /// The agent runs, but its server or a service does not work.
    Failing,
    /// The agent has failed, or is that of a voter and is missing.
    Failed,
}

/// Something unusual about a host, apart from the status of its agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Remark {
    Replaced,
    /// The agent is repeatedly suspected or declared failed.
    Flapping,
    /// Its messages arrive, but nothing reaches its advertised address.
    Unreachable,
    Draining,
    CheckFails(EndpointName, Option<FailureKind>),
    Server(ServerSummary),
    TcpOnly,
    Indirect,
    /// The service works although the agent is absent.
    StillOffered(EndpointName),
    Problem(Code),
}

/// The size of the gossip pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AgentCounts {
    /// The members, without those that have left or have been replaced.
    pub known: usize,
    pub alive: usize,
}

/// Describes every member, in the order of their ids, and then the voters that gossip does not know.
pub(super) fn describe_all(facts: &Facts<'_>, voters: &[VoterState]) -> Vec<HostState> {
    let successors = Successors::of(facts.membership);
    let has_only_agents = facts.has_only_agents();
    let waiting = waiting_hosts(facts);

    let mut hosts = Vec::with_capacity(facts.membership.members.len());
    for member in facts.membership.members.values() {
        let mut host = HostState::of_member(facts, member);
        match voters.iter().find(|voter| voter.id == Some(member.id)) {
            Some(voter) => host.add_vote(voter, has_only_agents),
            None if successors.has_replaced(member) => host.mark_replaced(),
            None => host.is_waiting = waiting.contains(&member.id),
        }
        hosts.push(host);
    }

    for voter in voters.iter().filter(|voter| voter.agent.is_none()) {
        let mut host = HostState::unseen(voter);
        host.add_vote(voter, has_only_agents);
        hosts.push(host);
    }
    hosts
}

/// Returns the hosts that want a seat, or, if a server lists the voters, those whose servers are empty or learners.
fn waiting_hosts(facts: &Facts<'_>) -> BTreeSet<NodeId> {
    let Some(cluster) = &facts.bootstrap.cluster else {
        return BTreeSet::new();
    };

    let has_seats = facts.cluster_of_agents().is_some();
    let wants_vote = |member: &&Member| {
        if has_seats {
            seats::seeks_vote(member)
        } else {
            member.bootstrap.attestation == Attestation::Empty
                || role_without_vote(facts, member) == HostRole::Learner
        }
    };
    seats::waiting_hosts(cluster, facts.membership)
        .filter(wants_vote)
        .map(|member| member.id)
        .filter(|id| !facts.contact.is_unreachable(*id))
        .collect()
}

/// Marks the hosts that nothing else shows to be faulty, although one of the `problems` is about them.
pub(super) fn mark_problems(hosts: &mut [HostState], voters: &[VoterState], problems: &[Problem]) {
    let mut codes = BTreeMap::new();
    for problem in problems.iter().filter(|problem| problem.degrades) {
        if let Some(name) = &problem.node {
            codes.entry(name).or_insert(&problem.code);
        }
    }

    for host in hosts
        .iter_mut()
        .filter(|host| host.health < HostHealth::Left)
    {
        let Some(&code) = codes.get(&host.name) else {
            continue;
        };

        // A problem has only a name, which a reinstalled host shares with the voter that it was.
        let voter = voters.iter().find(|voter| voter.name == host.name);
        let is_namesake = voter.is_some_and(|voter| voter.id != host.id);
        if !is_namesake {
            host.remark(HostHealth::Warning, Remark::Problem(code.clone()));
        }
    }
}

/// The members at the addresses of the silent ones. An agent that restarts without its state leaves a member at its own
/// address, which is first suspected and then fails.
struct Successors<'a>(BTreeMap<SocketAddr, Vec<&'a Member>>);

impl<'a> Successors<'a> {
    fn of(membership: &'a Membership) -> Self {
        let members = membership.members.values();
        let silent = members.clone().filter(|member| is_silent(member));
        let mut by_addr: BTreeMap<_, _> = silent.map(|member| (member.addr, Vec::new())).collect();

        for member in members {
            if let Some(others) = by_addr.get_mut(&member.addr) {
                others.push(member);
            }
        }
        Self(by_addr)
    }

    /// A successor counts even after it has gone too, or its predecessor would become a fault again.
    fn has_replaced(&self, member: &Member) -> bool {
        let mut others = self.0.get(&member.addr).into_iter().flatten();
        is_silent(member)
            && others.any(|other| other.status == MemberStatus::Alive || other.epoch > member.epoch)
    }
}

fn is_silent(member: &Member) -> bool {
    matches!(member.status, MemberStatus::Suspect | MemberStatus::Failed)
}

impl HostState {
    pub fn is_faulty(&self) -> bool {
        self.health >= HostHealth::Warning
    }

    pub fn has_vote(&self) -> bool {
        matches!(self.role, HostRole::Leader | HostRole::Voter)
    }

    pub(super) fn has_agent(&self) -> bool {
        self.agent.is_some_and(MemberStatus::is_active)
    }

    /// Returns true if the agent has stopped gracefully, or has been replaced.
    pub(super) fn has_departed(&self) -> bool {
        self.agent == Some(MemberStatus::Left) || self.health == HostHealth::Left
    }

    fn of_member(facts: &Facts<'_>, member: &Member) -> Self {
        let mut host = Self {
            id: Some(member.id),
            name: member.name.to_string(),
            agent: Some(member.status),
            role: role_without_vote(facts, member),
            health: match member.status {
                MemberStatus::Alive => HostHealth::Ok,
                MemberStatus::Suspect => HostHealth::Warning,
                MemberStatus::Failed => HostHealth::Failed,
                MemberStatus::Left => HostHealth::Left,
            },
            is_waiting: false,
            server: ServerSummary::Unknown,
            services: services::of(member, facts.contact.view),
            remarks: Vec::new(),
        };

        // For a member that has failed or left, what is known about its server and its path is out of date.
        if host.has_agent() {
            host.add_live_remarks(facts, member);
        } else {
            let offered = host.services.iter().filter(|service| service.is_offered());
            let remarks = offered.map(|service| Remark::StillOffered(service.name.clone()));
            host.remarks = remarks.collect();
        }
        host
    }

    fn unseen(voter: &VoterState) -> Self {
        Self {
            id: voter.id,
            name: voter.name.clone(),
            agent: None,
            role: HostRole::Voter,
            health: HostHealth::Failed,
            is_waiting: false,
            server: ServerSummary::Unknown,
            services: Vec::new(),
            remarks: Vec::new(),
        }
    }

    fn add_live_remarks(&mut self, facts: &Facts<'_>, member: &Member) {
        if facts.contact.is_unreachable(member.id) {
            self.remark(HostHealth::Warning, Remark::Unreachable);
        } else if member.degraded {
            self.remark(HostHealth::Warning, Remark::Flapping);
        }

        if services::is_draining(member) {
            self.remark(HostHealth::Draining, Remark::Draining);
        }
        let failing = self
            .services
            .iter()
            .filter(|service| service.state == ServiceState::Failing)
            .map(|service| Remark::CheckFails(service.name.clone(), service.failure));
        for remark in Vec::from_iter(failing) {
            self.remark(HostHealth::Failing, remark);
        }

        if member.bootstrap.server_up == Some(false) {
            // An empty server without a vote waits until the cluster needs it.
            if member.bootstrap.attestation == Attestation::Empty {
                self.set_server(ServerSummary::NotStarted, HostHealth::Ok);
            } else {
                self.set_server(ServerSummary::Down, HostHealth::Failing);
            }
        }

        match member.reach {
            Some(Reach::Stream) => self.remark(HostHealth::Warning, Remark::TcpOnly),
            Some(Reach::Others) => self.remark(HostHealth::Warning, Remark::Indirect),
            Some(Reach::Datagram) | None => {}
        }
    }

    fn mark_replaced(&mut self) {
        self.health = HostHealth::Left;
        self.remarks = vec![Remark::Replaced];
    }

    fn add_vote(&mut self, voter: &VoterState, has_only_agents: bool) {
        self.role = if voter.is_leader {
            HostRole::Leader
        } else {
            HostRole::Voter
        };
        // The quorum misses a voter even if it has left on purpose.
        if !self.has_agent() {
            self.health = HostHealth::Failed;
        }

        if !has_only_agents {
            let server = ServerSummary::of(voter.server, voter.progress, voter.is_leader);
            self.add_voter_server(server);
        }
    }

    fn add_voter_server(&mut self, server: ServerSummary) {
        match server {
            ServerSummary::Unknown => {}
            // It is worth a remark that a server is up only if it has outlived its agent.
            ServerSummary::Up if self.has_agent() => self.server = server,
            ServerSummary::Up => self.set_server(server, HostHealth::Ok),
            ServerSummary::Unverified | ServerSummary::Behind | ServerSummary::NotStarted => {
                self.set_server(server, HostHealth::Warning);
            }
            ServerSummary::Stalled | ServerSummary::Down | ServerSummary::DataLost => {
                self.set_server(server, HostHealth::Failing);
            }
        }
    }

    /// Sets the state of the server. That of a voter replaces the one from gossip.
    fn set_server(&mut self, server: ServerSummary, health: HostHealth) {
        self.remarks
            .retain(|remark| !matches!(remark, Remark::Server(_)));
        self.remark(health, Remark::Server(server));
        self.server = server;

        if !server.is_running() {
            self.remarks
                .retain(|remark| !matches!(remark, Remark::StillOffered(_)));
            self.services.iter_mut().for_each(Service::mark_down);
        }
    }

    fn remark(&mut self, health: HostHealth, remark: Remark) {
        self.health = self.health.max(health);
        self.remarks.push(remark);
    }
}

fn role_without_vote(facts: &Facts<'_>, member: &Member) -> HostRole {
    let mut listed = facts.server.iter().flat_map(|server| &server.members);
    if listed.any(|listed| listed.id == Some(member.id)) {
        return HostRole::Learner;
    }

    match member.role {
        Role::Server => HostRole::Server,
        Role::Observer => HostRole::Observer,
    }
}

impl AgentCounts {
    pub(super) fn of(hosts: &[HostState]) -> Self {
        let is_known = |host: &&HostState| host.agent.is_some() && !host.has_departed();
        let is_alive = |host: &&HostState| host.agent == Some(MemberStatus::Alive);

        Self {
            known: hosts.iter().filter(is_known).count(),
            alive: hosts.iter().filter(is_alive).count(),
        }
    }
}

impl HostRole {
    pub fn word(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Voter => "voter",
            Self::Learner => "learner",
            Self::Server => "server",
            Self::Observer => "observer",
        }
    }
}

impl fmt::Display for Remark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Replaced => f.write_str("replaced by a new agent"),
            Self::Flapping => f.write_str("degraded"),
            Self::Unreachable => f.write_str("unreachable"),
            Self::Draining => f.write_str("draining"),
            Self::CheckFails(name, Some(failure)) => write!(f, "{name} failing ({failure})"),
            Self::CheckFails(name, None) => write!(f, "{name} failing"),
            Self::Server(server) => write!(f, "server {}", server.words()),
            Self::TcpOnly => f.write_str("TCP only"),
            Self::Indirect => f.write_str("reachable only indirectly"),
            Self::StillOffered(name) => write!(f, "{name} still offered"),
            Self::Problem(code) => write!(f, "problem {}", code.as_str()),
        }
    }
}
