//! Defines the response to `GET /v1/status`: the cluster's health and what to do about it. The `status` command and the
//! web page both display it unchanged.

use chronik_core::{
    bootstrap::ClusterId,
    membership::MemberStatus,
    mode::VoterSource,
    node::{ClusterName, NodeId},
};
pub(crate) use chronik_rules::status::{Health, Progress, ServerStatus, ServerSummary};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Time, backup::BackupStatus, failure_domains::FailureDomain};

/// The response to `GET /v1/status`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ClusterStatus {
    /// The change index for long polling.
    pub(crate) index: u64,
    /// The cluster name.
    pub(crate) cluster: ClusterName,
    /// The id of the server cluster; null if none is known.
    pub(crate) cluster_id: Option<ClusterId>,
    /// The name of the responding agent, whose view this is.
    pub(crate) node: String,
    /// The overall health.
    pub(crate) health: Health,
    /// A human-readable summary of the health.
    pub(crate) summary: String,
    /// The number of further hosts that can fail without the loss of quorum; null if the cluster is not available.
    pub(crate) failures_tolerated: Option<usize>,
    /// Whether the cluster accepts writes; null if that is not known.
    pub(crate) writable: Option<bool>,
    #[serde(flatten)]
    pub(crate) view: StatusView,
    /// The progress of the local server, whether voter or learner; null if there is no current check of it.
    pub(crate) local_progress: Option<Progress>,
    /// The voters, sorted by name; empty before bootstrap.
    pub(crate) voters: Vec<VoterStatus>,
    /// The datacenters and zones that have voters.
    #[serde(default)]
    pub(crate) failure_domains: Vec<FailureDomain>,
    #[serde(flatten)]
    pub(crate) counts: AgentCounts,
    /// The backups and any recovery; absent without `--backup`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) backup: Option<BackupStatus>,
    /// The seed providers, in the order of the `--retry-join` flags.
    pub(crate) discovery: Vec<ProviderStatus>,
    /// The current problems, most urgent first.
    pub(crate) problems: Vec<StatusProblem>,
}

/// The size of the gossip pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct AgentCounts {
    /// The number of agents in the gossip member list, without those that left, or whose address a new agent has taken.
    pub(crate) agents: usize,
    /// The number of agents that are alive, without those that are suspected.
    pub(crate) agents_alive: usize,
}

/// The source of a status, and whether its evidence is complete.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct StatusView {
    /// True if evidence is missing, so that other agents may report a different result.
    #[serde(default)]
    pub(crate) partial: bool,
    /// The evidence that is missing; null unless `partial` is true.
    pub(crate) partial_reason: Option<String>,
    /// The name of the agent that checked the servers; null if there is no current check.
    pub(crate) checked_by: Option<String>,
    /// Whose list of voters counts.
    #[serde(default)]
    pub(crate) voter_source: Option<VoterSource>,
    /// True if there is no sign of a server, so that the status is about the agents alone; otherwise absent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) agents_only: bool,
}

/// The state of one voter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct VoterStatus {
    /// The voter's name, or else its endpoint or id.
    pub(crate) name: String,
    /// The node id of the voter's agent, if known.
    pub(crate) id: Option<NodeId>,
    /// The gossip status of the voter's agent; null if it has not been seen since the responding agent started.
    pub(crate) agent: Option<MemberStatus>,
    /// The state of the voter's server.
    pub(crate) server: ServerStatus,
    /// Whether the server keeps up with the leader; null if there is no current check.
    pub(crate) progress: Option<Progress>,
    /// True if this voter is the leader.
    pub(crate) leader: bool,
    /// True if the voter counts towards the quorum.
    pub(crate) available: bool,
    /// The time since which the voter's agent or server has been down, if known.
    pub(crate) down_since: Option<Time>,
}

impl VoterStatus {
    pub(crate) fn server_summary(&self) -> ServerSummary {
        ServerSummary::of(self.server, self.progress, self.leader)
    }
}

/// The latest result of one seed provider.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ProviderStatus {
    /// The provider name, as in `provider=NAME`.
    pub(crate) provider: String,
    /// The number of addresses from the last successful poll; null if there has been none.
    pub(crate) seeds: Option<usize>,
    /// The number of polls that have failed in a row.
    pub(crate) failures: u32,
}

/// A problem and its fix.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct StatusProblem {
    /// A stable, machine-readable identifier, such as `data_lost` or a reason code of `GET /v1/bootstrap`.
    pub(crate) code: String,
    /// A more specific identifier, present only if `code` has several meanings.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cause: Option<String>,
    /// False if the problem is only informational, and does not make the cluster `degraded`.
    pub(crate) degrades: bool,
    /// The name of the affected node; null if the problem concerns the whole cluster.
    pub(crate) node: Option<String>,
    /// A description of the problem.
    pub(crate) message: String,
    /// What the operator should do; null if the message says so itself, or if no action is needed.
    pub(crate) fix: Option<String>,
    /// What the agents will do by themselves if the problem persists; null if they plan nothing.
    pub(crate) next_action: Option<NextAction>,
}

/// An automatic repair that is planned.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct NextAction {
    /// A description of the repair.
    pub(crate) action: String,
    /// The earliest time at which the leader's agent starts the repair.
    pub(crate) due: Time,
    /// The cause of the repair, such as `host_failed`.
    pub(crate) cause: Option<String>,
    /// Why the repair waits for the long timeout; null if it does not.
    pub(crate) delay: Option<String>,
}
