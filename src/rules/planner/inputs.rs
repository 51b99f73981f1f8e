//! The planner's inputs: the desired state, the local server's view, and the results of the checks.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use chronik_core::{
    bootstrap::{Cluster, ServerId},
    membership::{Member, Membership},
    membership_rpc::{AgentStatusReport, ChangeOperation},
    node::{EndpointName, NodeId},
    server_version::MinorVersion,
    shared_state::{HostReport, SharedState},
};

use super::comparison::Hashes;
pub use crate::admission::WriteCheck;
use crate::admission::{Placement, ReconfigCapabilities, VoterCount};

/// What an agent knows after a poll of its server.
#[derive(Debug, Clone, Copy)]
pub struct Inputs<'a> {
    /// The local agent.
    pub me: NodeId,
    /// The operator's settings.
    pub desired: Desired,
    /// The result of the poll.
    pub server: &'a ServerView,
    /// The agents' record of the cluster.
    pub cluster: &'a Cluster,
    /// The gossip members.
    pub agents: &'a Membership,
    /// The agents whose cloud instances are confirmed to be terminated.
    pub terminated: &'a BTreeSet<NodeId>,
    /// The agents whose instances their Auto Scaling group is replacing. Their data may be intact.
    pub unhealthy: &'a BTreeSet<NodeId>,
    /// The facts about the local host. The planner fills in [`HostReport::server`].
    pub host: &'a HostReport,
    /// The local copy of the shared state.
    pub shared: &'a SharedState,
    /// A request to answer. No automatic change is made in the same round.
    pub request: Option<&'a Request>,
    /// The monotonic clock.
    pub now: Instant,
    /// The wall clock, for the history.
    pub unix_ms: u64,
}

/// The operator's settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Desired {
    /// `--voters`.
    pub voters: Option<VoterCount>,
    /// `--replace-failed`; `None` for `never` and during maintenance.
    pub replace_failed: Option<Duration>,
    /// True if `--replace-failed` was set, which replaces the shorter default timeouts.
    pub is_timeout_explicit: bool,
    /// True in maintenance mode.
    pub is_in_maintenance: bool,
    /// True if a gossip encryption key is configured.
    pub has_gossip_key: bool,
    /// `--no-periodic-comparison`.
    pub skips_periodic_comparison: bool,
}

/// The cluster according to the local server.
#[derive(Debug, Clone)]
pub struct ServerView {
    /// What this kind of server can do.
    pub abilities: Abilities,
    /// The local server.
    pub me: ServerId,
    /// The leader, if the local server knows one.
    pub leader: Option<ServerId>,
    /// The applied log index.
    pub index: Option<u64>,
    /// The version of the configuration, if changes can be conditional on it.
    pub version: Option<u64>,
    /// The version of the local server's software.
    pub software_version: Option<String>,
    /// The space that a new member needs, if that is known.
    pub data_bytes: Option<u64>,
    /// The voters and learners.
    pub members: BTreeMap<ServerId, ListedMember>,
    /// The names under which agents announce their server's peer address, in order of preference.
    pub peer_endpoints: Vec<EndpointName>,
}

/// What a kind of server can do.
#[derive(Debug, Clone, Copy)]
pub struct Abilities {
    /// The supported membership changes, or `None` if the agents can only observe.
    pub changes: Option<ReconfigCapabilities>,
    /// True if every working member reaches the leader's index within seconds.
    pub has_comparable_index: bool,
    /// False if a learner must be removed and added again to change its address.
    pub can_move_learner: bool,
    /// True if a voter's address can be changed.
    pub can_move_voter: bool,
    /// True if the server can work although it names no leader.
    pub is_leader_optional: bool,
    /// True if the server may work without naming a leader, and may leave its members' liveness to their agents.
    pub is_status_optional: bool,
    /// True if a new server adds itself once it may start.
    pub joins_itself: bool,
    /// True if the leader can transfer its leadership.
    pub can_hand_over: bool,
    /// True if the members can hash their data.
    pub has_hashes: bool,
    /// How another agent takes over from the leader's.
    pub takeover: Takeover,
}

impl Abilities {
    /// Returns true if a new server becomes a voter without a step, even if it is listed as a learner at first.
    pub(super) fn promotes_itself(&self) -> bool {
        self.joins_itself && self.changes.is_some_and(|changes| !changes.has_learners())
    }

    /// Returns true if the server has no built-in driver, and reports no position in its log.
    pub(super) fn is_progress_unknown(&self) -> bool {
        self.is_status_optional && !self.has_comparable_index
    }
}

/// How membership changes continue while the leader's agent is gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Takeover {
    /// They do not.
    Unsupported,
    /// A follower's agent moves the leadership.
    MoveLeadership,
    /// A follower's agent makes them through its own server.
    ThroughFollower,
}

/// A member in the server's configuration.
#[derive(Debug, Clone)]
pub struct ListedMember {
    /// The server's name for the member.
    pub name: String,
    /// The member's agent, if it can be identified now.
    pub node: Option<NodeId>,
    /// True for a voter, false for a learner.
    pub is_voter: bool,
    /// Whether the member has ever started, if the server says.
    pub has_run: Option<bool>,
    /// Whether the member is up, if the server says.
    pub is_up: Option<bool>,
    /// The peer addresses.
    pub addresses: Vec<String>,
    /// The member's ordinal, if the server needs one.
    pub number: Option<u16>,
}

/// The checks to make after a poll, in addition to probing the members. They may run concurrently.
#[derive(Debug, Clone, Default)]
pub struct Checks {
    /// The agents to survey, or `None` for no survey.
    pub survey: Option<BTreeSet<NodeId>>,
    /// The members' agents, which the survey asks about.
    pub about: BTreeSet<NodeId>,
    /// True to check that writes commit.
    pub writes: bool,
    /// True to ask the leader which members acknowledge its messages.
    pub acknowledgements: bool,
    /// True to read the placement of the data afresh, because a member may be removed.
    pub placement: bool,
}

/// The results of the checks. None may be older than the poll.
#[derive(Debug, Clone, Default)]
pub struct Evidence {
    /// The members that answered a probe.
    pub answering: BTreeSet<ServerId>,
    /// The members whose probe was inconclusive, each with the error.
    pub unknown: BTreeMap<ServerId, String>,
    /// Whether each member acknowledges the leader's messages, where that is known.
    pub acknowledging: BTreeMap<ServerId, bool>,
    /// Whether writes commit.
    pub writes: WriteCheck,
    /// True if the server reports a fault that may block writes although its log advances.
    pub has_alarm: bool,
    /// The version at which the cluster operates, if it has one. It is read along with the write check.
    pub cluster_version: Option<MinorVersion>,
    /// Where the data is. It may be older than the poll, unless [`Checks::placement`] was set.
    pub placement: Placement<ServerId>,
    /// The result of [`Plan::hashes`](super::Plan::hashes), if that pass has ended since the last round's checks began.
    pub hashes: Option<Hashes>,
    /// The responses to the survey, including the local agent's. Empty if there was no survey.
    pub reports: BTreeMap<NodeId, AgentStatusReport>,
}

impl Evidence {
    /// Counts a committed write as the leader's answer, if its probe was inconclusive. Peer ports that reject the
    /// agents' certificate have that effect, and a leader without an agent has no other way to show that it runs.
    pub(super) fn with_committing_leader(&self, server: &ServerView) -> Cow<'_, Self> {
        let Some(leader) = &server.leader else {
            return Cow::Borrowed(self);
        };
        if self.writes != WriteCheck::Committed || !self.unknown.contains_key(leader) {
            return Cow::Borrowed(self);
        }

        let mut evidence = self.clone();
        evidence.answering.insert(leader.clone());
        Cow::Owned(evidence)
    }
}

/// An operator's request for a membership change.
#[derive(Debug, Clone)]
pub struct Request {
    /// The operation.
    pub operation: ChangeOperation,
    /// The agent or member to change, by id or name. A host that leaves permanently names its own node id.
    pub node: String,
    /// The agent that received the request.
    pub requester: NodeId,
    /// False for a dry run.
    pub execute: bool,
    /// True to remove the member even if it may hold the only copy of some data.
    pub accepts_data_loss: bool,
}

/// A rule that the simulator disables, to show that its checks notice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Safeguard {
    /// A member is judged by its progress, not by whether it answers.
    Progress,
    /// A running voter is removed only if a majority of the others is current.
    CurrentCopies,
    /// A change that concentrates the voters waits for the long timeout.
    Spread,
    /// A server that has failed to join, or lacks disk space, is no successor.
    WorkingSuccessor,
    /// A server whose version the cluster does not accept is neither added nor promoted.
    CompatibleVersion,
    /// Such a server keeps its data. This is a rule of the launcher.
    DataOfIncompatibleServer,
    /// A known termination shortens the waits.
    Deadline,
    /// Another agent takes over from the leader's.
    Takeover,
    /// A leader that commits writes is running, although its probe is inconclusive.
    CommittingLeader,
    /// A maintenance turn is granted only if the cluster can do without the host.
    TurnTolerance,
    /// A host is not replaced during its turn, and the changes count on its absence.
    TurnHold,
    /// No host restarts while another has not come back from its turn.
    StoppedRollout,
    /// A member is defragmented only in its turn, and not while it leads.
    DefragTurn,
    /// A defragmentation waits for a snapshot, for disk space and after a failure.
    DefragConditions,
    /// A member that is defragmenting is not replaced.
    DefragHold,
    /// The space alarm stays until the spare has room too.
    SpareRoom,
    /// A spare whose progress is unknown does not shorten the wait for a voter that may return with its data.
    ProvenSpare,
    /// A second voter starts although its admission has suspended the quorum.
    SecondVoter,
    /// A running server that is removed with its own tool stays out, and keeps its data.
    RemovalIntent,
    /// A spare does not take the silence of the leader's agent for its removal.
    ConfirmedRemoval,
    /// A server such as NATS, which would erase its data after a removal, restarts only in contact with a majority.
    ResumeGuard,
    /// Members that have exchanged their addresses are registered through a temporary one. This is a rule of the driver.
    AddressCycle,
    /// The tolerance does not count on a voter whose new address has yet to be registered.
    RegisteredAddresses,
    /// A step that keeps failing is reported.
    FailingSteps,
    /// An address update or a transfer of the leadership that keeps failing does not hold up the other steps.
    GivingWay,
}

impl Inputs<'_> {
    pub(super) fn is_leader(&self) -> bool {
        self.server.leader.as_ref() == Some(&self.server.me)
    }

    pub(super) fn has_leader(&self) -> bool {
        self.server.leader.is_some() || self.server.abilities.is_leader_optional
    }

    pub(super) fn is_voter(&self) -> bool {
        self.server
            .members
            .get(&self.server.me)
            .is_some_and(|me| me.is_voter)
    }

    pub(super) fn is_active(&self, node: NodeId) -> bool {
        node == self.me
            || self
                .agents
                .members
                .get(&node)
                .is_some_and(|agent| agent.status.is_active())
    }

    /// Returns a member's agent, if gossip knows it.
    pub(super) fn agent_of(&self, member: &ListedMember) -> Option<&Member> {
        self.agents.members.get(&member.node?)
    }

    /// Returns true if an agent announces one of the member's peer addresses for its server.
    pub(super) fn is_at_address_of(&self, node: NodeId, member: &ListedMember) -> bool {
        self.address_of(node)
            .is_some_and(|address| member.addresses.contains(address))
    }

    /// Returns the agents of the voters that the local server lists.
    pub(super) fn voter_agents(&self) -> impl Iterator<Item = NodeId> {
        self.server
            .members
            .values()
            .filter(|member| member.is_voter)
            .filter_map(|member| member.node)
    }

    /// Returns the peer address that an agent announces for its server.
    pub(super) fn address_of(&self, node: NodeId) -> Option<&String> {
        let endpoints = &self.agents.members.get(&node)?.endpoints;
        self.server
            .peer_endpoints
            .iter()
            .find_map(|name| endpoints.get(name))
    }
}
