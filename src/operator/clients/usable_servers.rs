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
    machine::Machine,
    membership::{Member, MemberStatus},
    node::{NodeId, Role},
    planner::{MemberState, MemberVerdict},
    quorum::QuorumStatus,
};

use super::{live_servers::describe, server_probes::ServerProbes, state::Clients};
use crate::{
    notice::{self, Event, Subject},
    operator::{state::OperatorState, status::report::Sources},
    server_list::{
        ServerClaim, ServerList, ServersUnknown, ShownServers, UsableServer, claimed_leader,
    },
    servers::{LocalServerState, PolledServerStatus},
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
/// Age up to which a verdict marks the local server as lagging. It outlasts a restart of the verdict's author.
const LAG_TTL: Duration = Duration::from_secs(30);

/// Returns what this agent tells the others about its server.
pub(crate) fn own_claim(
    machine: &Machine,
    seen: &PolledServerStatus,
    state: &OperatorState,
    now: Instant,
) -> Option<ServerClaim> {
    let repair = state.repair.get();
    let me = machine.me().id;
    machine
        .founding()
        .cluster
        .as_ref()
        .filter(|cluster| cluster.established && cluster.has_voter(me))?;
    let verdict = repair
        .shared
        .latest
        .as_ref()
        .filter(|(_, at)| now < *at + LAG_TTL);
    let lags =
        verdict.is_some_and(
            |(verdict, _)| match verdict.member(me).map(|member| member.state) {
                Some(MemberState::Behind | MemberState::Stalled) => true,
                // A verdict from the minority side of a partition calls the working servers down.
                Some(MemberState::Down) => verdict.is_writable,
                // Clients need not wait to learn whether it is slow or down, as long as the others work without it.
                Some(MemberState::Unknown) => {
                    verdict.is_writable
                        && (repair.server_health.is_slow() || seen.answers && seen.leader.is_none())
                }
                Some(MemberState::Current | MemberState::Unverified) | None => false,
            },
        );
    let leads = seen
        .leader
        .as_ref()
        .is_some_and(|leader| leader.id == Some(me));
    match repair.server_health.state {
        _ if lags || state.turns.turn().is_draining(now) && !leads => Some(ServerClaim::Unusable),
        LocalServerState::Up => leads.then_some(ServerClaim::Leader),
        LocalServerState::Unknown if repair.server_health.is_slow() => None,
        LocalServerState::Unknown => (!seen.troubles.is_empty()).then_some(ServerClaim::Unchecked),
        LocalServerState::Down | LocalServerState::WrongCluster => machine
            .gossip()
            .own_metadata()
            .founding
            .server_up
            .is_none()
            .then_some(ServerClaim::Unusable),
    }
}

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
    pub(crate) probes: ServerProbes,
    evidence: BTreeMap<NodeId, Evidence>,
    /// The last time at which any server was known to be usable.
    confirmed_at: Option<Instant>,
    /// The list in the latest event.
    reported: Option<Arc<ServerList>>,
}

impl UsableServers {
    /// Updates the list, and returns true if it has changed.
    pub(crate) fn update(&mut self, sources: Sources<'_>) -> bool {
        let list = self.list(sources).map(Arc::new);
        let has_changed = self.shown.list != list;
        let index = self.shown.index.max(sources.snapshot.about.index_base());
        self.shown = ShownServers {
            index: index.wrapping_add(has_changed.into()),
            list,
        };
        has_changed
    }

    /// Returns an event if the servers differ from those in the last one.
    pub(crate) fn poll_event(&mut self, snapshot: &Snapshot) -> Option<Event> {
        let list = self.shown.list.clone().ok()?;
        let before = self.reported.replace(list.clone());
        if before
            .as_ref()
            .is_some_and(|before| before.servers == list.servers)
        {
            return None;
        }
        // Handlers need every change. The log has other notices for missing voters, and each election changes the list twice.
        let is_explained = |old: &UsableServer| {
            list.servers.iter().any(|it| it.id == old.id)
                || snapshot
                    .quorum
                    .missing
                    .iter()
                    .any(|it| it.id == Some(old.id))
        };
        let is_routine = !list.servers.is_empty()
            && before
                .is_some_and(|it| !it.servers.is_empty() && it.servers.iter().all(is_explained));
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

    fn list(&mut self, sources: Sources<'_>) -> Result<ServerList, ServersUnknown> {
        let snapshot = sources.snapshot;
        if snapshot.quorum.status == QuorumStatus::Conflict {
            return Err(ServersUnknown::Conflict);
        }
        let cluster = snapshot
            .founding
            .cluster
            .as_ref()
            .filter(|it| it.established && !it.voters.is_empty());
        let voters = &cluster.ok_or(ServersUnknown::NoCluster)?.voters;
        let agents: Vec<_> = voters
            .iter()
            .filter_map(|voter| agent_of(voter, snapshot))
            .collect();
        if agents.len() < voters.len()
            && snapshot.taken < snapshot.about.started.instant + JOIN_TIME
        {
            return Err(ServersUnknown::NoContact);
        }
        self.evidence = agents
            .iter()
            .filter_map(|it| Some((it.id, self.judge(it, sources)?)))
            .collect();
        let is_unattended = |it: &&Member| {
            it.status != MemberStatus::Alive
                && matches!(self.evidence.get(&it.id), Some(Evidence::UsableAt(_)))
        };
        self.probes
            .watch(agents.iter().copied().filter(is_unattended));
        let is_confirmed = self
            .evidence
            .values()
            .any(|it| *it == Evidence::UsableAt(snapshot.taken));
        if is_confirmed {
            self.confirmed_at = Some(snapshot.taken);
        }
        let slack = if is_confirmed {
            Duration::ZERO
        } else {
            RESTART_WINDOW
        };
        let usable = agents.iter().filter(|agent| {
            matches!(self.evidence.get(&agent.id), Some(Evidence::UsableAt(at)) if Some(*at + slack) >= self.confirmed_at)
                || self.outlives(agent, sources)
        });
        let leader =
            leader(sources, &agents).or_else(|| self.leader_without_agent(sources, &agents));
        let mut servers: Vec<_> = usable.map(|agent| describe(agent, leader)).collect();
        if servers.is_empty() && self.evidence.len() < voters.len() {
            return Err(ServersUnknown::NoContact);
        }
        servers.sort_by(|one, other| (&one.name, one.id).cmp(&(&other.name, other.id)));
        Ok(ServerList {
            leader: servers
                .iter()
                .find(|server| server.leader)
                .map(|server| server.name.clone()),
            stale: snapshot.quorum.stale || !is_confirmed && !servers.is_empty(),
            servers,
        })
    }

    pub(crate) fn publish(&self, clients: &Clients) {
        clients.servers.update(|it| it.clone_from(&self.shown));
    }

    /// Returns true if the server has accepted connections since its agent went, and no verdict finds fault with it.
    fn outlives(&self, agent: &Member, sources: Sources<'_>) -> bool {
        let state = sources
            .repair
            .verdict
            .current
            .as_ref()
            .and_then(|(it, _)| Some(it.member(agent.id)?.state));
        self.probes.is_listening(agent.id)
            && match state {
                Some(MemberState::Behind | MemberState::Stalled | MemberState::Down) => false,
                Some(MemberState::Current | MemberState::Unverified | MemberState::Unknown) => true,
                None => sources.snapshot.taken < agent.since + PROBE_ONLY_TIME,
            }
    }

    /// Returns the leader if only its agent is gone. Its last claim stands until another agent gives a verdict.
    fn leader_without_agent(&self, sources: Sources<'_>, agents: &[&Member]) -> Option<NodeId> {
        let id = match &sources.repair.verdict.current {
            Some((verdict, _)) => verdict.members.iter().find(|it| it.is_leader)?.node?,
            // Without any agent, an election would go unnoticed.
            None if self.confirmed_at < Some(sources.snapshot.taken) => return None,
            None => {
                self.shown
                    .list
                    .as_ref()
                    .ok()?
                    .servers
                    .iter()
                    .find(|it| it.leader)?
                    .id
            }
        };
        agents
            .iter()
            .any(|it| it.id == id && self.outlives(it, sources))
            .then_some(id)
    }

    fn judge(&self, agent: &Member, sources: Sources<'_>) -> Option<Evidence> {
        let (before, claim) = (
            self.evidence.get(&agent.id).copied(),
            ServerClaim::of(agent),
        );
        let usable = Evidence::UsableAt(sources.snapshot.taken);
        let quorum = &sources.snapshot.quorum;
        let is_silent = agent.status == MemberStatus::Suspect
            && !quorum.stale
            && quorum.missing.iter().any(|it| it.id == Some(agent.id));
        if !agent.status.is_active() || is_silent {
            return match later_verdict(agent, sources).map(|member| member.state) {
                Some(MemberState::Current) => Some(usable),
                Some(MemberState::Behind | MemberState::Stalled | MemberState::Down) => {
                    Some(Evidence::Unusable)
                }
                Some(MemberState::Unverified | MemberState::Unknown) | None => before,
            };
        }
        let is_usable = match (agent.founding.server_up, agent.founding.attestation) {
            _ if claim == Some(ServerClaim::Unusable)
                || sources
                    .repair
                    .data_loss
                    .voters(sources.snapshot)
                    .contains(&agent.id) =>
            {
                false
            }
            (Some(is_up), attestation) => is_up && attestation != Attestation::Blank,
            (None, Attestation::HoldsData) => true,
            // A restarted agent has forgotten that its server is down.
            (None, _) => claim.is_some() || before != Some(Evidence::Unusable),
        };
        Some(if is_usable {
            usable
        } else {
            Evidence::Unusable
        })
    }
}

/// Returns the voter's agent, once its metadata has arrived.
fn agent_of<'a>(voter: &Voter, snapshot: &'a Snapshot) -> Option<&'a Member> {
    let members = &snapshot.membership.members;
    let agent = match voter.id {
        Some(id) => members.get(&id),
        None => members
            .values()
            .filter(|it| voter.is(it.id, &it.endpoints))
            .min_by_key(|it| it.status),
    };
    agent.filter(|agent| agent.role == Role::Server)
}

/// Returns the verdict on the agent's server, if it is from well after the agent's last change of status.
fn later_verdict<'a>(agent: &Member, sources: Sources<'a>) -> Option<&'a MemberVerdict> {
    let (verdict, at) = sources.repair.verdict.current.as_ref()?;
    verdict
        .member(agent.id)
        .filter(|_| *at >= agent.since + OUTLIVED_AFTER)
}

/// Returns the leader. The slower sources serve if its agent is gone, cannot log in or is of an earlier release.
fn leader(sources: Sources<'_>, agents: &[&Member]) -> Option<NodeId> {
    let Snapshot {
        membership,
        server,
        quorum,
        about,
        ..
    } = sources.snapshot;
    // A spare holds no election, so it names its last leader for as long as there is no other.
    let server = server
        .as_ref()
        .filter(|_| quorum.has_quorum() || agents.iter().any(|it| it.id == about.id));
    claimed_leader(membership)
        .or_else(|| server?.leader.as_ref()?.id)
        .or_else(|| {
            let mut silent = agents.iter().filter(|it| {
                !it.status.is_active() || ServerClaim::of(it) == Some(ServerClaim::Unchecked)
            });
            silent.find_map(|it| {
                later_verdict(it, sources)
                    .filter(|member| member.is_leader)?
                    .node
            })
        })
}
