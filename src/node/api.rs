//! Defines the request and response bodies of the HTTP API, shared by the HTTP server and the CLI client.

pub mod backup;
pub mod bootstrap;
pub mod configuration;
pub mod directives;
mod discovery;
pub mod drain;
pub mod failure_domains;
pub mod former_id;
pub mod health;
pub mod hosts;
pub mod keys;
pub mod maintenance;
pub mod notices;
pub mod old_data;
pub mod peers;
pub mod reachability;
pub mod restart_owner;
pub mod rtt;
pub mod server_disk;
pub mod server_launch;
pub(crate) mod servers;
mod settings;
pub mod statefulset;
pub mod status;
mod time;
pub mod voters;

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use chronik_core::{
    bootstrap::ClusterId,
    membership::{DIMENSIONS, MemberStatus, Reach, check_results::CheckResults},
    mode::VoterSource,
    node::{ClusterName, EndpointName, Endpoints, Epoch, NodeId, NodeName, Role, Tags},
    quorum::{Basis, QuorumStatus},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::{
    discovery::{Discovery, Instance, Provider},
    settings::Settings,
    time::Time,
};

pub use chronik_core::counters::Counters;

/// The response header that carries the change index, which a client passes to its next long poll.
pub const INDEX_HEADER: &str = "x-chronik-index";

/// Converts a duration to seconds, rounded to the millisecond, for a `*_s` field.
pub fn seconds(duration: Duration) -> f64 {
    (duration.as_secs_f64() * 1000.0).round() / 1000.0
}

/// The response to `GET /v1/members`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Members {
    /// The cluster name.
    pub cluster: ClusterName,
    /// The id of the responding agent.
    #[serde(rename = "self")]
    pub myself: NodeId,
    /// The change index for long polling. It increases whenever the membership changes.
    pub index: u64,
    /// False while this agent is joining or cut off. Live members may then be missing, or listed as failed.
    #[schemars(extend("default" = true))]
    pub complete: bool,
    /// The members, sorted by id.
    pub members: Vec<Member>,
}

/// A member that was removed from the member list: the payload of a `gone` event from `GET /v1/events`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Gone")]
pub struct RemovedMember {
    /// The member's node id.
    pub id: NodeId,
    /// The member's human-readable name.
    pub name: NodeName,
}

/// A member of the gossip cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Member {
    /// The member's node id.
    pub id: NodeId,
    /// The member's human-readable name.
    pub name: NodeName,
    /// The member's gossip address.
    pub addr: SocketAddr,
    /// The member's liveness status, as seen by the responding agent.
    pub status: MemberStatus,
    /// The member's role in the cluster.
    pub role: Role,
    /// True if this member is the responding agent.
    #[serde(rename = "self")]
    pub myself: bool,
    /// User-defined key/value metadata.
    pub tags: Tags,
    /// The named addresses of the member's server.
    pub endpoints: Endpoints,
    /// A number that identifies the member's current run. It increases with every restart.
    pub epoch: Epoch,
    /// The state of the member's server; null if that server neither sends heartbeats nor is polled by its agent.
    #[serde(default)]
    pub server: Option<bootstrap::ServerState>,
    /// The time of the last status change.
    pub since: Time,
    /// Seconds since the last direct contact with the member; null if it is known only through other members.
    pub last_heard_s: Option<f64>,
    /// True if the member is flapping: repeatedly suspected or declared failed within seconds.
    pub degraded: bool,
    /// The smoothed UDP round-trip time to the member, in seconds; null until it has answered a probe.
    pub rtt_s: Option<f64>,
    /// The path of the member's last reply: `datagram` (UDP), `stream` (TCP, because UDP is lost) or `others` (only
    /// through other members). Null before the first reply.
    pub reach: Option<Reach>,
    /// The network coordinate that the member reports; null until it has reported one.
    #[serde(default)]
    pub coordinate: Option<Coordinate>,
    /// The source of the member's address: a provider name or `gossip`; `self` for the responding agent if no provider
    /// lists it.
    pub source: String,
    /// The member's agent version; null until its record has arrived.
    #[serde(default)]
    pub version: Option<String>,
    /// The member's datacenter; null if it announces none.
    #[serde(default)]
    pub datacenter: Option<String>,
    /// The result of each `--endpoint-check` of the member, by endpoint; absent if it has none.
    #[serde(default, skip_serializing_if = "CheckResults::is_empty")]
    pub checks: CheckResults,
    /// How each failing check fails, such as `status 503` or `timeout`; absent if the member does not say.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub check_failures: BTreeMap<EndpointName, String>,
    /// True if the member is drained, so that clients are not sent to it; absent otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub draining: bool,
}

/// A node's Vivaldi network coordinate. The estimated round-trip time between two nodes is the distance between their
/// positions plus both heights.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Coordinate {
    /// Position along each axis, in seconds.
    pub position_s: [f64; DIMENSIONS],
    /// The latency of the node's own access link, in seconds. It is added to every estimate.
    pub height_s: f64,
    /// The node's own estimate of its error, as a fraction of the round-trip time; 1 if it has no measurements.
    pub error: f64,
}

/// Rounds a fraction to three decimal places for use in a response.
pub fn share(share: f64) -> f64 {
    (share * 1000.0).round() / 1000.0
}

/// The response to `GET /v1/quorum`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Quorum {
    /// The change index for long polling. It increases whenever the quorum state changes.
    pub index: u64,
    /// The overall quorum status.
    pub status: QuorumStatus,
    /// True if a majority of the voters of a bootstrapped cluster is alive.
    pub has_quorum: bool,
    /// Number of voters.
    pub voters: usize,
    /// Number of voters that are alive.
    pub voters_alive: usize,
    /// Number of voters that must be alive for a quorum.
    pub required: usize,
    /// The value of `--bootstrap-expect`; null if it is not set.
    pub expect: Option<u16>,
    /// True if the expected number of servers is alive.
    pub expect_met: bool,
    /// The set of nodes over which the majority is counted.
    pub basis: Basis,
    /// The voters that are not alive.
    pub missing: Vec<UnavailableVoter>,
    /// True if this agent's view may be out of date, because it was paused or hears from no other member.
    pub stale: bool,
    /// The reasons for the status, one sentence each.
    pub reasons: Vec<String>,
    /// Whose list of voters counts.
    pub voter_source: VoterSource,
    /// True if the agents have restarted their list after the loss of a majority.
    pub voter_list_restarted: bool,
    /// The current voters; empty before the bootstrap.
    pub voter_list: Vec<QuorumVoter>,
    /// The datacenters and zones that have voters.
    pub failure_domains: Vec<failure_domains::FailureDomain>,
}

/// A voter, whether it is alive or not.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct QuorumVoter {
    /// The id of the voter's agent; null if the voter is known only by an endpoint.
    pub id: Option<NodeId>,
    /// The voter's human-readable name, or else its id or endpoint.
    pub name: String,
}

/// A voter that is not alive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Missing")]
pub struct UnavailableVoter {
    /// The voter's node id; absent if the voter is known only by an endpoint.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<NodeId>,
    /// The voter's human-readable name, or else its endpoint or id.
    pub name: String,
    /// The voter's liveness status; absent if it has not been seen since this agent started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<MemberStatus>,
    /// The time at which the voter became unavailable.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<Time>,
}

/// The response to `GET /v1/self`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Myself")]
pub struct LocalAgentInfo {
    /// The change index for long polling. It increases whenever any member changes.
    pub index: u64,
    /// The cluster name.
    pub cluster: ClusterName,
    /// This agent's id.
    pub id: NodeId,
    /// This agent's human-readable name.
    pub name: NodeName,
    /// This agent's role in the cluster.
    pub role: Role,
    /// The liveness status that this agent announces to other members; null until its member list is initialised.
    pub status: Option<MemberStatus>,
    /// The gossip address advertised to other members.
    pub addr: SocketAddr,
    /// An explanation of how the advertised address was chosen.
    pub addr_because: String,
    /// The address to which the gossip sockets are bound.
    pub bound: SocketAddr,
    /// User-defined key/value metadata.
    pub tags: Tags,
    /// The named addresses of the local server.
    pub endpoints: Endpoints,
    /// A number that identifies this agent's current run. It increases with every restart.
    pub epoch: Epoch,
    /// The time at which this agent started.
    pub started: Time,
    /// True once this agent has been in contact with another agent.
    pub joined: bool,
    /// True while this agent is leaving the cluster.
    pub leaving: bool,
    /// This agent's network coordinate; null until one of its probes has been answered.
    #[serde(default)]
    pub coordinate: Option<Coordinate>,
    /// The local server's id and data status, as last sent to this agent; null if none has been sent.
    pub server: Option<bootstrap::Server>,
    /// The local server's state when its driver last polled it; null without `--server`.
    #[serde(default)]
    pub driver: Option<bootstrap::Driver>,
    /// The id that this agent had before its state file was migrated from an earlier format; absent if it never had
    /// another.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_id: Option<NodeId>,
}

/// The response to `GET /v1/info`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Info {
    /// The change index of the membership. Counters can change without increasing it.
    pub index: u64,
    /// The version of the agent.
    pub version: String,
    /// The optional features compiled in: `dns`, `aws` or `tls`.
    pub features: Vec<String>,
    /// This agent's id.
    pub id: NodeId,
    /// The time at which this agent started.
    pub started: Time,
    /// The configuration in use, secrets masked.
    pub config: Settings,
    /// The size and concurrency limits of this API.
    pub limits: Limits,
    /// The gossip encryption status.
    pub encryption: keys::Encryption,
    /// A summary of the bootstrap state.
    #[serde(rename = "founding")]
    pub bootstrap: BootstrapOverview,
    /// Counters since the agent started.
    pub counters: Counters,
}

/// A summary of the bootstrap state. `GET /v1/bootstrap` returns the details.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Founding")]
pub struct BootstrapOverview {
    /// The decision: what the local server should do.
    pub decision: bootstrap::DecisionName,
    /// The id of the cluster known to this agent; null if it knows none yet.
    pub cluster_id: Option<ClusterId>,
    /// True once a server has reported that the cluster has formed.
    pub established: bool,
    /// The version of the latest known voter list.
    pub config_index: u64,
}

/// The size and concurrency limits of the HTTP API.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Limits {
    /// The maximum size of a request body, in bytes.
    pub body_bytes: usize,
    /// The maximum size of the request line and headers, in bytes.
    pub head_bytes: usize,
    /// The maximum number of headers in a request.
    pub headers: usize,
    /// The maximum number of open connections. It applies separately to local and to exposed listeners.
    pub connections: usize,
    /// The maximum number of concurrent long polls.
    pub long_polls: usize,
    /// The maximum duration of a long poll, in seconds.
    pub wait_s: f64,
}

/// The request body of `POST /v1/join`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct JoinRequest {
    /// The gossip addresses of the agents to contact, each as `ADDR` or `ADDR:PORT`.
    pub addrs: Vec<String>,
}

/// The response to `POST /v1/join`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "JoinAnswer")]
pub struct JoinResponse {
    /// The number of addresses that were contacted successfully.
    pub joined: usize,
    /// The result for each address, in request order.
    pub results: Vec<JoinResult>,
}

/// The result of trying to join through one address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JoinResult {
    /// The address that was contacted.
    pub addr: SocketAddr,
    /// The error message; null on success.
    pub error: Option<String>,
}

/// The response to `DELETE /v1/members/{id}`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ForgetAnswer")]
pub struct ForgetResponse {
    /// The id of the member that was removed from the member list.
    pub forgotten: NodeId,
    /// True if the removed member is still counted as a server when the agents bootstrap a cluster, because it may
    /// already have voted on the initial members. `POST /v1/bootstrap/vouch` declares it permanently gone, so that it
    /// is no longer counted.
    pub counts: bool,
}

/// The response to `POST /v1/leave`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "LeaveAnswer")]
pub struct LeaveResponse {
    /// Always true: the agent has announced that it is leaving and is shutting down.
    pub left: bool,
}

/// An error: an RFC 9457 problem document, `application/problem+json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Problem {
    /// Always `about:blank`: the HTTP status code identifies the kind of error.
    #[serde(rename = "type")]
    pub kind: String,
    /// The reason phrase of the HTTP status code.
    pub title: String,
    /// The HTTP status code.
    pub status: u16,
    /// A description of what is wrong with the request, and how to fix it.
    pub detail: String,
}
