//! Defines the decision that the agent gives its local server, with the data needed to act on it.

use std::net::SocketAddr;

use super::reason::Reason;
use crate::{
    bootstrap::cluster::{Cluster, Voter, initial_config::Founder},
    cluster_id::ClusterId,
    node::NodeId,
};

/// The instruction for the local server: wait, bootstrap, resume, join, or stop because of a conflict.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// Do not start yet. This variant carries no initial cluster members or voters, so that they cannot be used by
    /// mistake.
    Wait {
        /// Every reason that applies.
        reasons: Vec<Reason>,
    },
    /// Initialise a new cluster with exactly these initial members. The initial members stay the same across restarts,
    /// and the decision applies until the cluster has formed.
    Bootstrap(Group),
    /// The server is a member: start with the existing data, and never initialise.
    Resume(Group),
    /// A cluster exists: ask its voters to add this server.
    Join(Group),
    /// Do not start until an operator resolves a split brain or a duplicate node id.
    Conflict(Conflict),
}

impl Decision {
    /// Returns the cluster to bootstrap, resume or join, or `None` if the server must not start.
    pub fn group(&self) -> Option<&Group> {
        match self {
            Self::Bootstrap(group) | Self::Resume(group) | Self::Join(group) => Some(group),
            Self::Wait { .. } | Self::Conflict(_) => None,
        }
    }

    /// Returns the reasons for a wait or a conflict. Empty for other decisions.
    pub fn reasons(&self) -> &[Reason] {
        match self {
            Self::Wait { reasons } | Self::Conflict(Conflict { reasons, .. }) => reasons,
            Self::Bootstrap(_) | Self::Resume(_) | Self::Join(_) => &[],
        }
    }

    /// Returns true if this is a wait although every precondition of a bootstrap holds.
    pub(crate) fn awaits_only_ballot(&self) -> bool {
        matches!(
            self.reasons(),
            [Reason::Settling
                | Reason::AboutToAgree
                | Reason::Agreeing { .. }
                | Reason::Unanswered { .. }
                | Reason::Saving]
        )
    }
}

/// The cluster that a decision refers to, and the local server's role in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Group {
    /// The cluster id.
    pub cluster_id: ClusterId,
    /// True if a server has reported that the cluster is running.
    pub established: bool,
    /// The local server's role in the cluster.
    pub me: LocalServerRole,
    /// The initial members as listed in the initial configuration, starting with ordinal (member number) 1; empty if
    /// the cluster existed before its agents.
    pub founders: Vec<Founder>,
    /// The voters, with their currently advertised names and endpoints.
    pub voters: Vec<Voter>,
    /// True if an operator has ordered the server to recover the cluster as its only member. Writes that only other
    /// servers acknowledged are lost.
    pub recovers: bool,
    /// All cluster members, including learners and this server, as listed by the leader. This is filled in only while
    /// the server is joining: from when the leader's agent confirms its membership until it is a voter with data.
    pub members: Vec<Voter>,
}

/// The local server's role in a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LocalServerRole {
    /// True if the server is an initial cluster member.
    pub founder: bool,
    /// True if the server is a voter.
    pub voter: bool,
    /// The server's member number, the same on every node. Initial cluster members are numbered from 1; other servers
    /// get a number on admission, if the server numbers its members.
    pub ordinal: Option<u16>,
}

impl Cluster {
    /// Returns the role of the server whose agent is `id`.
    pub fn role_of(&self, id: NodeId) -> LocalServerRole {
        let entry = self.voters.iter().find(|voter| voter.id == Some(id));
        LocalServerRole {
            founder: self.has_founder(id),
            voter: entry.is_some(),
            ordinal: entry.and_then(|voter| voter.ordinal),
        }
    }
}

/// A conflict that needs an operator: a split brain, or two agents with the same node id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Conflict {
    /// The active clusters with this name. A cluster that has this node as an initial member comes first.
    pub clusters: Vec<ClusterId>,
    /// Address of another agent that uses this node's id.
    pub duplicate: Option<SocketAddr>,
    /// A description and a remedy for each conflict.
    pub reasons: Vec<Reason>,
}
