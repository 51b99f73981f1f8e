//! Describes one host to clients.

use std::{net::IpAddr, ops::Deref, sync::Arc};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    compact_maps::{TagList, UsableEndpoints},
    endpoint_ips::{self, EndpointIps},
};
use crate::{
    membership::{Member, ReservedTag, check_results, datacenter},
    node::{EndpointName, Endpoints, NodeId, NodeName, Role, Tags},
};

/// A member of any role, with the endpoints that work.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UsableMember {
    pub role: Role,
    /// A drained member is in no list or group, but its own name still resolves.
    pub is_draining: bool,
    /// True if only probes show that its services work, and its agent is not expected back at any moment.
    pub has_lost_agent: bool,
    pub server: Arc<UsableServer>,
}

impl UsableMember {
    /// Returns this host with only the endpoints that are `kept`, unless there is none.
    pub fn with_endpoints(&self, kept: impl Fn(&EndpointName) -> bool) -> Option<Self> {
        let mut endpoints = Endpoints::clone(&self.endpoints);
        endpoints.retain(|name, _| kept(name));
        if endpoints.is_empty() {
            return None;
        }
        if endpoints.len() == self.endpoints.len() {
            return Some(self.clone());
        }

        // A client that asks only for addresses might want one of the other endpoints.
        let server = UsableServer {
            endpoints: endpoints.into(),
            has_failing_check: true,
            ..UsableServer::clone(&self.server)
        };
        Some(Self {
            server: Arc::new(server),
            ..*self
        })
    }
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
