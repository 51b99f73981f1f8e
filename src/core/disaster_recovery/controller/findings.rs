//! Says why this host's server is held back, and which hosts would hold up a recovery.

use std::{collections::BTreeMap, time::Instant};

use super::{encoding, messages::ControllerState, records::Records, view::View};
use crate::{
    bootstrap::{ClusterId, TypedReason, WaitCause},
    disaster_recovery::{
        evidence::Peer, local::Hold, ownership, record::ClusterRecord, steps::RECORD_POLL_INTERVAL,
    },
    escape::shown,
    node::NodeId,
};

/// The agents that have another record than this one, and since when.
#[derive(Debug, Default)]
pub(super) struct Readiness(BTreeMap<NodeId, Instant>);

impl Readiness {
    /// Returns the hosts that would hold up a recovery, so that this is noticed before one is needed.
    pub(super) fn unprepared(
        &mut self,
        record: &ClusterRecord,
        view: &View<'_>,
    ) -> Vec<(String, String)> {
        let differing = view
            .responsive_peers()
            .filter(|(_, peer)| peer.report.token != Some(record.token));
        self.0 = differing
            .map(|(node, _)| (*node, self.0.get(node).copied().unwrap_or(view.now)))
            .collect();
        let describe = |(node, Peer { name, report, .. }): (&NodeId, &Peer)| {
            let why = match &report.error {
                _ if self.0.get(node).is_some_and(|since| view.now - *since > RECORD_POLL_INTERVAL) => {
                    "it has not read the same record as this host; all agents must reach the same --backup"
                        .into()
                }
                _ if !report.can_read(&record.encoding) => {
                    format!("it {}", encoding::lacks(record.encoding.key()?)).into()
                }
                Some(error) if report.is_running() => shown(error),
                Some(_) | None => return None,
            };
            Some((name.clone(), why.into_owned()))
        };
        view.responsive_peers().filter_map(describe).collect()
    }
}

/// Returns the names of the hosts whose servers still run in a replaced cluster.
pub(super) fn replaced_servers(record: &ClusterRecord, view: &View<'_>) -> Vec<String> {
    let runs_replaced = |Peer { report, .. }: &&Peer| {
        report.is_running()
            && report
                .data
                .and_then(|data| data.cluster_id)
                .is_some_and(|id| record.is_replaced(id))
    };
    view.responsive_peers()
        .map(|(_, peer)| peer)
        .filter(runs_replaced)
        .map(|peer| peer.name.clone())
        .collect()
}

/// Returns the store's cluster if this agent has none, and belongs to another deployment.
pub(super) fn other_deployment(records: &Records, view: &View<'_>) -> Option<ClusterId> {
    let record = records.known()?;
    let is_requested_here = record
        .order
        .as_ref()
        .and_then(|it| it.request)
        .is_some_and(|it| view.peers.contains_key(&it.node));
    let is_other = !record
        .deployment
        .as_ref()?
        .shares_seeds(&view.settings.deployment)
        && view.cluster_id().is_none()
        && !records.is_copy()
        && !is_requested_here
        && !ownership::has_member(&records.evidence(view));
    is_other.then_some(record.cluster_id)
}

/// Returns the command with which these hosts take the place of the recorded cluster.
pub(super) fn restore_command(records: &Records, view: &View<'_>) -> String {
    let evidence = records.evidence(view);
    let needs_name = !evidence.is_copy && ownership::check_own(&evidence).is_err();
    let flag = if needs_name {
        format!(" --replace {}", evidence.record.cluster_id)
    } else {
        String::new()
    };
    format!("run `chronik-agent backup restore{flag}`")
}

/// Describes a hold, with its fix. `error` is the launcher's, and `restore` a [`restore_command`].
pub(super) fn explain(
    hold: Hold,
    state: &ControllerState,
    error: Option<&String>,
    has_snapshots: bool,
    restore: &str,
) -> TypedReason {
    let detail = |text: Option<&String>| {
        text.map(|text| format!(" ({})", shown(text)))
            .unwrap_or_default()
    };
    let recorded = state
        .record
        .as_ref()
        .map(|record| record.cluster_id.to_string())
        .unwrap_or_default();
    match hold {
        Hold::StoreUnread => WaitCause::STORE_UNREAD
            .typed_reason(&detail(state.store_error.as_ref()), "make sure that this host can read the --backup URL"),
        Hold::ClusterExists if !has_snapshots => WaitCause::CLUSTER_EXISTS
            .typed_reason(&recorded, "bring its members back; to start again, use another --backup URL"),
        Hold::ClusterExists | Hold::Recovering if state.conflict.is_some() => WaitCause::CLUSTER_EXISTS.typed_reason(
            &recorded,
            &format!(
                "it had another --retry-join or namespace: use another --backup URL, and for a copy of its data, \
                 --restore-from; if these hosts are its successors, {restore}"
            ),
        ),
        Hold::ClusterExists => WaitCause::CLUSTER_EXISTS.typed_reason(
            &recorded,
            &format!("wait for its members, or if they are lost, {restore}; to start empty, use another --backup URL"),
        ),
        Hold::Importing => WaitCause::RECOVERING.typed_reason(
            &detail(state.waiting.as_ref()),
            "wait, or correct any error and restart the agents; to start empty, remove --restore-from",
        ),
        Hold::Recovering => WaitCause::RECOVERING.typed_reason(
            &detail(state.store_error.as_ref().or(state.waiting.as_ref()).or(error)),
            "correct any error, or else wait; if it cannot finish, see \"A recovery that cannot finish\" in runbook.md",
        ),
        Hold::Replaced if state.conflict.is_some() => WaitCause::CLUSTER_REPLACED.typed_reason(
            &detail(error),
            "the new cluster has another --retry-join or namespace; if it has replaced this one by mistake, run \
             `chronik-agent backup reinstate`",
        ),
        Hold::Replaced => WaitCause::CLUSTER_REPLACED.typed_reason(
            &detail(error),
            &format!(
                "run the server through `exec`, which moves the data aside once it reaches the new cluster; if that is \
                 lost, {restore}; if the recovery was a mistake, see \"Reinstate a cluster\" in runbook.md"
            ),
        ),
    }
}
