//! Defines the request and response bodies of `/v1/bootstrap`, its sub-routes, and `/v1/server`.

use std::{collections::BTreeMap, fmt, net::SocketAddr, ops::Deref};

use chronik_core::{
    bootstrap::{Certificate, ClusterId, WaitCause},
    mode::VoterSource,
    node::{Endpoints, NodeId, NodeName},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::directives::{MissingFounder, OperatorDirectives};

/// The bootstrap decision for the local server. Returned by `GET /v1/bootstrap`, `PUT /v1/server` and `PUT
/// /v1/bootstrap/established`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Bootstrap")]
pub struct BootstrapResponse {
    /// The change index for long polling. It increases whenever the bootstrap state changes.
    pub index: u64,
    /// The decision: what the local server should do.
    pub decision: DecisionName,
    /// The id of the cluster known to this agent; null if it knows none yet.
    pub cluster_id: Option<ClusterId>,
    /// True once a server has reported that the cluster has formed.
    pub established: bool,
    /// True if the cluster has no server, and its agents replace the voters themselves; otherwise absent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub serverless: bool,
    /// The version of the latest known voter list; 0 until a server reports one.
    pub config_index: u64,
    /// The local server's role in the cluster; absent if the decision is `conflict`, or `wait` for another cause than `seat`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub me: Option<LocalClusterRole>,
    /// The cluster's initial members, sorted by member number (`ordinal`). Absent if the decision is `wait` or
    /// `conflict`, so that no server uses them by mistake.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub founders: Option<Vec<Founder>>,
    /// The current voters; absent if the decision is `wait` or `conflict`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub voters: Option<Vec<AddressedVoter>>,
    /// True if an operator has directed the server to recover as the cluster's only member; otherwise absent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub recover: bool,
    /// The leader's full member list, including this server and any learners. Present only if the decision is
    /// `join` and this server has been admitted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub members: Option<Vec<AddressedVoter>>,
    /// False if this server was admitted as a learner. Present only if the decision is `join` and this server
    /// has been admitted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) voting: Option<bool>,
    /// The signed proof that the agents agreed on the initial members, for `chronik-agent bootstrap verify`;
    /// absent if the cluster was not formed by such an agreement.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<serde_json::Value>")]
    pub(crate) certificate: Option<Certificate>,
    /// The ids of the clusters that claim the same name, this server's first. Present only if the decision is
    /// `conflict`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clusters: Option<Vec<ClusterId>>,
    /// The manual bootstrap commands known to this agent, such as `bootstrap override`, `resolve` and `vouch`.
    #[serde(flatten)]
    pub words: OperatorDirectives,
    /// The reasons for a `wait` or `conflict` decision. With any other decision, problems that need attention.
    pub reasons: Vec<ReasonWithCause>,
    /// The local server's own addresses. Present only in response to `PUT /v1/server`, with `--server api`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) endpoints: Option<Endpoints>,
    /// True if the cluster works without the server's old data. The server should rename its data directory, and ask
    /// again as a new server. Present only in response to `PUT /v1/server`, with `--server api`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) move_data_aside: bool,
}

impl BootstrapResponse {
    /// Returns true if the agents have agreed on a cluster, and this decision shows no sign of a server.
    pub fn has_only_agents(&self) -> bool {
        match self.decision {
            DecisionName::Bootstrap => self.reasons.iter().any(ReasonWithCause::is_server_unknown),
            DecisionName::Join => !self.established && self.config_index == 0,
            DecisionName::Resume | DecisionName::Wait | DecisionName::Conflict => false,
        }
    }

    /// Returns true if this host votes in a cluster that has formed, or on a list that the agents keep. `source`
    /// is `None` if it is unknown.
    pub fn has_vote(&self, source: VoterSource) -> bool {
        let is_kept_by_agents = self.serverless || source == VoterSource::Agents;
        let has_formed = self.established || is_kept_by_agents;
        has_formed && self.me.as_ref().is_some_and(|me| me.voter)
    }

    /// Returns true if a reason or a warning has this `cause`.
    pub fn has_cause(&self, cause: WaitCause) -> bool {
        self.reasons
            .iter()
            .any(|reason| reason.cause_or_code() == cause.code)
    }

    /// Returns the messages of all reasons, joined by semicolons.
    pub fn why(&self) -> String {
        let messages: Vec<&str> = self
            .reasons
            .iter()
            .map(|reason| reason.message.as_str())
            .collect();
        messages.join("; ")
    }
}

/// The bootstrap decision: what the local server should do.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum DecisionName {
    /// Do not start the server yet.
    Wait,
    /// Initialise a new cluster with exactly the listed initial members.
    Bootstrap,
    /// Start the server with its existing data, and do not initialise a cluster.
    Resume,
    /// Join the existing cluster by asking its voters to add this server.
    Join,
    /// Do not start the server: an operator must choose which cluster to keep.
    Conflict,
}

impl DecisionName {
    /// All decisions.
    pub const ALL: [Self; 5] = [
        Self::Wait,
        Self::Bootstrap,
        Self::Resume,
        Self::Join,
        Self::Conflict,
    ];

    /// Returns the name used in responses and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Wait => "wait",
            Self::Bootstrap => "bootstrap",
            Self::Resume => "resume",
            Self::Join => "join",
            Self::Conflict => "conflict",
        }
    }
}

impl fmt::Display for DecisionName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// A reason for a decision, with a machine-readable code and a message that says what to do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Reason")]
pub struct ReasonWithCause {
    /// A stable, machine-readable identifier of the reason.
    pub code: String,
    /// A human-readable explanation.
    pub message: String,
    /// A more specific identifier, present only if `code` has several meanings.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cause: Option<String>,
}

impl ReasonWithCause {
    pub fn is_server_unknown(&self) -> bool {
        self.code == chronik_core::bootstrap::Reason::ServerUnknown.code()
    }
}

impl ReasonWithCause {
    /// Returns the most specific identifier of the reason.
    pub fn cause_or_code(&self) -> &str {
        self.cause.as_deref().unwrap_or(&self.code)
    }
}

/// The local server's role in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Me")]
pub struct LocalClusterRole {
    /// True if the server is one of the cluster's initial members.
    pub founder: bool,
    /// True if the server is a voter.
    pub voter: bool,
    /// The server's small integer id, such as ZooKeeper's `myid`, which is the same on every node and never reused.
    /// Initial cluster members are numbered from 1. Other servers get a number on admission if the server software uses
    /// numbers; otherwise this is null.
    pub ordinal: Option<u16>,
}

/// One of the cluster's initial members, called founders in flags and JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Founder {
    /// The initial cluster member's small integer id, such as ZooKeeper's `myid`, starting at 1. It is the same on
    /// every node.
    pub ordinal: u16,
    /// The node id of the initial cluster member's agent.
    pub id: NodeId,
    /// The initial cluster member's human-readable name.
    pub name: NodeName,
    /// The gossip address of the initial cluster member's agent at bootstrap time.
    pub addr: SocketAddr,
    /// The addresses of the initial cluster member's server at bootstrap time.
    pub endpoints: Endpoints,
}

/// A voter, with the details that this agent knows about it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Voter {
    /// The voter's small integer id, such as ZooKeeper's `myid`; see `me.ordinal`.
    pub ordinal: Option<u16>,
    /// The node id of the voter's agent; null if the voter list identifies it by an endpoint that no known agent
    /// advertises.
    pub id: Option<NodeId>,
    /// The voter's name, if known.
    pub name: Option<NodeName>,
    /// The addresses of the voter's server.
    pub endpoints: Endpoints,
}

/// A voter, with the details that this agent knows about it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Voter")]
pub struct AddressedVoter {
    /// All fields of the voter other than the following.
    #[serde(flatten)]
    pub(crate) voter: Voter,
    /// The last known gossip address of the voter's agent; null if this agent knows none. A change of this field alone
    /// does not raise `index`.
    #[serde(default)]
    pub(crate) addr: Option<SocketAddr>,
}

impl Deref for AddressedVoter {
    type Target = Voter;

    fn deref(&self) -> &Voter {
        &self.voter
    }
}

/// The local server's id and data status, as last sent to its agent and shown in `GET /v1/self`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Server {
    /// The server's id.
    pub server_id: String,
    /// True if the server has cluster data.
    pub has_state: bool,
    /// The id of the cluster that the server's data belongs to, if the server reported one.
    pub cluster_id: Option<ClusterId>,
    /// True if the last heartbeat is at most 30 s old, false if repeated heartbeats have stopped, and otherwise null.
    pub up: Option<bool>,
}

/// The liveness of a member's server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ServerState {
    /// The server sends heartbeats or responds to polls.
    Up,
    /// The server has stopped sending heartbeats, or does not respond to polls.
    Silent,
}

impl ServerState {
    /// Returns `Up` if `up` is true, and `Silent` otherwise.
    pub fn of(up: bool) -> Self {
        if up { Self::Up } else { Self::Silent }
    }
}

/// The local server's state when its driver last polled it, as shown in `GET /v1/self`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Driver {
    /// The value of `--server`.
    pub server: String,
    /// The user as which the agent logs in, which the server's configuration must define; absent if none is needed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// True if the last poll of the server succeeded.
    pub answers: bool,
    /// The server's version; null until it first responds.
    pub version: Option<String>,
    /// The server's own identifier for the cluster it belongs to.
    pub group: Option<String>,
    /// The current leader according to this server; null if there is none.
    pub leader: Option<Leader>,
    /// The number of voters in the server's own member list.
    pub voters: usize,
    /// The last log index that the server has applied.
    pub applied_index: Option<u64>,
    /// Problems with the server, each with its fix.
    pub troubles: Vec<String>,
}

/// The leader of the server cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Leader {
    /// The server's own identifier for the leader.
    pub member: String,
    /// The node id of the leader's agent, if known.
    pub id: Option<NodeId>,
    /// The name of the leader's agent, if known.
    pub name: Option<NodeName>,
}

/// The request body of `PUT /v1/server`, with which the local server reports its identity and state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ServerRequest {
    /// The server's id, which it stores with its data. A server that follows `GET /v1/peers` may leave it out. The
    /// report then stands for the server on this host, and is no heartbeat.
    #[serde(default = "ServerRequest::unnamed")]
    pub server_id: String,
    /// True if the server has cluster data.
    pub has_state: bool,
    /// The id of the cluster that the data belongs to, if the server knows it.
    #[serde(default)]
    pub cluster_id: Option<String>,
    /// The server's own identifier for the cluster that the data belongs to. The agent's `--server` driver interprets
    /// it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// True if the server sends this request only once, so that missing heartbeats do not mark it as down.
    #[serde(default)]
    pub once: bool,
    /// True if this request announces that the server is about to start, and will follow the bootstrap decision in the
    /// response. The agent records the start before it responds.
    #[serde(default)]
    pub begun: bool,
    /// The start counter stored with the server's data, which increases with every start. A lower value than the agent
    /// has recorded means that the data was restored from a backup. Null disables this check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub starts: Option<u64>,
    /// True if the server's last start failed before it wrote anything. The agent then does not treat the empty data
    /// directory as data loss.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unwritten: bool,
}

impl ServerRequest {
    /// Returns the value of a missing `server_id`. An empty one, as from an unset variable, remains an error.
    pub(crate) fn unnamed() -> String {
        "(this host)".to_owned()
    }
}

/// The request body of `PUT /v1/bootstrap/established`, which reports that the cluster has formed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct EstablishedRequest {
    /// The id of the cluster that has formed.
    pub cluster_id: String,
    /// The server's version number for the list in `voters`. Agents keep the list with the highest version. If omitted,
    /// this list supersedes all earlier lists that were reported without a version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config_index: Option<u64>,
    /// The voters, without duplicates. An empty list keeps the known voters.
    #[serde(default)]
    pub voters: Vec<VoterRequest>,
    /// True to adopt the cluster even though the local server has not told this agent that it has data.
    #[serde(default)]
    pub adopt: bool,
}

/// One entry in the voter list that a server sends to its agent. It is identified by one of `id`, `endpoint` and
/// `ordinal` (a small integer id, such as ZooKeeper's `myid`). `ordinal` may also be given together with `id` or
/// `endpoint`, which assigns that number to the voter.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VoterRequest {
    /// The node id of the voter's agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The voter's numeric server id, which is the same on every node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ordinal: Option<u16>,
    /// One of the voter's endpoints, as a single name and address pair.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<BTreeMap<String, String>>,
}

/// The request body of `POST /v1/bootstrap/override`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct OverrideRequest {
    /// The node ids of the new cluster's initial members.
    pub founders: Vec<String>,
    /// True to bootstrap even if a cluster has already formed or a server has already been started.
    #[serde(default)]
    pub i_will_lose_data: bool,
}

/// The response to `POST /v1/bootstrap/override`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "OverrideAnswer")]
pub struct OverrideResponse {
    /// The id of the new cluster.
    pub cluster_id: ClusterId,
    /// True if every initial cluster member has accepted the override, so that it is in effect.
    pub complete: bool,
    /// The initial cluster members that have not yet accepted the override.
    pub missing: Vec<MissingFounder>,
}

/// The request body of `POST /v1/bootstrap/reset`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ResetRequest {
    /// True to reset the agent even if its cluster has already formed.
    #[serde(default)]
    pub i_will_lose_data: bool,
    /// The id of the cluster to abandon. If omitted, this agent discards its bootstrap state and becomes a new
    /// node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
}

/// The response to `POST /v1/bootstrap/reset`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ResetAnswer")]
pub struct ResetResponse {
    /// Whether the reset gave up one cluster or all bootstrap state.
    #[serde(default)]
    pub forgotten: Option<ResetScope>,
    /// The agent's new node id; null if it keeps its current id.
    pub new_id: Option<NodeId>,
}

/// How much of an agent's bootstrap state a reset discarded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "Forgotten")]
pub enum ResetScope {
    /// One cluster was abandoned. The agent keeps its id and any other cluster.
    Rival,
    /// All bootstrap state was discarded. The agent continues as a new node.
    Everything,
}

/// The request body of `POST /v1/bootstrap/resolve`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ResolveRequest {
    /// The id of the cluster to keep. All other clusters with the same name are abandoned.
    pub keep: String,
}

/// The request body of `POST /v1/bootstrap/vouch`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VouchRequest {
    /// The id or address of an agent that is permanently gone.
    pub gone: String,
}
