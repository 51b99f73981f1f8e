//! Defines what the backup store remembers about the cluster.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{bootstrap::ClusterId, node::NodeId};

/// One version of the stored description of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClusterRecord {
    /// The version of the format.
    pub version: u32,
    /// A random number that the writer gives to each record. Hosts acknowledge a record by it, which also shows that
    /// they share a store.
    pub token: u64,
    pub cluster_id: ClusterId,
    /// The ids of each generation, ending with the current one. A recovery adds a generation. It has several ids if the
    /// agents' own differs from the one derived from the data.
    pub generations: Vec<BTreeSet<ClusterId>>,
    /// The voters and learners; empty if the agents cannot recover this kind of server. The list can be out of date,
    /// because no membership change waits for the store.
    pub members: Vec<RecordedMember>,
    /// Set while the cluster is closed for a recovery.
    pub order: Option<Order>,
    pub last_recovery: Option<Recovered>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RecordedMember {
    pub node: Option<NodeId>,
    pub name: String,
    pub votes: bool,
    /// A digest that identifies the host even after its agent has lost its state.
    pub host: Option<String>,
    /// A digest of the paths of its data and log directories.
    pub paths: Option<String>,
    /// The cloud instance, as `PROVIDER:ID`.
    pub instance: Option<String>,
    /// The provider's references to the instance's volumes; `None` if they are unknown.
    pub volumes: Option<Vec<String>>,
}

/// A recovery that has begun.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Order {
    /// The node at which an operator asked for it; `None` if it is automatic.
    pub requested_at: Option<String>,
    /// The backup that the operator chose.
    pub backup: Option<String>,
    /// The names of the hosts whose copies the operator was shown. None of them is passed over.
    pub holders: BTreeMap<NodeId, String>,
}

/// A recovery that was committed.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Recovered {
    pub unix_ms: u64,
    /// As in [`Order`].
    pub requested_at: Option<String>,
    /// The name of the host that restored the data.
    pub host: String,
    /// The id and the time of the backup; `None` if that host's own data was used.
    pub backup: Option<(String, u64)>,
    pub index: Option<u64>,
}

impl ClusterRecord {
    pub const VERSION: u32 = 1;

    /// Returns the record of a running cluster, whose data names it `derived_id`. Returns `None` if it may not follow
    /// `previous`, which is closed or belongs to a cluster that no operator has `abandoned`.
    pub fn of_running_cluster(
        previous: Option<&Self>,
        (cluster_id, derived_id): (ClusterId, Option<ClusterId>),
        abandoned: &BTreeSet<ClusterId>,
        members: Vec<RecordedMember>,
    ) -> Option<Self> {
        let ids: BTreeSet<_> = derived_id.into_iter().chain([cluster_id]).collect();
        match previous {
            Some(previous) if ids.iter().any(|id| previous.is_replaced(*id)) => None,
            Some(previous) if ids.iter().any(|id| previous.is_current(*id)) => {
                let mut next = Self { cluster_id, members, ..previous.clone() };
                next.generations.last_mut()?.extend(ids);
                next.order.is_none().then_some(next)
            }
            Some(previous) if !abandoned.contains(&previous.cluster_id) => None,
            Some(_) | None => Some(Self {
                version: Self::VERSION,
                token: 0,
                cluster_id,
                generations: vec![ids],
                members,
                order: None,
                last_recovery: None,
            }),
        }
    }

    /// Returns the generation of a cluster, counted from 1; `None` if it is unrelated.
    pub fn generation(&self, id: ClusterId) -> Option<usize> {
        self.generations.iter().position(|ids| ids.contains(&id)).map(|position| position + 1)
    }

    pub fn is_current(&self, id: ClusterId) -> bool {
        self.generation(id) == Some(self.generations.len())
    }

    pub fn is_replaced(&self, id: ClusterId) -> bool {
        self.generation(id).is_some() && !self.is_current(id)
    }

    /// Returns the ids of the clusters that must never run again.
    pub fn replaced(&self) -> BTreeSet<ClusterId> {
        self.generations.iter().rev().skip(1).flatten().copied().collect()
    }
}

impl Order {
    /// Returns true if the operator knew that this node's server has a leader. Otherwise a leader refutes the order.
    pub(super) fn overrules(&self, node: NodeId) -> bool {
        self.backup.is_some() && self.holders.contains_key(&node)
    }
}
