//! Defines what DNS, the API and the handlers tell clients: the usable members, and whether those are all.

use super::{threshold, usable_member::UsableMember};
use crate::node::NodeId;

/// Whether a member that is missing from the view is known to be absent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Completeness {
    /// The agent has started, and has yet to meet the members that it expects.
    #[default]
    Joining,
    /// The agent has lost contact with the others, and knows only what its own probes show.
    CutOff,
    Complete,
}

/// The members that clients can use. It is part of each snapshot, and replaced only if it changes.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct View {
    pub completeness: Completeness,
    /// True if the agent is cut off, and no other host shows a sign of life. It must then act alone.
    pub is_sole_survivor: bool,
    /// The hosts that are offered to a client that selects at most an endpoint, sorted by name.
    pub members: Vec<UsableMember>,
    /// The same members, sorted by id.
    by_id: Vec<UsableMember>,
    /// The live members, and all whose services have outlived their agents, sorted by id.
    pub(super) working: Vec<UsableMember>,
}

impl View {
    pub fn new(completeness: Completeness, mut working: Vec<UsableMember>) -> Self {
        working.sort_by_key(|member| member.id);
        let by_id = threshold::offered(working.iter());
        let mut members = by_id.clone();
        members.sort_by(|one, other| one.name.cmp(&other.name));

        Self {
            completeness,
            is_sole_survivor: false,
            members,
            by_id,
            working,
        }
    }

    /// Returns false if no answer may say that something does not exist.
    pub fn is_complete(&self) -> bool {
        self.completeness == Completeness::Complete
    }

    pub fn member(&self, id: NodeId) -> Option<&UsableMember> {
        let position = self.by_id.binary_search_by_key(&id, |member| member.id);
        self.by_id.get(position.ok()?)
    }

    /// Returns the hosts from which a narrower answer is chosen, with [`threshold::offered`]. They are sorted by id.
    pub fn working(&self) -> &[UsableMember] {
        self.members().map_or(&[], |_members| &self.working)
    }

    /// Returns `None` while the agent joins, because a part of the list would make clients drop the rest.
    pub fn members(&self) -> Option<&[UsableMember]> {
        match self.completeness {
            Completeness::Joining => None,
            Completeness::CutOff | Completeness::Complete => Some(&self.members),
        }
    }
}
