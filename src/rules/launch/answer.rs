//! Classifies what answers at a voter's address. The agent, the launcher and the simulator all judge by it.
//!
//! An address is not a voter: clouds reuse addresses within minutes, and host names with them. From the strongest
//! evidence to the weakest:
//!
//! | Evidence | Effect |
//! |---|---|
//! | The cloud confirms that the voter's instance is terminated | The agent disregards whatever answers at its address |
//! | An *identified* answer: the cluster's id, or an id or a CA that descends from the local one | Stops a server, is stored, and rules out a recovery |
//! | Any other answer at the server's own ports | Holds back a recovery while it lasts, unless an operator overrides it |

use super::lineage::EtcdClusterId;

/// What a host finds at the ports of a voter's server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reply {
    /// The connection is neither accepted nor refused.
    Silent,
    Closed,
    /// Something accepts the connection, and nothing more is known.
    Open,
    /// An etcd lists its members.
    Members {
        cluster: EtcdClusterId,
        /// True if one of them has the local server's id.
        has_local_server: bool,
        /// True if one of them has the voter's name.
        has_voter_name: bool,
    },
    /// A server with the voter's name serves clients under a CA from a later rotation, and rejects this host.
    NewerCa {
        /// True if rotations have made that CA from one that this host trusts.
        is_descendant: bool,
    },
}

impl Reply {
    pub fn is_listening(self) -> bool {
        !matches!(self, Self::Silent | Self::Closed)
    }

    /// Returns what the reply means to a member of the cluster `own`.
    pub fn classify(self, own: Option<EtcdClusterId>) -> Answer {
        match self {
            Self::Silent => Answer::Silent,
            Self::Closed => Answer::Closed,
            Self::Open => Answer::Open,
            Self::NewerCa {
                is_descendant: true,
            } => Answer::Successor,
            Self::NewerCa {
                is_descendant: false,
            } => Answer::Namesake,
            Self::Members {
                cluster,
                has_local_server,
                has_voter_name,
            } => match own {
                None => Answer::Open,
                Some(own) if cluster == own && has_local_server => Answer::ListsServer,
                Some(own) if cluster == own => Answer::OmitsServer,
                Some(own) if cluster.succeeds(own) => Answer::Successor,
                Some(own) if has_voter_name && !own.succeeds(cluster) => Answer::Namesake,
                Some(_) => Answer::Unrelated,
            },
        }
    }
}

/// What a [`Reply`] says about the voter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Answer {
    /// The host is down or out of reach, so the server may be running.
    Silent,
    /// The host refuses the connection, so the server is not running at present.
    Closed,
    /// Something accepts the connection, and nothing more is known.
    Open,
    /// The server is in the local server's cluster, and lists it as a member.
    ListsServer,
    /// The server is in the local server's cluster, and does not list it.
    OmitsServer,
    /// A server of another deployment has taken over the address, or one of an earlier cluster has returned to it.
    Unrelated,
    /// A server of another cluster has the voter's name, but shows no descent. It is either unrelated, or was recovered
    /// with an id that does not derive from the local one.
    Namesake,
    /// The server's cluster has replaced the local one, or has rotated its CA to one that excludes this host.
    Successor,
}

impl Answer {
    /// Returns true if no neighbour could give this answer by accident.
    pub fn is_identified(self) -> bool {
        self.is_own_cluster() || self == Self::Successor
    }

    pub fn is_own_cluster(self) -> bool {
        matches!(self, Self::ListsServer | Self::OmitsServer)
    }
}
