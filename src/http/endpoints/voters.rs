//! Handles `GET /v1/voters` and `POST /v1/voters/{add,remove,replace,recover}`, which list and change the server
//! cluster's membership.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use axum::{
    body::Body,
    extract::State,
    http::{HeaderMap, StatusCode, Uri},
    response::Response,
};
use chronik_core::{
    bootstrap::{Cluster, ClusterId, Decision},
    disaster_recovery::{HostReport, Request, ServerState},
    membership::{ReservedTag, former_id},
    membership_rpc::{ChangeOperation, ChangeResponse, ChangeResultKind, ChangeTarget},
    node::{NodeName, Role},
    survivors::{self, Position, Refusal},
};

use super::{backup, bootstrap};
use crate::{
    api::voters::{
        ChangeRequestBody, Member, RecoverRequest, VoterChangeResponse, VoterChangeStatus, Voters,
        VotersResponse, WaitingServerEntry,
    },
    handle::{
        Handle,
        backup_link::BackupLink,
        change_request::{self, ForwardError, LEADER_RESPONSE_TIMEOUT},
        survivor,
    },
    http::{
        request::{body::read_json, query::Query},
        response::{
            IndexedResponse,
            json::{json, ok_response},
            problem::Problem,
        },
        state::Api,
    },
    servers::{LocalServerState, PolledServerStatus, ServerHealth},
    snapshot::Snapshot,
    status_report,
    storage::removal_record,
};

const RECOVER_BODY_HINT: &str =
    r#"send {"keep":"…","i_will_lose_data":true} to the agent of the server to keep"#;
const CHANGE_BODY_HINT: &str = r#"send {"node":"…"} with an agent's or a member's id or name"#;

fn index(snapshot: &Snapshot) -> u64 {
    snapshot.server.as_ref().map_or(0, |server| server.index)
}

pub(crate) async fn get(State(api): State<Api>, uri: Uri, headers: HeaderMap) -> Result<Response, Problem> {
    let query = Query::parse(&uri, &[])?;
    let snapshot = api.snapshot(&query, index).await?;
    let voters = build_voters_response(&api.handle, &snapshot)?;
    let response = IndexedResponse::new(&snapshot, index(&snapshot), json(&voters));
    let unindexed = (voters.data_lost.len(), &voters.versions, &voters.cluster_version);
    let digest = BuildHasherDefault::<DefaultHasher>::new().hash_one(unindexed);
    Ok(response.with_etag_suffix(&digest.to_string()).to_response(&headers))
}

pub(crate) async fn add(State(api): State<Api>, headers: HeaderMap, body: Body) -> Result<Response, Problem> {
    forward_change_request(&api, ChangeOperation::Add, read_json(&headers, body, CHANGE_BODY_HINT).await?)
        .await
}

pub(crate) async fn remove(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    forward_change_request(&api, ChangeOperation::Remove, read_json(&headers, body, CHANGE_BODY_HINT).await?)
        .await
}

pub(crate) async fn replace(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    forward_change_request(&api, ChangeOperation::Replace, read_json(&headers, body, CHANGE_BODY_HINT).await?)
        .await
}

/// Starts recovery from quorum loss, which makes the local server the cluster's only voter.
pub(crate) async fn recover(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let request: RecoverRequest = read_json(&headers, body, RECOVER_BODY_HINT).await?;
    let snapshot = api.handle.snapshot();
    let cluster_id = check_recoverable(&api, &snapshot, &request).map_err(|why| Problem::conflict(&why))?;
    if is_store_usable(&api, &snapshot) {
        backup::plan(&api, Request { is_confirmed: true, ..Request::default() }).await?;
    } else if !snapshot.founding.decision.group().is_some_and(|group| group.recovers) {
        api.handle.recover(cluster_id).await?;
    }
    current_voters_response(&api)
}

/// Returns true if the store can arbitrate the recovery, which lets a majority that is only cut off cancel it. The local
/// copy must take part in that comparison, and the operator must not have chosen it over a later history.
fn is_store_usable(api: &Api, snapshot: &Snapshot) -> bool {
    let tag = snapshot.myself().and_then(|me| ReservedTag::Recovery.of(&me.tags));
    let own: HostReport = tag.and_then(|it| serde_json::from_str(it).ok()).unwrap_or_default();
    let is_compared = |link: &BackupLink| {
        let state = link.state.borrow();
        state.can_restore && state.record.as_ref().is_some_and(|it| own.has_current_data(it))
    };
    api.handle.links.backup.as_ref().is_some_and(is_compared)
        && own.can_prepare
        && own.server != ServerState::Unknown
        && own.error.is_none()
        && api.shared.configuration.now().config.draft.recovery_obstacle().is_none()
        && matches!(snapshot.myself().and_then(Position::of), Some(Position::Committed(_) | Position::Unread))
        && !snapshot.founding.decision.group().is_some_and(|group| group.recovers)
}

fn current_voters_response(api: &Api) -> Result<Response, Problem> {
    Ok(ok_response(json(&build_voters_response(&api.handle, &api.handle.snapshot())?)))
}

/// Checks that the request names the local server, which may be kept, and accepts the loss. Returns the cluster id.
fn check_recoverable(api: &Api, snapshot: &Snapshot, request: &RecoverRequest) -> Result<ClusterId, String> {
    let me = snapshot.myself().ok_or("this agent is not ready: retry")?;
    if former_id::resolve_text(&snapshot.membership, &request.keep) != me.id.to_string()
        && request.keep != me.name.as_str()
    {
        return Err(format!(
            "this is the agent of {}: run the command on the agent of {}",
            me.name, request.keep
        ));
    }
    // This comes first, because a learner keeps naming a leader that has failed.
    snapshot.server.iter().try_for_each(|seen| check_not_learner(api, snapshot, seen))?;
    let view = (&*snapshot.membership, &*snapshot.founding, &*snapshot.quorum);
    survivors::choose(view, survivor::support(&api.handle), Some(me.id))
        .map_err(|refusal| describe_refusal(api, snapshot, refusal))?;
    if let Some(cluster) = &snapshot.founding.cluster
        && request.i_will_lose_data
    {
        return Ok(cluster.id);
    }
    Err(format!(
        "writes not replicated to the server of {} will be lost: confirm with \"i_will_lose_data\":true",
        me.name
    ))
}

fn describe_refusal(api: &Api, snapshot: &Snapshot, refusal: Refusal<'_>) -> String {
    let seen = snapshot.server.as_deref();
    match refusal {
        Refusal::Unsupported => "this agent cannot recover its server as a single-node cluster: use the server's own tool".to_owned(),
        Refusal::Preempted => "a recovery through the backup store has begun: see \"A recovery that cannot finish\" in runbook.md".to_owned(),
        Refusal::Ejected => survivors::EJECTED_MAJORITY.to_owned(),
        Refusal::NoCluster => "this agent knows no cluster that has formed: see `chronik-agent bootstrap`".to_owned(),
        Refusal::HasLeader => {
            let leader = seen.and_then(|seen| seen.leader.as_ref()?.name.as_ref());
            format!(
                "{} is the leader, so quorum is not lost: replace a failed voter with `chronik-agent voters replace`",
                leader.map_or("another server", NodeName::as_str)
            )
        }
        Refusal::NoData => "this server has no usable data of the cluster: keep another one, or see \"Old data\" in runbook.md".to_owned(),
        Refusal::Unchecked(_) => {
            let problem = seen.and_then(|seen| describe_unknown_state(api, seen));
            format!("cannot tell whether the quorum is lost: {}", problem.as_deref().unwrap_or("retry"))
        }
        Refusal::Uncompared(host) => {
            let fix = match Position::of(host) {
                Some(Position::Unmounted) => "mount its data volume",
                Some(_) => "restart its server through `exec`, which reads the data",
                None => "upgrade its agent",
            };
            format!("{} may have the newest data: {fix}, or stop its agent to give that copy up", host.name)
        }
        Refusal::Behind(best) => format!(
            "{0} has newer data: run the command there with --keep {0}, or stop its agent to give that copy up",
            best.name
        ),
        Refusal::Running { other, .. } => format!(
            "the agent of {} is alive and its server may still be running: stop that server first, or it would keep \
             running with the old membership",
            other.name
        ),
    }
}

/// Fails with the manual steps if the local server is a learner of a kind that cannot become the only voter.
fn check_not_learner(api: &Api, snapshot: &Snapshot, seen: &PolledServerStatus) -> Result<(), String> {
    let me = snapshot.about.id;
    let joins = matches!(&snapshot.founding.decision, Decision::Join(group) if !group.me.voter);
    let is_learner = seen.members.iter().find(|it| it.id == Some(me)).map_or(joins, |it| !it.votes);
    let restore = api.shared.driver.as_deref().and_then(|driver| driver.kind().properties().learner_restore);
    let Some(restore) = restore.filter(|_| is_learner) else { return Ok(()) };
    Err(format!(
        "this server is a learner, which cannot become the only voter: keep a voter instead. If every voter is lost \
         permanently, stop all servers. For this one, {restore}. Start it through `exec`, run `chronik-agent bootstrap \
         adopt --voter {me}`, and start the others with their data moved aside"
    ))
}

/// Returns an explanation if the agent cannot tell whether the local server is up: either the last poll's error, or
/// that there has been no poll yet. Otherwise returns `None`.
fn describe_unknown_state(api: &Api, seen: &PolledServerStatus) -> Option<String> {
    let is_unknown = api.handle.state.get().server_health.state == LocalServerState::Unknown;
    is_unknown.then(|| {
        seen.troubles.first().map_or("the server has not been polled yet; retry", String::as_str).to_owned()
    })
}

/// Forwards a membership change request to the leader's agent and returns its response.
async fn forward_change_request(
    api: &Api,
    operation: ChangeOperation,
    request: ChangeRequestBody,
) -> Result<Response, Problem> {
    let snapshot = api.handle.snapshot();
    let seen = require_server_status(&snapshot)?;
    let node = former_id::resolve_text(&snapshot.membership, &request.node);
    let target = ChangeTarget { node: &node, accepts_data_loss: request.i_will_lose_data };
    let removes_local_server = target.is_departure(operation, snapshot.about.id);
    let response = change_request::forward(&api.handle, (operation, target), request.ticket).await;
    let ChangeResponse { verdict, text, ticket, newcomer: joiner, .. } =
        response.map_err(|error| describe_forward_error(api, seen, error))?;
    // After `leave --for-good`, the agent may stop before it sees the new voter list.
    if removes_local_server && verdict == ChangeResultKind::Made {
        removal_record::write(&api.shared.configuration.now().config);
    }
    let verdict = match verdict {
        ChangeResultKind::Done => VoterChangeStatus::Done,
        ChangeResultKind::Plan => VoterChangeStatus::Plan,
        ChangeResultKind::Made => VoterChangeStatus::Made,
        ChangeResultKind::Waits => VoterChangeStatus::Waits,
        ChangeResultKind::Refused => return Err(Problem::conflict(&text)),
    };
    Ok(ok_response(json(&VoterChangeResponse { verdict, text, ticket, newcomer: joiner })))
}

fn require_server_status(snapshot: &Snapshot) -> Result<&PolledServerStatus, Problem> {
    if snapshot.myself().is_some_and(|me| me.role == Role::Observer) {
        return Err(Problem::conflict(
            &"this agent is an observer, and only the servers' agents manage voters: see `chronik-agent servers`",
        ));
    }
    snapshot.server.as_deref().ok_or_else(|| {
        Problem::conflict(
            &"this agent does not manage a server: start it with --server, or use an agent that has that flag",
        )
    })
}

fn describe_forward_error(api: &Api, seen: &PolledServerStatus, error: ForwardError) -> Problem {
    match error {
        ForwardError::NoLeader => {
            let server = &seen.server;
            let detail = describe_unknown_state(api, seen).unwrap_or_else(|| {
                format!(
                    "{server} knows no leader, or the leader has no agent: start a majority of the voters, each with \
                     its agent"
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

pub(super) fn build_voters_response(handle: &Handle, snapshot: &Snapshot) -> Result<VotersResponse, Problem> {
    let seen = require_server_status(snapshot)?;
    // Other agents may have reported a newer voter list than the local server has applied. If so, count its voters too.
    let is_newer = |cluster: &&Cluster| seen.applied.is_some_and(|applied| cluster.config_index > applied);
    let newer = snapshot.founding.cluster.as_ref().filter(is_newer);
    let has_vote = |id| newer.is_some_and(|cluster| cluster.has_voter(id));
    let members = seen.members.iter().map(|member| Member {
        member: member.member.clone(),
        name: member.name.clone(),
        id: member.id,
        address: member.address.clone(),
        votes: member.votes || member.id.is_some_and(has_vote),
        up: member.up,
    });
    let waits = seen.waits.iter().map(|wait| WaitingServerEntry {
        id: wait.id,
        name: wait.name.clone(),
        code: wait.code.to_owned(),
        message: wait.message.clone(),
    });
    let voters = Voters {
        index: seen.index,
        server: seen.server.clone(),
        answers: seen.answers,
        leader: bootstrap::to_api_driver(seen).leader,
        members: members.collect(),
        waits: waits.collect(),
    };
    let ServerHealth { state, unknown, replication_pending, .. } = handle.state.get().server_health.clone();
    let data_lost = status_report::current(handle, snapshot)
        .problems
        .into_iter()
        .filter(|problem| problem.code == "data_lost");
    let verdict = handle.state.get().verdict.current.clone().map(|(verdict, _)| verdict);
    let judged = verdict.iter().flat_map(|it| &it.members);
    Ok(VotersResponse {
        versions: judged.filter_map(|it| Some((it.name.clone(), it.version.clone()?))).collect(),
        cluster_version: verdict.and_then(|it| Some(it.cluster_version?.to_string())),
        data_lost: data_lost.filter_map(|problem| problem.node.zip(problem.fix)).collect(),
        voters,
        state: Some(state),
        troubles: seen.troubles.clone(),
        unknown,
        replication_pending,
    })
}
