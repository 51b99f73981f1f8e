//! Records which cluster's data the local server holds and how far that data has progressed.

use super::start_history::StartHistory;
use crate::bootstrap::{
    cluster::{Cluster, initial_config::ClusterId},
    decision::{data_identity, inputs::DecisionInputs, instruction::Decision, snapshot_restore},
    paxos::instance::PaxosInstance,
    replicated::signed_server_report::ServerDataClaim,
    server_report::ServerReport,
};

/// Fills in a missing cluster id in the data status that the local server sent. If the server had no data, was told to
/// join a cluster, and now reports data, that data is taken to belong to the joined cluster.
pub(crate) fn infer_cluster_id(
    mut report: ServerReport,
    inputs: &DecisionInputs,
    decision: &Decision,
) -> ServerReport {
    let was_empty = inputs
        .server()
        .is_some_and(|last| !last.has_state && last.server_id == report.server_id);
    if let Decision::Join(group) = decision
        && was_empty
        && report.has_state
    {
        report.cluster_id.get_or_insert(group.cluster_id);
    }
    report
}

/// Copies the local server's latest data status (its cluster and progress counter) into the agent's persistent state.
/// Returns true if the status that this agent publishes to peers has changed.
///
/// `is_guarded` is true while peers have yet to confirm that the data was not rolled back. The published progress is
/// then left alone, because a new status could overwrite the peers' evidence of a rollback.
pub(crate) fn record_server_data(
    paxos: &mut PaxosInstance,
    inputs: &mut DecisionInputs,
    cluster: Option<&Cluster>,
    is_guarded: bool,
) -> bool {
    let record = paxos.record();
    let selected = cluster.map(|cluster| cluster.id);
    // Data of an earlier cluster must not be attributed to the current one.
    let is_empty = inputs.server().is_some_and(|server| !server.has_state);
    let is_of_other = |history: &StartHistory| {
        history.may_have_started()
            && selected.is_some_and(|selected| selected != history.cluster_id)
    };
    let is_proven = selected.is_some_and(|id| data_identity::proves(inputs, id));
    if !is_empty && !is_proven && record.notes.as_ref().is_some_and(is_of_other) {
        return false;
    }
    let me = record.node_id();
    let named = cluster.filter(|cluster| cluster.has_voter(me));
    let is_here = |id: &ClusterId| {
        named.is_some()
            || record
                .start_history(*id)
                .is_some_and(StartHistory::may_have_started)
    };
    let Some(server) = inputs.server().cloned() else {
        paxos.record_listed_as_voter(named);
        return false;
    };
    let of = server
        .cluster_id
        .or(selected.filter(is_here))
        .filter(|_| server.has_state);
    let held = of.filter(|of| match selected {
        Some(selected) => *of == selected,
        None => {
            let clusters = record.active_clusters().clusters;
            clusters.is_empty() || clusters.contains_key(of)
        }
    });
    let is_open = selected.is_none() && server.has_state && of.is_none();
    paxos.record_listed_as_voter(named);
    if named.is_some() && server.has_state {
        // An admission is valid for one join only.
        inputs.clear_admission_status();
    }
    if let (Some(id), Some(cluster)) = (held, cluster) {
        let number = cluster
            .voters
            .iter()
            .find(|voter| voter.id == Some(me))
            .and_then(|voter| voter.ordinal);
        paxos.update_start_history(id, |history| history.record_started(number, false));
    }
    if let (Some(id), Some(starts)) = (held, server.starts) {
        let is_old = paxos.record().highest_progress(&server.server_id, id) > Some(starts);
        let is_restored =
            || cluster.is_some_and(|it| snapshot_restore::is_confirmed(it, paxos.record(), inputs));
        if is_old && inputs.recovering_cluster() != Some(id) && !is_restored() {
            return false; // Restored data is published only if an operator has chosen to continue with it.
        }
        paxos.update_start_history(id, |history| {
            history.record_progress(&server.server_id, starts, is_old)
        });
    }
    let before = paxos
        .record()
        .own_report()
        .and_then(|own| own.holds.as_ref());
    let holds = held.map(|cluster_id| {
        // Some drivers report a running server without the counter that `exec` gave. Peers must not lose it.
        let kept = before
            .filter(|before| before.cluster_id == cluster_id)
            .and_then(|before| before.starts);
        ServerDataClaim {
            server_id: server.server_id,
            cluster_id,
            starts: server.starts.or(kept),
        }
    });
    // Peers may have the only record of the progress since the last successful write.
    let is_only_record = inputs.is_in_memory() && holds.is_none();
    let is_frozen = is_open
        || is_only_record
        || inputs.blocking_fault().is_some()
        || is_guarded && before.is_some();
    let changes = !is_frozen && before != holds.as_ref();
    if changes {
        paxos.update_report(|own| own.holds = holds);
    }
    changes
}
