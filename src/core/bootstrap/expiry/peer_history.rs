//! Decides what this node believes of a peer's history: its checkpoints, and its reports of departed nodes.

use crate::{
    bootstrap::{
        cluster::Cluster,
        inputs::DecisionInputs,
        local_server::expired_history::KnownVoters,
        paxos::instance::PaxosInstance,
        replicated::{
            checkpoint::Checkpoint,
            state::{DirectiveScope, MAX_INITIAL_CONFIGS, ReplicatedState},
        },
        storage::record::BootstrapRecord,
    },
    cluster_id::ClusterId,
    node::NodeId,
};

/// Adds the checkpoints in `theirs`, the state of the peer `from`, to this node's own. Merge the rest of that state first.
/// `is_seed` is true if a provider lists the address at which the peer has answered.
pub(crate) fn adopt_checkpoints(
    paxos: &mut PaxosInstance,
    inputs: &DecisionInputs,
    from: NodeId,
    is_seed: bool,
    theirs: &ReplicatedState,
) {
    for (signer, list) in theirs.checkpoints() {
        let record = paxos.record();
        let cluster_id = list.cluster_id;
        if !theirs.reports[&signer].is_within_limits() {
            continue;
        }
        let Some(checkpoint) = merged_checkpoint(&record.replicated_state, theirs, cluster_id)
        else {
            continue;
        };
        let is_authentic = record.directive_scope == DirectiveScope::Everywhere || is_seed;
        if !is_authentic && !believes_unlisted_peer(record, inputs, from, cluster_id) {
            continue;
        }

        let mut next = record.replicated_state.clone();
        checkpoint.store(&mut next, &inputs.config().cluster_name, cluster_id);
        paxos.replace_replicated_state(next);
    }
}

/// Returns true if the lists that `from` has from departed nodes must be ignored, because the voters know better.
///
/// A host that was away for long may bring back a list whose withdrawal has expired, such as that of a cancelled recovery.
pub(crate) fn may_be_outdated(
    record: &BootstrapRecord,
    inputs: &DecisionInputs,
    from: NodeId,
    cluster: &Cluster,
) -> bool {
    if cluster.has_voter(from) {
        return false;
    }
    let Some(checkpoint) = Checkpoint::of(&record.replicated_state, cluster.id) else {
        return false;
    };

    // Former voters that return together are a live majority too, but the checkpoint shows that their list has expired.
    let voters = KnownVoters::of(record, inputs, cluster.id);
    voters.has_live_majority && checkpoint.expired_through < voters.version
}

/// Returns the union of both states' checkpoints for a cluster, or `None` if `ours` has no use or no room for it.
fn merged_checkpoint(
    ours: &ReplicatedState,
    theirs: &ReplicatedState,
    cluster_id: ClusterId,
) -> Option<Checkpoint> {
    let mut merged = Checkpoint::of(theirs, cluster_id)?;
    let Some(own) = Checkpoint::of(ours, cluster_id) else {
        let has_room = ours.checkpoints().count() < MAX_INITIAL_CONFIGS;
        return (has_room && ours.has_report_about(cluster_id)).then_some(merged);
    };

    merged.trusted.extend(own.trusted);
    merged.expired_through = merged.expired_through.max(own.expired_through);
    Some(merged)
}

/// Returns true if `from` is a voter, or if the voters that this node knows cannot be asked.
///
/// Without a gossip key, any host could send a checkpoint during an outage, so a voter believes only other voters.
fn believes_unlisted_peer(
    record: &BootstrapRecord,
    inputs: &DecisionInputs,
    from: NodeId,
    cluster_id: ClusterId,
) -> bool {
    let voters = KnownVoters::of(record, inputs, cluster_id);
    let is_from_voter = voters.ids.contains(&from);

    if voters.ids.contains(&record.node_id()) {
        return is_from_voter;
    }
    is_from_voter || !voters.has_live_majority
}
