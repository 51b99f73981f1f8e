//! Determines each voter's state from the verdict, gossip, the local server's view of its peers, and confirmed data loss.

use std::{net::SocketAddr, time::Instant};

use chronik_core::{
    bootstrap::Voter,
    held_back::HeldBack,
    membership::{Member, MemberStatus},
    node::{Endpoints, NodeId},
    problem_code::Code,
    quorum::Missing,
    shared_state::verdict::{MemberState, MemberVerdict},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    condition::{Condition, condition_of},
    facts::{Facts, ProbedMember},
};
use crate::survivors::{Position, Support};

#[derive(Debug, Clone)]
pub struct VoterState {
    pub name: String,
    pub id: Option<NodeId>,
    pub agent: Option<MemberStatus>,
    pub server: ServerStatus,
    pub progress: Option<Progress>,
    pub is_leader: bool,
    /// True if it counts towards the quorum.
    pub is_available: bool,
    pub down_since: Option<Instant>,
    /// The fault in its data for which its server is held back, other than the loss of all of it.
    pub held: Option<HeldBack>,
    /// True if its agent has been heard from. Otherwise the next three fields are false or `None`.
    pub(super) is_in_contact: bool,
    /// True if its own agent reports the server as up, whether or not the other hosts can reach it.
    pub(super) responds_locally: bool,
    /// True if its agent announces the log index of its data, by which a recovery compares the copies.
    pub(super) is_ranked: bool,
    /// The fault that its agent announces about its host.
    pub(super) condition: Option<Condition>,
    /// True if its host sends gossip with another key.
    pub(super) has_other_key: bool,
    pub(super) endpoints: Endpoints,
    /// The recorded and the announced peer address, if they differ and the server cannot adopt the new one by itself.
    pub(super) moved: Option<(String, String)>,
}

/// The state of a voter's server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ServerStatus {
    /// The server responds.
    Up,
    /// The server does not respond yet, and the cluster is still forming.
    Starting,
    /// The server does not respond.
    Down,
    /// The server has lost its data and must not restart as the same member.
    DataLost,
    /// The server is not monitored, or its agent cannot be reached.
    #[serde(other)]
    Unknown,
}

/// Whether a server keeps up with the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Progress {
    /// The server keeps up with the leader's commits.
    Current,
    /// Nothing confirms the server's progress.
    Unverified,
    /// The server replicates, but lags behind the leader.
    Behind,
    /// The server responds, but does not replicate.
    Stalled,
    /// The server neither responds nor replicates.
    Down,
    /// The server could not be checked.
    #[serde(other)]
    Unknown,
}

/// The state and the progress of a voter's server, in the words of the commands and the status page.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ServerSummary {
    /// The server runs.
    Up,
    /// The server runs, but nothing confirms that it replicates.
    Unverified,
    /// The server lags behind the leader.
    Behind,
    /// The server responds, but does not replicate.
    Stalled,
    /// The server has not started yet.
    NotStarted,
    /// The server does not respond.
    Down,
    /// The server has lost its data.
    DataLost,
    /// There is no server, or nothing is known about it.
    Unknown,
}

impl ServerSummary {
    pub fn of(server: ServerStatus, progress: Option<Progress>, is_leader: bool) -> Self {
        match server {
            ServerStatus::Up if progress == Some(Progress::Stalled) => Self::Stalled,
            ServerStatus::Up if progress == Some(Progress::Behind) => Self::Behind,
            ServerStatus::Up if progress == Some(Progress::Unverified) && !is_leader => {
                Self::Unverified
            }
            ServerStatus::Up => Self::Up,
            ServerStatus::Starting => Self::NotStarted,
            ServerStatus::Down => Self::Down,
            ServerStatus::DataLost => Self::DataLost,
            ServerStatus::Unknown => Self::Unknown,
        }
    }

    pub fn is_running(self) -> bool {
        matches!(self, Self::Up | Self::Unverified | Self::Behind)
    }

    pub fn words(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Unverified => "up (unverified)",
            Self::Behind => "behind",
            Self::Stalled => "stalled",
            Self::NotStarted => "not started",
            Self::Down => "down",
            Self::DataLost => "data lost",
            Self::Unknown => "unknown",
        }
    }
}

impl VoterState {
    /// Returns true if it counts towards the failures tolerated.
    pub fn is_dependable(&self) -> bool {
        self.is_available
            && self.progress == Some(Progress::Current)
            && !self.has_condition(&[Code::CertificateExpired])
    }

    pub(super) fn has_condition(&self, codes: &[Code]) -> bool {
        self.condition
            .as_ref()
            .is_some_and(|condition| codes.contains(&condition.code))
    }

    pub(super) fn may_be_damaged(&self) -> bool {
        self.has_condition(&[Code::DataUnreadable, Code::DiskFailing, Code::CrashLoop])
    }

    /// Returns true unless its data is lost, outdated or possibly damaged.
    pub(super) fn has_usable_data(&self) -> bool {
        self.server != ServerStatus::DataLost && self.held.is_none() && !self.may_be_damaged()
    }

    pub(super) fn has_agent(&self) -> bool {
        self.agent.is_some_and(MemberStatus::is_active)
    }
}

impl Facts<'_> {
    /// Returns the state of every voter, sorted by name.
    pub(super) fn voters(&self) -> Vec<VoterState> {
        let voters = self
            .bootstrap
            .cluster
            .iter()
            .flat_map(|cluster| &cluster.voters);
        let mut voters: Vec<_> = voters.map(|voter| self.voter(voter)).collect();
        voters.sort_by(|one, other| one.name.cmp(&other.name));
        voters
    }

    pub(super) fn progress(&self, member: &MemberVerdict) -> Progress {
        match member.state_now(self.membership) {
            MemberState::Current => Progress::Current,
            MemberState::Unverified => Progress::Unverified,
            MemberState::Behind => Progress::Behind,
            MemberState::Stalled => Progress::Stalled,
            MemberState::Down => Progress::Down,
            MemberState::Unknown => Progress::Unknown,
        }
    }

    pub(super) fn is_ejected(&self, id: NodeId) -> bool {
        self.server
            .as_ref()
            .is_some_and(|server| server.unmanaged.is_ejected(id, self.membership))
    }

    /// Returns true if gossip with another key has recently come from the voter's host.
    fn has_other_key(&self, voter: &Voter) -> bool {
        let Some(sender) = self.foreign_sender() else {
            return false;
        };

        let mut addresses: Vec<SocketAddr> = voter
            .endpoints
            .values()
            .filter_map(|endpoint| endpoint.parse().ok())
            .collect();
        if let Some(agent) = self.membership.agent_of(voter) {
            addresses.push(agent.addr);
        }

        // A host is identified by its IP address. Agents on loopback share one, so there the port must match too.
        if sender.from.ip().is_loopback() {
            addresses.contains(&sender.from)
        } else {
            addresses.iter().any(|addr| addr.ip() == sender.from.ip())
        }
    }

    /// Returns the voter's recorded and announced peer address, if they differ. See [`VoterState::moved`].
    fn moved(&self, voter: &Voter) -> Option<(String, String)> {
        let server = self.server.as_ref()?;
        // Only this kind of server, whose copies a recovery can rank, is treated as unable to adopt a new address.
        if server.recovery != Support::Ranked {
            return None;
        }

        let (name, old) = voter
            .endpoints
            .iter()
            .find(|(name, _)| server.peer_endpoints.contains(&name.as_str()))?;
        let new = self.membership.agent_of(voter)?.endpoints.get(name)?;
        if old == new {
            return None;
        }
        Some((old.clone(), new.clone()))
    }

    /// Combines what gossip, the quorum, the local server and the verdict say about one voter.
    fn voter(&self, voter: &Voter) -> VoterState {
        let agent = self.membership.agent_of(voter);
        let id = agent.map(|agent| agent.id).or(voter.id);
        let name = agent.map_or_else(|| voter.to_string(), |agent| agent.name.to_string());

        let missing = self
            .quorum
            .missing
            .iter()
            .find(|missing| missing.id == id && missing.name == name);
        let probed = self.probed_member(voter, id);
        let assessed = self.assessed_member(id, probed.map_or(&name, |probed| &probed.name));
        let progress = assessed.map(|member| self.progress(member));

        // `reporter` is the voter's agent, but only while it is in contact, so that what it reports is current.
        let reporter = agent.filter(|agent| self.is_in_contact(agent, missing));
        let condition = reporter.and_then(|agent| condition_of(self, agent));
        let reported_up = reporter.and_then(|agent| reported_up(agent, condition.as_ref()));
        let observed_up = self.observed_up(voter, assessed, probed);
        let server = self.server_status(id, [reported_up, observed_up], condition.as_ref());

        // A server of which nothing is known counts as alive unless the quorum lists its voter as missing.
        let is_presumed_up = server == ServerStatus::Unknown && missing.is_none();
        let is_alive = server == ServerStatus::Up || is_presumed_up;
        // A fault for which the server is held back counts only for a missing voter, and only in a fresh view. Lost
        // data is shown in `server` instead.
        let held = if missing.is_some() && !self.quorum.stale {
            HeldBack::of_voter(voter, self.membership).filter(|held| *held != HeldBack::DATA_LOST)
        } else {
            None
        };

        // A voter without a known agent is shown under the planner's name for it, because commands accept that name.
        let name = match assessed {
            Some(member) if agent.is_none() => member.name.clone(),
            Some(_) | None => name,
        };
        let endpoints = agent.map_or(&voter.endpoints, |agent| &agent.endpoints);
        let log_index = reporter.and_then(Position::of).and_then(Position::index);

        VoterState {
            name,
            id,
            agent: agent.map(|agent| agent.status),
            server,
            progress,
            is_leader: server == ServerStatus::Up && self.is_leader(id, assessed, probed),
            is_available: is_alive && progress != Some(Progress::Stalled),
            moved: self.moved(voter),
            down_since: missing.and_then(|missing| missing.since),
            held,
            is_in_contact: reporter.is_some(),
            is_ranked: log_index.is_some(),
            has_other_key: reporter.is_none() && self.has_other_key(voter),
            responds_locally: reported_up == Some(true),
            condition,
            endpoints: endpoints.clone(),
        }
    }

    /// Finds a voter among the members that the local server lists: by its agent `id`, or by its address if it has none.
    fn probed_member(&self, voter: &Voter, id: Option<NodeId>) -> Option<&ProbedMember> {
        let mut members = self.server_view()?.members.iter();
        if id.is_some() {
            return members.find(|member| member.id == id);
        }

        members.find(|member| {
            voter
                .endpoints
                .values()
                .any(|endpoint| Some(endpoint) == member.address.as_ref())
        })
    }

    /// Finds a voter in the verdict: by its agent `id`, or else by `name` among the members without a known agent.
    fn assessed_member(&self, id: Option<NodeId>, name: &str) -> Option<&MemberVerdict> {
        let verdict = self.verdict?;
        if let Some(member) = id.and_then(|id| verdict.member(id)) {
            return Some(member);
        }
        verdict
            .members
            .iter()
            .find(|member| member.node.is_none() && member.name == name)
    }

    /// Returns false for an agent that is gone or out of contact, whose last report says nothing about its server now.
    fn is_in_contact(&self, agent: &Member, missing: Option<&Missing>) -> bool {
        if agent.id == self.me {
            return agent.status.is_active();
        }
        let is_silent = missing.is_some_and(|missing| {
            self.quorum.stale || missing.status == Some(MemberStatus::Suspect)
        });
        agent.status.is_active() && !is_silent
    }

    /// Returns whether a voter's server is up, according to anything but its own agent.
    fn observed_up(
        &self,
        voter: &Voter,
        assessed: Option<&MemberVerdict>,
        probed: Option<&ProbedMember>,
    ) -> Option<bool> {
        // The verdict outranks the local probe, which also fails if only this host cannot reach the server. It is passed
        // over if it could not check the member, or if gossip has since cast doubt on it.
        if let Some(member) = assessed
            && member.state != MemberState::Unknown
            && member.state_now(self.membership) == member.state
        {
            return Some(member.state != MemberState::Down);
        }
        if let Some(is_up) = probed.and_then(|probed| probed.is_up) {
            return Some(is_up);
        }

        // A server without an agent may still be seen to run. Not seeing it proves nothing.
        let unmanaged = &self.server.as_ref()?.unmanaged;
        unmanaged.is_running(voter, self.membership).then_some(true)
    }

    /// Returns a server's status from the `opinions` on whether it is up. Any opinion that it is down prevails.
    fn server_status(
        &self,
        id: Option<NodeId>,
        opinions: [Option<bool>; 2],
        condition: Option<&Condition>,
    ) -> ServerStatus {
        if id.is_some_and(|id| self.data_lost.contains(&id)) {
            return ServerStatus::DataLost;
        }

        let down = if self.is_established() {
            ServerStatus::Down
        } else {
            ServerStatus::Starting
        };
        if opinions.contains(&Some(false)) {
            return down;
        }
        if opinions.contains(&Some(true)) {
            return ServerStatus::Up;
        }

        // Without a driver or a heartbeat, only `exec` knows that the server does not run. The agents' own quorum does
        // not depend on that.
        if condition.is_some_and(Condition::needs_operator) && self.cluster_of_agents().is_none() {
            return down;
        }
        ServerStatus::Unknown
    }

    /// Returns true if the voter leads. If the local server responds, its view counts unless the verdict shows that writes
    /// commit. Otherwise the agents' claims count, and failing those, the verdict.
    fn is_leader(
        &self,
        id: Option<NodeId>,
        assessed: Option<&MemberVerdict>,
        probed: Option<&ProbedMember>,
    ) -> bool {
        let Some(local_server) = self.server_view() else {
            return match self.leadership.claimed_leader {
                Some(leader) => id == Some(leader),
                None => assessed.is_some_and(|member| member.is_leader),
            };
        };

        if let Some(member) = assessed
            && self.is_writable() == Some(true)
        {
            return member.is_leader;
        }
        let is_named_leader = id.is_some() && local_server.leader == id;
        is_named_leader || probed.is_some_and(|probed| probed.is_leader)
    }
}

/// Returns whether an agent says that its server is up. That is not believed of a server that it also calls slow.
fn reported_up(agent: &Member, condition: Option<&Condition>) -> Option<bool> {
    let is_up = agent.bootstrap.server_up?;
    let is_slow = condition.is_some_and(|condition| condition.code == Code::ServerSlow);
    if is_up && is_slow { None } else { Some(is_up) }
}
