//! Determines each voter's state from the verdict, gossip, the local server's view of its peers, and confirmed data loss.

use std::{net::SocketAddr, time::Instant};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    condition::{Condition, condition_of},
    facts::Facts,
};
use crate::{
    bootstrap::Voter,
    membership::{MemberStatus, held_back::HeldBack},
    node::{Endpoints, NodeId},
    problem_code::Code,
    shared_state::verdict::{MemberState, MemberVerdict},
    survivors::{Position, Support},
};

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
    /// The fault in its data, other than the loss of all of it.
    pub held: Option<HeldBack>,
    /// True if its agent has been heard from, so that the next three fields are current.
    pub(super) is_in_contact: bool,
    pub(super) responds_locally: bool,
    pub(super) is_ranked: bool,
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

    fn has_other_key(&self, voter: &Voter) -> bool {
        let endpoints = voter
            .endpoints
            .values()
            .filter_map(|it| it.parse::<SocketAddr>().ok());
        let mut addresses = self
            .membership
            .agent_of(voter)
            .map(|agent| agent.addr)
            .into_iter()
            .chain(endpoints);
        // Agents on loopback stand for separate hosts.
        self.foreign_sender().is_some_and(|sender| {
            addresses.any(|it| {
                it == sender.from || it.ip() == sender.from.ip() && !it.ip().is_loopback()
            })
        })
    }

    fn moved(&self, voter: &Voter) -> Option<(String, String)> {
        let names = self
            .server
            .as_ref()
            .filter(|it| it.recovery == Support::Ranked)?
            .peer_endpoints;
        let (name, old) = voter
            .endpoints
            .iter()
            .find(|(name, _)| names.contains(&name.as_str()))?;
        let new = self.membership.agent_of(voter)?.endpoints.get(name)?;
        (old != new).then(|| (old.clone(), new.clone()))
    }

    fn voter(&self, voter: &Voter) -> VoterState {
        let Self {
            membership, quorum, ..
        } = self;
        let agent = membership.agent_of(voter);
        let id = agent.map(|agent| agent.id).or(voter.id);
        let name = agent.map_or_else(|| voter.to_string(), |agent| agent.name.to_string());
        let missing = quorum
            .missing
            .iter()
            .find(|missing| missing.id == id && missing.name == name);
        let view = self.server_view();
        let listed = view
            .iter()
            .flat_map(|view| &view.members)
            .find(|it| match id {
                Some(_) => it.id == id,
                None => voter
                    .endpoints
                    .values()
                    .any(|endpoint| Some(endpoint) == it.address.as_ref()),
            });
        let assessed = self.verdict.and_then(|verdict| {
            let listed_name = listed.map_or(&name, |listed| &listed.name);
            let by_name = || {
                verdict
                    .members
                    .iter()
                    .find(|it| it.node.is_none() && it.name == *listed_name)
            };
            id.and_then(|id| verdict.member(id)).or_else(by_name)
        });
        let progress = assessed.map(|member| self.progress(member));
        // The verdict outranks the local probe, which also fails if only this host cannot reach the server.
        let conclusive = assessed
            .filter(|it| it.state != MemberState::Unknown && it.state_now(membership) == it.state);
        let is_up = conclusive
            .map(|it| it.state != MemberState::Down)
            .or(listed.and_then(|it| it.is_up));
        let unmanaged = self.server.as_ref().map(|server| &server.unmanaged);
        let is_listening = unmanaged.is_some_and(|it| it.is_running(voter, membership));
        let is_up = is_up.or(is_listening.then_some(true));
        // The last report of an agent that is gone or out of contact says nothing about its server now.
        let is_silent =
            missing.is_some_and(|it| quorum.stale || it.status == Some(MemberStatus::Suspect));
        let reporter =
            agent.filter(|agent| agent.id == self.me || agent.status.is_active() && !is_silent);
        let condition = reporter.and_then(|agent| condition_of(self, agent));
        let is_slow = condition
            .as_ref()
            .is_some_and(|it| it.code == Code::ServerSlow);
        let reported = reporter
            .and_then(|agent| agent.founding.server_up)
            .filter(|is_up| !is_up || !is_slow);
        // Without a driver or a heartbeat, only `exec` knows that the server does not run.
        let is_blocked = condition.as_ref().is_some_and(Condition::needs_operator);
        let server = match [reported, is_up]
            .into_iter()
            .flatten()
            .min()
            .or(is_blocked.then_some(false))
        {
            _ if id.is_some_and(|id| self.data_lost.contains(&id)) => ServerStatus::DataLost,
            Some(true) => ServerStatus::Up,
            Some(false) if self.is_established() => ServerStatus::Down,
            Some(false) => ServerStatus::Starting,
            None => ServerStatus::Unknown,
        };
        let is_leader = match (view, self.claimed_leader, assessed) {
            (None, Some(leader), _) => id == Some(leader),
            (_, _, Some(it)) if view.is_none() || self.is_writable() == Some(true) => it.is_leader,
            _ => {
                view.is_some_and(|it| id.is_some() && it.leader == id)
                    || listed.is_some_and(|it| it.is_leader)
            }
        };
        let is_alive =
            server == ServerStatus::Up || server == ServerStatus::Unknown && missing.is_none();
        let held =
            HeldBack::of_voter(voter, membership).filter(|held| *held != HeldBack::DATA_LOST);
        VoterState {
            // Commands accept the planner's name.
            name: assessed
                .filter(|_| agent.is_none())
                .map_or(name, |it| it.name.clone()),
            id,
            agent: agent.map(|agent| agent.status),
            server,
            progress,
            is_leader: server == ServerStatus::Up && is_leader,
            is_available: is_alive && progress != Some(Progress::Stalled),
            moved: self.moved(voter),
            down_since: missing.and_then(|missing| missing.since),
            held: if missing.is_some() && !quorum.stale {
                held
            } else {
                None
            },
            is_in_contact: reporter.is_some(),
            is_ranked: reporter
                .and_then(Position::of)
                .and_then(Position::index)
                .is_some(),
            has_other_key: reporter.is_none() && self.has_other_key(voter),
            responds_locally: reported == Some(true),
            condition,
            endpoints: agent
                .map_or(&voter.endpoints, |agent| &agent.endpoints)
                .clone(),
        }
    }
}
