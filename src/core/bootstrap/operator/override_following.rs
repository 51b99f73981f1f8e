//! Lets a host follow an override that was run on other hosts, in a cluster without a gossip key.
//!
//! Such a host cannot tell who issued the override, so it sees two clusters. If it has no data to lose, it makes the choice
//! that all its live peers have made.

use std::collections::BTreeSet;

use super::{author::Author, directive::DirectiveAction};
use crate::{
    bootstrap::{cluster_selection, inputs::DecisionInputs, storage::record::BootstrapRecord},
    cluster_id::ClusterId,
};

/// Returns the directive that keeps the overriding cluster on this agent, if it is time to issue one. It is
/// attributed to the override's author.
pub(crate) fn due_directive(
    record: &BootstrapRecord,
    inputs: &DecisionInputs,
) -> Option<(DirectiveAction, Author)> {
    let mut certificates = record.replicated_state.initial_configs.values();
    let has_override = certificates.any(|certificate| certificate.operator().is_some());
    if record.trusts_remote_directives() || !has_override {
        return None;
    }

    let active = record.active_clusters();
    let is_bound = inputs.server_holds_data()
        || record.started_cluster().is_some()
        || inputs.pinned_cluster().is_some()
        || cluster_selection::select_own_cluster(record, inputs, &active).is_some();
    if is_bound || inputs.fault().is_some() {
        return None;
    }

    let kept = choice_of_peers(inputs)?;
    let initial_config = active.initial_config(kept)?;
    let mut given_up = BTreeSet::from_iter(active.clusters.keys().copied());
    given_up.remove(&kept);
    if !given_up.iter().all(|other| initial_config.replaces(*other)) {
        return None;
    }

    // This directive overrules earlier ones, so it must repeat what they gave up.
    given_up.extend(active.directives.ended_clusters());
    let by = initial_config.operator()?.by.clone();
    Some((DirectiveAction::Keep { kept, given_up }, by))
}

/// Returns the cluster that live servers announce, unless they disagree.
fn choice_of_peers(inputs: &DecisionInputs) -> Option<ClusterId> {
    let mut announced = inputs.alive_servers().filter_map(|peer| peer.cluster_id);
    let first = announced.next()?;
    announced.all(|other| other == first).then_some(first)
}
