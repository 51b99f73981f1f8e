//! Defines the response to `GET /v1/hosts`, which the commands and the status page show.

use std::net::SocketAddr;

use chronik_core::{
    membership::MemberStatus,
    node::{EndpointName, NodeId, Tags},
};
pub use chronik_rules::status::HostHealth;
pub(crate) use chronik_rules::status::{HostRole, ServiceState};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Time, status::ServerSummary};

/// The response to `GET /v1/hosts`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Hosts {
    /// False while this agent is joining or cut off. Live hosts may then be missing, or listed as failed.
    pub(crate) complete: bool,
    /// The members, and the voters that this agent has not seen, sorted by name in natural order.
    pub hosts: Vec<Host>,
    /// The seats in order; empty unless the agents keep the list of voters.
    #[serde(default)]
    pub(crate) seats: Vec<Seat>,
    /// The latest changes of health and of seats that this agent has seen, oldest first.
    #[serde(default)]
    pub(crate) changes: Vec<HostChange>,
}

/// A host, as it is shown to people.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Host {
    /// The id of the host's agent; null for a voter that is known only by an endpoint.
    pub id: Option<NodeId>,
    /// The host's human-readable name.
    pub name: String,
    /// True if this is the responding agent's host.
    #[serde(rename = "self")]
    pub(crate) is_local: bool,
    /// The gossip address; null if the responding agent has not seen the host.
    pub(crate) addr: Option<SocketAddr>,
    /// The status of the host's agent; null if the responding agent has not seen the host.
    pub status: Option<MemberStatus>,
    /// The state of the host's server.
    pub server: ServerSummary,
    /// The time at which the state in `health` began; null if that is not known.
    pub since: Option<Time>,
    /// The time since which the responding agent has known the host to be in that state; null if it has not seen the host.
    #[serde(default)]
    pub observed_since: Option<Time>,
    /// The host's part in the cluster.
    pub role: HostRole,
    /// True if the host has no vote, and could take the place of a voter.
    #[serde(default)]
    pub(crate) waiting: bool,
    /// The most serious state of the host's agent, server and services.
    pub health: HostHealth,
    /// What is unusual about the host, apart from `status`, in a few words each. The wording may change.
    pub(crate) remarks: Vec<String>,
    /// The host's datacenter; null if it announces none.
    pub(crate) datacenter: Option<String>,
    /// The host's zone; null if it announces none.
    pub(crate) zone: Option<String>,
    /// The host's cloud instance, such as `aws:i-0123456789abcdef0`; null if it announces none.
    #[serde(default)]
    pub(crate) instance: Option<String>,
    /// The version of the host's agent; null if it reports none.
    pub(crate) version: Option<String>,
    /// The host's endpoints, with the results of their checks.
    pub(crate) services: Vec<HostService>,
    /// The host's tags, without the agent's internal ones.
    pub(crate) tags: Tags,
}

/// An endpoint of a host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct HostService {
    /// The name of the endpoint.
    pub(crate) name: EndpointName,
    /// Its address, as `HOST:PORT`.
    pub(crate) addr: String,
    /// The result of its check.
    pub(crate) state: ServiceState,
    /// How the check fails, such as `status 503`; null if it does not, or the agent does not say.
    pub(crate) failure: Option<String>,
}

/// A place on the agents' list of voters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Seat {
    /// The seat's number, as in `GET /v1/peers`; null if it has none yet.
    #[serde(rename = "seat")]
    pub(crate) number: Option<u32>,
    /// The id of the holder's agent; null if the seat is vacant.
    pub(crate) id: Option<NodeId>,
    /// The holder's name; null if the seat is vacant.
    pub(crate) name: Option<String>,
    /// The holder's health, but at least `warning` if there is a `gap`. It is `failed` if the seat is vacant.
    pub(crate) health: HostHealth,
    /// Why the seat is no complete copy; null if it is one. The wording may change.
    pub(crate) gap: Option<String>,
}

/// A change of some hosts' health, or of a seat's holder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct HostChange {
    /// The time at which the responding agent saw the change.
    pub(crate) at: Time,
    /// True if the new state is a fault.
    pub(crate) faulty: bool,
    /// A description of the change. The wording may change.
    pub(crate) text: String,
}

impl Hosts {
    pub fn faulty(&self) -> impl Iterator<Item = &Host> {
        let hosts = self.hosts.iter();
        hosts.filter(|host| host.health >= HostHealth::Warning)
    }

    pub fn get(&self, id: NodeId) -> Option<&Host> {
        self.hosts.iter().find(|host| host.id == Some(id))
    }
}

impl Host {
    /// Returns the agent's status followed by the remarks, such as `alive, web failing (timeout)`.
    pub fn summary(&self) -> String {
        let mut parts = vec![agent_word(self.status)];
        parts.extend_from_slice(&self.remarks);
        parts.extend(self.waiting.then(|| "waiting".to_owned()));
        parts.join(", ")
    }
}

/// Names the status of an agent, which is `None` if it has not been seen since the responding agent started.
pub fn agent_word(status: Option<MemberStatus>) -> String {
    status.map_or_else(|| "not seen".to_owned(), |status| status.to_string())
}
