//! Says how far this agent trusts a member. [`crate::trust`] decides that.

use super::{Member, ReservedTag};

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
