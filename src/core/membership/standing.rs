//! Says how far this agent trusts a member. [`crate::trust`] decides that.

use super::{Member, Metadata, ReservedTag};
use crate::node::NodeId;

/// Ends an [`id_list`] that is not complete.
pub(crate) const AND_MORE: &str = ",+";

/// Why a member is not simply trusted. The member list shows it in [`ReservedTag::Trust`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// It is not trusted, and only reads.
    Reader,
    /// It is not trusted, so its role, endpoints and events have no effect.
    Ignored,
    /// The same, but it has an endpoint or an event, and the providers have been asked about it.
    Silenced,
    /// It is trusted only because it was before. Its replacement would not be.
    Remembered,
}

impl Standing {
    /// Returns the standing of a member of the agent's list, or `None` if it is simply trusted.
    pub fn of(member: &Member) -> Option<Self> {
        let word = ReservedTag::Trust.of(&member.tags)?;
        [
            Self::Reader,
            Self::Ignored,
            Self::Silenced,
            Self::Remembered,
        ]
        .into_iter()
        .find(|standing| standing.word() == word)
    }

    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Reader => "reader",
            Self::Ignored => "ignored",
            Self::Silenced => "silenced",
            Self::Remembered => "remembered",
        }
    }
}

/// Returns true unless the agent's list shows `member` as untrusted.
pub fn is_trusted(member: &Member) -> bool {
    matches!(Standing::of(member), None | Some(Standing::Remembered))
}

/// Returns true if `member` is untrusted, although it does more than read.
pub fn is_ignored(member: &Member) -> bool {
    matches!(
        Standing::of(member),
        Some(Standing::Ignored | Standing::Silenced)
    )
}

/// Returns true if `member` has an endpoint, or has recently sent an event.
pub fn publishes(member: &Metadata) -> bool {
    !member.endpoints.is_empty() || ReservedTag::Events.of(&member.tags).is_some()
}

/// Returns true if `member` announces that it ignores more nodes than it names.
pub(crate) fn refuses_more(member: &Member) -> bool {
    ReservedTag::Refused
        .of(&member.tags)
        .is_some_and(|ids| ids.ends_with(AND_MORE))
}

/// Returns true if `member` announces that it ignores the node `id`.
pub(crate) fn refuses(member: &Member, id: NodeId) -> bool {
    ReservedTag::Refused
        .of(&member.tags)
        .is_some_and(|ids| names(ids, id))
}

/// Returns the value of a tag that names the nodes `ids`, unless there are none.
pub(crate) fn id_list(ids: impl Iterator<Item = NodeId>) -> Option<String> {
    let ids = Vec::from_iter(ids.map(short_id));
    (!ids.is_empty()).then(|| ids.join(","))
}

/// Returns true if an [`id_list`] has `id`.
pub(crate) fn names(list: &str, id: NodeId) -> bool {
    list.contains(&short_id(id))
}

/// Returns the last 48 bits of `id`, in hexadecimal.
fn short_id(id: NodeId) -> String {
    data_encoding::HEXLOWER.encode(&id.as_bytes()[NodeId::LEN - 6..])
}
