//! Input to the membership change rules: one observation of the member list, the agents and the settings.

use std::{collections::BTreeMap, time::Duration};

use chronik_core::{
    bootstrap::ServerId,
    membership_rpc::ReportedServerState,
    node::{NodeId, Role},
};

use super::{
    facts::Facts,
    majority::VoterTally,
    member_list::{ClusterMemberEntry, ClusterMemberList, ObservedHealth},
    membership_change::NamedMember,
    safeguards::Hold,
    server_numbering::PersistedOrdinals,
    voter_count::VoterCount,
};

/// One observation of the cluster from the leader's point of view, collected afresh for each membership change.
///
/// It must not reuse data from an earlier observation: stale liveness data would remove a voter that has recovered. The
/// model check has the counterexample.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterObservation {
    /// The server cluster's member list, as reported by its leader.
    pub list: ClusterMemberList,
    /// The known agents of this cluster, including forgotten ones whose servers are still members.
    pub agents: BTreeMap<NodeId, Agent>,
    /// Settings of this agent.
    pub settings: Settings,
    /// Highest ordinals (integer member ids) reported by the agents, or `None` if the server does not use ordinals.
    pub numbers: Option<PersistedOrdinals>,
    /// The data, zones, deadlines and holds of the members and their hosts.
    pub facts: Facts,
}

/// The observed state of one agent in this cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Agent {
    /// Display name.
    pub name: String,
    /// The agent's liveness, as seen by the live voters' agents.
    pub liveness: AgentLiveness,
    /// The agent's role. Observers are never added. `--join-only` and `--bootstrap-expect` affect only bootstrap and
    /// are ignored here.
    pub role: Role,
    /// State of the agent's local server, according to its latest status report.
    pub server: AgentServerState,
    /// True if the agent has proved that it belongs to this cluster: it uses the same cluster name and gossip
    /// encryption key, and has answered a challenge since it last started or rejoined.
    pub is_proven: bool,
    /// True if the host is about to leave permanently, so that its server is not admitted. The planner sets this for a
    /// host that has a termination deadline and is not a voter.
    pub is_leaving: bool,
    /// The peer address that the agent currently advertises for its server.
    pub address: Option<String>,
}

/// An agent's liveness, combined from the local view and the views of the live voters' agents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AgentLiveness {
    /// The local agent sees it as alive or suspect.
    Alive,
    /// This node sees the agent as failed or departed, but the agent of at least one live voter disagrees or was not
    /// asked.
    AwayForSome(AbsenceReason),
    /// The agents of all live voters see this agent as absent.
    AwayForAll(AbsenceReason),
}

/// Reason why an agent is no longer an active gossip member. Its server may be replaced whatever the reason: even a
/// graceful leave can be permanent, as when autoscaling shuts a host down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AbsenceReason {
    /// The agent was declared failed.
    Failed,
    /// The agent left gracefully.
    Left,
    /// The agent permanently gave up its node id.
    Retired,
    /// An operator ran `forget` for the agent.
    Forgotten,
}

/// State of an agent's local server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AgentServerState {
    /// The server's state has not been reported.
    Unknown,
    /// The server has no data, and no server has been started with this agent.
    Empty,
    /// The server was told to `join` and is waiting to be added or started. It normally has no data.
    Waiting,
    /// The server has been started or has data.
    Begun,
    /// The server was started before but now has no data: its data directory was lost or emptied.
    Lost,
}

impl From<ReportedServerState> for AgentServerState {
    fn from(state: ReportedServerState) -> Self {
        match state {
            ReportedServerState::Unknown => Self::Unknown,
            ReportedServerState::Waiting => Self::Waiting,
            ReportedServerState::Begun => Self::Begun,
            ReportedServerState::Lost => Self::Lost,
        }
    }
}

/// The agent's settings that affect membership changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// Value of `--voters`, if set.
    pub voters: Option<VoterCount>,
    /// Number of founders (the cluster's initial voters). For a server without learners, this is the default for
    /// `--voters`.
    pub founders: usize,
    /// `--replace-failed`; `None` for `never`.
    pub replace_failed: Option<Duration>,
    /// True if a gossip encryption key is set. Without one, no server is added automatically.
    pub has_group_key: bool,
}

impl ClusterObservation {
    /// Returns the voting members.
    pub fn voters(&self) -> impl Iterator<Item = (&ServerId, &ClusterMemberEntry)> {
        self.list
            .members
            .iter()
            .filter(|(_, member)| member.is_voter)
    }

    /// Returns the non-voting members.
    pub fn learners(&self) -> impl Iterator<Item = (&ServerId, &ClusterMemberEntry)> {
        self.list
            .members
            .iter()
            .filter(|(_, member)| !member.is_voter)
    }

    /// Returns the same observation with every member of unknown health counted as up.
    pub fn assume_up(&self) -> Self {
        let mut optimistic = self.clone();
        for (id, member) in &mut optimistic.list.members {
            if self.facts.safeguards.unknown.contains_key(id) {
                member.seen = ObservedHealth::CaughtUp;
            }
        }
        optimistic
    }

    /// Returns a reason to delay a membership change, naming the first member whose state is unknown, if there is one.
    pub(super) fn unknown_hold(&self) -> Option<Hold> {
        self.facts
            .safeguards
            .unknown
            .iter()
            .find_map(|(id, error)| {
                let member = NamedMember {
                    id: id.clone(),
                    name: self.list.members.get(id)?.name.clone(),
                };
                Some(Hold::MemberUnknown {
                    member,
                    error: error.clone(),
                })
            })
    }

    /// Counts the voters, and how many of them the leader can reach.
    pub(super) fn tally(&self) -> VoterTally {
        VoterTally {
            voters: self.voters().count(),
            up: self.voters().filter(|(_, voter)| voter.is_up()).count(),
        }
    }

    /// Returns the maximum number of voters: `--voters` if set, otherwise unlimited if the server supports learners,
    /// and the number of initial voters if it does not.
    pub fn max_voters(&self) -> usize {
        let default_max = if self.list.kind.has_learners() {
            usize::MAX
        } else {
            self.settings.founders
        };
        self.settings.voters.map_or(default_max, VoterCount::get)
    }

    /// Returns a member's agent, if it is known.
    pub fn agent_of(&self, member: &ClusterMemberEntry) -> Option<&Agent> {
        self.agents.get(&member.node?)
    }

    /// Returns the member list entry of an agent's server, if there is one.
    pub fn member_of(&self, node: NodeId) -> Option<(&ServerId, &ClusterMemberEntry)> {
        self.list
            .members
            .iter()
            .find(|(_, member)| member.node == Some(node))
    }

    /// Returns true if the member is confirmed dead: the leader cannot reach it, and all live voters' agents see its
    /// agent as absent. A member that never had an agent is never considered dead, because only an operator can tell.
    pub(crate) fn is_dead(&self, member: &ClusterMemberEntry) -> bool {
        let is_away = |agent: &Agent| matches!(agent.liveness, AgentLiveness::AwayForAll(_));
        !member.is_up() && self.agent_of(member).is_some_and(is_away)
    }

    /// Returns true if the member was added but has never run. Uses the member list if it records this, and otherwise
    /// the status reported by the member's agent.
    pub(crate) fn has_never_run(&self, member: &ClusterMemberEntry) -> bool {
        if member.is_up() {
            return false;
        }

        match member.has_run {
            Some(has_run) => !has_run,
            None => self
                .agent_of(member)
                .is_some_and(|agent| agent.server == AgentServerState::Waiting),
        }
    }
}

impl Agent {
    /// Returns true if the local agent sees this agent as alive or suspect.
    pub fn is_alive(&self) -> bool {
        self.liveness == AgentLiveness::Alive
    }

    /// Returns true if the agent is alive, has the server role and is not leaving, so that its server may get a vote.
    pub(super) fn is_eligible(&self) -> bool {
        self.is_alive() && self.role == Role::Server && !self.is_leaving
    }
}
