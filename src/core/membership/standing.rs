//! Says how far this agent trusts a member. [`crate::trust`] decides that.

use super::{Member, ReservedTag};
use crate::node::NodeId;

/// Why a member is not simply trusted. The member list shows it in [`ReservedTag::Trust`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// It is not trusted, and only reads.
    Reader,
    /// It is not trusted, so its role, endpoints and events have no effect.
    Ignored,
    /// It is trusted only because it was before. Its replacement would not be.
    Remembered,
}

impl Standing {
    /// Returns the standing of a member of the agent's list, or `None` if it is simply trusted.
    pub fn of(member: &Member) -> Option<Self> {
        let word = ReservedTag::Trust.of(&member.tags)?;
        [Self::Reader, Self::Ignored, Self::Remembered]
            .into_iter()
            .find(|standing| standing.word() == word)
    }

    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Reader => "reader",
            Self::Ignored => "ignored",
            Self::Remembered => "remembered",
        }
    }
}

/// Returns true unless the agent's list shows `member` as untrusted.
pub fn is_trusted(member: &Member) -> bool {
    !matches!(
        Standing::of(member),
        Some(Standing::Reader | Standing::Ignored)
    )
}
/// Returns true if `member` announces that it ignores the node `id`.
pub fn refuses(member: &Member, id: NodeId) -> bool {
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
