//! Continues a cluster whose servers were restored with etcd's snapshot tool.
//!
//! A restore starts a new log, and usually gives the cluster a new identity. It discards the writes since the snapshot,
//! so the servers wait until an operator confirms it with `bootstrap adopt`.

use super::data_identity;
use crate::bootstrap::{
    cluster::Cluster,
    inputs::DecisionInputs,
    replicated::signed_server_report::{GroupReport, ListIndex, VoterListGeneration},
    storage::record::BootstrapRecord,
};

/// Returns true if the local server's log has only the entries that a restore writes, one for each member. A member
/// that has ever had a leader has more, and one whose join was interrupted has none.
pub(crate) fn is_freshly_restored(cluster: &Cluster, inputs: &DecisionInputs) -> bool {
    let founders = cluster
        .initial_config
        .as_ref()
        .map_or(0, |initial_config| initial_config.founders().len());
    let members = founders.max(cluster.voters.len()) as u64;
    let last_index = inputs.server().and_then(|server| server.starts);
    data_identity::derived_id(inputs).is_some()
        && last_index.is_some_and(|index| (1..=members).contains(&index))
}

/// Returns true if the local server's data is freshly restored, and an operator has named it as a voter since it last
/// ran.
pub(crate) fn is_confirmed(
    cluster: &Cluster,
    record: &BootstrapRecord,
    inputs: &DecisionInputs,
) -> bool {
    is_freshly_restored(cluster, inputs) && open_confirmation(cluster, record, inputs).is_some()
}

/// Returns the voter list that this agent must publish so that an operator's confirmation does not also cover a later
/// restore. Call this only when the local server has just reported.
///
/// A driver reports the voters again only if they differ from its last report or from the operator's list. If they do
/// not, the heartbeat of a server that has had a leader stands in for that report.
pub(crate) fn report_ending_confirmation(
    cluster: &Cluster,
    record: &BootstrapRecord,
    inputs: &DecisionInputs,
) -> Option<GroupReport> {
    let server = inputs.server()?;
    let log_index = server.starts?;
    let is_heartbeat = !server.once;
    if !is_heartbeat {
        return None;
    }

    // The server has run if its data belongs to this cluster and its log has grown beyond a fresh restore.
    let has_run =
        data_identity::proves(inputs, cluster.id) && !is_freshly_restored(cluster, inputs);
    // A pending recovery is bound to the list that it published, and would be dropped if that list were replaced.
    if !has_run || inputs.recovery().is_some() || inputs.fault().is_some() {
        return None;
    }

    let (own, generation) = open_confirmation(cluster, record, inputs)?;
    let report = GroupReport {
        voters: cluster.voters.clone(),
        generation,
        index: ListIndex {
            is_given: true,
            value: log_index,
        },
        ..own.clone()
    };
    // The cluster's voters are the operator's list. If this agent's own list is another, the server's differs from at
    // least one of the two, so the driver's report ends the confirmation instead.
    report.has_same_voters(own).then_some(report)
}

/// Returns this agent's voter list and the generation of the operator's, if the operator has named the local server as
/// a voter since it last ran.
fn open_confirmation<'a>(
    cluster: &Cluster,
    record: &'a BootstrapRecord,
    inputs: &DecisionInputs,
) -> Option<(&'a GroupReport, VoterListGeneration)> {
    let own = record
        .own_group()
        .filter(|own| own.cluster_id == cluster.id)?;
    // The generation advances each time an operator sets the voters. `generation` returns `None` if the list in use
    // lacks this node.
    let current = record
        .active_clusters()
        .generation(cluster.id, record.node_id(), &|id| inputs.is_alive(id))?;
    let has_operator_set_voters = current.number > 0;

    // The server has run since if this agent's list is of the operator's generation or a later one, and has a version
    // from the server. A running etcd always supplies one, so a list without it is the one that the operator set.
    let has_run_since = own.generation.number >= current.number && own.index.is_given;
    if has_operator_set_voters && !has_run_since {
        Some((own, current))
    } else {
        None
    }
}
