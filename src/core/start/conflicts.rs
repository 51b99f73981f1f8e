//! Explains why no single cluster is this agent's: a split brain, a duplicate node id, or a pending override.

use std::collections::BTreeSet;

use super::facts::Facts;
use crate::bootstrap::{
    ClusterId, Conflict, DisplayList, Founders, Reason, UntrustedRecord, override_proposal,
};

impl Facts<'_> {
    /// Returns a conflict if another agent uses this node's id, or if several clusters are active and none can be
    /// selected.
    ///
    /// `selected` is this node's cluster. A node that is pinned with `--cluster-id` never reports a split brain,
    /// because it ignores all other clusters.
    pub(super) fn conflict(&self, selected: Option<ClusterId>) -> Option<Conflict> {
        let duplicate = self.inputs.peer_view().duplicate;
        let is_split_brain = selected.is_none()
            && self.active.clusters.len() > 1
            && self.inputs.pinned_cluster().is_none();
        if duplicate.is_none() && !is_split_brain {
            return None;
        }

        let mut reasons = Vec::new();
        if let Some(addr) = duplicate {
            reasons.push(Reason::DuplicateId { addr });
        }
        // `doubt` is set if this node has stopped voting because its state was copied or rolled back.
        reasons.extend(self.saved.doubt.map(UntrustedRecord::reason));
        if !is_split_brain {
            return Some(Conflict {
                clusters: selected.into_iter().collect(),
                duplicate,
                reasons,
            });
        }

        // A cluster is disputed if one operator command keeps it and a concurrent one abandons it.
        let disputed = &self.active.directives.disputed_clusters;
        if !disputed.is_empty() {
            let clusters = DisplayList(disputed.iter().copied().collect());
            reasons.push(Reason::OperatorsDisagree { clusters });
        }

        let clusters = self.clusters_with_own_first();
        for rival in &clusters[1..] {
            reasons.push(self.split_brain_reason(clusters[0], *rival));
        }
        Some(Conflict {
            clusters,
            duplicate,
            reasons,
        })
    }

    /// Returns the active clusters, starting with those that have this node as an initial member.
    fn clusters_with_own_first(&self) -> Vec<ClusterId> {
        let me = self.saved.node_id();
        let clusters = &self.active.clusters;
        let (mut ids, others): (Vec<ClusterId>, Vec<ClusterId>) = clusters
            .keys()
            .copied()
            .partition(|id| clusters[id].has_founder(me));
        ids.extend(others);
        ids
    }

    pub(super) fn split_brain_reason(&self, ours: ClusterId, rival: ClusterId) -> Reason {
        Reason::TwoClusters {
            ours,
            rival,
            behind_ours: self.names_behind(ours),
            behind_rival: self.names_behind(rival),
        }
    }

    /// Returns the sorted names of an active cluster's initial members, and of the nodes that report it.
    fn names_behind(&self, id: ClusterId) -> DisplayList<String> {
        let evidence = &self.active.clusters[&id];
        let mut nodes = evidence.reporters.clone();
        if let Some(initial_config) = &evidence.initial_config {
            nodes.extend(initial_config.ids());
        }

        let names: BTreeSet<String> = nodes
            .into_iter()
            .map(|id| self.inputs.name_of(id))
            .collect();
        DisplayList(names.into_iter().collect())
    }

    /// Returns the reason to wait if this node has accepted an operator override that some of its other initial cluster
    /// members have not accepted yet.
    pub(super) fn pending_override_reason(&self) -> Option<Reason> {
        let Self { saved, inputs, .. } = self;
        let initial_config = saved.pending_override()?;
        let proposal = override_proposal::list_proposals(&saved.replicated_state)
            .find(|proposal| proposal.initial_config == *initial_config)?;

        let mut missing = Vec::new();
        for (id, reply) in &proposal.missing {
            let name = inputs.name_of(*id);
            missing.push(match reply {
                Some(reply) => format!("{name} {reply}"),
                None => format!("{name} has not answered"),
            });
        }

        let accepted_by = initial_config
            .ids()
            .filter(|id| !proposal.missing.contains_key(id))
            .collect();
        Some(Reason::OverridePending {
            cluster_id: initial_config.id(),
            missing: DisplayList(missing),
            others: Founders(accepted_by),
        })
    }

    /// Returns the reasons to wait while this node has not selected a cluster.
    pub(super) fn reasons_without_cluster(&self, waiting: &[Reason]) -> Vec<Reason> {
        let clusters = &self.active.clusters;
        match self.inputs.pinned_cluster() {
            Some(cluster_id) if !clusters.is_empty() => {
                let known = DisplayList(clusters.keys().copied().collect());
                vec![Reason::OtherClusters { cluster_id, known }]
            }
            _ => waiting.to_vec(),
        }
    }
}
