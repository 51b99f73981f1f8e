//! Handles the `former_id` tag, in which a migrated node publishes the id that it had before ids were derived from
//! keys, and looks up members by that id.

use super::Membership;
use crate::node::{MAX_TAGS, NodeId, Tags};

const TAG: &str = "former_id";

/// Returns the id that a member had before its state file was migrated to key-derived ids, read from its `former_id`
/// tag. Returns `None` if the tag is missing or invalid.
pub fn of(tags: &Tags) -> Option<NodeId> {
    let (_, value) = tags.iter().find(|(key, _)| key.as_str() == TAG)?;
    value.parse().ok().filter(|id: &NodeId| id.is_legacy())
}

/// Translates an old node id, from before the migration to key-derived ids, into the member's current id. Returns `id`
/// unchanged unless exactly one member has it as its `former_id` tag; if several do, only active ones count. Each item
/// of `members` is a member's id, its tags and whether it is active.
pub fn resolve_among<'a>(members: impl Iterator<Item = (NodeId, &'a Tags, bool)>, id: NodeId) -> NodeId {
    let mut found: Vec<_> = members.filter(|(_, tags, _)| id.is_legacy() && of(tags) == Some(id)).collect();
    if found.len() > 1 {
        found.retain(|(.., is_active)| *is_active);
    }
    if let [(only, ..)] = found[..] { only } else { id }
}

/// Translates an old node id, from before the migration to key-derived ids, into the member's current id. Calls
/// [`resolve_among`] with all members.
pub fn resolve(membership: &Membership, id: NodeId) -> NodeId {
    resolve_among(membership.members.values().map(|it| (it.id, &it.tags, it.status.is_active())), id)
}

/// Translates an old node id, given as text, into the member's current id with [`resolve`]. Any other text, such as a
/// node name, is returned unchanged.
pub fn resolve_text(membership: &Membership, text: &str) -> String {
    text.parse().map_or_else(|_| text.to_owned(), |id| resolve(membership, id).to_string())
}

/// Returns true if the `former_id` tag is missing and the tag limit allows adding it.
pub(crate) fn lacks_tag(tags: &Tags) -> bool {
    tags.len() < MAX_TAGS && tags.keys().all(|key| key.as_str() != TAG)
}

/// Adds the `former_id` tag if the node was migrated, the tag is missing and the tag limit allows it.
pub(crate) fn add_tag(tags: &mut Tags, former_id: Option<NodeId>) {
    if let (Some(id), Ok(key)) = (former_id.filter(|_| lacks_tag(tags)), TAG.parse()) {
        tags.insert(key, id.to_string());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::signing::fixture::key;

    #[test]
    fn former_id_resolves_only_if_unambiguous() {
        let former: NodeId = "0191b3a0-0000-7000-8000-000000000001".parse().unwrap();
        let [one, other] = [1, 2].map(|number| key(number).id());
        let tagged = |id| {
            let mut tags = Tags::new();
            add_tag(&mut tags, Some(id));
            tags
        };
        let tags = tagged(former);
        let resolved = |members: &[(NodeId, bool)]| {
            resolve_among(members.iter().map(|(id, is_active)| (*id, &tags, *is_active)), former)
        };
        assert_eq!(resolved(&[]), former);
        assert_eq!(resolved(&[(one, false)]), one);
        assert_eq!(resolved(&[(one, false), (other, true)]), other);
        assert_eq!(resolved(&[(one, true), (other, true)]), former);
        let claims_key_id = tagged(one);
        assert_eq!(resolve_among([(other, &claims_key_id, true)].into_iter(), one), one);
    }
}
