//! Records which cluster's data the local server holds and how far that data has progressed.

use super::record::BootstrapRecord;
use crate::{
    bootstrap::{
        cluster::{Cluster, VoterName},
        config::ServerJoinMethod,
        decision::Decision,
        inputs::DecisionInputs,
        local_server::{
            data_identity,
            moved_data::{MovedData, names_local_data},
            snapshot_restore,
        },
        paxos::instance::PaxosInstance,
        replicated::{checkpoint::Checkpoint, signed_server_report::ServerDataClaim},
        server_report::ServerReport,
    },
    cluster_id::ClusterId,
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
    // Data of an earlier cluster must not be attributed to the current one.
    if cluster.is_some_and(|cluster| may_be_of_other_cluster(record, inputs, cluster.id)) {
        return false;
    }

    // `record_listed_as_voter` notes in the start history that a voter list has named this node, so that a later
    // removal can be recognised. That is done even if the server has not reported.
    let me = record.node_id();
    let votes_in = cluster.filter(|cluster| cluster.has_voter(me));
    let Some(server) = inputs.server().cloned() else {
        paxos.record_listed_as_voter(votes_in);
        return false;
    };

    // Another agent's claim identifies the data, even if the data names no cluster.
    let data_cluster = match cluster.and_then(|cluster| MovedData::find(cluster, record, inputs)) {
        Some(moved) if !moved.may_claim(inputs, is_guarded) => return false,
        Some(_) => cluster.map(|cluster| cluster.id),
        None => cluster_of_data(record, &server, cluster)
            .or_else(|| cluster_of_earlier_agent(record, inputs, cluster?)),
    };
    paxos.record_listed_as_voter(votes_in);
    if votes_in.is_some() && server.has_state {
        // The server is a voter with data, so its join is complete. Its admission must not be used for another join.
        inputs.clear_admission_status();
    }

    if let Some(id) = data_cluster {
        let may_publish = record_start(paxos, inputs, &server, id, cluster);
        if !may_publish {
            return false;
        }
    }

    // Until the data's cluster is known, there is nothing to publish, and no reason to withdraw an earlier claim.
    let is_unidentified = server.has_state && server.cluster_id.is_none() && cluster.is_none();
    if is_unidentified {
        return false;
    }
    publish_data_claim(paxos, inputs, server, data_cluster, is_guarded)
}

/// Returns true if the local server was started in a cluster other than `selected`, and may still have that data.
fn may_be_of_other_cluster(
    record: &BootstrapRecord,
    inputs: &DecisionInputs,
    selected: ClusterId,
) -> bool {
    let has_started_elsewhere = record.started_cluster().is_some_and(|id| id != selected);
    has_started_elsewhere && !inputs.server_is_empty() && !data_identity::proves(inputs, selected)
}

/// Returns the cluster to which the server's data is attributed. Returns `None` if there is no data, if its cluster is
/// unknown, or if this node knows only other clusters or has `selected` another.
///
/// Data that names no cluster is attributed to the `selected` one if this node is one of its voters, or if the server
/// was started in it.
fn cluster_of_data(
    record: &BootstrapRecord,
    server: &ServerReport,
    selected: Option<&Cluster>,
) -> Option<ClusterId> {
    if !server.has_state {
        return None;
    }

    let Some(selected) = selected else {
        let reported = server.cluster_id?;
        let active = record.active_clusters().clusters;
        let is_plausible = active.is_empty() || active.contains_key(&reported);
        return is_plausible.then_some(reported);
    };

    let is_of_selected = match server.cluster_id {
        Some(reported) => reported == selected.id,
        None => selected.has_voter(record.node_id()) || record.may_have_started_in(selected.id),
    };
    is_of_selected.then_some(selected.id)
}

/// Returns the id of `selected` if a voter with this host's name has claimed the local data, as before this agent lost
/// its state. Beside a driver, [`MovedData`] decides that.
fn cluster_of_earlier_agent(
    record: &BootstrapRecord,
    inputs: &DecisionInputs,
    selected: &Cluster,
) -> Option<ClusterId> {
    let server = inputs.server_with_data()?;
    if inputs.config().entry != ServerJoinMethod::Free || server.cluster_id.is_some() {
        return None;
    }

    let own_name = VoterName(inputs.own_entry().name.clone());
    let namesakes = selected
        .voters
        .iter()
        .filter(|voter| voter.name.as_ref() == Some(&own_name));
    let mut claims = namesakes.filter_map(|voter| record.replicated_state.data_claim_of(voter.id?));

    let is_claimed = claims.any(|claim| names_local_data(claim, selected, inputs));
    is_claimed.then_some(selected.id)
}

/// Notes in the start history how far the server's data of the cluster `id` has progressed. The start itself is marked
/// only if a `cluster` is selected.
///
/// Returns false if the data has gone backwards without an operator's consent, so that it must not be published.
fn record_start(
    paxos: &mut PaxosInstance,
    inputs: &DecisionInputs,
    server: &ServerReport,
    id: ClusterId,
    cluster: Option<&Cluster>,
) -> bool {
    if let Some(cluster) = cluster {
        let me = paxos.me();
        let own_entry = cluster.voters.iter().find(|voter| voter.id == Some(me));
        let ordinal = own_entry.and_then(|voter| voter.ordinal);
        // A newcomer is a server that adds itself to the cluster as it starts. False leaves an earlier mark in place.
        let is_newcomer = false;
        paxos.update_start_history(id, |history| history.record_started(ordinal, is_newcomer));
    }

    let Some(progress) = server.starts else {
        return true;
    };
    let highest = paxos.record().highest_progress(&server.server_id, id);
    let is_outdated = highest.is_some_and(|highest| progress < highest);

    // Restored data is published only if an operator has chosen to continue with it: by having this server recover the
    // cluster as its only voter, or by naming it as a voter. The recorded counter then goes back to match.
    if is_outdated {
        let is_recovering = inputs.recovering_cluster() == Some(id);
        let is_confirmed_restore = cluster
            .is_some_and(|cluster| snapshot_restore::is_confirmed(cluster, paxos.record(), inputs));
        if !is_recovering && !is_confirmed_restore {
            // The evidence may be the report of an earlier agent, which could expire while this server waits.
            if Checkpoint::of(paxos.replicated_state(), id).is_some()
                && let Some(highest) = highest
            {
                let goes_back = false;
                paxos.update_start_history(id, |history| {
                    history.record_progress(&server.server_id, highest, goes_back)
                });
            }
            return false;
        }
    }

    paxos.update_start_history(id, |history| {
        history.record_progress(&server.server_id, progress, is_outdated)
    });
    true
}

/// Publishes that the server has data of `data_cluster`, or withdraws the claim if that is `None`. Returns true if this
/// agent's report has changed.
fn publish_data_claim(
    paxos: &mut PaxosInstance,
    inputs: &DecisionInputs,
    server: ServerReport,
    data_cluster: Option<ClusterId>,
    is_guarded: bool,
) -> bool {
    let published = paxos.record().own_data_claim();
    let claim = data_cluster.map(|cluster_id| {
        // Some drivers report a running server without the counter that `exec` gave. Peers must not lose it.
        let published_progress = published
            .filter(|published| published.cluster_id == cluster_id)
            .and_then(|published| published.starts);
        ServerDataClaim {
            server_id: server.server_id,
            cluster_id,
            starts: server.starts.or(published_progress),
        }
    });
    if published == claim.as_ref() {
        return false;
    }

    // The published claim stays as it is in three cases. While writes fail, it is not withdrawn, because the peers may
    // have the only record of the latest progress. While the rollback guard waits, it is not changed, because the
    // peers' copies are the evidence of a rollback. With a blocking fault (the agent's state cannot be read, trusted or
    // written, and the agent may not carry on from memory), nothing is published.
    let would_erase_only_record = inputs.is_in_memory() && claim.is_none();
    let would_overwrite_evidence = is_guarded && published.is_some();
    if would_erase_only_record || would_overwrite_evidence || inputs.blocking_fault().is_some() {
        return false;
    }

    paxos.update_report(|own| own.holds = claim);
    true
}
