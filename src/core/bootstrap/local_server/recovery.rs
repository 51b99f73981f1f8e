//! Tracks a request to recover from quorum loss until the local server has carried it out, across restarts of the
//! agent.
//!
//! The request is bound to the voter list that it published. It ends when the server reports its cluster, which
//! replaces that list, so a stale copy of the request cannot force a new cluster again. It is cancelled, and the list
//! withdrawn, if another voter reports that the old cluster has had a leader since. An operator or a returning majority
//! can cancel it too, until the local server has begun the new cluster.

use std::time::Instant;

use serde::{Deserialize, Serialize};

use crate::{
    bootstrap::{
        cluster::{Cluster, Voter},
        decision::Decision,
        operator::directive::summarize_directives,
        reason::Reason,
        replicated::signed_server_report::GroupReport,
        storage::record::BootstrapRecord,
    },
    cluster_id::ClusterId,
    node::NodeId,
};

/// An operator's request to recover the cluster from the local server, which has not been carried out yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecoveryRequest {
    pub(crate) node_id: NodeId,
    pub(crate) cluster_id: ClusterId,
    /// The generation of the voter list that the request published.
    pub(crate) generation: u64,
    /// The sequence number of the gossiped server status in which this node published that voter list.
    pub(crate) report_number: u64,
    /// The highest log index at which any server was known to have published its voter list.
    pub(crate) reported_index: u64,
}

/// The recovery in progress.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PendingRecovery {
    pub(crate) request: RecoveryRequest,
    /// After a restart, the time until which the server is held back, so that peers can tell this agent if a majority
    /// of the voters is running again.
    pub(crate) held_until: Option<Instant>,
    /// True once the launcher has been told to turn the local data into the new cluster.
    pub(crate) has_begun: bool,
}

/// The reason why a recovery cannot be cancelled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CancelRefused {
    /// No recovery is pending.
    NotPending,
    /// The local server has begun the new cluster, which may have accepted writes.
    HasBegun,
}

impl RecoveryRequest {
    /// Returns true if a server has published its voter list, and so had a leader, since the operator requested
    /// recovery from quorum loss. Either its index has advanced or, for servers whose index changes only with the
    /// members, its agent had already heard of the request.
    pub(crate) fn has_majority_returned(self, record: &BootstrapRecord) -> bool {
        let has_index_advanced = reported_index(record, self.cluster_id) > self.reported_index;
        let has_reported_after_request = cluster_reports(record, self.cluster_id)
            .iter()
            .filter_map(|group| group.heard)
            .any(|heard| heard.reporter == self.node_id && heard.number >= self.report_number);
        has_index_advanced || has_reported_after_request
    }

    /// Returns the latest voters that another server has reported, which this request has given up.
    pub(crate) fn former_voters(self, record: &BootstrapRecord) -> Vec<Voter> {
        let mut groups = cluster_reports(record, self.cluster_id);
        groups.retain(|group| group.generation.number < self.generation);

        let latest = groups
            .into_iter()
            .max_by_key(|group| (group.generation.number, group.index.value));
        latest.map(|group| group.voters.clone()).unwrap_or_default()
    }

    /// Returns true if the voter list that this node currently gossips is still the one that the recovery request
    /// published.
    pub(crate) fn is_current(self, record: &BootstrapRecord) -> bool {
        // The request's list has a version that the agent assigned. A version from the server (`is_given`) means that
        // the server has reported since.
        let own = record.own_group();
        record.node_id() == self.node_id
            && own.is_some_and(|own| {
                own.cluster_id == self.cluster_id
                    && own.generation.number == self.generation
                    && !own.index.is_given
            })
    }
}

/// Returns `None` unless a recovery on another host has taken the local server's vote. Otherwise returns the agent of
/// the server that the recovery kept, and whether the local server's own last voter list included that server.
pub(crate) fn dropped_by(
    record: &BootstrapRecord,
    cluster: &Cluster,
    decision: &Decision,
) -> Option<(NodeId, bool)> {
    let me = record.node_id();
    let own = record.own_group()?;
    let has_lost_vote = own.has_voter(me) && !cluster.has_voter(me);
    if !has_lost_vote {
        return None;
    }

    // A recovery either starts a new generation of the same cluster's voter list, or replaces the cluster.
    let kept = if own.cluster_id == cluster.id {
        kept_under_same_id(record, own)?
    } else {
        kept_under_new_id(record, own.cluster_id, decision)?
    };
    Some((kept, own.has_voter(kept)))
}

/// Returns the agent whose recovery has superseded the `own` voter list without changing the cluster id. Returns `None`
/// if `own` is of the newest generation, or if that generation does not consist of a single known agent.
fn kept_under_same_id(record: &BootstrapRecord, own: &GroupReport) -> Option<NodeId> {
    let newest = record.authority().newest_generation(own.cluster_id);
    if own.generation == newest {
        return None;
    }

    // A recovery starts a generation with the kept server as its only voter. A generation stores just a digest of its
    // voters (`named`), so the digest is computed for each known agent until one matches.
    let mut reporters = record.replicated_state.reports.keys().copied();
    reporters.find(|id| newest.began_with_only(*id))
}

/// Returns the agent whose recovery has replaced the cluster `replaced`, if the local server waits only because its cluster
/// was given up.
fn kept_under_new_id(
    record: &BootstrapRecord,
    replaced: ClusterId,
    decision: &Decision,
) -> Option<NodeId> {
    if !matches!(decision.reasons(), [Reason::ClusterGivenUp { .. }]) {
        return None;
    }

    summarize_directives(&record.replicated_state.directives)
        .find(|directive| directive.replaced_cluster() == Some(replaced))
        .map(|directive| directive.node)
}

/// Returns the highest log index at which a server has published the cluster's voter list. Servers publish it only
/// while they have a leader.
pub(crate) fn reported_index(record: &BootstrapRecord, id: ClusterId) -> u64 {
    let indexes = cluster_reports(record, id)
        .into_iter()
        .map(|group| group.index);
    indexes
        .filter(|index| index.is_given)
        .map(|index| index.value)
        .max()
        .unwrap_or(0)
}

/// Returns the voter lists that trusted nodes have published for the cluster, including those that an operator's list
/// has superseded.
fn cluster_reports(record: &BootstrapRecord, id: ClusterId) -> Vec<&GroupReport> {
    let active = record.active_clusters();
    let initial_config = active.initial_config(id);
    let reports = active
        .authority
        .authoritative_reports(id, initial_config, &|_| true);
    reports.into_iter().map(|report| report.group).collect()
}
