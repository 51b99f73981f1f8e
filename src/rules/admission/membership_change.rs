//! Output of the membership change rules: one change, with its precondition.

use std::fmt;

use chronik_core::{bootstrap::ServerId, node::NodeId};

/// One membership change to apply at the leader, with its precondition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    /// The change to apply.
    pub change: Change,
    /// Configuration version that must still be current for the change to apply, or `None` if the server has no
    /// versions. If the server rejects the change, the caller discards it and observes the cluster again.
    pub on_version: Option<u64>,
}

/// A member's id and display name, as used in changes and messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamedMember {
    /// The member's id in the server cluster.
    pub id: ServerId,
    /// Display name.
    pub name: String,
}

/// A joining server, identified by its agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoiningServer {
    /// Node id of the joining server's agent.
    pub node: NodeId,
    /// Display name.
    pub name: String,
    /// Ordinal (small integer member id) assigned to the joining server, if it needs one. Its agent is sent the ordinal
    /// only after the server has been added.
    pub number: Option<u16>,
}

/// A change to the server cluster's membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Adds a server as a learner. The server is started afterwards.
    AdmitLearner(JoiningServer),
    /// Adds a server directly as a voter, if learners are not supported. The server is started afterwards.
    AdmitVoter(JoiningServer),
    /// Promotes a learner to voter.
    Promote(NamedMember),
    /// Removes a member.
    Remove(NamedMember, Removal),
    /// Removes a voter and promotes a learner in one atomic change.
    RemoveAndPromote {
        /// The voter to remove.
        voter: NamedMember,
        /// The learner to promote.
        learner: NamedMember,
    },
    /// Updates a member's peer address to the one that its agent advertises.
    UpdateAddress {
        /// The member to update.
        member: NamedMember,
        /// The new peer address.
        address: String,
    },
}

/// Reason for removing a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Removal {
    /// The member is a newly added server that did not start within two minutes, or a learner that has been down for
    /// that long. It may also be a learner that has lost its data, or a slow or abandoned one whose slot another server
    /// needs.
    NotUp,
    /// The voter is down, and automatic repair removes it. The wait before that depends on the cause.
    Gone,
    /// The member's agent is leaving permanently (`leave --for-good`).
    Leaves,
    /// An operator requested the removal. A layout change, and the removal of a learner whose address cannot be
    /// updated, use this too.
    Asked,
}

impl fmt::Display for NamedMember {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl fmt::Display for JoiningServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.number {
            Some(number) => write!(f, "{} as number {number}", self.name),
            None => f.write_str(&self.name),
        }
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AdmitLearner(joiner) => write!(f, "admit {joiner} as a learner"),
            Self::AdmitVoter(joiner) => write!(f, "admit {joiner} as a voter"),
            Self::Promote(learner) => write!(f, "promote {learner} to voter"),
            Self::Remove(member, Removal::NotUp) => {
                write!(
                    f,
                    "remove {member}, which was added to the cluster but is not running"
                )
            }
            Self::Remove(member, Removal::Gone) => write!(f, "remove {member}, which is gone"),
            Self::Remove(member, Removal::Leaves) => {
                write!(f, "remove {member}, which is leaving permanently")
            }
            Self::Remove(member, Removal::Asked) => write!(f, "remove {member}"),
            Self::RemoveAndPromote { voter, learner } => {
                write!(f, "remove {voter} and promote {learner}, in one change")
            }
            Self::UpdateAddress { member, address } => {
                write!(f, "change the address of {member} to {address}")
            }
        }
    }
}
