//! Identifies the local server's cluster from its data, so that agents that have lost their state can resume it.
//!
//! An etcd data directory names its cluster, and that name is part of the server id. Every agent derives the same
//! cluster id from it, so no agreement is needed. Resuming takes two steps:
//!
//! 1. An agent that knows no cluster publishes its server's data under the derived id ([`claim`]).
//! 2. The servers start once a majority of the expected servers have published distinct members of that cluster.
//!
//! If an agent that remembers the cluster's original id appears later, the original id wins.

use crate::{
    bootstrap::{
        inputs::DecisionInputs, reason::Reason, replicated::active_clusters::ActiveClusters,
        server_report::ServerReport, storage::record::BootstrapRecord,
    },
    cluster_id::ClusterId,
    membership::Attestation,
};

/// Returns the cluster id derived from the local server's data, if that data names a cluster.
pub(crate) fn derived_id(inputs: &DecisionInputs) -> Option<ClusterId> {
    let server = inputs.server_with_data()?;
    ClusterId::of_server_data(&inputs.config().cluster_name, &server.server_id)
}

/// Returns true if the local server's data is known to belong to cluster `id`, whatever the start history says.
pub(crate) fn proves(inputs: &DecisionInputs, id: ClusterId) -> bool {
    inputs
        .server()
        .is_some_and(|server| server.cluster_id == Some(id))
        && derived_id(inputs).is_some()
}

/// Sets the cluster id in the local server's report, if the server's data names a cluster and the agent's state shows
/// which id the agents use for it. There are two cases:
///
/// - The id derived from the data is an alias of a cluster that the agents bootstrapped, and the server has already
///   been resumed under that alias. The report then gets the original id.
/// - The derived id is no alias, the server has named no cluster, and the active clusters are known by derived ids. The
///   report then gets the derived id.
pub(crate) fn identify(record: &BootstrapRecord, inputs: &mut DecisionInputs) {
    let Some(derived) = derived_id(inputs) else {
        return;
    };

    // A server that has named a cluster other than the derived one is left alone. This is the usual case for a running
    // server, and returning early saves computing the active clusters after every input.
    let reported = inputs.server().and_then(|server| server.cluster_id);
    if reported.is_some_and(|id| id != derived) {
        return;
    }

    let active = record.active_clusters();
    // `aliases` maps derived ids to the ids of the bootstrapped clusters that the same data was published under.
    if let Some(original) = record.aliases(&active).remove(&derived) {
        // Data that was resumed under the alias would otherwise count as another cluster's. Any other server keeps its
        // report, and the decision applies the usual rules to its data.
        let has_resumed_under_alias = record.start_history(derived).is_some();
        if has_resumed_under_alias {
            set_cluster(inputs, original);
        }
    } else if reported.is_none() && uses_derived_ids(record, inputs, &active, derived) {
        set_cluster(inputs, derived);
    }
}

/// Returns true if the active clusters are known by ids that are derived from data, so that the local data's id, `derived`,
/// can be compared with them. Data that yields another id than such a cluster's is foreign to it.
///
/// Any of three things shows this: `derived` is itself active; the local server last ran in an active cluster under a
/// derived id; or, with a gossip key, all data that agents have published is under its derived id.
fn uses_derived_ids(
    record: &BootstrapRecord,
    inputs: &DecisionInputs,
    active: &ActiveClusters<'_>,
    derived: ClusterId,
) -> bool {
    if active.clusters.contains_key(&derived) {
        return true;
    }

    if let Some(history) = &record.notes
        && let Some(last_start) = &history.last_start
    {
        let name = &inputs.config().cluster_name;
        let has_run_under_derived_id =
            ClusterId::of_server_data(name, &last_start.server_id) == Some(history.cluster_id);
        if has_run_under_derived_id && active.clusters.contains_key(&history.cluster_id) {
            return true;
        }
    }

    // Without a gossip key, only this agent's own history can be trusted.
    if !record.trusts_remote_directives() {
        return false;
    }
    let published = record.published_ids(active);
    !published.is_empty() && published.iter().all(|(derived, id)| derived == id)
}

/// Attributes the local server's data to its derived cluster id if no agent within reach can know a cluster, and the
/// servers without data are too few to bootstrap one. This needs a gossip key, a known number of initial members, and
/// data on a majority of that number of servers. Only the server report in `inputs` is changed. `obstacles` are the
/// unmet preconditions of a ballot.
pub(crate) fn claim(record: &BootstrapRecord, inputs: &mut DecisionInputs, obstacles: &[Reason]) {
    let Some(derived) = derived_id(inputs) else {
        return;
    };
    let Some(expected) = inputs.config().terms.as_ref().map(|terms| terms.expect()) else {
        return;
    };

    let is_identified = inputs
        .server()
        .is_some_and(|server| server.cluster_id.is_some());
    let has_key = record.trusts_remote_directives();
    if is_identified || !has_key || has_history(record) {
        return;
    }

    // Any other obstacle, such as a silent seed, may hide an agent that still knows the cluster's original id.
    let has_asked_all_agents =
        obstacles.iter().all(allows_claim) && !inputs.peer_view().unheard_providers;
    if !has_asked_all_agents {
        return;
    }

    let peers_with_data = inputs
        .alive_servers()
        .filter(|node| node.attestation == Attestation::HoldsData)
        .count();
    let other_peers = inputs.alive_servers().count() - peers_with_data;
    // The local server has data too.
    let with_data = peers_with_data + 1;
    let majority_has_data = with_data > expected / 2;
    let others_could_bootstrap = other_peers >= expected;
    if !majority_has_data || others_could_bootstrap {
        return;
    }

    tracing::info!(
        cluster = %derived, servers_with_data = with_data, expected,
        "no agent knows a cluster, but most servers have data: resuming the cluster recorded in \
         that data"
    );
    set_cluster(inputs, derived);
}

/// Returns true if a vote, an operator directive or an earlier cluster shows that this agent has not simply lost its state.
fn has_history(record: &BootstrapRecord) -> bool {
    let directives = record.active_clusters().directives;
    record.accepted_id().is_some()
        || !record.replicated_state.initial_configs.is_empty()
        || !directives.retired_clusters.is_empty()
}

/// Returns true if an unmet precondition of a ballot concerns only the local data or the number of servers.
fn allows_claim(obstacle: &Reason) -> bool {
    matches!(
        obstacle,
        Reason::ServerHoldsData | Reason::TooFewServers { .. } | Reason::TooManyServers { .. }
    )
}

fn set_cluster(inputs: &mut DecisionInputs, id: ClusterId) {
    if let Some(server) = inputs.server().cloned() {
        inputs.set_server(ServerReport {
            cluster_id: Some(id),
            ..server
        });
    }
}
