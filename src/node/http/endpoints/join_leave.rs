//! Handles the gossip membership operations: `POST /v1/join`, `POST /v1/leave` and `DELETE /v1/members/{id}`.

use std::{net::SocketAddr, time::Duration};

use axum::{
    body::Body,
    extract::{Path, State},
    http::{HeaderMap, StatusCode},
    response::Response,
};
use chronik_core::{
    bootstrap::ForgetRefused,
    mode::VoterSource,
    node::NodeId,
    seats::{MustStay, PlannedStop, RECHECK_TIMEOUT},
};
use chronik_rules::survivors;
use tokio::time::timeout;

use crate::{
    api,
    config::parse_value::gossip_addr,
    handle::{Handle, HandleError, JoinOutcome},
    http::{
        limits::MAX_JOIN_ADDRS,
        request::{body::read_json, operator_name::OperatorFromHeader},
        response::{
            json::{json, ok_response},
            problem::Problem,
        },
        state::Api,
    },
    snapshot::Snapshot,
};

/// How long a permanent leave waits for the voters to agree, and then to take note.
const RETIREMENT_TIMEOUT: Duration = Duration::from_secs(10);
const JOIN_BODY_HINT: &str = r#"send {"addrs":["10.0.0.1:7946"]}"#;

/// Handles `POST /v1/join`. The status is 200 even if no address responds; the body has the result for each.
pub(crate) async fn join(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let request: api::JoinRequest = read_json(&headers, body, JOIN_BODY_HINT).await?;
    let outcomes = api
        .handle
        .join(parse_join_addrs(
            &request,
            api.handle.snapshot().about.bound.port(),
        )?)
        .await?;

    let results: Vec<_> = outcomes
        .into_iter()
        .map(|JoinOutcome { addr, error }| api::JoinResult { addr, error })
        .collect();
    let joined = results
        .iter()
        .filter(|result| result.error.is_none())
        .count();
    Ok(ok_response(json(&api::JoinResponse { joined, results })))
}

pub(crate) async fn leave(State(api): State<Api>) -> Result<Response, Problem> {
    api.handle.leave().await?;
    Ok(ok_response(json(&api::LeaveResponse { left: true })))
}

/// Leaves once the voters have agreed that this host may go permanently.
pub(crate) async fn leave_for_good(State(api): State<Api>) -> Result<Response, Problem> {
    let handle = &api.handle;
    if handle.roster().source != VoterSource::Agents {
        return Err(Problem::conflict(
            &"the agents keep no list of voters: remove any server from its cluster, and use /v1/leave",
        ));
    }

    let mut retirement = Retirement::announce(handle);
    let is_rechecked = |snapshot: &Snapshot| match &snapshot.roster.list.planned_stop {
        Some((PlannedStop::Permanent, answer)) => !matches!(answer, Err(MustStay::Rechecking(_))),
        Some((PlannedStop::Temporary, _)) | None => false,
    };
    timeout(RECHECK_TIMEOUT, handle.wait_for(is_rechecked))
        .await
        .ok();

    let mut answer = Err(MustStay::Agreeing);
    let is_decided = |snapshot: &Snapshot| {
        answer = snapshot.roster.list.check_stop(PlannedStop::Permanent);
        !answer.as_ref().is_err_and(MustStay::is_pending)
    };
    timeout(RETIREMENT_TIMEOUT, handle.wait_for(is_decided))
        .await
        .ok();

    if let Err(reason) = answer {
        let remedy = if matches!(reason, MustStay::CopiesUnchecked(_)) {
            ""
        } else {
            ": repeat the command once `chronik-agent health --for caught-up` passes"
        };
        return Err(Problem::conflict(&format!(
            "{reason}; the agent keeps running{remedy}"
        )));
    }
    retirement.is_final = true;
    leave(State(api.clone())).await
}

/// The announcement of a permanent leave. It is withdrawn if the request is refused or abandoned.
struct Retirement<'a> {
    handle: &'a Handle,
    is_final: bool,
}

impl<'a> Retirement<'a> {
    fn announce(handle: &'a Handle) -> Self {
        handle.set_retiring(true);
        Self {
            handle,
            is_final: false,
        }
    }
}

impl Drop for Retirement<'_> {
    fn drop(&mut self) {
        self.handle.set_retiring(self.is_final);
    }
}

/// Removes a failed or left member from every agent's member list. An unknown id gives 404. A live member gives 409, as
/// does a departed voter without which the agents could lose track of their cluster.
pub(crate) async fn forget(
    State(api): State<Api>,
    OperatorFromHeader(by): OperatorFromHeader,
    Path(id): Path<String>,
) -> Result<Response, Problem> {
    let forgotten: NodeId = id.parse().map_err(|error| {
        Problem::bad_request(format!("{error}; `chronik-agent members` lists the ids"))
    })?;

    let snapshot = api.handle.snapshot();
    // This finds a cluster that a recovery has made and that has no live voter. Only its voters' reports show that it
    // exists.
    if let Some(cluster) = survivors::lost_successor(&snapshot.membership, &snapshot.founding)
        && cluster.has_voter(forgotten)
    {
        return Err(Problem::conflict(&format!(
            "{forgotten} is a voter of the recovered cluster {}, and without it the other \
             hosts could bootstrap an empty one: see \"A recovered cluster is lost again\" \
             in runbook.md",
            cluster.id
        )));
    }

    // `counts` is true if the node may have voted in the bootstrap, and so still counts for it.
    match api.handle.forget(forgotten, by).await {
        Ok(counts) => Ok(ok_response(json(&api::ForgetResponse {
            forgotten,
            counts,
        }))),
        Err(HandleError::Refused(refused @ ForgetRefused::Unknown(_))) => {
            Err(Problem::new(StatusCode::NOT_FOUND, refused.to_string()))
        }
        Err(error) => Err(error.into()),
    }
}

fn parse_join_addrs(
    request: &api::JoinRequest,
    default_port: u16,
) -> Result<Vec<SocketAddr>, Problem> {
    if request.addrs.is_empty() {
        return Err(Problem::bad_request(format!(
            "`addrs` is empty: {JOIN_BODY_HINT}"
        )));
    }
    if request.addrs.len() > MAX_JOIN_ADDRS {
        return Err(Problem::bad_request(format!(
            "`addrs` has {} addresses: send at most {MAX_JOIN_ADDRS}; one that works is enough",
            request.addrs.len()
        )));
    }

    let parse = |text: &String| {
        gossip_addr(text, default_port).ok_or_else(|| {
            Problem::bad_request(format!(
                "{text:?} is not a valid address: send ADDR or ADDR:PORT; \
                 for a host name, use --retry-join"
            ))
        })
    };
    request.addrs.iter().map(parse).collect()
}
