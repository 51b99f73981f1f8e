//! Determines which cluster the local server belongs to, even if several clusters are active.

use std::collections::{BTreeMap, BTreeSet};

use super::inputs::DecisionInputs;
use crate::{
    bootstrap::{
        cluster::{Cluster, initial_config::InitialConfig, server_id::ServerId},
        config::BootstrapPolicy,
        operator::override_proposal,
        replicated::active_clusters::{ActiveClusters, ClusterEvidence},
        storage::record::BootstrapRecord,
    },
    cluster_id::ClusterId,
    node::NodeId,
};

/// This node's cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Selection {
    pub(crate) cluster: Option<Cluster>,
    /// Maps the id of each server that holds data of that cluster to the node id of that server's agent.
    pub(crate) holders: BTreeMap<ServerId, NodeId>,
}

impl Selection {
    pub(crate) fn of(saved: &BootstrapRecord, inputs: &DecisionInputs) -> Self {
        let active = saved.active_clusters();
        let is_alive = |id| inputs.is_alive(id);
        match select_own_cluster(saved, inputs, &active) {
            Some(id) => Self {
                cluster: active.cluster(id, &is_alive),
                holders: active.holders(id, &is_alive),
            },
            None => Self::default(),
        }
    }
}

/// Returns the cluster that this node selects as its own, or `None` if there is none or the choice is ambiguous.
pub(crate) fn select_own_cluster(
    saved: &BootstrapRecord,
    inputs: &DecisionInputs,
    active: &ActiveClusters<'_>,
) -> Option<ClusterId> {
    Selector {
        saved,
        inputs,
        active,
    }
    .select_cluster()
}

/// Returns true if an operator's hand-picked list of `founders` must be refused because it would create a second
/// cluster. That is the case if all of these hold: this agent may only join clusters, none of `founders` may bootstrap
/// or is a voter, and some other live server may bootstrap or is a voter.
pub(crate) fn bypasses_founders(
    founders: &BTreeSet<NodeId>,
    inputs: &DecisionInputs,
    cluster: Option<&Cluster>,
) -> bool {
    let is_eligible = |id: &NodeId| {
        let may_bootstrap =
            *id != inputs.own_entry().id && inputs.electorate().ids.contains_key(id);
        may_bootstrap || cluster.is_some_and(|cluster| cluster.has_voter(*id))
    };

    let only_joins = inputs.config().admission != BootstrapPolicy::Found;
    let names_eligible_server = founders.iter().any(is_eligible);
    let has_eligible_peer = inputs
        .alive_servers()
        .any(|node| is_eligible(&node.founder.id));
    only_joins && !names_eligible_server && has_eligible_peer
}

struct Selector<'a> {
    saved: &'a BootstrapRecord,
    inputs: &'a DecisionInputs,
    active: &'a ActiveClusters<'a>,
}

impl Selector<'_> {
    /// Selects the cluster that this node belongs to. With `--cluster-id`, only that cluster qualifies. Otherwise the
    /// first choice is the cluster that the local server is already part of, and the second is the only active cluster.
    /// The last choice is a cluster with this node as an initial member, if the competing clusters are overrides that
    /// no server reports and that consist only of join-only servers.
    fn select_cluster(&self) -> Option<ClusterId> {
        let clusters = &self.active.clusters;
        if let Some(pinned) = self.inputs.pinned_cluster() {
            return clusters.contains_key(&pinned).then_some(pinned);
        }

        if let Some(id) = self.local_server_cluster() {
            return Some(id);
        }
        if clusters.len() == 1 {
            return clusters.keys().next().copied();
        }
        self.unchallenged_cluster()
    }

    /// Returns the cluster that has this node as an initial member, if all competing clusters of the same name can be
    /// ignored.
    ///
    /// A competing cluster is ignored if an operator created it with `bootstrap override`, no server says that it
    /// belongs to it, and all its initial members are live join-only agents. Agents refuse such an override, but a
    /// stored record may have one.
    fn unchallenged_cluster(&self) -> Option<ClusterId> {
        let clusters = self.active.clusters.values();
        let contenders: Vec<_> = clusters
            .filter(|evidence| !self.is_unused_join_only_override(evidence))
            .collect();
        let [only] = contenders[..] else {
            return None;
        };

        let initial_config = only.initial_config.as_deref()?;
        let is_founder = only.has_founder(self.saved.node_id());
        is_founder.then_some(initial_config.id())
    }

    /// Returns true for an override that no server reports, and whose initial members are all live join-only agents.
    fn is_unused_join_only_override(&self, evidence: &ClusterEvidence<'_>) -> bool {
        let Some(initial_config) = &evidence.initial_config else {
            return false;
        };

        let inputs = self.inputs;
        let only_joins = |id| inputs.is_in_view(id) && !inputs.electorate().ids.contains_key(&id);
        evidence.reporters.is_empty()
            && initial_config.operator().is_some()
            && initial_config.ids().all(only_joins)
    }

    /// Returns the active cluster that the local server belongs to, even if other clusters have the same name.
    ///
    /// The candidates are tried in this order, and only if their initial configuration is known:
    ///
    /// 1. A cluster created by an operator override that this node has accepted.
    /// 2. A cluster that the local server holds data of, was told to bootstrap, or says that it belongs to.
    /// 3. A running cluster that has this node as an initial member.
    ///
    /// If none matches, the result is the cluster of the voter list that this node has published, if it is active.
    fn local_server_cluster(&self) -> Option<ClusterId> {
        let Self {
            saved,
            inputs,
            active,
        } = self;
        let has_initial_config = |id: &ClusterId| active.initial_config(*id).is_some();

        let overrides = override_proposal::accepted_overrides(
            &saved.replicated_state,
            saved.node_id(),
            &active.directives,
        );
        let accepted = overrides
            .into_iter()
            .map(InitialConfig::id)
            .find(has_initial_config);
        let of_data = inputs
            .server_with_data()
            .and_then(|server| server.cluster_id);
        let started = saved.started_cluster();
        let reported = saved.own_group().map(|group| group.cluster_id);
        let founded = self.running_cluster_founded_here();

        let candidates = [accepted, of_data, started, reported, founded];
        if let Some(id) = candidates.into_iter().flatten().find(has_initial_config) {
            return Some(id);
        }
        reported.filter(|id| active.clusters.contains_key(id))
    }

    /// Returns the first established cluster that has this node as an initial member.
    fn running_cluster_founded_here(&self) -> Option<ClusterId> {
        let is_alive = |id| self.inputs.is_alive(id);
        for (id, evidence) in &self.active.clusters {
            if evidence.has_founder(self.saved.node_id())
                && let Some(cluster) = self.active.cluster(*id, &is_alive)
                && cluster.established
            {
                return Some(*id);
            }
        }
        None
    }
}
