//! Defines how `GET /v1/bootstrap` shows operator directives, such as overrides, with their author, node and time.

use chronik_core::{
    bootstrap::ClusterId,
    node::{NodeId, NodeName, PersonName},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::time::Time;

/// The manual bootstrap commands that an agent knows of, such as `bootstrap override`, `resolve` and `vouch`. Empty
/// lists are omitted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Words")]
pub struct OperatorDirectives {
    /// The bootstrap overrides that operators have issued, complete or not; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub overrides: Vec<OverrideDirective>,
    /// The agents that operators have declared permanently gone and that have not responded since; absent if there are
    /// none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub vouched: Vec<GoneAgentDirective>,
    /// Operators' choices to keep or give up clusters that share this agent's cluster name; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub resolved: Vec<ResolveDirective>,
}

/// A bootstrap override issued by an operator. It takes effect once all of its initial cluster members have accepted
/// it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Offer")]
pub struct OverrideDirective {
    /// The id of the cluster that the override creates.
    pub cluster_id: ClusterId,
    /// Who issued the override, on which node and when.
    #[serde(flatten)]
    pub said: DirectiveOrigin,
    /// The node ids of the new cluster's initial members.
    pub founders: Vec<NodeId>,
    /// The clusters that the override replaces, which are given up.
    pub ends: Vec<ClusterId>,
    /// True if every initial cluster member has accepted the override, so that it is in effect.
    pub complete: bool,
    /// The initial cluster members that have not accepted the override.
    pub missing: Vec<MissingFounder>,
}

/// An initial cluster member that has not accepted a bootstrap override.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MissingFounder {
    /// The initial cluster member's node id.
    pub id: NodeId,
    /// The initial cluster member's name.
    pub name: NodeName,
    /// The initial cluster member's reason for not accepting, phrased to follow its name; null if it has not responded.
    pub why: Option<String>,
    /// True if an operator must repeat the override on this initial cluster member's own agent. Without a gossip
    /// encryption key, an override issued on another node cannot be trusted.
    pub unsaid: bool,
    /// The clusters known to this initial member that the override does not replace.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub knows: Vec<ClusterId>,
}

/// An agent that an operator has declared permanently gone. Bootstrap ignores it unless it responds again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Vouched")]
pub struct GoneAgentDirective {
    /// The agent's id or address.
    pub gone: String,
    /// Who declared the agent gone, on which node and when.
    #[serde(flatten)]
    pub said: DirectiveOrigin,
}

/// An operator's choice to keep or abandon clusters that share this agent's cluster name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Resolved")]
pub struct ResolveDirective {
    /// The cluster to keep; null if the operator only gave up a cluster.
    pub keep: Option<ClusterId>,
    /// The clusters that the operator gave up.
    pub given_up: Vec<ClusterId>,
    /// Who chose to keep or give up the clusters, on which node and when.
    #[serde(flatten)]
    pub said: DirectiveOrigin,
}

/// The origin of an operator's manual intervention in bootstrap: who issued it, on which node and when.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Said")]
pub struct DirectiveOrigin {
    /// The node on which the operator issued the command.
    pub said_at: NodeId,
    /// The operator's name, from the request's `From` header; null if there was none.
    pub by: Option<PersonName>,
    /// The time at which the operator issued the command, by the issuing node's clock.
    pub at: Time,
}
