//! Types for the server cluster's member list, as reported by its leader.

use std::collections::BTreeMap;

use chronik_core::{bootstrap::ServerId, node::NodeId};

/// The server cluster's member list, as reported by its leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterMemberList {
    /// Reconfiguration capabilities of this kind of server.
    pub kind: ReconfigCapabilities,
    /// Configuration version, if the server has one and supports changes that are conditional on it.
    pub version: Option<u64>,
    /// The members, keyed by the id that the server cluster uses.
    pub members: BTreeMap<ServerId, ClusterMemberEntry>,
}

/// Reconfiguration capabilities of a kind of server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReconfigCapabilities {
    /// Maximum number of learners: 0 if they are not supported, 1 for etcd, `usize::MAX` if unlimited.
    pub learner_room: usize,
    /// True if a removal and a promotion can be applied as one atomic change (ZooKeeper).
    pub can_swap: bool,
    /// False if the server rejects new learners while a voter is unreachable (etcd's strict reconfiguration check). A
    /// dead voter must then be removed before its replacement is added.
    pub admits_beside_the_dead: bool,
}

impl ReconfigCapabilities {
    /// Returns true if the server supports learners (non-voting members).
    pub fn has_learners(self) -> bool {
        self.learner_room > 0
    }
}

/// An entry in the server cluster's member list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterMemberEntry {
    /// Display name.
    pub name: String,
    /// Id of the member's agent, or `None` if no agent was ever known. It must be set whenever it is known: otherwise
    /// that agent's server looks like a non-member and is added a second time.
    pub node: Option<NodeId>,
    /// True for a voter, false for a learner.
    pub is_voter: bool,
    /// The member's health as seen by the leader.
    pub seen: ObservedHealth,
    /// True if the member list shows that the server has run under this id, false if it shows that it has not (in etcd,
    /// a member without a name). `None` if the list does not carry this information.
    pub has_run: Option<bool>,
    /// The member's peer address, in the format in which agents advertise it.
    pub address: Option<String>,
    /// The member's ordinal (a small integer id, such as ZooKeeper's `myid`), if the server needs one.
    pub number: Option<u16>,
}

/// A member's health as seen by the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObservedHealth {
    /// The leader cannot reach the member.
    Down,
    /// The member is running but is not known to have caught up.
    Up,
    /// The member is running and has the leader's data, except for writes in flight.
    CaughtUp,
}

impl ClusterMemberEntry {
    /// Returns true if the leader can reach this member.
    pub fn is_up(&self) -> bool {
        self.seen != ObservedHealth::Down
    }
}
