//! Released types that the agent no longer uses.

use std::sync::OnceLock;

use bytes::Bytes;
use chronik_core::{
    bootstrap::{Certificate, ClusterId},
    node::NodeId,
};
use chronik_node::api::{
    bootstrap::{DecisionName, Founder, LocalClusterRole as Me, Voter},
    directives::OperatorDirectives,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

// These two cannot gain fields. The agent and its commands use `BootstrapResponse`, which has them all.

/// The bootstrap decision for the local server. Returned by `GET /v1/bootstrap`, `PUT /v1/server` and `PUT
/// /v1/bootstrap/established`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Bootstrap {
    /// The change index for long polling. It increases whenever the bootstrap state changes.
    pub index: u64,
    /// The decision: what the local server should do.
    pub decision: DecisionName,
    /// The id of the cluster known to this agent; null if it knows none yet.
    pub cluster_id: Option<ClusterId>,
    /// True once a server has reported that the cluster has formed.
    pub established: bool,
    /// The version of the latest known voter list; 0 until a server reports one.
    pub config_index: u64,
    /// The local server's role in the cluster; absent if the decision is `wait` or `conflict`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub me: Option<Me>,
    /// The cluster's initial members, sorted by member number (`ordinal`). Absent if the decision is `wait` or
    /// `conflict`, so that no server uses them by mistake.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub founders: Option<Vec<Founder>>,
    /// The current voters; absent if the decision is `wait` or `conflict`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub voters: Option<Vec<Voter>>,
    /// True if an operator has directed the server to recover as the cluster's only member; otherwise absent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub recover: bool,
    /// The leader's full member list, including this server and any learners. Present only if the decision is
    /// `join` and this server has been admitted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub members: Option<Vec<Voter>>,
    /// False if this server was admitted as a learner. Present only if the decision is `join` and this server
    /// has been admitted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub voting: Option<bool>,
    /// The signed proof that the agents agreed on the initial members, for `chronik-agent bootstrap verify`;
    /// absent if the cluster was not formed by such an agreement.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<serde_json::Value>")]
    pub certificate: Option<Certificate>,
    /// The ids of the clusters that claim the same name, this server's first. Present only if the decision is
    /// `conflict`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clusters: Option<Vec<ClusterId>>,
    /// The manual bootstrap commands known to this agent, such as `bootstrap override`, `resolve` and `vouch`.
    #[serde(flatten)]
    pub words: OperatorDirectives,
    /// The reasons for a `wait` or `conflict` decision. With any other decision, problems that need attention.
    pub reasons: Vec<Reason>,
}

impl Bootstrap {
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

/// A reason for a decision, with a machine-readable code and a message that says what to do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Reason {
    /// A stable, machine-readable identifier of the reason.
    pub code: String,
    /// A human-readable explanation.
    pub message: String,
}

/// The former result of [`Handle::reset`](crate::handle::Handle::reset), which now returns the new id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Forgotten {
    /// A second cluster of the same name was forgotten.
    Rival,
    /// The agent restarts as a new node.
    Everything {
        /// The id of the new node.
        new_id: NodeId,
    },
}

/// A cache of response bodies. It is no longer part of the agent's published state (`Snapshot`).
#[derive(Debug, Default)]
pub struct Rendered {
    /// `GET /v1/members` without filters.
    pub members: OnceLock<Bytes>,
    /// `GET /v1/quorum`.
    pub quorum: OnceLock<Bytes>,
    /// `GET /v1/bootstrap`.
    pub founding: OnceLock<Bytes>,
}
