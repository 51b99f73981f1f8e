//! The cluster's replicated data: where each replica is, and how many there should be.

use std::{collections::BTreeSet, fmt};

use chronik_rules::admission::{Placement, Redundancy, ReplicaGroup};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::erlang_eval::Node;
use crate::driver::Fault;

/// The replicas of RabbitMQ's queues and streams, as returned by inventory.erl.
#[derive(Debug, Deserialize)]
pub(super) struct Inventory {
    #[serde(skip)]
    pub(super) members: BTreeSet<String>,
    /// Members that are running and not in maintenance mode.
    pub(super) available: BTreeSet<String>,
    pub(super) default_quorum_size: usize,
    pub(super) groups: Vec<Group>,
}

/// The replicas of one queue, one stream or the stream coordinator.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Group {
    pub(super) kind: GroupKind,
    pub(super) vhost: String,
    pub(super) name: String,
    /// The replica count set by a policy or a queue argument.
    pub(super) size: Option<usize>,
    pub(super) leader: Option<String>,
    pub(super) replicas: BTreeSet<String>,
    /// Replicas that are running and have caught up, including the leader.
    pub(super) in_sync: BTreeSet<String>,
    /// The error, if the leader could not be queried.
    pub(super) error: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum GroupKind {
    QuorumQueue,
    Stream,
    Coordinator,
    /// A durable queue without mirrors. RabbitMQ deletes it when its node is forgotten.
    ClassicQueue,
}

impl Inventory {
    /// Queries RabbitMQ for the replicas of all durable queues, all streams and the stream coordinator.
    pub(super) async fn read(
        node: &mut Node,
        members: BTreeSet<String>,
        running: &BTreeSet<String>,
    ) -> Result<Self, Fault> {
        let input = json!({"running": running});
        Ok(Self {
            members,
            ..node.evaluate(include_str!("inventory.erl"), &input).await?
        })
    }

    /// Returns the number of replicas that the queue or stream `group` should have. The number is computed only from
    /// RabbitMQ's current state, so any agent can continue a repair that another one began.
    pub(super) fn target(&self, group: &Group) -> usize {
        let count = group.replicas.len();
        let default = match group.kind {
            // A queue with more replicas than the default was grown by hand, and keeps its size. An even count is taken
            // to mean that it has lost a replica.
            GroupKind::QuorumQueue if count > self.default_quorum_size => {
                if count.is_multiple_of(2) {
                    count + 1
                } else {
                    count
                }
            }
            GroupKind::QuorumQueue => self.default_quorum_size,
            GroupKind::Stream | GroupKind::Coordinator => self.members.len(),
            GroupKind::ClassicQueue => 1,
        };
        group.size.unwrap_or(default).min(self.members.len()).max(1)
    }

    /// Returns true if `group` is short of a replica and a node is available to hold it.
    pub(super) fn needs_replica(&self, group: &Group) -> bool {
        let has_free_node = !self.available.is_subset(&group.replicas);
        group.replicas.len() < self.target(group) && has_free_node
    }

    /// Returns the replica groups. Replicas on unavailable members do not count as pending, so that one stopped node
    /// does not make the others unhealthy.
    pub(super) fn placement(&self) -> Placement {
        let problems: Vec<String> = self
            .groups
            .iter()
            .filter(|group| group.kind != GroupKind::ClassicQueue)
            .filter_map(|group| self.problem(group))
            .collect();
        let pending = match problems.as_slice() {
            [] => None,
            [only] => Some(only.clone()),
            [first, others @ ..] => Some(format!("{first} (and {} more)", others.len())),
        };

        let groups = self.groups.iter().map(|group| self.replica_group(group));
        Placement::new(groups.collect(), pending)
    }

    /// Describes `group` for the removal rules. Unknown replicas count as being on every member.
    fn replica_group(&self, group: &Group) -> ReplicaGroup {
        // `Fixed` is a single copy that cannot be moved, and `Movable` one that is moved before a running member is
        // removed. `Replicated` holds the number of current replicas that writes need.
        let redundancy = match group.kind {
            GroupKind::ClassicQueue => Redundancy::Fixed,
            GroupKind::QuorumQueue | GroupKind::Stream if group.replicas.len() == 1 => {
                Redundancy::Movable
            }
            GroupKind::QuorumQueue | GroupKind::Stream | GroupKind::Coordinator => {
                Redundancy::Replicated(group.replicas.len() / 2 + 1)
            }
        };

        let holders = if group.has_unknown_replicas() {
            &self.members
        } else {
            &group.replicas
        };
        ReplicaGroup::new(
            group.to_string(),
            redundancy,
            holders.clone(),
            group.in_sync.clone(),
        )
    }

    /// Describes why `group` is not fully replicated, if it is not.
    fn problem(&self, group: &Group) -> Option<String> {
        if let Some(error) = &group.error {
            return Some(format!("{group} has no responding leader ({error})"));
        }
        if let Some(node) = group.replicas.difference(&self.members).next() {
            return Some(format!(
                "{group} still has a replica on the removed node {node}"
            ));
        }
        if self.needs_replica(group) {
            let count = group.replicas.len();
            return Some(format!(
                "{group} has {count} of {} replicas",
                self.target(group)
            ));
        }

        let mut out_of_sync = group.replicas.difference(&group.in_sync);
        let node = out_of_sync.find(|node| self.available.contains(*node))?;
        Some(format!("{group} has not caught up on {node}"))
    }
}

impl Group {
    /// Returns true for the coordinator without a leader, who alone knows its members.
    pub(super) fn has_unknown_replicas(&self) -> bool {
        self.kind == GroupKind::Coordinator && self.leader.is_none()
    }

    /// Returns the in-sync replicas on nodes other than `node`.
    pub(super) fn survivors<'a>(&'a self, node: &'a str) -> impl Iterator<Item = &'a String> {
        self.in_sync.iter().filter(move |other| *other != node)
    }

    /// Returns true if a majority of the replicas is in sync without `node`.
    pub(super) fn tolerates_loss_of(&self, node: &str) -> bool {
        self.survivors(node).count() * 2 > self.replicas.len()
    }
}

impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.kind {
            GroupKind::QuorumQueue => "quorum queue",
            GroupKind::Stream => "stream",
            GroupKind::ClassicQueue => "classic queue",
            GroupKind::Coordinator => return f.write_str("the stream coordinator"),
        };
        write!(f, "{kind} {:?} in vhost {:?}", self.name, self.vhost)
    }
}
