//! Resolves the ids that nodes had before their state was migrated.

use chronik_core::{membership::former_id, node::NodeId};

use super::Members;

/// Translates an outdated node id to the current one. Migrating an agent's state file from an earlier format can change
/// its id. If `id` is such a former id of a member, returns that member's current id; otherwise returns `id`.
pub fn resolve(members: &Members, id: NodeId) -> NodeId {
    let candidates = members
        .members
        .iter()
        .map(|member| (member.id, &member.tags, member.status.is_active()));
    former_id::resolve_among(candidates, id)
}
