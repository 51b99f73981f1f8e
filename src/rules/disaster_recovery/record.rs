//! Defines what the backup store remembers about the cluster.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core::{bootstrap::ClusterId, node::NodeId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::data_dirs::DataDirs;
use crate::launch::{
    EtcdClusterId,
    unshared_writes::{ClusterHistory, LogPosition},
};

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
    /// The names of the store that it was written for. A stored record may have none.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub store: BTreeSet<String>,
    /// The deployment in which the cluster last ran. A stored record may have none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deployment: Option<Deployment>,
    /// How new backups are stored.
    #[serde(default, skip_serializing_if = "Encoding::is_plain")]
    pub encoding: Encoding,
    /// When and why the agents gave up the latest recovery.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub given_up: Option<(u64, String)>,
    /// etcd's id for the cluster that last ran, from which a host without data derives that of its successor. A stored
    /// record may have none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etcd_cluster: Option<EtcdClusterId>,
}

/// How a snapshot is stored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Encoding {
    /// The only one in version 1 of a record or manifest.
    #[default]
    Plain,
    Compressed,
    /// Compressed, and then encrypted for the key with this id.
    Encrypted(String),
}

/// Tells the hosts that replace a cluster's own from those of another environment. Hosts that share a seed provider and a
/// key would join the cluster if it ran.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Deployment {
    /// A digest of each seed provider's settings.
    pub seeds: BTreeSet<String>,
    /// The public ids of the gossip keys.
    pub keys: BTreeSet<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RecordedMember {
    pub node: Option<NodeId>,
    pub name: String,
    pub votes: bool,
    /// A digest that identifies the host even after its agent has lost its state.
    pub host: Option<String>,
    #[serde(flatten)]
    pub dirs: DataDirs,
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
    /// Absent if it is automatic. A stored order may also name its requester only in `requested_at`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request: Option<OrderDetails>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct OrderDetails {
    /// The agent that was asked.
    pub node: NodeId,
    /// True if the new cluster replaces none, because its data comes from another store.
    pub is_unrelated: bool,
    /// True if the holders are a majority of a cluster that had a leader, so that no other majority can exist.
    pub stops_majority: bool,
    /// The replaced cluster whose data is restored.
    pub reinstate: Option<ClusterId>,
    /// True if the stopped cluster must be backed up before it is replaced.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_undo: bool,
    /// True if the operator has overridden unidentified answers at the voters' addresses and on the seeds.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_forced: bool,
}

/// A new cluster to stage beside the existing data.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct Restoration {
    /// The token of the record that closed the old cluster.
    pub order: u64,
    /// The id of the backup; absent for the host's own data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
    /// The number of generations between the copy and the new cluster.
    pub generations: u32,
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
    /// The id of the backup that was taken of the stopped cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub undo_backup: Option<String>,
    /// True if it was made without the store, so that a working majority could not cancel it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_local: bool,
    /// The most advanced copy that the recovery compared. A stored record may have none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_known: Option<KnownCopy>,
}

/// A copy of a cluster that a recovery has replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KnownCopy {
    pub cluster_id: ClusterId,
    pub position: LogPosition,
}

/// Returns the id under which snapshots from elsewhere are stored. No cluster has it.
pub fn imported_cluster() -> ClusterId {
    [0; 16].into()
}

impl ClusterRecord {
    /// A reader refuses an unknown version, and ignores unknown fields. New fields are therefore optional.
    pub const VERSION: u32 = 1;

    /// Returns the record of a cluster about which nothing else is known.
    pub(super) fn new(cluster_id: ClusterId) -> Self {
        Self {
            version: Self::VERSION,
            token: 0,
            cluster_id,
            generations: vec![[cluster_id].into()],
            members: Vec::new(),
            order: None,
            last_recovery: None,
            store: BTreeSet::new(),
            deployment: None,
            encoding: Encoding::Plain,
            given_up: None,
            etcd_cluster: None,
        }
    }

    /// Returns the record that begins a recovery, or with `None` cancels one.
    pub(super) fn with_order(&self, order: Option<Order>) -> Self {
        Self {
            order,
            given_up: None,
            ..self.clone()
        }
    }

    /// Returns true if the record stands for an empty store, into which a snapshot may be imported.
    pub(super) fn is_placeholder(&self) -> bool {
        self.cluster_id == imported_cluster() && self.order.is_none()
    }

    /// Returns true if the record says that it was written for the store with these names.
    pub fn names(&self, store: &BTreeSet<String>) -> bool {
        !self.store.is_disjoint(store)
    }

    /// Returns true unless the record says that it was written for another store.
    pub fn counts_in(&self, store: &BTreeSet<String>) -> bool {
        self.store.is_empty() || self.names(store)
    }

    /// Returns the record of the running cluster `cluster_id`, whose data names it `derived_id`.
    ///
    /// Returns `None` if that record may not follow `previous`: if a recovery has replaced the cluster or is under way
    /// in it, or if `previous` describes another cluster that no operator has `abandoned`.
    pub fn of_running_cluster(
        previous: Option<&Self>,
        (cluster_id, derived_id): (ClusterId, Option<ClusterId>),
        abandoned: &BTreeSet<ClusterId>,
        members: Vec<RecordedMember>,
    ) -> Option<Self> {
        let mut ids = BTreeSet::from([cluster_id]);
        if let Some(derived_id) = derived_id {
            ids.insert(derived_id);
        }

        if let Some(previous) = previous {
            if ids.iter().any(|id| previous.is_replaced(*id)) {
                return None;
            }

            // The same cluster keeps its history, and may have gained a second id.
            if ids.iter().any(|id| previous.is_current(*id)) {
                if previous.order.is_some() {
                    return None;
                }
                let mut next = Self {
                    cluster_id,
                    members,
                    ..previous.clone()
                };
                next.generations.last_mut()?.extend(ids);
                return Some(next);
            }

            if !abandoned.contains(&previous.cluster_id) {
                return None;
            }
        }

        // There is no previous record, or its cluster was abandoned, so the history starts afresh.
        Some(Self {
            generations: vec![ids],
            members,
            ..Self::new(cluster_id)
        })
    }

    /// Returns the generation of a cluster, counted from 1; `None` if it is unrelated.
    pub fn generation(&self, id: ClusterId) -> Option<usize> {
        self.generations
            .iter()
            .position(|ids| ids.contains(&id))
            .map(|position| position + 1)
    }

    pub fn is_current(&self, id: ClusterId) -> bool {
        self.generation(id) == Some(self.generations.len())
    }

    pub fn is_replaced(&self, id: ClusterId) -> bool {
        self.generation(id).is_some() && !self.is_current(id)
    }

    /// Returns what has become of the cluster `id`.
    pub(super) fn history_of(&self, id: ClusterId) -> ClusterHistory {
        let Some(generation) = self.generation(id) else {
            return ClusterHistory::Unknown;
        };
        // The copies of a cluster that is being reinstated are compared like those of the current one.
        let reinstated = self.order.as_ref().and_then(Order::reinstated);
        let is_reinstated = reinstated.and_then(|id| self.generation(id)) == Some(generation);
        if self.is_current(id) || is_reinstated {
            return ClusterHistory::Unbroken;
        }

        let recovery = self.last_recovery.as_ref();
        match recovery.and_then(|recovery| recovery.last_known) {
            Some(copy) if self.generation(copy.cluster_id) == Some(generation) => {
                ClusterHistory::Replaced(copy.position)
            }
            Some(_) | None => ClusterHistory::Unknown,
        }
    }

    /// Returns the ids of the clusters that must never run again.
    pub fn replaced(&self) -> BTreeSet<ClusterId> {
        self.generations
            .iter()
            .rev()
            .skip(1)
            .flatten()
            .copied()
            .collect()
    }
}

impl Encoding {
    pub fn is_plain(&self) -> bool {
        *self == Self::Plain
    }

    pub fn key(&self) -> Option<&str> {
        if let Self::Encrypted(key) = self {
            Some(key)
        } else {
            None
        }
    }
}

impl Order {
    /// Returns true if the operator knew that this node's server has a leader. Otherwise a leader refutes the order.
    pub(super) fn overrules(&self, node: NodeId) -> bool {
        let goes_back_to_backup = self.backup.is_some() && self.holders.contains_key(&node);
        self.reinstated().is_some() || goes_back_to_backup
    }

    pub(super) fn is_forced(&self) -> bool {
        self.request.is_some_and(|request| request.is_forced)
    }

    pub(super) fn needs_undo(&self) -> bool {
        self.request.is_some_and(|request| request.needs_undo)
    }

    /// Returns true if the new cluster replaces none, because its data comes from another store.
    pub(super) fn is_unrelated(&self) -> bool {
        self.request.is_some_and(|request| request.is_unrelated)
    }

    pub(super) fn reinstated(&self) -> Option<ClusterId> {
        self.request?.reinstate
    }
}
