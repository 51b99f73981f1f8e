//! Defines the list of servers that clients should use, and the gossip tag in which an agent describes its own server.

use std::{collections::BTreeSet, sync::Arc};

use chronik_core::{
    membership::{Member, Membership, ReservedTag},
    node::{EndpointName, NodeId, NodeName},
    view::{self, Completeness, UsableMember, UsableServer, View},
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

/// The working hosts that are offered because of their own checks, and not as a cluster's servers.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct PlainHosts {
    /// Sorted by name.
    working: Vec<UsableMember>,
    /// The endpoints of the cluster's servers; `None` if there is no such cluster, so that these hosts are the list.
    seat_endpoints: Option<BTreeSet<EndpointName>>,
}

impl PlainHosts {
    pub(crate) fn new(
        mut working: Vec<UsableMember>,
        seat_endpoints: Option<BTreeSet<EndpointName>>,
    ) -> Self {
        working.sort_by(|one, other| one.name.cmp(&other.name));
        Self {
            working,
            seat_endpoints,
        }
    }

    /// Returns the hosts as the whole list.
    pub(crate) fn list(&self) -> ServerList {
        ServerList {
            servers: self.offered(|_| true),
            leader: None,
            stale: false,
        }
    }

    fn offered(&self, matches: impl Fn(&UsableServer) -> bool) -> Vec<Arc<UsableServer>> {
        let hosts = view::offered(self.working.iter().filter(|host| matches(host)));
        hosts.into_iter().map(|host| host.server).collect()
    }
}

/// The list as this agent shows it.
#[derive(Debug, Clone, PartialEq)]
pub struct ShownServers {
    /// The change index for long polling.
    pub(crate) index: u64,
    pub(crate) list: Result<Arc<ServerList>, ServersUnknown>,
    pub(crate) hosts: Arc<PlainHosts>,
}

impl ShownServers {
    /// Returns the successor of this value, whose index has risen if any answer has changed.
    pub(crate) fn next(
        &self,
        mut list: Result<ServerList, ServersUnknown>,
        hosts: PlainHosts,
        view: &View,
    ) -> Self {
        if view.completeness == Completeness::CutOff {
            list = list.and_then(last_known);
        }

        let list = list.map(Arc::new);
        if list == self.list && hosts == *self.hosts {
            return self.clone();
        }
        Self {
            index: self.index.wrapping_add(1),
            list,
            hosts: Arc::new(hosts),
        }
    }

    /// Returns the answer to a client that wants the hosts that `match`, and perhaps only those with an `endpoint`.
    pub(crate) fn select(
        &self,
        matches: impl Fn(&UsableServer) -> bool,
        endpoint: Option<&EndpointName>,
    ) -> Result<ServerList, ServersUnknown> {
        let has_endpoint =
            |host: &UsableServer| endpoint.is_none_or(|name| host.endpoints.contains_key(name));
        let mut hosts = self.hosts.offered(&matches);
        hosts.retain(|host| has_endpoint(host));

        let Some(seat_endpoints) = &self.hosts.seat_endpoints else {
            let list = self.list.as_ref().map_err(|why| *why)?;
            return Ok(ServerList {
                servers: hosts,
                leader: None,
                stale: list.stale,
            });
        };

        // A client that names no endpoint asks for the cluster's servers.
        if endpoint.is_none() {
            hosts.clear();
        }
        let needs_seats = endpoint.is_none_or(|name| seat_endpoints.contains(name));
        let mut list = match &self.list {
            Ok(list) => ServerList::clone(list),
            Err(why) if needs_seats || hosts.is_empty() => return Err(*why),
            Err(_) => PlainHosts::default().list(),
        };
        list.servers
            .retain(|server| matches(server) && has_endpoint(server));
        Ok(list.with(hosts))
    }

    /// Returns the list for handlers, which select an endpoint themselves.
    pub(crate) fn with_all_endpoints(&self) -> Option<Arc<ServerList>> {
        let list = self.list.as_ref().ok()?;
        if self.hosts.seat_endpoints.is_none() || self.hosts.working.is_empty() {
            return Some(list.clone());
        }
        let hosts = self.hosts.offered(|_| true);
        Some(Arc::new(ServerList::clone(list).with(hosts)))
    }
}

impl Default for ShownServers {
    fn default() -> Self {
        Self {
            index: 0,
            list: Err(ServersUnknown::NoCluster),
            hosts: Arc::default(),
        }
    }
}

impl ServerList {
    fn with(mut self, hosts: Vec<Arc<UsableServer>>) -> Self {
        self.servers.extend(hosts);
        self.servers.sort_by(|one, other| one.name.cmp(&other.name));
        self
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

#[cfg(test)]
mod tests {
    use chronik_core::node::Role;

    use super::*;
    use crate::http::fixture;

    #[test]
    fn seats_narrow_only_their_own_endpoints() {
        let seats = ServerList {
            servers: vec![host("seat", "db").server],
            leader: None,
            stale: false,
        };
        let unknown = Err(ServersUnknown::NoCluster);

        for (list, endpoint, expected) in [
            (Ok(seats.clone()), None, Ok("seat")),
            (Ok(seats.clone()), Some("db"), Ok("seat")),
            (Ok(seats.clone()), Some("web"), Ok("plain")),
            (unknown.clone(), None, Err(ServersUnknown::NoCluster)),
            (unknown.clone(), Some("db"), Err(ServersUnknown::NoCluster)),
            (
                unknown.clone(),
                Some("mail"),
                Err(ServersUnknown::NoCluster),
            ),
            (unknown.clone(), Some("web"), Ok("plain")),
        ] {
            let endpoint = endpoint.map(|name| name.parse().unwrap());

            let answer = beside_seats(list).select(|_| true, endpoint.as_ref());

            let answer = answer.map(|list| names(&list));
            assert_eq!(answer, expected.map(str::to_owned), "{endpoint:?}");
        }

        let for_handlers = beside_seats(Ok(seats)).with_all_endpoints().unwrap();
        assert_eq!(names(&for_handlers), "plain seat");
    }

    fn beside_seats(list: Result<ServerList, ServersUnknown>) -> ShownServers {
        let seat_endpoints = ["db".parse().unwrap()].into();
        let hosts = PlainHosts::new(vec![host("plain", "web")], Some(seat_endpoints));
        ShownServers::default().next(list, hosts, &View::default())
    }

    fn host(name: &str, endpoint: &str) -> UsableMember {
        let fields = serde_json::json!({
            "name": name, "id": fixture::id(1), "ip": "10.0.0.1", "leader": false,
            "endpoints": {endpoint: "10.0.0.1:80"}, "tags": {},
        });
        UsableMember {
            role: Role::Server,
            is_draining: false,
            has_lost_agent: false,
            server: Arc::new(serde_json::from_value(fields).unwrap()),
        }
    }

    fn names(list: &ServerList) -> String {
        Vec::from_iter(list.servers.iter().map(|server| server.name.as_str())).join(" ")
    }
}
