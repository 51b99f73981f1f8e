//! Determines which cluster the local server belongs to, even if several clusters are active.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

use super::{DecisionContext, inputs::DecisionInputs, rollback_guard};
use crate::{
    bootstrap::{
        cluster::{
            Cluster,
            initial_config::{ClusterId, InitialConfig},
            server_id::ServerId,
        },
        config::BootstrapPolicy,
        operator::override_proposal,
        replicated::active_clusters::{ActiveClusters, ClusterEvidence},
        storage::record::BootstrapRecord,
    },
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
    DecisionContext {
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

impl DecisionContext<'_> {
    /// Selects the cluster that this node belongs to. With `--cluster-id`, only that cluster qualifies. Otherwise the
    /// first choice is the cluster that the local server is already part of, and the second is the only active cluster.
    /// The last choice is a cluster with this node as an initial member, if the competing clusters are overrides that
    /// no server reports and that consist only of join-only servers.
    pub(crate) fn select_cluster(&self) -> Option<ClusterId> {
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
    /// belongs to it, and all its initial members are live join-only agents. Current agents refuse such an override,
    /// but older versions accept it.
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

    /// Returns true if the local server has data and nothing links that data to this cluster. Joining could discard the
    /// data or merge two clusters.
    pub(crate) fn holds_unidentified_data(&self, cluster: &Cluster) -> bool {
        let Self {
            saved,
            inputs,
            active,
        } = self;
        let Some(server) = inputs.server_with_data() else {
            return false;
        };
        // Only a cluster id in the server's report identifies the data here, and `other_cluster_reason` checks that it
        // is the right one. etcd data whose derived id was not accepted has none, so the checks below apply.
        if server.cluster_id.is_some() {
            return false;
        }

        // The data is linked to the cluster if the leader's agent lists the server, or if it was started in the
        // cluster.
        let admission = inputs.admission_status(cluster.id);
        let is_admitted = admission.is_some_and(|status| status.is_listed);
        if is_admitted || saved.may_have_started_in(cluster.id) {
            return false;
        }

        // An agent that has lost its own state recognises a member by its server id or its endpoints.
        let holders = active.holders(cluster.id, &|id| inputs.is_alive(id));
        let is_local =
            |voter| rollback_guard::agent_of(voter, cluster, inputs) == Some(saved.node_id());
        let is_recognised =
            holders.contains_key(&server.server_id) || cluster.voters.iter().any(is_local);
        !is_recognised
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

    /// Returns true if this node consents to being an initial member of the cluster: it accepted the initial
    /// configuration, its server was already told to start, or the configuration matches its own bootstrap settings.
    /// Other nodes' signatures are not enough, because any node can sign a configuration that names others.
    pub(crate) fn consents_to_be_founder(&self, cluster: &Cluster) -> bool {
        self.is_acceptable_config(cluster)
            || self.saved.has_accepted(cluster.id)
            || self.saved.may_have_started_in(cluster.id)
    }

    /// Returns true if this node can agree to the cluster's initial configuration without having voted for it.
    ///
    /// - With a certificate, the configuration must be an override, or have been chosen under this node's own bootstrap
    ///   settings.
    /// - If the cluster has no initial configuration, this node must have no bootstrap settings either. This is only a
    ///   fallback: the decision asks for the consent of initial members, and such a cluster has none.
    /// - A configuration without a certificate predates key-based ids. It must be this node's own from before the
    ///   upgrade, or an override while there is a gossip key, or have the expected number of initial members.
    fn is_acceptable_config(&self, cluster: &Cluster) -> bool {
        let Self { saved, inputs, .. } = self;
        let own_expectation = inputs.config().terms.as_ref();
        let is_override = cluster
            .initial_config
            .as_ref()
            .is_some_and(|initial_config| initial_config.operator().is_some());

        if let Some(certificate) = saved.replicated_state.initial_configs.get(&cluster.id) {
            let (_, expectation) = certificate.terms();
            return is_override || own_expectation == Some(expectation);
        }
        let Some(initial_config) = &cluster.initial_config else {
            return own_expectation.is_none();
        };

        // A configuration without a certificate records no bootstrap settings, so only its size can be compared.
        let own_origin = saved.authority().former_ids().own();
        let was_own_cluster =
            own_origin.is_some_and(|origin| origin.cluster_id == Some(cluster.id));
        let is_trusted_override = is_override && saved.trusts_remote_directives();
        let has_expected_size = own_expectation
            .is_some_and(|expectation| expectation.expect() == initial_config.founders().len());
        was_own_cluster || is_trusted_override || has_expected_size
    }

    /// Returns the address of another live agent that had the same node id as this one before both were upgraded to
    /// key-based ids. That means that a state file was copied.
    ///
    /// Without gossip encryption, any host could make that claim. The result is then `None` if the local server has
    /// data, so that a false claim cannot keep it from starting.
    pub(crate) fn other_holder_of_former_id(&self) -> Option<SocketAddr> {
        let Self { saved, inputs, .. } = self;
        let has_key = saved.trusts_remote_directives();
        if !has_key && inputs.server_holds_data() {
            return None;
        }

        let former_id = saved.former_id()?;
        let mut claimants = saved.authority().former_ids().claimants(former_id);
        let other = claimants.find(|id| *id != saved.node_id() && inputs.is_alive(*id))?;
        Some(inputs.peer_view().nodes.get(&other)?.founder.addr)
    }
}
