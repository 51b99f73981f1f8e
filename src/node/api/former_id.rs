//! Exposes and resolves the ids that nodes had before their state was migrated.

use chronik_core::{membership::former_id, node::NodeId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{LocalAgentInfo, Members};

/// The response to `GET /v1/self`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Myself")]
pub struct SelfResponse {
    #[serde(flatten)]
    pub myself: LocalAgentInfo,
    /// The id that this agent had before its state file was migrated from an earlier format; absent if it never had
    /// another.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_id: Option<NodeId>,
}

/// Translates an outdated node id to the current one. Migrating an agent's state file from an earlier format can change
/// its id. If `id` is such a former id of a member, returns that member's current id; otherwise returns `id`.
pub fn resolve(members: &Members, id: NodeId) -> NodeId {
    let candidates = members
        .members
        .iter()
        .map(|member| (member.id, &member.tags, member.status.is_active()));
    former_id::resolve_among(candidates, id)
}
