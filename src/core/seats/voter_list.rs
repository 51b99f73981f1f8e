//! One list of voters, and the order among such lists.

use std::collections::BTreeSet;

use minicbor::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::node::NodeId;

pub(super) type Voters = BTreeSet<NodeId>;

/// The distance by which closing and renewing a list each raise the index, so that the result outranks any list that
/// single changes may have made unseen. It allows for 1,000 changes a day over 45 years.
pub(super) const INDEX_LEAP: u64 = 1 << 24;

/// The voters, and an `index` that rises with each change. The list with the index 0 holds the initial members.
///
/// Two lists share an index only if an incomplete inventory let both sides of a partition restart. The voters break that tie.
#[derive(
    Debug,
    Clone,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    Encode,
    Decode,
)]
pub(super) struct VoterList {
    #[n(0)]
    pub(super) index: u64,
    #[n(1)]
    pub(super) voters: Voters,
}

impl VoterList {
    /// Returns true if the voters for which `counts` is true are a majority.
    pub(super) fn has_majority(&self, counts: impl Fn(&NodeId) -> bool) -> bool {
        self.voters.iter().filter(|voter| counts(voter)).count() > self.voters.len() / 2
    }

    /// Returns true if this list descends from one that was started after the loss of a majority.
    pub(super) fn is_restarted(&self) -> bool {
        self.index >= 3 * INDEX_LEAP
    }

    /// Returns true if this list outranks `other`, but cannot have come from it by single changes.
    pub(super) fn is_rival_of(&self, other: &Self) -> bool {
        let has_leapt = self.index / INDEX_LEAP > other.index / INDEX_LEAP;
        self.outranks(other) && (has_leapt || self.index == other.index)
    }

    /// Returns true if this list takes the place of `other`.
    pub(super) fn outranks(&self, other: &Self) -> bool {
        self.index > other.index || (self.is_restarted() && self > other)
    }

    /// Returns the index of the closed list that ends this one.
    pub(super) fn closing_index(&self) -> Option<u64> {
        self.index
            .checked_add(1)?
            .checked_next_multiple_of(2 * INDEX_LEAP)
    }

    pub(super) fn may_precede(&self, next: &Voters) -> bool {
        !next.is_empty() && self.voters.symmetric_difference(next).count() <= 1
    }
}
