//! Defines what DNS, the API and the handlers tell clients: the usable members, and whether those are all.

use std::{net::IpAddr, ops::Deref, sync::Arc};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    compact_maps::{TagList, UsableEndpoints},
    endpoint_ips::{self, EndpointIps},
};
use crate::{
    membership::{Member, ReservedTag, check_results, datacenter},
    node::{Endpoints, NodeId, NodeName, Role, Tags},
};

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
    /// The live members, and those whose services have outlived their agents, sorted by name.
    pub members: Vec<UsableMember>,
    /// The same members, sorted by id.
    pub(super) by_id: Vec<UsableMember>,
}

impl View {
    pub fn new(completeness: Completeness, mut by_id: Vec<UsableMember>) -> Self {
        by_id.sort_by_key(|member| member.id);
        let mut members = by_id.clone();
        members.sort_by(|one, other| one.name.cmp(&other.name));

        Self {
            completeness,
            is_sole_survivor: false,
            members,
            by_id,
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

    /// Returns `None` while the agent joins, because a part of the list would make clients drop the rest.
    pub fn members(&self) -> Option<&[UsableMember]> {
        match self.completeness {
            Completeness::Joining => None,
            Completeness::CutOff | Completeness::Complete => Some(&self.members),
        }
    }
}

/// A member of any role, with the endpoints that work.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UsableMember {
    pub role: Role,
    /// A drained member is in no list or group, but its own name still resolves.
    pub is_draining: bool,
    pub server: Arc<UsableServer>,
}

impl Deref for UsableMember {
    type Target = UsableServer;

    fn deref(&self) -> &UsableServer {
        &self.server
    }
}

/// A server that clients can use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UsableServer {
    /// The name of the server's agent.
    pub name: NodeName,
    /// The node id of the server's agent.
    pub id: NodeId,
    /// The IP address that the server's agent advertises.
    pub ip: IpAddr,
    /// True for the leader.
    pub leader: bool,
    /// The server's addresses, as `HOST:PORT` by name, except for those whose `--endpoint-check` fails.
    #[schemars(with = "Endpoints")]
    pub endpoints: UsableEndpoints,
    #[serde(skip)]
    pub has_failing_check: bool,
    #[serde(skip)]
    pub endpoint_ips: EndpointIps,
    /// The server's datacenter, if its agent announces one.
    pub datacenter: Option<String>,
    /// The agent's tags, except for the reserved ones.
    #[schemars(with = "Tags")]
    pub tags: TagList,
}

impl UsableServer {
    pub fn of(agent: &Member, leader: Option<NodeId>) -> Self {
        let mut tags = agent.tags.clone();
        tags.retain(|key, _| !ReservedTag::has_prefix(key));

        let usable = check_results::usable_endpoints(agent);
        let endpoints = if usable == agent.endpoints {
            UsableEndpoints::All(agent.metadata.clone())
        } else {
            UsableEndpoints::Only(usable)
        };

        Self {
            name: agent.name.clone(),
            id: agent.id,
            ip: agent.addr.ip(),
            leader: leader == Some(agent.id),
            endpoints,
            has_failing_check: check_results::has_failing_check(agent),
            endpoint_ips: endpoint_ips::of(agent),
            datacenter: datacenter::of(&agent.tags).map(str::to_owned),
            tags: tags.into(),
        }
    }
}
