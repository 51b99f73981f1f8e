//! Identifies the local server's cluster from its data, so that agents that have lost their state can resume it.
//!
//! An etcd data directory names its cluster, and that name is part of the server id. Every agent derives the same
//! cluster id from it, so no agreement is needed. Resuming takes two steps:
//!
//! 1. An agent that knows no cluster publishes its server's data under the derived id ([`claim`]).
//! 2. The servers start once a majority of the expected servers have published distinct members of that cluster.
//!
//! If an agent that remembers the cluster's original id appears later, the original id wins.

use super::{inputs::DecisionInputs, instruction::Group, reason::Reason};
use crate::bootstrap::{
    cluster::{Cluster, Voter, initial_config::ClusterId},
    peer_view::Attestation,
    replicated::{active_clusters::ActiveClusters, state::DirectiveScope},
    server_report::ServerReport,
    storage::record::BootstrapRecord,
};

/// Returns the cluster id derived from the local server's data, if that data names a cluster.
pub(crate) fn derived_id(inputs: &DecisionInputs) -> Option<ClusterId> {
    let server = inputs.server().filter(|server| server.has_state)?;
    ClusterId::of_server_data(&inputs.config().cluster_name, &server.server_id)
}

/// Returns true if the local server's data is known to belong to cluster `id`, whatever the start history says.
pub(crate) fn proves(inputs: &DecisionInputs, id: ClusterId) -> bool {
    inputs
        .server()
        .is_some_and(|server| server.cluster_id == Some(id))
        && derived_id(inputs).is_some()
}

/// Adds the id of the cluster that the local server's data belongs to, if the server did not name it and the agent's
/// saved state shows it.
pub(crate) fn identify(record: &BootstrapRecord, inputs: &mut DecisionInputs) {
    let Some(derived) = derived_id(inputs) else {
        return;
    };
    let reported = inputs.server().and_then(|server| server.cluster_id);
    // This runs after every input, and a running server has normally named its cluster already.
    if reported.is_some_and(|id| id != derived) {
        return;
    }
    let active = record.active_clusters();
    let has_resumed = record.start_history(derived).is_some();
    let original = record.aliases(&active).remove(&derived);
    // If a cluster's id is derived from its data, then data that yields another id is foreign to it.
    let is_comparable = || {
        let published = record.published_ids(&active);
        let are_all_derived =
            !published.is_empty() && published.iter().all(|(derived, id)| derived == id);
        // Without a gossip key, only this agent's own history can be trusted to show that.
        let has_run_as_derived = record.notes.as_ref().is_some_and(|history| {
            let last = history.last_start.as_ref();
            let id = last.and_then(|last| {
                ClusterId::of_server_data(&inputs.config().cluster_name, &last.server_id)
            });
            id == Some(history.cluster_id) && active.clusters.contains_key(&history.cluster_id)
        });
        active.clusters.contains_key(&derived)
            || has_run_as_derived
            || record.words == DirectiveScope::Everywhere && are_all_derived
    };
    match original {
        Some(original) if has_resumed => set_cluster(inputs, original),
        None if reported.is_none() && is_comparable() => set_cluster(inputs, derived),
        _ => {}
    }
}

/// Attributes the local server's data to its derived cluster id if no agent within reach can know a cluster, and the
/// servers without data are too few to bootstrap one. `obstacles` are the unmet preconditions of a ballot.
pub(crate) fn claim(record: &BootstrapRecord, inputs: &mut DecisionInputs, obstacles: &[Reason]) {
    let is_unidentified = inputs
        .server()
        .is_some_and(|server| server.cluster_id.is_none());
    let Some(derived) = derived_id(inputs).filter(|_| is_unidentified) else {
        return;
    };
    let Some(expected) = inputs.config().terms.as_ref().map(|terms| terms.expect()) else {
        return;
    };
    let is_harmless = |reason: &Reason| {
        matches!(
            reason,
            Reason::ServerHoldsData | Reason::TooFewServers { .. } | Reason::TooManyServers { .. }
        )
    };
    // A vote, an operator directive or an earlier cluster shows that this agent has not simply lost its state.
    let has_no_history = record.accepted_id().is_none()
        && record.knowledge.foundings.is_empty()
        && record
            .active_clusters()
            .directives
            .retired_clusters
            .is_empty();
    let has_asked_around =
        obstacles.iter().all(is_harmless) && !inputs.peer_view().unheard_providers;
    let (with_data, others): (Vec<_>, Vec<_>) = inputs
        .alive_servers()
        .partition(|node| node.attestation == Attestation::HoldsData);
    let (with_data, others) = (with_data.len() + 1, others.len());
    let has_key = record.words == DirectiveScope::Everywhere;
    if has_key
        && has_no_history
        && has_asked_around
        && with_data > expected / 2
        && others < expected
    {
        tracing::info!(
            cluster = %derived, servers_with_data = with_data, expected,
            "no agent knows a cluster, but most servers have data: resuming the cluster recorded in that data"
        );
        set_cluster(inputs, derived);
    }
}

fn set_cluster(inputs: &mut DecisionInputs, id: ClusterId) {
    if let Some(server) = inputs.server().cloned() {
        inputs.set_server(ServerReport {
            cluster_id: Some(id),
            ..server
        });
    }
}

/// Completes `group` for a server with data, in a cluster whose voter list no server has published. If the cluster is
/// resumed from its data, the servers that hold that data stand in for the voters.
///
/// # Errors
/// Returns the reason to wait if too few of those servers are alive.
pub(super) fn group_from_data(
    saved: &BootstrapRecord,
    inputs: &DecisionInputs,
    active: &ActiveClusters<'_>,
    cluster: &Cluster,
    group: Group,
) -> Result<Group, Reason> {
    let is_alive = |id| inputs.is_alive(id);
    let is_reported = !active
        .authority
        .authoritative_reports(cluster.id, None, &is_alive)
        .is_empty();
    if is_reported || derived_id(inputs) != Some(cluster.id) {
        return Ok(group);
    }
    // Copies of one member's data have the same server id, so they count once.
    let holders = active.holders(cluster.id, &is_alive);
    let agents = holders
        .values()
        .filter(|id| is_alive(**id))
        .filter_map(|id| inputs.announced(*id));
    let voters: Vec<_> = agents
        .map(|agent| Voter {
            ordinal: None,
            ..Voter::founder(0, agent)
        })
        .collect();
    let expected = inputs
        .config()
        .terms
        .as_ref()
        .map_or(0, |terms| terms.expect());
    if voters.len() > expected / 2 && voters.iter().any(|voter| voter.id == Some(saved.node_id())) {
        Ok(Group { voters, ..group })
    } else {
        Err(Reason::ServerHoldsData)
    }
}
