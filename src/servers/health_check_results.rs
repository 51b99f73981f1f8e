//! Results of a driver's health checks: member liveness and data replication.

use std::collections::{BTreeMap, BTreeSet};

pub use chronik_rules::admission::WriteCheck;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The result of the latest poll of the local server.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum LocalServerState {
    /// The server responds.
    Up,
    /// The server is unreachable, unresponsive or not serving.
    Down,
    /// The server is running in a different cluster from the one that it was configured for.
    WrongCluster,
    /// The agent cannot tell: authentication or TLS failed, the reply was not recognised, the polls have only just
    /// begun to time out, or there has been no poll yet.
    #[default]
    #[serde(other)]
    Unknown,
}

/// The health findings that accompany [`PolledServerStatus`](super::PolledServerStatus).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServerHealth {
    /// The state of the local server.
    pub state: LocalServerState,
    /// True if the server serves clients, but rejects the agent.
    pub is_login_refused: bool,
    /// True if the poll got no answer in time. The state is then unknown at first, and down if that lasts.
    pub has_timed_out: bool,
    /// True if the server responds, but counts as down because it does not follow the cluster's leader.
    pub is_stalled: bool,
    /// Members that could not be checked, each with the error.
    pub unknown: BTreeMap<String, String>,
    /// A description of a replica that is missing or behind.
    pub replication_pending: Option<String>,
    /// What a restart of the running server costs, unless it is known to hold no data.
    pub restart_cost: Option<&'static str>,
    /// The value of `--voters`, while this agent asks for the cluster to shrink to it.
    pub shrink_target: Option<usize>,
    /// The value of the tag that announces the running settings of an adopted server.
    pub settings: Option<String>,
}

impl ServerHealth {
    /// Returns true if the poll timed out, and showed nothing about the server.
    pub fn is_slow(&self) -> bool {
        self.has_timed_out && self.state == LocalServerState::Unknown
    }
}

/// The size of a server's database, relative to the size at which the server refuses writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct DatabaseUsage {
    pub(crate) percent: u64,
}

/// Liveness of a cluster's members, keyed by [`ServerMember::member`](super::ServerMember::member).
///
/// A member that is in neither collection is down.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberHealth {
    /// Members that are known to be running.
    pub up: BTreeSet<String>,
    /// Members whose check was inconclusive, each with the error. The member's own agent may still confirm that it is
    /// up.
    pub unknown: BTreeMap<String, String>,
}

/// Replication state of the application data: streams, queues or replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Replication {
    /// Every replica that the current members can hold exists and has caught up.
    Complete,
    /// A replica is missing or behind. The text names it, for example `stream orders has 2 of 3 replicas`.
    Pending(String),
}
