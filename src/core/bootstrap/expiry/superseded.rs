//! Decides which reports are superseded: without them, the clusters, the voters and every counter stay the same.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    bootstrap::{
        cluster::Cluster,
        cluster_selection,
        inputs::DecisionInputs,
        legacy::report_fields::MigrationOrigin,
        replicated::{
            authoritative_reports::AuthoritativeReport,
            signed_server_report::{GroupReport, ListVersion, Report},
            state::ReplicatedState,
        },
        storage::record::BootstrapRecord,
        successors::Successors,
    },
    cluster_id::ClusterId,
    node::NodeId,
};

/// This node's cluster, with the reports that its voters derive from.
#[derive(Debug)]
pub(super) struct CurrentCluster<'a> {
    pub(super) cluster: Cluster,
    /// The nodes that may report the voters. Empty if every node may.
    pub(super) trusted: BTreeSet<NodeId>,
    /// The list in effect, if a server has reported one.
    list: Option<AuthoritativeReport<'a>>,
    trusted_lists: Vec<AuthoritativeReport<'a>>,
    /// The voters that the agents have chosen. A new agent finds out from their reports whose server it has.
    successors: BTreeSet<NodeId>,
    /// The clusters that an operator or a recovery has given up.
    abandoned: BTreeSet<ClusterId>,
}

impl<'a> CurrentCluster<'a> {
    /// Returns `None` if this node knows no cluster, or cannot choose among several.
    pub(super) fn select(
        record: &'a BootstrapRecord,
        inputs: &DecisionInputs,
        successors: Option<&Successors>,
    ) -> Option<Self> {
        let is_alive = |id| inputs.is_alive(id);
        let active = record.active_clusters();
        let id = cluster_selection::select_own_cluster(record, inputs, &active)?;
        let initial_config = active.initial_config(id);

        let mut abandoned = BTreeSet::from_iter(active.directives.ended_clusters());
        if let Some(operator) = initial_config.and_then(|initial_config| initial_config.operator())
        {
            abandoned.extend(&operator.overrides);
        }
        abandoned.retain(|other| !active.clusters.contains_key(other));

        let successors = Successors::of(successors, id)
            .into_iter()
            .flat_map(|successors| &successors.voters);
        let authority = record.authority();
        let trusted = authority.authoritative_nodes(id, initial_config, &is_alive);
        Some(Self {
            cluster: active.cluster(id, &is_alive)?,
            trusted: trusted.unwrap_or_default(),
            list: authority
                .select_voter_list(id, initial_config, &is_alive)
                .list,
            trusted_lists: authority.authoritative_reports(id, initial_config, &is_alive),
            successors: successors.filter_map(|voter| voter.id).collect(),
            abandoned,
        })
    }

    /// Returns the version of the list in effect.
    pub(super) fn version(&self) -> Option<ListVersion> {
        self.list.map(|list| list.group.version())
    }

    /// Returns the voters of every trusted list, each with the version of that list.
    pub(super) fn listed_voters(&self) -> impl Iterator<Item = (NodeId, ListVersion)> {
        self.trusted_lists.iter().flat_map(|list| {
            let voters = list.group.voter_ids();
            voters.map(|voter| (voter, list.group.version()))
        })
    }

    /// Returns true if a voter is known only by its endpoint.
    pub(super) fn has_unidentified_voter(&self) -> bool {
        self.cluster.voters.iter().any(|voter| voter.id.is_none())
    }

    /// Returns true if the state of the clusters depends on this report, or would if its author were trusted and not
    /// forgotten.
    fn depends_on(&self, reporter: NodeId, report: &Report) -> bool {
        let is_rival = |id| id != self.cluster.id && !self.abandoned.contains(&id);
        let is_voter = self.cluster.has_voter(reporter) || self.successors.contains(&reporter);
        if is_voter || report.claimed_clusters().any(is_rival) {
            return true;
        }

        let reported = report.group.as_ref();
        let reported = reported.filter(|list| list.cluster_id == self.cluster.id);
        let Some(AuthoritativeReport { source, group }) = self.list else {
            // Even a report without voters shows that the cluster has been established.
            return reported
                .is_some_and(|list| !list.voters.is_empty() || self.trusted.contains(&reporter));
        };

        source.reporter == reporter
            || group.has_voter(reporter)
            || group.generation.began_with_only(reporter)
            || reported.is_some_and(|list| competes_with(list, group))
    }
}

/// Returns the nodes whose reports are superseded.
///
/// The reports of initial members and of nodes that were migrated from `record 1` never are. There is a fixed number of
/// them, and they carry the consent to an override and the former ids.
pub(super) fn reporters(
    record: &BootstrapRecord,
    inputs: &DecisionInputs,
    current: Option<&CurrentCluster<'_>>,
) -> BTreeSet<NodeId> {
    let state = &record.replicated_state;

    let mut superseded = BTreeSet::new();
    for (reporter, report) in state.server_reports() {
        let is_alive = *reporter == record.node_id() || inputs.is_in_view(*reporter);
        if is_alive || state.is_founder(*reporter) || MigrationOrigin::of(report).is_some() {
            continue;
        }

        let is_in_use = match current {
            Some(current) => current.depends_on(*reporter, report),
            None => report.claimed_clusters().next().is_some(),
        };
        if !is_in_use {
            superseded.insert(*reporter);
        }
    }

    if let Some(current) = current
        && !superseded.is_empty()
    {
        keep_highest_progress(state, &mut superseded);
        keep_highest_counters(record, current.cluster.id, &mut superseded);
    }
    superseded
}

/// Returns true if `list` could take the place of the `current` one, or conflicts with it.
fn competes_with(list: &GroupReport, current: &GroupReport) -> bool {
    if list.generation.number != current.generation.number {
        return list.generation.number > current.generation.number;
    }

    let is_older = list.index < current.index && list.generation == current.generation;
    !is_older && !list.voters.is_empty() && !list.has_same_voters(current)
}

/// Keeps the report of an earlier agent of a server that is still in use, if it shows the most progress. It is the
/// evidence of a rollback.
fn keep_highest_progress(state: &ReplicatedState, superseded: &mut BTreeSet<NodeId>) {
    let claims = || {
        let reports = state.server_reports();
        reports.filter_map(|(reporter, report)| Some((*reporter, report.holds.as_ref()?)))
    };

    let mut furthest = BTreeMap::new();
    for (reporter, claim) in claims().filter(|(id, _)| !superseded.contains(id)) {
        let server = (&claim.server_id, claim.cluster_id);
        furthest.insert(server, (claim.starts, reporter));
    }
    for (reporter, claim) in claims() {
        if let Some(best) = furthest.get_mut(&(&claim.server_id, claim.cluster_id))
            && claim.starts > best.0
        {
            *best = (claim.starts, reporter);
        }
    }

    for (_, reporter) in furthest.into_values() {
        superseded.remove(&reporter);
    }
}

/// Keeps the reports with the highest member number and the highest list indexes, so that none of these is used twice.
fn keep_highest_counters(
    record: &BootstrapRecord,
    cluster_id: ClusterId,
    superseded: &mut BTreeSet<NodeId>,
) {
    let counters: [fn(&GroupReport) -> Option<u64>; 3] = [
        |list| list.highest_ordinal().map(u64::from),
        |list| list.index.is_given.then_some(list.index.value),
        |list| (!list.index.is_given).then_some(list.index.value),
    ];
    let reports = Vec::from_iter(record.authority().counter_reports(cluster_id));

    for counter in counters {
        let values = reports.iter().filter_map(|report| {
            let list = report.group.as_ref();
            let value = counter(list.filter(|list| list.cluster_id == cluster_id)?)?;
            let is_kept_anyway = !superseded.contains(&report.signer());
            Some((value, is_kept_anyway, report.signer()))
        });

        if let Some((_, _, reporter)) = values.max() {
            superseded.remove(&reporter);
        }
    }
}
