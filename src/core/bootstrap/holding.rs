//! Records which cluster's data the local server holds and how far that data has progressed.

use super::{
    advice::Decision, agreement::Agreement, cluster::Cluster, founding::ClusterId, notes::Notes,
    report::Holding, server::ServerReport, situation::Situation,
};

/// Fills in the cluster of a server that had no data, was told to join, and now reports data without a cluster id.
pub(super) fn attribute(
    mut report: ServerReport,
    situation: &Situation,
    decision: &Decision,
) -> ServerReport {
    let was_empty =
        situation.server().is_some_and(|last| !last.has_state && last.server_id == report.server_id);
    if let Decision::Join(group) = decision
        && was_empty
        && report.has_state
    {
        report.cluster_id.get_or_insert(group.cluster_id);
    }
    report
}

/// Updates the record from the local server's last report. Returns true if this agent's own report has changed.
///
/// While the rollback guard is waiting (`is_guarded`), published progress is not replaced: a new report could overwrite
/// the peers' evidence of a rollback.
pub(super) fn note(
    agreement: &mut Agreement,
    situation: &mut Situation,
    cluster: Option<&Cluster>,
    is_guarded: bool,
) -> bool {
    let record = agreement.record();
    let meant = cluster.map(|cluster| cluster.id);
    // Data of an earlier cluster must not be attributed to the current one.
    let is_blank = situation.server().is_some_and(|server| !server.has_state);
    let is_of_other = |notes: &Notes| notes.is_own() && meant.is_some_and(|meant| meant != notes.cluster_id);
    if !is_blank && record.notes.as_ref().is_some_and(is_of_other) {
        return false;
    }
    let me = record.node_id();
    let named = cluster.filter(|cluster| cluster.has_voter(me));
    let is_here = |id: &ClusterId| named.is_some() || record.notes_of(*id).is_some_and(Notes::is_own);
    let Some(server) = situation.server().cloned() else {
        agreement.note_named(named);
        return false;
    };
    let of = server.cluster_id.or(meant.filter(is_here)).filter(|_| server.has_state);
    let held = of.filter(|of| match meant {
        Some(meant) => *of == meant,
        None => {
            let clusters = record.standing().clusters;
            clusters.is_empty() || clusters.contains_key(of)
        }
    });
    let is_open = meant.is_none() && server.has_state && of.is_none();
    agreement.note_named(named);
    if named.is_some() && server.has_state {
        // An admission is valid for one join only.
        situation.spend_admittance();
    }
    if let (Some(id), Some(cluster)) = (held, cluster) {
        let number = cluster.voters.iter().find(|voter| voter.id == Some(me)).and_then(|voter| voter.ordinal);
        agreement.note(id, |notes| notes.note_begun(number, false));
    }
    if let (Some(id), Some(starts)) = (held, server.starts) {
        let is_old = agreement.record().last_start(&server.server_id, id) > Some(starts);
        if is_old && situation.recovers() != Some(id) {
            return false; // Restored data is published only if an operator has chosen to continue with it.
        }
        agreement.note(id, |notes| notes.note_start(&server.server_id, starts, is_old));
    }
    let before = agreement.record().own_report().and_then(|own| own.holds.as_ref());
    let holds = held.map(|cluster_id| {
        // Some drivers report a running server without the counter that `exec` gave. Peers must not lose it.
        let kept = before.filter(|before| before.cluster_id == cluster_id).and_then(|before| before.starts);
        Holding { server_id: server.server_id, cluster_id, starts: server.starts.or(kept) }
    });
    let is_frozen = is_open || situation.fault().is_some() || is_guarded && before.is_some();
    let changes = !is_frozen && before != holds.as_ref();
    if changes {
        agreement.report(|own| own.holds = holds);
    }
    changes
}
