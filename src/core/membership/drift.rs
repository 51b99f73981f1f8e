//! Says whether a member would leave a cluster that has lost its voters. `machine::following` has the rules.

use super::{Metadata, ReservedTag};
use crate::node::Role;

/// What an agent announces while it has neither a vote nor data, and reaches no voter of its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Drift {
    /// None of its seeds can lead back to its cluster.
    Free,
    /// A voter may still return at one of its seeds.
    AwaitsSeed,
}

impl Drift {
    pub(crate) fn of(member: &Metadata) -> Option<Self> {
        let word = ReservedTag::Adrift.of(&member.tags)?;
        if word == Self::Free.word() {
            Some(Self::Free)
        } else {
            Some(Self::AwaitsSeed)
        }
    }

    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Free => "free",
            Self::AwaitsSeed => "awaits_seed",
        }
    }
}

/// Returns true if `member` only knows of its cluster, which therefore may have ended long ago.
pub(crate) fn is_bystander(member: &Metadata) -> bool {
    let may_vote = member.role == Role::Server && member.bootstrap.may_vote;
    let has_had_seat = ReservedTag::Succession.of(&member.tags).is_some();
    Drift::of(member).is_some() || !(may_vote || has_had_seat || member.has_server())
}
