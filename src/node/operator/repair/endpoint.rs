//! Handles `GET /v1/voters` and `POST /v1/voters/{add,remove,replace}`, which list and change the server
//! cluster's membership.

use std::{
    collections::BTreeMap,
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
};

use axum::{
    body::Body,
    extract::State,
    http::{HeaderMap, StatusCode, Uri},
    response::Response,
};
use chronik_core::{
    membership::former_id,
    membership_rpc::{ChangeOperation, ChangeResponse, ChangeResultKind, ChangeTarget},
    node::Role,
};
use chronik_servers::{LocalServerState, PolledServerStatus};

use super::{
    change_request::{self, ForwardError, LEADER_RESPONSE_TIMEOUT},
    serverless,
};
use crate::{
    api::voters::{
        Member, VoterChangeRequest, VoterChangeResponse, VoterChangeStatus, Voters,
        WaitingServerEntry,
    },
    handle::Handle,
    http::{
        endpoints::bootstrap,
        request::{body::read_json, query::Query},
        response::{
            IndexedResponse,
            json::{json, ok_response},
            problem::Problem,
        },
        state::Api,
    },
    snapshot::Snapshot,
    storage::removal_record,
};

const CHANGE_BODY_HINT: &str = r#"send {"node":"…"} with an agent's or a member's id or name"#;

fn index(snapshot: &Snapshot) -> u64 {
    snapshot.about.index_base() + snapshot.server.as_ref().map_or(0, |server| server.index)
}

/// Handles `GET /v1/voters`, which may be a long poll.
pub(crate) async fn get(
    State(api): State<Api>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let query = Query::parse(&uri, &[])?;
    if api.shared.driver.is_none()
        && serverless::cluster(&api.handle, &api.handle.snapshot()).is_some()
    {
        let snapshot = api
            .snapshot(&query, |snapshot: &Snapshot| snapshot.quorum.index)
            .await?;
        let body = json(&serverless::list(&snapshot));
        return Ok(
            IndexedResponse::with_content_etag(snapshot.quorum.index, body).to_response(&headers),
        );
    }

    let snapshot = api.snapshot(&query, index).await?;
    let voters = build_voters_response(&api.handle, &snapshot)?;
    let response = IndexedResponse::new(&snapshot, index(&snapshot), json(&voters));

    // These can change while the index stays the same, so the ETag must cover them.
    let unindexed = (
        voters.catching_up,
        voters.data_lost.len(),
        &voters.versions,
        &voters.cluster_version,
    );
    let digest = BuildHasherDefault::<DefaultHasher>::new().hash_one(unindexed);
    Ok(response
        .with_etag_suffix(&digest.to_string())
        .to_response(&headers))
}

pub(crate) async fn add(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let request = read_json(&headers, body, CHANGE_BODY_HINT).await?;
    forward_change_request(&api, ChangeOperation::Add, request).await
}

pub(crate) async fn remove(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let request = read_json(&headers, body, CHANGE_BODY_HINT).await?;
    forward_change_request(&api, ChangeOperation::Remove, request).await
}

pub(crate) async fn replace(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let request = read_json(&headers, body, CHANGE_BODY_HINT).await?;
    forward_change_request(&api, ChangeOperation::Replace, request).await
}

/// Returns an explanation if the agent cannot tell whether the local server is up: either the last poll's error, or
/// that there has been no poll yet. Otherwise returns `None`.
pub(crate) fn describe_unknown_state(api: &Api, seen: &PolledServerStatus) -> Option<String> {
    if api.handle.operator.repair.get().server_health.state != LocalServerState::Unknown {
        return None;
    }
    match seen.troubles.first() {
        Some(problem) => Some(problem.clone()),
        None => Some("the server has not been polled yet; retry".to_owned()),
    }
}

/// Forwards a membership change request to the leader's agent and returns its response.
///
/// In a cluster without a server, the agents make the change themselves. A refusal becomes HTTP 409.
async fn forward_change_request(
    api: &Api,
    operation: ChangeOperation,
    request: VoterChangeRequest,
) -> Result<Response, Problem> {
    let snapshot = api.handle.snapshot();
    if let Some(cluster) = serverless::cluster(&api.handle, &snapshot) {
        let response =
            serverless::change(&api.handle, (&snapshot, cluster), operation, &request).await?;
        return Ok(ok_response(json(&response)));
    }

    let seen = require_server_status(&snapshot)?;
    // This translates a node id from before a migration to the current one, and leaves any other text as it is.
    let node = former_id::resolve_text(&snapshot.membership, &request.node);
    let target = ChangeTarget {
        node: &node,
        accepts_data_loss: request.i_will_lose_data,
    };
    let removes_local_server = target.is_departure(operation, snapshot.about.id);

    let response = change_request::forward(&api.handle, (operation, target), request.ticket).await;
    let ChangeResponse {
        verdict,
        text,
        ticket,
        newcomer: joiner,
        ..
    } = response.map_err(|error| describe_forward_error(api, seen, error))?;

    // The removal record keeps the server from rejoining. It is written here because, after `leave --for-good`, the
    // agent may stop before it sees the new voter list.
    if removes_local_server && verdict == ChangeResultKind::Made {
        let written = removal_record::write(&api.shared.configuration.now().config);
        api.handle
            .operator
            .repair
            .record_write(removal_record::SUBJECT, &written);
    }

    let verdict = match verdict {
        ChangeResultKind::Done => VoterChangeStatus::Done,
        ChangeResultKind::Plan => VoterChangeStatus::Plan,
        ChangeResultKind::Made => VoterChangeStatus::Made,
        ChangeResultKind::Waits => VoterChangeStatus::Waits,
        ChangeResultKind::Refused => return Err(Problem::conflict(&text)),
    };
    Ok(ok_response(json(&VoterChangeResponse {
        verdict,
        text,
        ticket,
        newcomer: joiner,
    })))
}

/// Returns the last poll of the local server. Fails with HTTP 409 on an observer, or on an agent without `--server`.
fn require_server_status(snapshot: &Snapshot) -> Result<&PolledServerStatus, Problem> {
    if snapshot
        .myself()
        .is_some_and(|me| me.role == Role::Observer)
    {
        return Err(Problem::conflict(
            &"this agent is an observer, and only the servers' agents manage voters: \
              see `chronik-agent servers`",
        ));
    }

    snapshot.server.as_deref().ok_or_else(|| {
        Problem::conflict(
            &"this agent does not manage a server: start it with --server, or use an agent \
              that has that flag",
        )
    })
}

/// Converts a failure to reach the leader's agent into an HTTP error. If no leader is known because the local server's
/// state is unknown, the error explains that instead.
fn describe_forward_error(api: &Api, seen: &PolledServerStatus, error: ForwardError) -> Problem {
    match error {
        ForwardError::NoLeader => {
            let server = &seen.server;
            let detail = describe_unknown_state(api, seen).unwrap_or_else(|| {
                format!(
                    "{server} knows no leader, or the leader has no agent: start a majority of \
                     the voters, each with its agent"
                )
            });
            Problem::new(StatusCode::SERVICE_UNAVAILABLE, detail)
        }
        ForwardError::TimedOut(name) => {
            let detail = format!(
                "the leader's agent, {name}, did not respond within {} s: retry",
                LEADER_RESPONSE_TIMEOUT.as_secs()
            );
            Problem::new(StatusCode::GATEWAY_TIMEOUT, detail)
        }
        ForwardError::Stopped(stopped) => stopped.into(),
    }
}

/// Builds the response to `GET /v1/voters`: the members of the last poll, the local server's health, the voters that
/// have lost their data with the fix for each, and the versions from the current verdict.
pub(crate) fn build_voters_response(
    handle: &Handle,
    snapshot: &Snapshot,
) -> Result<Voters, Problem> {
    let seen = require_server_status(snapshot)?;
    let health = handle.operator.repair.get().server_health.clone();
    let data_lost = handle
        .status()
        .problems
        .into_iter()
        .filter(|problem| problem.code == "data_lost")
        .filter_map(|problem| problem.node.zip(problem.fix))
        .collect();

    let mut versions = BTreeMap::new();
    let mut cluster_version = None;
    if let Some((verdict, _)) = &handle.operator.repair.get().verdict.current {
        for member in &verdict.members {
            if let Some(version) = &member.version {
                versions.insert(member.name.clone(), version.clone());
            }
        }
        cluster_version = verdict.cluster_version.map(|version| version.to_string());
    }

    Ok(Voters {
        versions,
        cluster_version,
        data_lost,
        index: index(snapshot),
        server: seen.server.clone(),
        answers: seen.answers,
        leader: bootstrap::to_api_driver(seen).leader,
        members: list_members(snapshot, seen),
        waits: list_waits(seen),
        state: Some(health.state),
        troubles: seen.troubles.clone(),
        unknown: health.unknown,
        replication_pending: health.replication_pending,
        catching_up: handle.operator.repair.get().catch_up.is_pending(),
    })
}

/// Lists the members of the last poll.
fn list_members(snapshot: &Snapshot, seen: &PolledServerStatus) -> Vec<Member> {
    // Other agents may have reported a newer voter list than the local server has applied. If so, count its voters too.
    let newer_list = snapshot.founding.cluster.as_ref().filter(|cluster| {
        seen.applied
            .is_some_and(|applied| cluster.config_index > applied)
    });
    let has_vote = |id| newer_list.is_some_and(|cluster| cluster.has_voter(id));

    let members = seen.members.iter().map(|member| Member {
        member: member.member.clone(),
        name: member.name.clone(),
        id: member.id,
        address: member.address.clone(),
        votes: member.votes || member.id.is_some_and(has_vote),
        up: member.up,
    });
    members.collect()
}

/// Lists the waiting servers of the last poll.
fn list_waits(seen: &PolledServerStatus) -> Vec<WaitingServerEntry> {
    let waits = seen.waits.iter().map(|wait| WaitingServerEntry {
        id: wait.id,
        name: wait.name.clone(),
        code: wait.code.to_owned(),
        message: wait.message.clone(),
    });
    waits.collect()
}
