//! Defines the response to `GET /v1/hosts`, and with it the one description of a host that the commands and the status
//! page show. It combines what gossip says about a member with what the status says about the voters.

#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, net::SocketAddr};

use chronik_core::{
    machine::zone_of,
    membership::{MemberStatus, Reach, ReservedTag},
    node::{EndpointName, Endpoints, NodeId, Role, Tags},
    view::check_results::{CheckResults, CheckState},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    Time, VersionedMember,
    bootstrap::ServerState,
    status::{ClusterStatus, Health, ServerSummary, VoterStatus},
};

/// The response to `GET /v1/hosts`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Hosts {
    /// False while this agent is joining or cut off. Live hosts may then be missing, or listed as failed.
    pub(crate) complete: bool,
    /// The members, and the voters that this agent has not seen, sorted by name in natural order.
    pub(crate) hosts: Vec<Host>,
}

/// A host, as it is shown to people.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Host {
    /// The id of the host's agent; null for a voter that is known only by an endpoint.
    pub(crate) id: Option<NodeId>,
    /// The host's human-readable name.
    pub(crate) name: String,
    /// True if this is the responding agent's host.
    #[serde(rename = "self")]
    pub(crate) is_local: bool,
    /// The gossip address; null if the responding agent has not seen the host.
    pub(crate) addr: Option<SocketAddr>,
    /// The status of the host's agent; null if the responding agent has not seen the host.
    pub(crate) status: Option<MemberStatus>,
    /// The state of the host's server.
    pub(crate) server: ServerSummary,
    /// The time at which the state in `health` began; null if that is not known.
    pub(crate) since: Option<Time>,
    /// The host's part in the cluster.
    pub(crate) role: HostRole,
    /// The most serious state of the host's agent, server and services.
    pub(crate) health: HostHealth,
    /// What is unusual about the host, apart from `status`, in a few words each. The wording may change.
    pub(crate) remarks: Vec<String>,
    /// The host's datacenter; null if it announces none.
    pub(crate) datacenter: Option<String>,
    /// The host's zone; null if it announces none.
    pub(crate) zone: Option<String>,
    /// The version of the host's agent; null if it reports none.
    pub(crate) version: Option<String>,
    /// The host's endpoints, with the results of their checks.
    pub(crate) services: Vec<HostService>,
    /// The host's tags, without the agent's internal ones.
    pub(crate) tags: Tags,
}

/// A host's part in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum HostRole {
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
pub(crate) enum HostHealth {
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

/// An endpoint of a host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct HostService {
    /// The name of the endpoint.
    pub(crate) name: EndpointName,
    /// Its address, as `HOST:PORT`.
    pub(crate) addr: String,
    /// The result of its check.
    pub(crate) state: ServiceState,
    /// How the check fails, such as `status 503`; null if it does not, or the agent does not say.
    pub(crate) failure: Option<String>,
}

/// The state of an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ServiceState {
    /// The check passes.
    Passing,
    /// The check fails.
    Failing,
    /// The endpoint has no check.
    Unchecked,
    /// The host is drained.
    Draining,
    /// The host's server does not work, so clients are not sent to any of its endpoints.
    Down,
    /// The host's agent has failed or left, and nothing shows that the service works.
    Unknown,
}

impl Hosts {
    pub(crate) fn faulty(&self) -> impl Iterator<Item = &Host> {
        let hosts = self.hosts.iter();
        hosts.filter(|host| host.health >= HostHealth::Warning)
    }

    pub(crate) fn get(&self, id: NodeId) -> Option<&Host> {
        self.hosts.iter().find(|host| host.id == Some(id))
    }
}

/// Describes every member and voter. `listed` are the agents of the members that the local server lists.
pub(crate) fn describe_all(
    members: impl Iterator<Item = VersionedMember>,
    status: &ClusterStatus,
    listed: &BTreeSet<NodeId>,
) -> Vec<Host> {
    let mut hosts: Vec<Host> = members.map(|member| Host::of_member(&member)).collect();
    for host in &mut hosts {
        if host.id.is_some_and(|id| listed.contains(&id)) {
            host.role = HostRole::Learner;
        }
    }
    mark_replaced(&mut hosts, status);

    for voter in &status.voters {
        let known = hosts
            .iter()
            .position(|host| host.id.is_some() && host.id == voter.id);
        let position = known.unwrap_or_else(|| {
            hosts.push(Host::unseen(voter));
            hosts.len() - 1
        });
        hosts[position].add_vote(voter, status);
    }

    for host in &mut hosts {
        host.add_problems(status);
    }
    hosts.sort_by(|one, other| alphanumeric_sort::compare_str(&one.name, &other.name));
    hosts
}

/// An agent that has restarted without its state leaves a failed member at its own address. The status does not count
/// that as a failure, unless it has a vote.
fn mark_replaced(hosts: &mut [Host], status: &ClusterStatus) {
    let live_addrs: BTreeSet<_> = hosts
        .iter()
        .filter(|host| host.is_active())
        .map(|host| host.addr)
        .collect();

    for host in hosts {
        let is_voter = status.voters.iter().any(|voter| voter.id == host.id);
        if host.health == HostHealth::Failed && live_addrs.contains(&host.addr) && !is_voter {
            host.health = HostHealth::Left;
            host.remarks.push("replaced by a new agent".to_owned());
        }
    }
}

impl Host {
    /// Describes a host from gossip alone, which does not show its vote.
    pub(crate) fn of_member(versioned: &VersionedMember) -> Self {
        let member = &versioned.member;
        let mut tags = member.tags.clone();
        tags.retain(|key, _| !ReservedTag::is_internal(key));

        let mut host = Self {
            id: Some(member.id),
            name: member.name.to_string(),
            is_local: member.myself,
            addr: Some(member.addr),
            status: Some(member.status),
            server: ServerSummary::Unknown,
            since: Some(member.since),
            role: match member.role {
                Role::Server => HostRole::Server,
                Role::Observer => HostRole::Observer,
            },
            health: match member.status {
                MemberStatus::Alive => HostHealth::Ok,
                MemberStatus::Suspect => HostHealth::Warning,
                MemberStatus::Failed => HostHealth::Failed,
                MemberStatus::Left => HostHealth::Left,
            },
            remarks: Vec::new(),
            datacenter: versioned.datacenter.clone(),
            zone: zone_of(&member.tags),
            version: versioned.version.clone(),
            services: services(versioned),
            tags,
        };

        // A degraded member is flapping: it is repeatedly suspected or declared failed.
        if member.degraded {
            host.remark(HostHealth::Warning, "degraded");
        }
        // For a member that has failed or left, what is known about its server and its path is out of date.
        if host.is_active() {
            host.add_live_remarks(versioned);
        }
        host
    }

    /// Returns the agent's status followed by the remarks, such as `alive, web failing (timeout)`.
    pub(crate) fn summary(&self) -> String {
        let mut parts = vec![agent_word(self.status)];
        parts.extend_from_slice(&self.remarks);
        parts.join(", ")
    }

    /// Shows the services that work although their agent is absent. `offered` are the endpoints in the view.
    pub(crate) fn add_offered(&mut self, offered: &Endpoints, checks: &CheckResults) {
        for service in &mut self.services {
            if service.state != ServiceState::Unknown || !offered.contains_key(&service.name) {
                continue;
            }

            service.state = if checks.contains_key(&service.name) {
                ServiceState::Passing
            } else {
                ServiceState::Unchecked
            };
            self.remarks.push(format!("{} still offered", service.name));
        }
    }

    fn unseen(voter: &VoterStatus) -> Self {
        Self {
            id: voter.id,
            name: voter.name.clone(),
            is_local: false,
            addr: None,
            status: None,
            server: ServerSummary::Unknown,
            since: voter.down_since,
            role: HostRole::Voter,
            health: HostHealth::Failed,
            remarks: Vec::new(),
            datacenter: None,
            zone: None,
            version: None,
            services: Vec::new(),
            tags: Tags::new(),
        }
    }

    fn add_live_remarks(&mut self, versioned: &VersionedMember) {
        if versioned.draining {
            self.remark(HostHealth::Draining, "draining");
        }
        let failing = self
            .services
            .iter()
            .filter_map(HostService::describe_failure);
        for remark in Vec::from_iter(failing) {
            self.remark(HostHealth::Failing, &remark);
        }

        if versioned.member.server == Some(ServerState::Silent) {
            self.add_server(ServerSummary::Down);
        }
        match versioned.member.reach {
            Some(Reach::Stream) => self.remark(HostHealth::Warning, "TCP only"),
            Some(Reach::Others) => self.remark(HostHealth::Warning, "reachable only indirectly"),
            Some(Reach::Datagram) | None => {}
        }
    }

    fn add_vote(&mut self, voter: &VoterStatus, status: &ClusterStatus) {
        self.role = if voter.leader {
            HostRole::Leader
        } else {
            HostRole::Voter
        };
        // The quorum misses a voter even if it has left on purpose.
        if !self.is_active() {
            self.health = HostHealth::Failed;
        }

        if !status.view.agents_only {
            self.add_server(voter.server_summary());
        }
        self.since = voter.down_since.or(self.since);
    }

    /// Adds the state of the server. That of the status replaces the one from gossip.
    fn add_server(&mut self, server: ServerSummary) {
        let health = match server {
            ServerSummary::Unknown => return,
            ServerSummary::Up => HostHealth::Ok,
            ServerSummary::Unverified | ServerSummary::Behind | ServerSummary::NotStarted => {
                HostHealth::Warning
            }
            ServerSummary::Stalled | ServerSummary::Down | ServerSummary::DataLost => {
                HostHealth::Failing
            }
        };

        // It is worth a remark that a server is up only if it has outlived its agent.
        if server == ServerSummary::Up && self.is_active() {
            // The agent on the server's own host is the first to notice a crash.
            if self.server == ServerSummary::Unknown {
                self.server = server;
            }
            return;
        }

        let describe = |server: ServerSummary| format!("server {}", server.words());
        let replaced = describe(self.server);
        self.remarks.retain(|remark| *remark != replaced);
        self.remark(health, &describe(server));
        self.server = server;

        for service in &mut self.services {
            service.state = match service.state {
                ServiceState::Unknown if server.is_running() => ServiceState::Unchecked,
                ServiceState::Unchecked | ServiceState::Passing | ServiceState::Unknown
                    if !server.is_running() =>
                {
                    ServiceState::Down
                }
                state @ (ServiceState::Passing
                | ServiceState::Failing
                | ServiceState::Unchecked
                | ServiceState::Draining
                | ServiceState::Down
                | ServiceState::Unknown) => state,
            };
        }
    }

    /// Marks a host that nothing else shows to be faulty, although a problem of the status is about it.
    fn add_problems(&mut self, status: &ClusterStatus) {
        // A problem has only a name, which a reinstalled host shares with the voter that it was.
        let mut voters = status.voters.iter();
        let is_namesake = voters.any(|voter| voter.name == self.name && voter.id != self.id);
        // While a cluster forms, its problems say what this host waits for, which is not its fault.
        if self.health >= HostHealth::Left || is_namesake || status.health == Health::Forming {
            return;
        }

        let problem = status
            .problems
            .iter()
            .find(|problem| problem.degrades && problem.node.as_ref() == Some(&self.name));
        if let Some(problem) = problem {
            self.remark(HostHealth::Warning, &format!("problem {}", problem.code));
        }
    }

    fn remark(&mut self, health: HostHealth, words: &str) {
        // Gossip says only since when the agent has had its status.
        if health > self.health {
            self.health = health;
            self.since = None;
        }
        self.remarks.push(words.to_owned());
    }

    fn is_active(&self) -> bool {
        self.status.is_some_and(|status| status.is_active())
    }
}

impl HostRole {
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Voter => "voter",
            Self::Learner => "learner",
            Self::Server => "server",
            Self::Observer => "observer",
        }
    }
}

impl HostService {
    fn describe_failure(&self) -> Option<String> {
        if self.state != ServiceState::Failing {
            return None;
        }

        Some(match &self.failure {
            Some(failure) => format!("{} failing ({failure})", self.name),
            None => format!("{} failing", self.name),
        })
    }
}

/// Names the status of an agent, which is `None` if it has not been seen since the responding agent started.
pub(crate) fn agent_word(status: Option<MemberStatus>) -> String {
    status.map_or_else(|| "not seen".to_owned(), |status| status.to_string())
}

fn services(versioned: &VersionedMember) -> Vec<HostService> {
    let mut services = Vec::new();
    for (name, addr) in &versioned.member.endpoints {
        let state = match versioned.checks.get(name) {
            _ if !versioned.member.status.is_active() => ServiceState::Unknown,
            // The service of a draining member is expected to stop.
            _ if versioned.draining => ServiceState::Draining,
            Some(CheckState::Passing) => ServiceState::Passing,
            Some(CheckState::Failing) => ServiceState::Failing,
            None => ServiceState::Unchecked,
        };
        let failure = if state == ServiceState::Failing {
            versioned.check_failures.get(name).cloned()
        } else {
            None
        };

        services.push(HostService {
            name: name.clone(),
            addr: addr.clone(),
            state,
            failure,
        });
    }
    services
}
