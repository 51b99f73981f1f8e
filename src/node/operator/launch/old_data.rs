//! Handles `GET /v1/server/old-data`, which asks the voters' agents whether the cluster can do without the data of a
//! removed or rolled-back local server. It changes nothing; `exec` moves the data.

use std::{collections::BTreeSet, time::Duration};

use axum::{extract::State, http::Uri, response::Response};
use chronik_core::{
    bootstrap::Cluster,
    membership::Member,
    membership_rpc::{ChangeOperation, ChangeResultKind, ReportedServerState},
    node::NodeId,
};
use chronik_os::clock::now;
use chronik_rules::{
    launch::{
        Obstacle, ObstacleKind,
        old_data::{Evidence, Local, OldData, VoterResponse},
        unshared_writes::ClusterHistory,
    },
    survivors::Position,
};
use chronik_servers::LocalServerState;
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
    snapshot::Snapshot,
    storage::removal_record,
};

/// The time allowed for the leader's agent to poll its server and check the members.
const LEADER_TIMEOUT: Duration = Duration::from_secs(8);

/// Responds with whether the old data may be moved aside, and with the evidence or the reason why it must stay.
pub(crate) async fn get(State(api): State<Api>, uri: Uri) -> Result<Response, Problem> {
    Query::parse(&uri, &[])?;
    let snapshot = api.handle.snapshot();
    let server = snapshot.founding.server.as_ref();
    let server_id = server.map(|server| server.report.server_id.to_string());

    let result = check(&api, &snapshot).await?;
    let history = history(&api, &snapshot);
    let verdict = match result {
        Ok(evidence) => OldDataVerdict {
            server_id,
            may_move: true,
            needs_operator: false,
            message: evidence,
            history,
        },
        Err(obstacle) => OldDataVerdict {
            server_id,
            may_move: false,
            needs_operator: obstacle.kind == ObstacleKind::Refused,
            message: obstacle.detail,
            history,
        },
    };
    Ok(ok_response(json(&verdict)))
}

/// Returns the evidence that the old data may be moved aside now, or else the reason why it must stay.
pub(crate) async fn check(
    api: &Api,
    snapshot: &Snapshot,
) -> Result<Result<String, Obstacle>, Stopped> {
    let (data, cluster) = match local(api, snapshot).check(&snapshot.founding, snapshot.about.id) {
        Ok(found) => found,
        Err(obstacle) => return Ok(Err(obstacle)),
    };

    let evidence = collect_evidence(api, snapshot, data, cluster).await?;
    let verdict = evidence.check();

    // The local state may have changed while the other agents were asked.
    let latest = api.handle.snapshot();
    if let Err(obstacle) = local(api, &latest).check(&latest.founding, latest.about.id) {
        return Ok(Err(obstacle));
    }
    Ok(verdict)
}

/// Returns what has become of the cluster of the local data.
fn history(api: &Api, snapshot: &Snapshot) -> ClusterHistory {
    let link = api.handle.operator.backup.link.as_ref();
    let stored = link.map(|link| link.state().instruction.history);
    let position = snapshot.myself().and_then(Position::of);

    let is_recovered =
        snapshot.founding.replaced_data().is_some() || position == Some(Position::Dropped);
    ClusterHistory::combine(is_recovered, stored.unwrap_or_default())
}

/// Collects the facts about this host that decide whether its data may be moved aside.
pub(crate) fn local(api: &Api, snapshot: &Snapshot) -> Local {
    let active = api.shared.configuration.now();
    let config = &*active.config;
    let driver = api.shared.driver.as_ref();
    let operator = &api.handle.operator;

    // The history may already show that the removal was meant to keep this server out, before the removal record has
    // been written.
    let is_removal_unrecorded = !removal_record::exists(config)
        && operator
            .repair
            .get()
            .shared
            .history
            .keeps_out(snapshot.about.id)
            == Some(true);
    // A StatefulSet runs only the pods that it wants as members, so a removal never keeps a running pod out.
    let can_be_kept_out = config.statefulset.is_none();
    // The position has diverged if the local data may have acknowledged writes that a recovered cluster lacks.
    let position = snapshot.myself().and_then(Position::of);

    Local {
        lacks_driver: driver.is_none(),
        is_incompatible: operator.launch.host().mismatch(now()).is_some(),
        lacks_key: snapshot.encryption.keys.is_empty(),
        is_repair_off: config.replace_failed.0.is_none(),
        is_in_maintenance: window_endpoint::is_active(api),
        is_kept_out: can_be_kept_out
            && (removal_record::is_in_effect(config) || is_removal_unrecorded),
        is_of_other_voter: snapshot
            .founding
            .other_voter_with_local_data(snapshot.about.id)
            .is_some(),
        has_diverged: position.is_some_and(Position::has_diverged),
        may_be_running: operator.repair.get().server_health.state != LocalServerState::Down,
        is_unreadable: operator.launch.host().is_data_unreadable(now()),
        has_log_index: driver.is_some_and(|driver| driver.kind().properties().data.is_some()),
    }
}

/// Asks the other voters' agents which of them leads, and how far their servers have got.
async fn collect_evidence(
    api: &Api,
    snapshot: &Snapshot,
    data: OldData,
    cluster: &Cluster,
) -> Result<Evidence, Stopped> {
    let me = snapshot.about.id;
    let peers: Vec<&Member> = snapshot
        .membership
        .active()
        .filter(|member| member.id != me && cluster.has_voter(member.id))
        .collect();
    let peer_ids: BTreeSet<NodeId> = peers.iter().map(|peer| peer.id).collect();

    let leader = tokio::time::timeout(LEADER_TIMEOUT, ask_leader(api, &peer_ids, me)).await;
    // This asks each of those agents for the state of its server. One that gives no report is left out.
    let reports = api.handle.survey_ways(peer_ids).await?;

    let mut responses = Vec::new();
    for member in peers {
        if let Some(report) = reports.get(&member.id) {
            responses.push(VoterResponse {
                member,
                has_begun: report.server == ReportedServerState::Begun,
                applied: report.applied,
            });
        }
    }

    // If any agent reports a log index, only the servers with one count as up, because an agent reports it only while
    // its server responds. Otherwise, gossip decides that.
    let has_index = reports.values().any(|report| report.applied.is_some());
    Ok(Evidence::from_responses(
        (data, cluster),
        &snapshot.founding,
        leader.ok().flatten(),
        &responses,
        has_index,
    ))
}

/// Asks each agent to plan the local server's removal, which changes nothing. Only the agent that acts for the leader
/// does so, and only if the quorum would survive. Returns that agent, and whether the server is still a member: `Done`
/// means that it is not. Returns `None` if every agent refuses, asks to wait or fails.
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
