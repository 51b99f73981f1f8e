//! Says why this host's server is held back, and which hosts would hold up a recovery.

use std::{collections::BTreeMap, time::Instant};

use chronik_core::{
    bootstrap::{ClusterId, Reason, WaitCause},
    escape::shown,
    node::NodeId,
    suggestion::Suggestion,
};

use super::{encoding, messages::ControllerState, records::Records, view::View};
use crate::disaster_recovery::{
    evidence::HostReport, local::Hold, ownership, record::ClusterRecord,
    steps::RECORD_POLL_INTERVAL,
};

/// The agents that have another record than this one, and since when.
#[derive(Debug, Default)]
pub(super) struct Readiness(BTreeMap<NodeId, Instant>);

impl Readiness {
    /// Returns the name of each host that would hold up a recovery, with the reason, so that this is noticed before one
    /// is needed. It also tracks since when each host has had another record than `record`.
    pub(super) fn unprepared(
        &mut self,
        record: &ClusterRecord,
        view: &View<'_>,
    ) -> Vec<(String, String)> {
        let mut differing_since = BTreeMap::new();
        for (node, peer) in view.responsive_peers() {
            if peer.report.token != Some(record.token) {
                let since = self.0.get(node).copied().unwrap_or(view.now);
                differing_since.insert(*node, since);
            }
        }
        self.0 = differing_since;

        view.responsive_peers()
            .filter_map(|(node, peer)| {
                let why = self.obstacle(*node, &peer.report, record, view.now)?;
                Some((peer.name.clone(), why))
            })
            .collect()
    }

    /// Returns why the host `node` would hold up a recovery.
    fn obstacle(
        &self,
        node: NodeId,
        report: &HostReport,
        record: &ClusterRecord,
        now: Instant,
    ) -> Option<String> {
        // Any agent may take one poll to read a new record.
        let has_other_record = self
            .0
            .get(&node)
            .is_some_and(|since| now - *since > RECORD_POLL_INTERVAL);
        if has_other_record {
            let why = "it has not read the same record as this host; all agents must reach the \
                       same --backup";
            return Some(why.to_owned());
        }

        // Every host can read an encoding without a key, so the `?` never returns here.
        if !report.can_read(&record.encoding) {
            return Some(format!("it {}", encoding::lacks(record.encoding.key()?)));
        }

        // A host's own error is listed only while its server runs. Once that has stopped, a request for a recovery only
        // warns of the error, and is not refused for it.
        let error = report.error.as_ref()?;
        report.is_running().then(|| shown(error).into_owned())
    }
}

/// Returns the names of the hosts whose servers still run in a replaced cluster.
pub(super) fn replaced_servers(record: &ClusterRecord, view: &View<'_>) -> Vec<String> {
    let mut names = Vec::new();
    for (_, peer) in view.responsive_peers() {
        let cluster_id = peer.report.data.and_then(|data| data.cluster_id);
        if peer.report.is_running() && cluster_id.is_some_and(|id| record.is_replaced(id)) {
            names.push(peer.name.clone());
        }
    }
    names
}

/// Returns the store's cluster if this agent has none, and belongs to another deployment: one that shares no seeds with
/// the recorded one. A record that names no deployment, or was copied from another store, shows no such owner.
pub(super) fn other_deployment(records: &Records, view: &View<'_>) -> Option<ClusterId> {
    let record = records.known()?;
    let shares_seeds = record
        .deployment
        .as_ref()?
        .shares_seeds(&view.settings.deployment);
    if shares_seeds || view.cluster_id().is_some() || records.is_from_other_store() {
        return None;
    }

    // Despite other seeds, these hosts act for the cluster if one has ordered its recovery or has been a member.
    let request = record.order.as_ref().and_then(|order| order.request);
    let is_requested_here = request.is_some_and(|request| view.peers.contains_key(&request.node));
    if is_requested_here || ownership::has_member(&records.evidence(view)) {
        return None;
    }
    Some(record.cluster_id)
}

/// Returns the command with which these hosts take the place of the recorded cluster.
pub(super) fn restore_command(records: &Records, view: &View<'_>) -> String {
    let evidence = records.evidence(view);
    let needs_name = !evidence.is_copy && ownership::check_own(&evidence).is_err();
    if !needs_name {
        return "run `chronik-agent backup restore`".to_owned();
    }
    let cluster = evidence.record.cluster_id.to_string();
    format!("run {}", Suggestion::RestoreOver(&cluster))
}

/// Describes why the local server is held back, with the fix. `error` is the one in this host's report, `restore` is
/// the result of [`restore_command`], and `has_snapshots` says whether this kind of server can be restored at all.
pub(super) fn explain(
    hold: Hold,
    state: &ControllerState,
    error: Option<&String>,
    has_snapshots: bool,
    restore: &str,
) -> Reason {
    let store_error = state.store_error.as_ref();
    let waiting = state.waiting.as_ref();
    // A conflict means that the store belongs to another cluster or deployment.
    let has_conflict = state.conflict.is_some();
    let recorded_cluster = match &state.record {
        Some(record) => record.cluster_id.to_string(),
        None => String::new(),
    };

    match hold {
        Hold::StoreUnread => {
            let fix = "make sure that this host can read the --backup URL";
            WaitCause::STORE_UNREAD.reason(&in_parentheses(store_error), fix)
        }
        // `ClusterExists` means that the store records a cluster which this host has not joined.
        Hold::ClusterExists if !has_snapshots => {
            let fix = "bring its members back; to start again, use another --backup URL";
            WaitCause::CLUSTER_EXISTS.reason(&recorded_cluster, fix)
        }
        Hold::ClusterExists | Hold::Recovering if has_conflict => {
            let fix = format!(
                "it had another --retry-join or namespace: use another --backup URL, and for a \
                 copy of its data, --restore-from; if these hosts are its successors, {restore}"
            );
            WaitCause::CLUSTER_EXISTS.reason(&recorded_cluster, &fix)
        }
        Hold::ClusterExists => {
            let fix = format!(
                "wait for its members, or if they are lost, {restore}; to start empty, use another \
                 --backup URL"
            );
            WaitCause::CLUSTER_EXISTS.reason(&recorded_cluster, &fix)
        }
        Hold::Importing => {
            let fix = "wait, or correct any error and restart the agents; to start empty, remove \
                       --restore-from";
            WaitCause::RECOVERING.reason(&in_parentheses(waiting), fix)
        }
        Hold::Recovering => {
            let detail = in_parentheses(store_error.or(waiting).or(error));
            let fix = "correct any error, or else wait; if it cannot finish, see \"A recovery that \
                       cannot finish\" in runbook.md";
            WaitCause::RECOVERING.reason(&detail, fix)
        }
        // `Replaced` means that a recovery has replaced the cluster of the local data.
        Hold::Replaced if has_conflict => {
            let fix = "the new cluster has another --retry-join or namespace; if it has replaced \
                       this one by mistake, run `chronik-agent backup reinstate`";
            WaitCause::CLUSTER_REPLACED.reason(&in_parentheses(error), fix)
        }
        Hold::Replaced => {
            let fix = format!(
                "run the server through `exec`, which moves the data aside once it reaches the new \
                 cluster; if that is lost, {restore}; if the recovery was a mistake, see \
                 \"Reinstate a cluster\" in runbook.md"
            );
            WaitCause::CLUSTER_REPLACED.reason(&in_parentheses(error), &fix)
        }
    }
}

/// Formats a detail to follow a sentence, or returns an empty text if there is none.
fn in_parentheses(detail: Option<&String>) -> String {
    match detail {
        Some(detail) => format!(" ({})", shown(detail)),
        None => String::new(),
    }
}
