//! Handles `GET /v1/server/old-data`, which asks the voters' agents whether the cluster can do without the data of a
//! removed or rolled-back local server. It changes nothing; `exec` moves the data.

use std::{collections::BTreeSet, time::Duration};

use axum::{extract::State, http::Uri, response::Response};
use chronik_core::{
    bootstrap::Cluster,
    launch::{
        Obstacle, ObstacleKind,
        old_data::{Evidence, Local, OldData, VoterResponse},
    },
    membership::Member,
    membership_rpc::{ChangeOperation, ChangeResultKind, ReportedServerState},
    node::NodeId,
    survivors::Position,
};
use futures_util::{StreamExt as _, stream::FuturesUnordered};

use crate::{
    api::old_data::OldDataVerdict,
    handle::Stopped,
    http::{
        request::query::Query,
        response::{
            json::{json, ok_response},
            problem::Problem,
        },
        state::Api,
    },
    operator::turns::window_endpoint,
    os::clock::now,
    servers::LocalServerState,
    snapshot::Snapshot,
    storage::removal_record,
};

/// The time allowed for the leader's agent to poll its server and check the members.
const LEADER_TIMEOUT: Duration = Duration::from_secs(8);

pub(crate) async fn get(State(api): State<Api>, uri: Uri) -> Result<Response, Problem> {
    Query::parse(&uri, &[])?;
    let snapshot = api.handle.snapshot();
    let verdict = check(&api, &snapshot).await?;
    Ok(ok_response(json(&OldDataVerdict {
        server_id: snapshot
            .founding
            .server
            .as_ref()
            .map(|server| server.report.server_id.to_string()),
        may_move: verdict.is_ok(),
        needs_operator: verdict
            .as_ref()
            .is_err_and(|it| it.kind == ObstacleKind::Refused),
        message: verdict.unwrap_or_else(|it| it.detail),
    })))
}

/// Returns the evidence that the old data may be moved aside now, or else the reason why it must stay.
pub(crate) async fn check(
    api: &Api,
    snapshot: &Snapshot,
) -> Result<Result<String, Obstacle>, Stopped> {
    Ok(
        match local(api, snapshot).check(&snapshot.founding, snapshot.about.id) {
            Ok((data, cluster)) => {
                let verdict = collect_evidence(api, snapshot, data, cluster)
                    .await?
                    .check();
                // The local state may have changed while the other agents were asked.
                let latest = api.handle.snapshot();
                local(api, &latest)
                    .check(&latest.founding, latest.about.id)
                    .and(verdict)
            }
            Err(why) => Err(why),
        },
    )
}

pub(crate) fn local(api: &Api, snapshot: &Snapshot) -> Local {
    let active = api.shared.configuration.now();
    let (config, driver) = (&*active.config, api.shared.driver.as_ref());
    // The reason for the removal may have arrived only with this check.
    let is_unrecorded = !removal_record::exists(config)
        && api
            .handle
            .operator
            .repair
            .get()
            .shared
            .history
            .keeps_out(snapshot.about.id)
            == Some(true);
    Local {
        lacks_driver: driver.is_none(),
        is_incompatible: api.handle.operator.launch.host().mismatch(now()).is_some(),
        lacks_key: config.encrypt_key_file.is_none(),
        is_repair_off: config.replace_failed.0.is_none(),
        is_in_maintenance: window_endpoint::status(api, snapshot).active,
        // A StatefulSet runs only the pods that it wants as members.
        is_kept_out: config.flags.statefulset.is_none()
            && (removal_record::is_in_effect(config) || is_unrecorded),
        has_diverged: snapshot
            .myself()
            .and_then(Position::of)
            .is_some_and(Position::has_diverged),
        may_be_running: api.handle.operator.repair.get().server_health.state
            != LocalServerState::Down,
        is_unreadable: api.handle.operator.launch.host().is_data_unreadable(now()),
        has_log_index: driver.is_some_and(|it| it.kind().facts().data.is_some()),
    }
}

async fn collect_evidence(
    api: &Api,
    snapshot: &Snapshot,
    data: OldData,
    cluster: &Cluster,
) -> Result<Evidence, Stopped> {
    let is_peer = |member: &&Member| member.id != snapshot.about.id && cluster.has_voter(member.id);
    let peers: Vec<&Member> = snapshot.membership.active().filter(is_peer).collect();
    let ids: BTreeSet<NodeId> = peers.iter().map(|peer| peer.id).collect();
    let leader =
        tokio::time::timeout(LEADER_TIMEOUT, ask_leader(api, &ids, snapshot.about.id)).await;
    let reports = api.handle.survey_ways(ids).await?;
    let responses = Vec::from_iter(peers.into_iter().filter_map(|member| {
        let report = reports.get(&member.id)?;
        Some(VoterResponse {
            member,
            has_begun: report.server == ReportedServerState::Begun,
            applied: report.applied,
        })
    }));
    let has_index = reports.values().any(|it| it.applied.is_some());
    Ok(Evidence::from_responses(
        (data, cluster),
        &snapshot.founding,
        leader.ok().flatten(),
        &responses,
        has_index,
    ))
}

/// Asks each agent to plan the local server's removal, which changes nothing. Only the leader's agent does so, and only
/// if the quorum would survive. Returns that agent, and whether the server is still a member.
async fn ask_leader(api: &Api, agents: &BTreeSet<NodeId>, me: NodeId) -> Option<(NodeId, bool)> {
    let ask = |agent: NodeId| async move {
        let response = api
            .handle
            .wish(agent, (ChangeOperation::Remove, me.to_string()), None)
            .await
            .ok()?;
        match response.verdict {
            ChangeResultKind::Done => Some((agent, false)),
            ChangeResultKind::Plan => Some((agent, true)),
            ChangeResultKind::Made | ChangeResultKind::Waits | ChangeResultKind::Refused => None,
        }
    };
    let mut responses: FuturesUnordered<_> = agents.iter().copied().map(ask).collect();
    while let Some(response) = responses.next().await {
        if response.is_some() {
            return response;
        }
    }
    None
}
