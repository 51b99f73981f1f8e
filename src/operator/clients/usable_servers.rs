//! Works out which servers clients should use, by the rules in `docs/how-to/clients.md`.
//!
//! A server whose agent is gone stays while it accepts connections or a verdict finds it current, and also if the list
//! would otherwise be empty.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use chronik_core::{
    bootstrap::{Attestation, Voter},
    membership::{Member, MemberStatus},
    node::{NodeId, Role},
    quorum::QuorumStatus,
    view::{Completeness, UsableServer, View, check_results},
};
use chronik_rules::planner::{MemberState, MemberVerdict};

use super::{live_servers, state::Clients};
use crate::{
    net::port_probes::{Port, PortProbes, PortState, PortStates, on_host_of},
    notice::{self, Event, Subject},
    operator::status::report::Sources,
    servers::EndpointRole,
    services::server_list::{
        ServerClaim, ServerList, ServersUnknown, ShownServers, claimed_leader,
    },
    snapshot::Snapshot,
};

/// Time for which a new agent waits to learn of every voter's agent, so that its first list is not a partial one.
const JOIN_TIME: Duration = Duration::from_secs(5);
/// Agents that disappear within this time of the last one count as restarting together.
const RESTART_WINDOW: Duration = Duration::from_secs(30);
/// Time after an agent's end from which a verdict proves that its server outlived it. A dead member can count as
/// current until it has stalled, which takes eight seconds and two polls.
const OUTLIVED_AFTER: Duration = Duration::from_secs(15);
/// Time for which an open port keeps a server listed while there is no verdict, which would reveal that it hangs.
const PROBE_ONLY_TIME: Duration = Duration::from_secs(120);
/// The longest interval between two probes of a server, which may log each.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// A longer list is reported at most once per [`EVENT_INTERVAL`], because each event has the whole list.
const LONG_LIST: usize = 100;
const EVENT_INTERVAL: Duration = Duration::from_secs(1);

/// The latest evidence about a voter's server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Evidence {
    Unusable,
    UsableAt(Instant),
}

/// Keeps the published list current.
#[derive(Debug, Default)]
pub(crate) struct UsableServers {
    pub(crate) shown: ShownServers,
    pub(crate) probes: PortProbes,
    ports: PortStates,
    evidence: BTreeMap<NodeId, Evidence>,
    /// The last time at which any server was known to be usable.
    confirmed_at: Option<Instant>,
    /// The list in the latest event.
    reported: Option<Arc<ServerList>>,
    reported_at: Option<Instant>,
}

impl UsableServers {
    /// Updates the list, and returns true if it has changed.
    pub(crate) fn update(&mut self, sources: Sources<'_>, view: &View) -> bool {
        let mut list = if live_servers::applies(sources, view) {
            live_servers::list(view)
        } else {
            self.list(sources)
        };
        if view.completeness == Completeness::CutOff {
            list = list.and_then(last_known);
        }

        let list = list.map(Arc::new);
        let has_changed = self.shown.list != list;

        let mut index = self.shown.index.max(sources.snapshot.about.index_base());
        if has_changed {
            index = index.wrapping_add(1);
        }
        self.shown = ShownServers { index, list };
        has_changed
    }

    /// Returns an event for the first known list, and whenever the servers differ from those in the last event. There
    /// is none while the list is unknown or the view is incomplete.
    pub(crate) fn poll_event(&mut self, snapshot: &Snapshot, view: &View) -> Option<Event> {
        let list = self.shown.list.clone().ok()?;
        let is_reported = self
            .reported
            .as_ref()
            .is_some_and(|before| before.servers == list.servers);
        let is_too_soon = list.servers.len() > LONG_LIST
            && self
                .reported_at
                .is_some_and(|at| snapshot.taken < at + EVENT_INTERVAL);
        if is_reported || is_too_soon || !view.is_complete() {
            return None;
        }

        let before = self.reported.replace(list.clone());
        self.reported_at = Some(snapshot.taken);

        let subjects = list.servers.iter().map(|server| {
            let agent = snapshot.membership.members.get(&server.id);
            Subject {
                id: Some(server.id),
                name: server.name.to_string(),
                addr: agent.map(|agent| agent.addr),
                status: agent.map(|agent| agent.status),
                remark: if server.leader { "leader" } else { "" },
            }
        });
        let template = if list.servers.is_empty() {
            notice::NO_SERVERS
        } else {
            notice::SERVERS_CHANGED
        };

        let event = Event::new(
            &template,
            (snapshot.taken, snapshot.taken),
            subjects.collect(),
            None,
            &[],
        );

        // Handlers need every change. The log has other notices for members and missing voters, and each election
        // changes the list twice.
        let is_routine = snapshot.has_only_agents()
            || before.is_some_and(|before| is_routine_change(&before, &list, snapshot));
        let level = if is_routine {
            tracing::Level::DEBUG
        } else {
            event.level
        };
        Some(Event {
            servers: Some(list),
            level,
            ..event
        })
    }

    /// Updates the evidence and the probes, and returns the servers that clients should use now.
    fn list(&mut self, sources: Sources<'_>) -> Result<ServerList, ServersUnknown> {
        let snapshot = sources.snapshot;
        if snapshot.quorum.status == QuorumStatus::Conflict {
            return Err(ServersUnknown::Conflict);
        }
        let voters = match &snapshot.founding.cluster {
            Some(cluster) if cluster.established && !cluster.voters.is_empty() => &cluster.voters,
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

        self.update_evidence(&agents, sources);
        let usable_now = Evidence::UsableAt(snapshot.taken);
        let is_confirmed = self
            .evidence
            .values()
            .any(|evidence| *evidence == usable_now);
        if is_confirmed {
            self.confirmed_at = Some(snapshot.taken);
        }

        // If no server is known to be usable now, those that were usable within `slack` of the last one stay listed,
        // because their agents may be restarting together. The list is then marked as stale.
        let slack = if is_confirmed {
            Duration::ZERO
        } else {
            RESTART_WINDOW
        };
        let leader =
            leader(sources, &agents).or_else(|| self.leader_without_agent(sources, &agents));
        let mut servers: Vec<_> = agents
            .iter()
            .filter(|agent| self.was_usable_last(agent.id, slack) || self.outlives(agent, sources))
            .filter(|agent| !check_results::is_draining(agent))
            .map(|agent| Arc::new(UsableServer::of(agent, leader)))
            .collect();

        // An empty list needs evidence about every voter.
        if servers.is_empty() && self.evidence.len() < voters.len() {
            return Err(ServersUnknown::NoContact);
        }

        servers.sort_by(|one, other| (&one.name, one.id).cmp(&(&other.name, other.id)));
        let listed_leader = servers.iter().find(|server| server.leader);
        let is_unconfirmed = !is_confirmed && !servers.is_empty();
        Ok(ServerList {
            leader: listed_leader.map(|server| server.name.clone()),
            stale: snapshot.quorum.stale || is_unconfirmed,
            servers,
        })
    }

    /// Judges the server of each agent, and probes those that were usable but whose agents are not alive.
    fn update_evidence(&mut self, agents: &[&Member], sources: Sources<'_>) {
        self.evidence = agents
            .iter()
            .filter_map(|agent| Some((agent.id, self.judge(agent, sources)?)))
            .collect();

        let unattended = agents.iter().copied().filter(|agent| {
            let was_usable = matches!(self.evidence.get(&agent.id), Some(Evidence::UsableAt(_)));
            agent.status != MemberStatus::Alive && was_usable
        });
        let wanted = unattended
            .filter_map(|agent| Some((client_port(agent)?, agent.rtt.unwrap_or_default())));
        self.ports = self.probes.watch(wanted.collect(), PROBE_INTERVAL);
    }

    /// Returns true if the agent's server was usable within `slack` of the last time at which any server was.
    fn was_usable_last(&self, agent: NodeId, slack: Duration) -> bool {
        let Some(Evidence::UsableAt(at)) = self.evidence.get(&agent) else {
            return false;
        };
        self.confirmed_at
            .is_none_or(|confirmed_at| *at + slack >= confirmed_at)
    }

    pub(crate) fn publish(&self, clients: &Clients) {
        clients
            .servers
            .update(|published| published.clone_from(&self.shown));
    }

    /// Returns true if the server has accepted connections since its agent went, and no verdict finds fault with it.
    fn outlives(&self, agent: &Member, sources: Sources<'_>) -> bool {
        let state = client_port(agent).and_then(|port| self.ports.get(&port));
        if !matches!(state, Some(PortState::Pending | PortState::Open)) {
            return false;
        }

        let verdict = sources.repair.verdict.current.as_ref();
        let member = verdict.and_then(|(verdict, _)| verdict.member(agent.id));
        match member.map(|member| member.state) {
            Some(MemberState::Behind | MemberState::Stalled | MemberState::Down) => false,
            Some(MemberState::Current | MemberState::Unverified | MemberState::Unknown) => true,
            None => sources.snapshot.taken < agent.since + PROBE_ONLY_TIME,
        }
    }

    /// Returns the leader if only its agent is gone. Its last claim stands until another agent gives a verdict.
    fn leader_without_agent(&self, sources: Sources<'_>, agents: &[&Member]) -> Option<NodeId> {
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
            let last_list = self.shown.list.as_ref().ok()?;
            last_list.servers.iter().find(|server| server.leader)?.id
        };

        let is_running = agents
            .iter()
            .any(|agent| agent.id == id && self.outlives(agent, sources));
        is_running.then_some(id)
    }

    /// Returns the latest evidence about the agent's server: from the agent itself while it responds, and otherwise
    /// from a later verdict or from before.
    fn judge(&self, agent: &Member, sources: Sources<'_>) -> Option<Evidence> {
        let before = self.evidence.get(&agent.id).copied();
        let usable = Evidence::UsableAt(sources.snapshot.taken);

        let quorum = &sources.snapshot.quorum;
        // A suspect agent counts as gone only if an up-to-date quorum status lists its voter as missing.
        let is_unresponsive = agent.status == MemberStatus::Suspect
            && !quorum.stale
            && quorum
                .missing
                .iter()
                .any(|voter| voter.id == Some(agent.id));
        if !agent.status.is_active() || is_unresponsive {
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

        // The attestation is the server's own statement on its data. A `Blank` server has none, so it is no use even if
        // gossip says that it is up. Without `server_up`, it is left to the last arm, and may count as usable.
        let is_usable = match (agent.founding.server_up, agent.founding.attestation) {
            (Some(is_up), attestation) => is_up && attestation != Attestation::Blank,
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

/// Marks the list of an agent that is cut off, which cannot tell that no server is left.
fn last_known(list: ServerList) -> Result<ServerList, ServersUnknown> {
    if list.servers.is_empty() {
        return Err(ServersUnknown::CutOff);
    }
    Ok(ServerList {
        stale: true,
        ..list
    })
}

/// Returns the client port at the agent's own address. A driver without a `client` endpoint has that port first.
fn client_port(agent: &Member) -> Option<Port> {
    let endpoints = &agent.endpoints;
    let first = endpoints.values().next().map(String::as_str);
    let endpoint = EndpointRole::Client.address(endpoints).or(first)?;
    Some((agent.id, on_host_of(agent.addr, endpoint)?))
}

/// Returns true if neither list is empty, and every server that is no longer listed is a missing voter.
fn is_routine_change(before: &ServerList, after: &ServerList, snapshot: &Snapshot) -> bool {
    if before.servers.is_empty() || after.servers.is_empty() {
        return false;
    }

    let missing = &snapshot.quorum.missing;
    let is_explained = |old: &Arc<UsableServer>| {
        let is_still_listed = after.servers.iter().any(|server| server.id == old.id);
        is_still_listed || missing.iter().any(|voter| voter.id == Some(old.id))
    };
    before.servers.iter().all(is_explained)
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
