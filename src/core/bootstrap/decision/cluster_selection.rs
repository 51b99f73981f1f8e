//! Determines which cluster the local server belongs to, even if several clusters are active.

use std::{collections::BTreeSet, net::SocketAddr};

use super::{DecisionContext, inputs::DecisionInputs, rollback_guard};
use crate::{
    bootstrap::{
        cluster::{
            Cluster,
            initial_config::{ClusterId, InitialConfig},
        },
        config::BootstrapPolicy,
        operator::override_proposal,
        replicated::{active_clusters::ActiveClusters, state::DirectiveScope},
        storage::{record::BootstrapRecord, start_history::StartHistory},
    },
    node::NodeId,
};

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
    inputs.config().admission != BootstrapPolicy::Found
        && !founders.iter().any(is_eligible)
        && inputs
            .alive_servers()
            .any(|node| is_eligible(&node.founder.id))
}

impl DecisionContext<'_> {
    /// Selects the cluster that this node belongs to. With `--cluster-id`, only that cluster qualifies. Otherwise the
    /// first choice is the cluster that the local server is already part of, and the second is the only active cluster.
    /// The last choice is a cluster with this node as an initial member, if the competing clusters were never started
    /// and consist only of join-only servers.
    pub(crate) fn select_cluster(&self) -> Option<ClusterId> {
        let clusters = &self.active.clusters;
        if let Some(pinned) = self.inputs.pinned_cluster() {
            return clusters.contains_key(&pinned).then_some(pinned);
        }
        let only = || {
            (clusters.len() == 1)
                .then(|| clusters.keys().next().copied())
                .flatten()
        };
        self.local_server_cluster()
            .or_else(only)
            .or_else(|| self.unchallenged_cluster())
    }

    /// Returns the cluster that has this node as an initial member, if all competing clusters of the same name can be
    /// ignored.
    ///
    /// A competing cluster is ignored if an operator created it with `bootstrap override`, no server says that it
    /// belongs to it, and all its initial members are live join-only agents. Current agents refuse such an override,
    /// but older versions accept it.
    fn unchallenged_cluster(&self) -> Option<ClusterId> {
        let Self {
            saved,
            inputs,
            active,
        } = self;
        let only_joins = |id| inputs.is_in_view(id) && !inputs.electorate().ids.contains_key(&id);
        let is_bypass = |initial_config: &InitialConfig| {
            initial_config.operator().is_some() && initial_config.ids().all(only_joins)
        };
        let mut rest = active.clusters.values().filter(|it| {
            !(it.reporters.is_empty() && it.initial_config.as_deref().is_some_and(is_bypass))
        });
        let initial_config = rest.next()?.initial_config.as_deref()?;
        (rest.next().is_none() && initial_config.founder(saved.node_id()).is_some())
            .then(|| initial_config.id())
    }

    /// Returns true if the local server has data and nothing links that data to this cluster. Joining could discard the
    /// data or merge two clusters.
    pub(crate) fn holds_unidentified_data(&self, cluster: &Cluster) -> bool {
        let Self {
            saved,
            inputs,
            active,
        } = self;
        let Some(server) = inputs
            .server()
            .filter(|it| it.has_state && it.cluster_id.is_none())
        else {
            return false;
        };
        let has_joined = saved
            .start_history(cluster.id)
            .is_some_and(StartHistory::may_have_started)
            || inputs
                .admission_status(cluster.id)
                .is_some_and(|status| status.is_listed);
        // An agent that has lost its own state recognises a member by its server id or its endpoints.
        let is_local =
            |voter| rollback_guard::agent_of(voter, cluster, inputs) == Some(saved.node_id());
        let holders = active.holders(cluster.id, &|id| inputs.is_alive(id));
        !(has_joined
            || holders.contains_key(&server.server_id)
            || cluster.voters.iter().any(is_local))
    }

    /// Returns the active cluster that the local server belongs to, even if other clusters have the same name.
    ///
    /// The candidates are tried in this order, and only if their initial configuration is known:
    ///
    /// 1. A cluster created by an operator override that this node has accepted.
    /// 2. A cluster that the local server holds data of, was told to bootstrap, or says that it belongs to.
    /// 3. A running cluster that has this node as an initial member.
    ///
    /// If none matches, the result is the cluster that the local server says that it belongs to.
    fn local_server_cluster(&self) -> Option<ClusterId> {
        let Self {
            saved,
            inputs,
            active,
        } = self;
        let held = inputs
            .server()
            .filter(|server| server.has_state)
            .and_then(|server| server.cluster_id);
        let started = saved
            .notes
            .as_ref()
            .filter(|history| history.may_have_started())
            .map(|history| history.cluster_id);
        let reported = saved
            .own_report()
            .and_then(|report| report.group.as_ref())
            .map(|group| group.cluster_id);
        let is_alive = |id| inputs.is_alive(id);
        let founded = active.clusters.iter().find_map(|(id, evidence)| {
            let is_founder = evidence
                .initial_config
                .as_ref()?
                .founder(saved.node_id())
                .is_some();
            (is_founder && active.cluster(*id, &is_alive)?.established).then_some(*id)
        });
        let is_proven = |id: &ClusterId| {
            active
                .clusters
                .get(id)
                .is_some_and(|evidence| evidence.initial_config.is_some())
        };
        let accepted = override_proposal::accepted_overrides(
            &saved.knowledge,
            saved.node_id(),
            &active.directives,
        );
        let accepted = accepted.into_iter().map(InitialConfig::id).find(is_proven);
        let proven = [accepted, held, started, reported, founded]
            .into_iter()
            .flatten()
            .find(is_proven);
        proven.or(reported.filter(|id| active.clusters.contains_key(id)))
    }

    /// Returns true if this node consents to being an initial member of the cluster: it accepted the initial
    /// configuration, its server was already told to start, or the configuration matches its own bootstrap settings.
    /// Other nodes' signatures are not enough, because any node can sign a configuration that names others.
    pub(crate) fn consents_to_be_founder(&self, cluster: &Cluster) -> bool {
        let Self { saved, inputs, .. } = self;
        let is_operators = cluster
            .founding
            .as_ref()
            .is_some_and(|initial_config| initial_config.operator().is_some());
        let certificate = saved.knowledge.foundings.get(&cluster.id);
        let expectation = certificate.map(|certificate| certificate.terms().1);
        let own_terms = inputs.config().terms.as_ref();
        let is_acceptable = match cluster.founding.as_ref().filter(|_| certificate.is_none()) {
            None => is_operators || expectation == own_terms,
            // Without a certificate there are no bootstrap settings to compare, and no founder has consented to an
            // override.
            Some(initial_config) => {
                saved
                    .authority()
                    .former_ids()
                    .own()
                    .is_some_and(|own| own.cluster_id == Some(cluster.id))
                    || is_operators && saved.words == DirectiveScope::Everywhere
                    || own_terms.is_some_and(|expectation| {
                        expectation.expect() == initial_config.founders().len()
                    })
            }
        };
        is_acceptable
            || saved.has_accepted(cluster.id)
            || saved
                .start_history(cluster.id)
                .is_some_and(StartHistory::may_have_started)
    }

    /// Returns the address of another live agent that had the same node id as this one before both were upgraded to
    /// key-based ids. That means that a state file was copied.
    ///
    /// Without gossip encryption, any host could make that claim. The result is then `None` if the local server has
    /// data, so that a false claim cannot keep it from starting.
    pub(crate) fn migrated_duplicate(&self) -> Option<SocketAddr> {
        let Self { saved, inputs, .. } = self;
        let applies = saved.words == DirectiveScope::Everywhere || !inputs.server_holds_data();
        let mut claimants = saved
            .authority()
            .former_ids()
            .claimants(saved.former_id().filter(|_| applies)?);
        let other = claimants.find(|id| *id != saved.node_id() && inputs.is_alive(*id))?;
        Some(inputs.peer_view().nodes.get(&other)?.founder.addr)
    }
}
