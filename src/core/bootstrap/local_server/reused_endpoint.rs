//! Finds out which servers have run at an endpoint, so that an empty one cannot take over the vote of another.

use crate::{
    bootstrap::{
        cluster::{Cluster, initial_config::InitialConfig},
        config::ServerJoinMethod,
        inputs::DecisionInputs,
        replicated::reported_endpoints::ReportedEndpoints,
        server_report::KnownAgent,
        storage::record::BootstrapRecord,
    },
    node::NodeId,
};

/// Returns the local endpoints if only this node's report can tell later hosts where its server has run.
pub(crate) fn endpoints_to_report(
    cluster: Option<&Cluster>,
    record: &BootstrapRecord,
    inputs: &DecisionInputs,
) -> Option<ReportedEndpoints> {
    let me = inputs.own_entry();
    let has_joined_later = cluster?.initial_config.as_ref()?.founder(me.id).is_none();
    let starts_without_admission = inputs.config().entry == ServerJoinMethod::Free;
    let holds_data = record.own_data_claim().is_some() && inputs.server_holds_data();
    let history = record.start_history(cluster?.id);
    let has_lost_data = inputs.server_is_empty() && history.is_some_and(|history| history.begun);
    let has_run = holds_data || has_lost_data;

    let is_due =
        has_joined_later && starts_without_admission && has_run && inputs.fault().is_none();
    is_due.then(|| ReportedEndpoints(me.endpoints.clone()))
}

/// Returns true if only the voter list can show that the local server is new, so that the list must be up to date.
pub(crate) fn needs_current_voters(
    cluster: &Cluster,
    record: &BootstrapRecord,
    inputs: &DecisionInputs,
) -> bool {
    // With any other method, the leader's agent decides whether the server may start.
    let starts_without_admission = inputs.config().entry == ServerJoinMethod::Free;
    let has_endpoints = !inputs.own_entry().endpoints.is_empty();
    let is_founder_or_voter = cluster.has_say(record.node_id());
    let was_listed_or_started = record
        .start_history(cluster.id)
        .is_some_and(|history| history.named || history.begun);

    starts_without_admission
        && inputs.server_is_empty()
        && has_endpoints
        && !is_founder_or_voter
        && !was_listed_or_started
}

/// Returns the agents to which a voter list can refer: those that gossip knows, and the remaining founders.
pub(crate) fn known_agents<'a>(
    cluster: &'a Cluster,
    record: &BootstrapRecord,
    inputs: &'a DecisionInputs,
) -> Vec<KnownAgent<'a>> {
    let state = &record.replicated_state;
    let listed: Vec<NodeId> = state
        .groups()
        .filter(|group| group.cluster_id == cluster.id)
        .flat_map(|group| group.voter_ids())
        .collect();

    // Gossip comes first: it knows the address of a founder that has moved since.
    let in_gossip = inputs.known_nodes();
    let founders = cluster
        .initial_config
        .iter()
        .flat_map(InitialConfig::founders);
    let other_founders =
        founders.filter(|founder| in_gossip.iter().all(|node| node.id != founder.id));

    let mut agents = Vec::new();
    for entry in in_gossip.iter().copied().chain(other_founders) {
        let claim = state.data_claim_of(entry.id);
        agents.push(KnownAgent {
            entry,
            is_alive: inputs.is_alive(entry.id),
            holds_data: claim.is_some_and(|claim| claim.cluster_id == cluster.id),
            was_listed: cluster.has_say(entry.id) || listed.contains(&entry.id),
        });
    }
    agents
}
