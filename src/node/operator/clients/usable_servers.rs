//! Adds the servers' own state to the view, by the rules in `docs/how-to/services.md`.
//!
//! A server whose agent is gone stays while the view has its client port or a verdict finds it current, and also if the
//! list would otherwise be empty.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use chronik_core::{
    bootstrap::{Attestation, Voter},
    membership::{Member, MemberStatus, check_results},
    node::{NodeId, Role},
    quorum::QuorumStatus,
    view::{UsableServer, View},
};
use chronik_rules::planner::{MemberState, MemberVerdict};
use chronik_servers::EndpointRole;

use crate::{
    operator::{repair::state::RepairState, status::report::Sources},
    services::server_list::{ServerClaim, ServerList, ServersUnknown, claimed_leader},
    snapshot::Snapshot,
};

/// Time for which a new agent waits to learn of every voter's agent, so that its first list is not a partial one.
const JOIN_TIME: Duration = Duration::from_secs(5);
/// Agents that disappear within this time of the last one count as restarting together.
const RESTART_WINDOW: Duration = Duration::from_secs(30);
/// Time after an agent's end from which a verdict proves that its server outlived it. A dead member can count as
/// current until it has stalled, which takes eight seconds and two polls.
const OUTLIVED_AFTER: Duration = Duration::from_secs(15);

/// The latest evidence about a voter's server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Evidence {
    Unusable,
    UsableAt(Instant),
}

/// What is known about the servers of the voters.
#[derive(Debug, Default)]
pub(crate) struct UsableServers {
    evidence: BTreeMap<NodeId, Evidence>,
    /// The last time at which any server was known to be usable.
    confirmed_at: Option<Instant>,
    /// True while neither an agent nor a verdict knows of a usable server.
    is_unattended: bool,
    /// The leader in the last list.
    leader: Option<NodeId>,
}

impl UsableServers {
    /// Updates the evidence, and returns the servers that clients should use now.
    pub(crate) fn list(
        &mut self,
        sources: Sources<'_>,
        view: &View,
    ) -> Result<ServerList, ServersUnknown> {
        let snapshot = sources.snapshot;
        if snapshot.quorum.status == QuorumStatus::Conflict {
            return Err(ServersUnknown::Conflict);
        }
        let has_formed = snapshot.server_signs().has_formed_cluster();
        let voters = match &snapshot.founding.cluster {
            Some(cluster) if has_formed && !cluster.voters.is_empty() => &cluster.voters,
            Some(_) | None => return Err(ServersUnknown::NoCluster),
        };

        let agents: Vec<_> = voters
            .iter()
            .filter_map(|voter| agent_of(voter, snapshot))
            .collect();
        let has_just_started = snapshot.taken < snapshot.about.started.instant + JOIN_TIME;
        if agents.len() < voters.len() && has_just_started {
            return Err(ServersUnknown::NoContact);
        }

        self.evidence = agents
            .iter()
            .filter_map(|agent| Some((agent.id, self.judge(agent, sources, view)?)))
            .collect();
        let usable_now = Evidence::UsableAt(snapshot.taken);
        let is_confirmed = self
            .evidence
            .values()
            .any(|evidence| *evidence == usable_now);
        if is_confirmed {
            self.confirmed_at = Some(snapshot.taken);
        }

        self.is_unattended = !is_confirmed;

        // If no server is known to work now, those that did shortly before the last one stay listed, because their agents
        // may be restarting together.
        let has_working_server = is_confirmed
            || agents
                .iter()
                .any(|agent| self.outlives(agent, sources, view));
        let is_listed = |agent: &Member| {
            if has_working_server {
                self.evidence.get(&agent.id) == Some(&usable_now)
                    || self.outlives(agent, sources, view)
            } else {
                self.was_usable_last(agent.id)
            }
        };

        let leader =
            leader(sources, &agents).or_else(|| self.leader_without_agent(sources, &agents, view));
        let mut servers: Vec<_> = agents
            .iter()
            .filter(|agent| is_listed(agent))
            .filter(|agent| !check_results::is_draining(agent))
            .map(|agent| describe(agent, leader, view))
            .collect();

        // An empty list needs evidence about every voter.
        if servers.is_empty() && self.evidence.len() < voters.len() {
            return Err(ServersUnknown::NoContact);
        }

        servers.sort_by(|one, other| (&one.name, one.id).cmp(&(&other.name, other.id)));
        let listed_leader = servers.iter().find(|server| server.leader);
        self.leader = listed_leader.map(|server| server.id);
        let is_unconfirmed = !is_confirmed && !servers.is_empty();
        Ok(ServerList {
            leader: listed_leader.map(|server| server.name.clone()),
            stale: snapshot.quorum.stale || is_unconfirmed,
            servers,
        })
    }

    /// Returns the servers that stay for as long as their ports are open: those in which the verdict finds no fault, or
    /// all while no agent is left to give one.
    pub(crate) fn confirmed(&self, repair: &RepairState) -> BTreeSet<NodeId> {
        if self.is_unattended {
            return self.evidence.keys().copied().collect();
        }

        let members = repair
            .verdict
            .current
            .iter()
            .flat_map(|(verdict, _)| &verdict.members);
        members
            .filter(|member| !has_fault(member))
            .filter_map(|member| member.node)
            .collect()
    }

    /// Returns true if the agent's server was usable shortly before the last time at which any server was.
    fn was_usable_last(&self, agent: NodeId) -> bool {
        let Some(Evidence::UsableAt(at)) = self.evidence.get(&agent) else {
            return false;
        };
        self.confirmed_at
            .is_none_or(|confirmed_at| *at + RESTART_WINDOW >= confirmed_at)
    }

    /// Returns true if the view keeps a server that was usable when its agent went, and no verdict finds fault with it.
    fn outlives(&self, agent: &Member, sources: Sources<'_>, view: &View) -> bool {
        let was_usable = matches!(self.evidence.get(&agent.id), Some(Evidence::UsableAt(_)));
        if !was_usable
            || agent.status == MemberStatus::Alive
            || !has_usable_client_port(agent, view)
        {
            return false;
        }

        let verdict = sources.repair.verdict.current.as_ref();
        let member = verdict.and_then(|(verdict, _)| verdict.member(agent.id));
        !member.is_some_and(has_fault)
    }

    /// Returns the leader if only its agent is gone. Its last claim stands until another agent gives a verdict.
    fn leader_without_agent(
        &self,
        sources: Sources<'_>,
        agents: &[&Member],
        view: &View,
    ) -> Option<NodeId> {
        let id = if let Some((verdict, _)) = &sources.repair.verdict.current {
            verdict
                .members
                .iter()
                .find(|member| member.is_leader)?
                .node?
        } else {
            // The last list's leader stands only while some server is known to be usable now. Without any agent, an
            // election would go unnoticed.
            let is_confirmed = self
                .confirmed_at
                .is_some_and(|at| at >= sources.snapshot.taken);
            if !is_confirmed {
                return None;
            }
            self.leader?
        };

        let is_running = agents
            .iter()
            .any(|agent| agent.id == id && self.outlives(agent, sources, view));
        is_running.then_some(id)
    }

    /// Returns the latest evidence about the agent's server: from the agent itself while it responds, and otherwise
    /// from a later verdict or from before.
    fn judge(&self, agent: &Member, sources: Sources<'_>, view: &View) -> Option<Evidence> {
        let before = self.evidence.get(&agent.id).copied();
        let usable = Evidence::UsableAt(sources.snapshot.taken);

        let quorum = &sources.snapshot.quorum;
        // A suspect agent counts as gone if an up-to-date quorum status lists its voter as missing, or the view lacks it.
        let is_unresponsive = agent.status == MemberStatus::Suspect
            && !quorum.stale
            && quorum
                .missing
                .iter()
                .any(|voter| voter.id == Some(agent.id));
        if !agent.status.is_active() || is_unresponsive || view.member(agent.id).is_none() {
            return match later_verdict(agent, sources).map(|member| member.state) {
                Some(MemberState::Current) => Some(usable),
                Some(MemberState::Behind | MemberState::Stalled | MemberState::Down) => {
                    Some(Evidence::Unusable)
                }
                Some(MemberState::Unverified | MemberState::Unknown) | None => before,
            };
        }

        let claim = ServerClaim::of(agent);
        if claim == Some(ServerClaim::Unusable) {
            return Some(Evidence::Unusable);
        }
        let without_data = sources.repair.data_loss.voters(sources.snapshot);
        if without_data.contains(&agent.id) {
            return Some(Evidence::Unusable);
        }

        // The attestation is the server's own statement on its data. A `Empty` server has none, so it is no use even if
        // gossip says that it is up. Without `server_up`, it is left to the last arm, and may count as usable.
        let is_usable = match (agent.bootstrap.server_up, agent.bootstrap.attestation) {
            (Some(is_up), attestation) => is_up && attestation != Attestation::Empty,
            (None, Attestation::HoldsData) => true,
            // Gossip does not say whether the server is up, as after a restart of its agent. It counts as usable,
            // unless it was unusable before and its agent has made no claim since.
            (None, _) => claim.is_some() || before != Some(Evidence::Unusable),
        };
        Some(if is_usable {
            usable
        } else {
            Evidence::Unusable
        })
    }
}

/// Returns true if the view has the server's client port. A driver without a `client` endpoint has that port first.
fn has_usable_client_port(agent: &Member, view: &View) -> bool {
    let first = agent.endpoints.values().next().map(String::as_str);
    let client = EndpointRole::Client.address(&agent.endpoints).or(first);

    let Some(usable) = view.member(agent.id) else {
        return false;
    };
    usable
        .endpoints
        .values()
        .any(|endpoint| Some(endpoint.as_str()) == client)
}

/// Describes a server without the endpoints whose checks fail during its agent's absence. The others stay, because a
/// port for peers is often closed to clients.
fn describe(agent: &Member, leader: Option<NodeId>, view: &View) -> Arc<UsableServer> {
    let mut server = UsableServer::of(agent, leader);
    if let Some(usable) = view.member(agent.id) {
        let checks = check_results::results_of(agent);
        let mut endpoints = (*server.endpoints).clone();
        endpoints
            .retain(|name, _| !checks.contains_key(name) || usable.endpoints.contains_key(name));
        server.endpoints = endpoints.into();
        server.has_failing_check = usable.has_failing_check;
    }
    Arc::new(server)
}

/// `Behind` is left to `later_verdict`. Just after an agent's end, it may only mean that its last report has aged.
fn has_fault(member: &MemberVerdict) -> bool {
    matches!(member.state, MemberState::Stalled | MemberState::Down)
}

/// Returns the voter's agent, once its metadata has arrived.
fn agent_of<'a>(voter: &Voter, snapshot: &'a Snapshot) -> Option<&'a Member> {
    let members = &snapshot.membership.members;
    let agent = match voter.id {
        Some(id) => members.get(&id),
        // If several agents have its endpoint, prefer a live one: the statuses sort from alive to left.
        None => members
            .values()
            .filter(|agent| voter.is(agent.id, &agent.endpoints))
            .min_by_key(|agent| agent.status),
    };
    agent.filter(|agent| agent.role == Role::Server)
}

/// Returns the verdict on the agent's server, if it is from well after the agent's last change of status.
fn later_verdict<'a>(agent: &Member, sources: Sources<'a>) -> Option<&'a MemberVerdict> {
    let (verdict, at) = sources.repair.verdict.current.as_ref()?;
    if *at < agent.since + OUTLIVED_AFTER {
        return None;
    }
    verdict.member(agent.id)
}

/// Returns the leader's agent from the first source that names one: an agent's own claim, the local server, or the
/// verdict. The last two are slower, and serve if the leader's agent is gone, cannot log in or is of an earlier
/// release.
fn leader(sources: Sources<'_>, agents: &[&Member]) -> Option<NodeId> {
    let snapshot = sources.snapshot;
    if let Some(leader) = claimed_leader(&snapshot.membership) {
        return Some(leader);
    }

    // A spare (a server without a vote) holds no election, so it names its last leader for as long as there is no
    // other. Its server is therefore trusted only while the cluster has a quorum.
    let is_voter = agents.iter().any(|agent| agent.id == snapshot.about.id);
    let trusts_local_server = snapshot.quorum.has_quorum() || is_voter;
    if trusts_local_server
        && let Some(server) = &snapshot.server
        && let Some(leader) = server.leader.as_ref().and_then(|leader| leader.id)
    {
        return Some(leader);
    }

    for agent in agents {
        let cannot_claim =
            !agent.status.is_active() || ServerClaim::of(agent) == Some(ServerClaim::Unchecked);
        if cannot_claim
            && let Some(member) = later_verdict(agent, sources)
            && member.is_leader
            && let Some(leader) = member.node
        {
            return Some(leader);
        }
    }
    None
}
