//! The result of comparing the members' data, which outlasts the agent that made it.

use std::collections::BTreeSet;

use minicbor::{Decode, Encode};

use crate::bootstrap::ServerId;

/// The result of comparing the members' data.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Comparison {
    /// The members that could be compared. Those in one group hold the same data.
    #[n(0)]
    pub groups: Vec<BTreeSet<ServerId>>,
    /// The members that did not vote at the time.
    #[n(1)]
    pub learners: BTreeSet<ServerId>,
    #[n(2)]
    pub unix_ms: u64,
    /// One more than that of the result before it.
    #[n(3)]
    pub serial: u64,
}

impl Comparison {
    /// Returns true if this result replaces `other`. The clocks decide only between concurrent ones.
    pub fn supersedes(&self, other: Option<&Self>) -> bool {
        other.is_none_or(|other| (other.serial, other.unix_ms) < (self.serial, self.unix_ms))
    }

    pub fn covers(&self, id: &ServerId) -> bool {
        self.groups.iter().any(|group| group.contains(id))
    }

    /// Returns the groups of the members that are still listed.
    pub fn among(&self, is_listed: impl Fn(&ServerId) -> bool) -> Vec<BTreeSet<ServerId>> {
        let mut groups = self.groups.clone();
        for group in &mut groups {
            group.retain(&is_listed);
        }
        groups.retain(|group| !group.is_empty());
        groups
    }
}
