//! Defines the latest observed state of the local server, as published to API clients and other readers.

use chronik_core::node::{NodeId, NodeName};

/// The state of the local server at its latest poll.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PolledServerStatus {
    /// A change counter, incremented whenever any field other than `applied` changes.
    pub index: u64,
    /// The value of `--server`, as `KIND=URL`.
    pub server: String,
    /// The user name that the agent logs in with, which the server's configuration must list; `None` if no such user is
    /// needed.
    pub user: Option<String>,
    /// True if the latest poll succeeded.
    pub answers: bool,
    /// The server's software version; `None` before the first successful poll.
    pub version: Option<String>,
    /// The server's own name or id for its cluster.
    pub group: Option<String>,
    /// The current leader, as this server sees it.
    pub leader: Option<Leader>,
    /// Number of voters in the server's cluster configuration.
    pub voters: usize,
    /// The log index that the server has applied.
    pub applied: Option<u64>,
    /// The members in the server's cluster configuration, if the agents manage its membership.
    pub members: Vec<PolledMemberStatus>,
    /// The agents whose servers are waiting to be added, promoted or removed. Only the leader's agent knows this.
    pub waits: Vec<WaitingServerStatus>,
    /// Current problems, each with its fix: the error from the latest poll if it failed, or else the problems that the
    /// server reports.
    pub troubles: Vec<String>,
}

/// A member in the server's cluster configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PolledMemberStatus {
    /// The server's id for the member.
    pub member: String,
    /// The member's human-readable name, which is its agent's name if that is known.
    pub name: String,
    /// The node id of the member's agent, if known.
    pub id: Option<NodeId>,
    /// The member's peer address.
    pub address: Option<String>,
    /// True if the member is a voter.
    pub votes: bool,
    /// True if the member is up, as seen from this host.
    pub up: bool,
}

/// An agent whose server is waiting for a membership change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WaitingServerStatus {
    /// The waiting agent's node id.
    pub id: NodeId,
    /// The waiting agent's name.
    pub name: String,
    /// A machine-readable code for the reason for the wait.
    pub code: &'static str,
    /// A description of the reason for the wait, with its fix.
    pub message: String,
}

/// The leader of the server's cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leader {
    /// The server's id for the leader.
    pub member: String,
    /// The node id of the leader's agent, if known.
    pub id: Option<NodeId>,
    /// The name of the leader's agent, if known.
    pub name: Option<NodeName>,
}

impl PolledServerStatus {
    /// Creates the state of a server that has not been polled yet.
    pub fn unasked(server: String, user: Option<String>) -> Self {
        Self {
            index: 1,
            server,
            user,
            answers: false,
            version: None,
            group: None,
            leader: None,
            voters: 0,
            applied: None,
            members: Vec::new(),
            waits: Vec::new(),
            troubles: Vec::new(),
        }
    }

    /// Replaces the state with `next`. If anything other than `applied` changed, increments `index` and returns true,
    /// so that waiting readers can be woken.
    pub fn update(&mut self, next: Self) -> bool {
        // Take over the fields that do not count as a change, so that the comparison covers only the others.
        self.applied = next.applied;
        let next = Self {
            index: self.index,
            ..next
        };
        if *self == next {
            return false;
        }

        *self = next;
        self.index += 1;
        true
    }
}
