//! Cluster membership as one node sees it.

use std::collections::BTreeSet;

use serde::Deserialize;

use super::erlang_eval::Node;
use crate::driver::Fault;

/// A RabbitMQ node's view of its cluster, as returned by status.erl. `members` and `running` are empty while the node
/// is starting, stopping or paused.
#[derive(Debug, Deserialize)]
pub(super) struct Status {
    pub(super) version: String,
    pub(super) members: BTreeSet<String>,
    pub(super) running: BTreeSet<String>,
    is_partitioned: bool,
    /// True if the node was configured for a cluster of more than one node.
    expects_peers: bool,
    /// The node's start time in Unix milliseconds, by its own clock.
    pub(super) started_ms: i64,
}

impl Status {
    pub(super) async fn read(node: &mut Node) -> Result<Self, Fault> {
        node.evaluate(include_str!("status.erl"), &()).await
    }

    /// Returns the reason, if any, why the node named `me` is not serving as a cluster member.
    pub(super) fn problem(&self, me: &str) -> Option<&'static str> {
        if self.is_partitioned {
            Some("Mnesia reports a network partition; restart the nodes on the smaller side")
        } else if !self.running.contains(me) {
            Some("the node is starting, stopping or waiting for a majority; check its log")
        } else if self.members.len() < 2 && self.expects_peers {
            Some("the node is waiting for a second node; start the others")
        } else {
            None
        }
    }

    /// Returns the node that the agents treat as the leader, since RabbitMQ has no cluster-wide leader. It is the
    /// running node whose name sorts first, so all agents choose the same one. Returns `None` unless a majority of the
    /// members is running.
    pub(super) fn leader(&self) -> Option<&String> {
        let has_majority = self.running.len() * 2 > self.members.len();
        if has_majority {
            self.running.first()
        } else {
            None
        }
    }
}
