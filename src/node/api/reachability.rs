//! Defines the response to `GET /v1/reachability`, which describes the connectivity between agents.

use std::net::SocketAddr;

use chronik_core::node::{NodeId, NodeName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The response to `GET /v1/reachability`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Reachability {
    /// One entry per live agent, starting with the responding agent.
    pub from: Vec<Origin>,
    /// The number of live agents that were not queried because of the size limit. Observers are omitted first.
    pub left_out: usize,
}

/// The response to `GET /v1/reachability`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Reachability")]
pub struct ReachabilityResponse {
    #[serde(flatten)]
    pub live: Reachability,
    /// The seeds, as long as the responding agent has reached no other agent.
    #[serde(default)]
    pub silent_seeds: Vec<SocketAddr>,
    /// The names of the failed agents, which were not queried.
    #[serde(default)]
    pub failed: Vec<String>,
}

/// The connectivity from one agent to the others.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Origin {
    /// The agent's node id.
    pub id: NodeId,
    /// The agent's human-readable name.
    pub name: NodeName,
    /// True if the agent replied to the query, which shows that TCP works both ways between it and the responding
    /// agent.
    pub answers: bool,
    /// The agent's connectivity to each other agent.
    pub to: Vec<Target>,
}

/// The connectivity from one agent to a target agent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Target {
    /// The target's node id.
    pub id: NodeId,
    /// The target's human-readable name.
    pub name: NodeName,
    /// The transport over which the last probe reached the target; null if no probe has.
    pub by: Option<Transport>,
    /// The smoothed UDP round-trip time, in seconds; null until a probe has been answered.
    pub rtt_s: Option<f64>,
    /// The largest UDP payload that reaches the target unfragmented, based on the kernel's path MTU. Set only for paths
    /// from the responding agent.
    pub datagram_bytes: Option<u32>,
}

/// The transport by which an agent reaches another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Transport {
    /// Directly over UDP, which is the normal case.
    Udp,
    /// Only over TCP, because UDP datagrams are lost.
    Tcp,
    /// Only indirectly, through other members.
    Others,
}
