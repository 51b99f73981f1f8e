//! Handles the `former_id` tag, in which a migrated node publishes the id that it had before ids were derived from
//! keys, and looks up members by that id.

use super::{Membership, ReservedTag};
use crate::node::{NodeId, Tags};

/// Returns the id that a member had before its state file was migrated to key-derived ids, read from its `former_id`
/// tag. Returns `None` if the tag is missing or invalid.
pub fn of(tags: &Tags) -> Option<NodeId> {
    ReservedTag::FormerId
        .of(tags)?
        .parse()
        .ok()
        .filter(|id: &NodeId| id.is_legacy())
}

/// Translates an old node id, from before the migration to key-derived ids, into the member's current id. Returns `id`
/// unchanged unless exactly one member has it as its `former_id` tag; if several do, only active ones count. Each item
/// of `members` is a member's id, its tags and whether it is active.
pub fn resolve_among<'a>(
    members: impl Iterator<Item = (NodeId, &'a Tags, bool)>,
    id: NodeId,
) -> NodeId {
    let mut found: Vec<_> = members
        .filter(|(_, tags, _)| id.is_legacy() && of(tags) == Some(id))
        .collect();
    if found.len() > 1 {
        found.retain(|(.., is_active)| *is_active);
    }

    if let [(only, ..)] = found[..] {
        only
    } else {
        id
    }
}

/// Translates an old node id, from before the migration to key-derived ids, into the member's current id. Calls
/// [`resolve_among`] with all members.
pub fn resolve(membership: &Membership, id: NodeId) -> NodeId {
    resolve_among(
        membership
            .members
            .values()
            .map(|member| (member.id, &member.tags, member.status.is_active())),
        id,
    )
}

/// Translates an old node id, given as text, into the member's current id with [`resolve`]. Any other text, such as a
/// node name, is returned unchanged.
pub fn resolve_text(membership: &Membership, text: &str) -> String {
    match text.parse() {
        Ok(id) => resolve(membership, id).to_string(),
        Err(_) => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::signing::fixture::key;

    /// A migrated member announces its former id in a tag. An id that cannot be resolved is returned unchanged.
    #[test]
    fn former_id_resolves_only_if_unambiguous() {
        const ACTIVE: bool = true;
        const DOWN: bool = false;
        let former: NodeId = "0191b3a0-0000-7000-8000-000000000001".parse().unwrap();
        let [one, other] = [1, 2].map(|number| key(number).id());
        let tagged = |id: NodeId| {
            let mut tags = Tags::new();
            ReservedTag::FormerId.write(&mut tags, Some(&id.to_string()));
            tags
        };
        let tags = tagged(former);
        let resolved = |members: &[(NodeId, bool)]| {
            resolve_among(
                members
                    .iter()
                    .map(|(id, is_active)| (*id, &tags, *is_active)),
                former,
            )
        };

        // Every listed member claims `former`. Among several, only the active ones count.
        assert_eq!(resolved(&[]), former);
        assert_eq!(resolved(&[(one, DOWN)]), one);
        assert_eq!(resolved(&[(one, DOWN), (other, ACTIVE)]), other);
        assert_eq!(resolved(&[(one, ACTIVE), (other, ACTIVE)]), former);

        // An id that is derived from a key cannot be claimed as a former id.
        let claims_key_id = tagged(one);
        assert_eq!(
            resolve_among([(other, &claims_key_id, ACTIVE)].into_iter(), one),
            one
        );
    }
}
