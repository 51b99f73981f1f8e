//! Results of a driver's health checks: member liveness and data replication.

use std::collections::{BTreeMap, BTreeSet};

/// Liveness of a cluster's members, keyed by [`ServerMember::member`](super::ServerMember::member).
///
/// A member that is in neither collection is down.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberHealth {
    /// Members that are known to be running.
    pub up: BTreeSet<String>,
    /// Members whose check was inconclusive, each with the error. The member's own agent may still confirm that it is up.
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
