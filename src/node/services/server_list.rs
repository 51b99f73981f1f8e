//! Defines the list of servers that clients should use, and the gossip tag in which an agent describes its own server.

use std::sync::Arc;

use chronik_core::{
    membership::{Member, Membership, ReservedTag},
    node::{NodeId, NodeName},
    view::{Completeness, UsableServer, View},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What a voter's agent knows about its server, beyond the bootstrap summary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ServerClaim {
    Leader,
    /// The server lags, is being drained for maintenance, or has not responded since the agent started.
    Unusable,
    /// The agent cannot check the server, for example because its login is refused.
    Unchecked,
}

impl ServerClaim {
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Unusable => "unusable",
            Self::Unchecked => "unchecked",
        }
    }

    /// Returns the member's claim. A value of a later release counts as none.
    pub(crate) fn of(member: &Member) -> Option<Self> {
        let value = ReservedTag::Server.of(&member.tags)?;
        [Self::Leader, Self::Unusable, Self::Unchecked]
            .into_iter()
            .find(|claim| claim.word() == value)
    }
}

/// Returns the live agent that says that its server leads, unless several do.
pub(crate) fn claimed_leader(agents: &Membership) -> Option<NodeId> {
    let mut leaders = agents
        .active_servers()
        .filter(|agent| ServerClaim::of(agent) == Some(ServerClaim::Leader));

    let leader = leaders.next()?;
    let rival = leaders.next();
    if rival.is_some() {
        return None;
    }
    Some(leader.id)
}

/// The servers that clients should use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ServerList {
    /// The voters that are not known to be down, lagging or without data, sorted by name. If no agent has a server, these
    /// are the usable members with the role `server`.
    pub servers: Vec<Arc<UsableServer>>,
    /// The name of the leader; null if there is none or it is not known.
    pub(crate) leader: Option<NodeName>,
    /// True if these are the last known servers, because this agent has no contact with their agents.
    pub stale: bool,
}

/// The reason why an agent cannot list the servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ServersUnknown {
    #[error("the servers are not known yet, because this agent knows no cluster that has formed")]
    NoCluster,
    #[error("the servers are not known yet, because this agent has not heard from their agents")]
    NoContact,
    #[error("the servers are not known yet, because this agent is still looking for other members")]
    Joining,
    #[error(
        "the servers are not known, because this agent has lost contact with the other members"
    )]
    CutOff,
    #[error("the servers are not known, because of a split brain or a duplicate node id")]
    Conflict,
}

/// The list as this agent shows it.
#[derive(Debug, Clone, PartialEq)]
pub struct ShownServers {
    /// The change index for long polling.
    pub(crate) index: u64,
    pub(crate) list: Result<Arc<ServerList>, ServersUnknown>,
}

impl ShownServers {
    /// Returns the successor of this value, whose index has risen if the list has changed.
    pub(crate) fn next(&self, mut list: Result<ServerList, ServersUnknown>, view: &View) -> Self {
        if view.completeness == Completeness::CutOff {
            list = list.and_then(last_known);
        }

        let list = list.map(Arc::new);
        if list == self.list {
            return self.clone();
        }
        Self {
            index: self.index.wrapping_add(1),
            list,
        }
    }
}

impl Default for ShownServers {
    fn default() -> Self {
        Self {
            index: 0,
            list: Err(ServersUnknown::NoCluster),
        }
    }
}

/// Marks the list of an agent that is cut off, which cannot tell that no server is left.
fn last_known(list: ServerList) -> Result<ServerList, ServersUnknown> {
    if list.servers.is_empty() {
        return Err(ServersUnknown::CutOff);
    }
    Ok(ServerList {
        stale: true,
        ..list
    })
}
