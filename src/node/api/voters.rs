//! Defines the request and response bodies of `/v1/voters`, which lists and changes the server cluster's membership.

use std::collections::BTreeMap;

use chronik_core::node::NodeId;
use chronik_servers::LocalServerState;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::bootstrap::Leader;

/// The response to `GET /v1/voters`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Voters {
    /// The change index for long polling. It increases whenever the local server's observed state changes.
    pub index: u64,
    /// The local server from which the list was read, as given in `--server`; empty in a cluster without a server.
    pub server: String,
    /// True if the last poll of the local server succeeded.
    pub answers: bool,
    /// The current leader according to the local server; null if there is none.
    pub leader: Option<Leader>,
    /// The server's own member list; empty if the agents do not manage membership for this kind of server.
    pub members: Vec<Member>,
    /// The agents whose servers are waiting to be admitted or promoted. Only the leader's agent knows them.
    pub waits: Vec<WaitingServerEntry>,
    /// The state of the local server; null in a cluster without a server.
    #[serde(default)]
    pub state: Option<LocalServerState>,
    /// Problems with the local server, each with its fix.
    #[serde(default)]
    pub troubles: Vec<String>,
    /// The error for each member that could not be checked, keyed by `member`. Such a member has `up` set to false,
    /// although it may be running.
    #[serde(default)]
    pub unknown: BTreeMap<String, String>,
    /// A description of a replica that is missing or behind; null if replication is complete.
    #[serde(default)]
    pub replication_pending: Option<String>,
    /// True until the local server's own log and replicas have caught up after its start.
    #[serde(default)]
    pub catching_up: bool,
    /// The voters whose servers have lost their data, keyed by name, each with the fix.
    #[serde(default)]
    pub data_lost: BTreeMap<String, String>,
    /// The version of each running server whose agent has reported one, keyed by name.
    #[serde(default)]
    pub versions: BTreeMap<String, String>,
    /// The version at which an etcd cluster operates, such as `3.5`; null for other servers, or if it is unknown.
    #[serde(default)]
    pub(crate) cluster_version: Option<String>,
}

/// An entry in the server's own member list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "VotersMember")]
pub struct Member {
    /// The server's own identifier for the member.
    pub member: String,
    /// The member's human-readable name.
    pub name: String,
    /// The node id of the member's agent, if known.
    pub id: Option<NodeId>,
    /// The address at which other members reach this member.
    pub address: Option<String>,
    /// True for a voter, false for a learner.
    pub votes: bool,
    /// True if the member is seen to be up from this node.
    pub up: bool,
}

/// An agent whose server is waiting to be admitted or promoted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Wait")]
pub struct WaitingServerEntry {
    /// The agent's node id.
    pub id: NodeId,
    /// The agent's name.
    pub name: String,
    /// A machine-readable code for the reason why the server is waiting.
    pub code: String,
    /// The reason why the server is waiting, and how to fix it.
    pub message: String,
}

/// The request body of `POST /v1/voters/add`, `/remove` and `/replace`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "WishRequest")]
pub struct VoterChangeRequest {
    /// The agent or member to add, remove or replace, by id or name.
    pub node: String,
    /// The confirmation number from an earlier response that described the plan. Sending it executes the first step of
    /// that plan, and it is valid only once. If omitted, the request only returns a plan and changes nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ticket: Option<u64>,
    /// True to make the change even if it may lose the only current copy of some data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub i_will_lose_data: bool,
}

/// The request body of `POST /v1/voters/recover`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RecoverRequest {
    /// The id or name of the agent whose server is kept. It must be the agent that receives the request.
    pub keep: String,
    /// True to accept the loss of all writes that were not replicated to the kept server.
    #[serde(default)]
    pub i_will_lose_data: bool,
    /// True to proceed although unidentified programs answer at the addresses of most voters.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

/// The response to a membership change request that was not refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "WishAnswer")]
pub struct VoterChangeResponse {
    /// The status of the requested change.
    pub verdict: VoterChangeStatus,
    /// A description of the plan, the step that was executed, or the reason for waiting.
    pub text: String,
    /// A number to send with the next request in order to execute the plan. It is valid for one use within two minutes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ticket: Option<u64>,
    /// When a voter is being replaced: the agent of the replacement server, which the client should add once the old
    /// voter has been removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub newcomer: Option<String>,
}

/// The status of a membership change request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "VerdictName")]
pub enum VoterChangeStatus {
    /// The membership is already in the requested state.
    Done,
    /// The response describes the planned change; nothing was executed.
    Plan,
    /// The first step of the planned membership change was executed.
    Made,
    /// An earlier step of the membership change has not taken effect yet.
    Waits,
}
