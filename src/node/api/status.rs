//! Defines the response to `GET /v1/status`: the cluster's health and what to do about it. The `status` command and the
//! web page both display it unchanged.

use chronik_core::{
    bootstrap::ClusterId,
    membership::MemberStatus,
    mode::VoterSource,
    node::{ClusterName, NodeId},
    seats::{Copies, Holder},
};
use chronik_rules::status::Code;
pub use chronik_rules::status::Health;
pub use chronik_rules::status::ServerSummary;
pub(crate) use chronik_rules::status::{Progress, ServerStatus};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Time, backup::BackupStatus, failure_domains::FailureDomain};

/// The response to `GET /v1/status`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterStatus {
    /// The change index for long polling.
    pub(crate) index: u64,
    /// The cluster name.
    pub cluster: ClusterName,
    /// The id of the server cluster; null if none is known.
    pub cluster_id: Option<ClusterId>,
    /// The name of the responding agent, whose view this is.
    pub node: String,
    /// The overall health.
    pub health: Health,
    /// A human-readable summary of the health.
    pub summary: String,
    /// The number of further hosts that can fail without the loss of quorum; null if the cluster is not available.
    pub(crate) failures_tolerated: Option<usize>,
    /// Whether the cluster accepts writes; null if that is not known.
    pub writable: Option<bool>,
    #[serde(flatten)]
    pub view: StatusView,
    /// The progress of the local server, whether voter or learner; null if there is no current check of it.
    pub(crate) local_progress: Option<Progress>,
    /// The voters, sorted by name; empty before bootstrap.
    pub voters: Vec<VoterStatus>,
    /// The copies of the data in the seats; absent unless the agents keep the list of voters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copies: Option<SeatCopies>,
    /// The datacenters and zones that have voters.
    #[serde(default)]
    pub failure_domains: Vec<FailureDomain>,
    #[serde(flatten)]
    pub counts: AgentCounts,
    /// The backups and any recovery; absent without `--backup`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupStatus>,
    /// The seed providers, in the order of the `--retry-join` flags.
    pub discovery: Vec<ProviderStatus>,
    /// The current problems, most urgent first.
    pub problems: Vec<StatusProblem>,
}

/// The copies of the data in the seats. Until a server has reported data, every live holder counts as one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SeatCopies {
    /// True once any server has reported data.
    pub has_data: bool,
    /// The number of live holders that have data, and whose endpoint checks pass.
    pub complete: usize,
    /// The number of those that an endpoint check with the option `copy` confirms. The others may still be copying.
    pub checked: usize,
    /// The number of seats.
    pub wanted: usize,
    /// Why the responding agent's seat is no complete copy; null if it is one, or if that agent has no seat.
    pub local_gap: Option<String>,
    /// Why the other seats are not all complete copies that stay; null if they are.
    pub gap: Option<String>,
}

impl SeatCopies {
    /// Returns true if a copy counts although nothing shows that it is complete.
    pub fn has_unchecked(&self) -> bool {
        self.checked < self.complete
    }

    pub(crate) fn of(copies: &Copies, me: NodeId) -> Self {
        let local_gap = copies.holder(me).and_then(Holder::fault);
        Self {
            has_data: copies.has_data,
            complete: copies.complete().count(),
            checked: copies.complete().filter(|holder| holder.is_certain).count(),
            wanted: copies.wanted,
            local_gap: local_gap.map(|gap| gap.to_string()),
            gap: copies.gap(me).map(|gap| gap.to_string()),
        }
    }
}

/// The size of the gossip pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AgentCounts {
    /// The number of agents in the gossip member list, without those that left, or whose address a new agent has taken.
    pub agents: usize,
    /// The number of agents that are alive, without those that are suspected.
    pub agents_alive: usize,
}

/// The source of a status, and whether its evidence is complete.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StatusView {
    /// True if evidence is missing, so that other agents may report a different result.
    #[serde(default)]
    pub(crate) partial: bool,
    /// The evidence that is missing; null unless `partial` is true.
    pub partial_reason: Option<String>,
    /// The name of the agent that checked the servers; null if there is no current check.
    pub(crate) checked_by: Option<String>,
    /// Whose list of voters counts.
    #[serde(default)]
    pub voter_source: Option<VoterSource>,
    /// True if there is no sign of a server, so that the status is about the agents alone; otherwise absent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub agents_only: bool,
}

/// The state of one voter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VoterStatus {
    /// The voter's name, or else its endpoint or id.
    pub name: String,
    /// The node id of the voter's agent, if known.
    pub id: Option<NodeId>,
    /// The gossip status of the voter's agent; null if it has not been seen since the responding agent started.
    pub agent: Option<MemberStatus>,
    /// The state of the voter's server.
    pub(crate) server: ServerStatus,
    /// Whether the server keeps up with the leader; null if there is no current check.
    pub(crate) progress: Option<Progress>,
    /// True if this voter is the leader.
    pub leader: bool,
    /// True if the voter counts towards the quorum.
    pub(crate) available: bool,
    /// The time since which the voter's agent or server has been down, if known.
    pub down_since: Option<Time>,
}

impl VoterStatus {
    pub fn server_summary(&self) -> ServerSummary {
        ServerSummary::of(self.server, self.progress, self.leader)
    }
}

/// The latest result of one seed provider.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProviderStatus {
    /// The provider name, as in `provider=NAME`.
    pub provider: String,
    /// The number of addresses from the last successful poll; null if there has been none.
    pub seeds: Option<usize>,
    /// The number of polls that have failed in a row.
    pub failures: u32,
}

/// A problem and its fix.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StatusProblem {
    /// A stable, machine-readable identifier, such as `data_lost` or a reason code of `GET /v1/bootstrap`.
    pub code: String,
    /// A more specific identifier, present only if `code` has several meanings.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// False if the problem is only informational, and does not make the cluster `degraded`.
    pub degrades: bool,
    /// The name of the affected node; null if the problem concerns the whole cluster.
    pub node: Option<String>,
    /// A description of the problem.
    pub message: String,
    /// What the operator should do; null if the message says so itself, or if no action is needed.
    pub fix: Option<String>,
    /// What the agents will do by themselves if the problem persists; null if they plan nothing.
    pub next_action: Option<NextAction>,
}

impl StatusProblem {
    /// Returns true if a server must restart to reach a peer. Until then, the cluster does not survive another loss.
    pub(crate) fn is_old_peer_address(&self) -> bool {
        [Code::OldPeerAddress, Code::RestartDue]
            .iter()
            .any(|code| self.code == code.as_str())
    }
}

/// An automatic repair that is planned.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NextAction {
    /// A description of the repair.
    pub action: String,
    /// The earliest time at which the leader's agent starts the repair.
    pub due: Time,
    /// The cause of the repair, such as `host_failed`.
    pub cause: Option<String>,
    /// Why the repair waits for the long timeout; null if it does not.
    pub delay: Option<String>,
}
