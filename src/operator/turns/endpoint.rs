//! Handles `/v1/maintenance/turn`, which shows, requests and releases this host's maintenance turn.

use axum::{
    body::Body,
    extract::State,
    http::{HeaderMap, Uri},
    response::Response,
};
use chronik_core::{
    defrag,
    node::Role,
    planner::Finding,
    status::Code,
    turn::{self, Ask, HostTurn, Purpose, RestartFacts, RestartRefusal, RestartResponse},
};

use super::window::parse_duration;
use crate::{
    api::maintenance::{DEFAULT_TURN_TIMEOUT, TurnRequest, TurnStatus},
    http::{
        request::{body::read_json, query::Query},
        response::{
            IndexedResponse,
            json::{json, ok_response},
            problem::Problem,
        },
        state::Api,
    },
    os::clock::now,
    servers::LocalServerState,
};

const BODY_HINT: &str = r#"send {"owner":"patching"}"#;
const MAX_OWNER_BYTES: usize = 256;
const NEEDED: &str = "this host has the turn, but the quorum may now depend on its server; see `chronik-agent status`";
const CANCELLED: &str =
    "this request is cancelled: follow `chronik-agent status`, and ask again if the update is safe";
const ACCEPT_COST: &str = "`chronik-agent status` names that data: accept this with --i-will-lose-data, or with the \
                           FleetLock group i-will-lose-data";

pub(crate) async fn get(
    State(api): State<Api>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    Query::parse(&uri, &[])?;
    let index = api.handle.operator.status.get().index;
    Ok(IndexedResponse::with_content_etag(index, json(&status(&api))).to_response(&headers))
}

pub(crate) async fn put(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    Ok(ok_response(json(&request(
        &api,
        read_json(&headers, body, BODY_HINT).await?,
    )?)))
}

pub(crate) async fn delete(State(api): State<Api>, uri: Uri) -> Result<Response, Problem> {
    let query = Query::parse(&uri, &["owner", "node", "failed"])?;
    if let Some(owner) = query.one("failed")? {
        api.handle
            .operator
            .turns
            .turn
            .update(|turn| turn.fail(owner));
    }
    match query.one("node")? {
        Some(name) => dismiss(&api, name)?,
        None => release(&api, query.one("owner")?.or(query.one("failed")?)),
    }
    Ok(ok_response(json(&status(&api))))
}

/// Asks for the turn or renews the request, and returns its state for this owner.
pub(crate) fn request(
    api: &Api,
    TurnRequest {
        owner,
        timeout,
        until,
        i_will_lose_data,
    }: TurnRequest,
) -> Result<TurnStatus, Problem> {
    if !(1..=MAX_OWNER_BYTES).contains(&owner.len()) {
        let detail = format!(
            "the client's name has {} bytes, instead of 1 to {MAX_OWNER_BYTES}",
            owner.len()
        );
        return Err(Problem::bad_request(detail));
    }
    let timeout = parse_duration(timeout.as_deref().unwrap_or(DEFAULT_TURN_TIMEOUT))
        .map_err(Problem::bad_request)?;
    if api.shared.driver.is_none() {
        if api
            .handle
            .snapshot()
            .myself()
            .is_none_or(|me| me.role == Role::Server)
        {
            return Err(Problem::conflict(
                &"this agent cannot tell when its server may stop: start it with --server, or with --role observer \
                  if the host has no server",
            ));
        }
        return Ok(TurnStatus {
            state: turn::State::Granted,
            owner: Some(owner),
            reason: None,
            ..status(api)
        });
    }
    request_restart(
        api,
        &Ask {
            owner,
            purpose: Purpose::Restart,
            timeout,
            until,
        },
        i_will_lose_data,
    )
}

fn request_restart(api: &Api, ask: &Ask, i_will_lose_data: bool) -> Result<TurnStatus, Problem> {
    let (turns, repair) = (&api.handle.operator.turns, api.handle.operator.repair.get());
    let snapshot = api.handle.snapshot();
    let failed = repair
        .shared
        .failed_turn(snapshot.about.id, turns.turn().ledger());
    let refused = finding(api, &Code::TurnRefused);
    let cost = restart_cost(api);
    let facts = RestartFacts {
        is_rollout_stopped: failed.is_some(),
        risks_data: !i_will_lose_data && cost.is_some(),
        is_server_needed: repair
            .shared
            .depends_on(snapshot.about.id, &snapshot.membership),
        is_server_down: repair.server_health.state == LocalServerState::Down,
        lacks_verdict: repair.verdict.current.is_none(),
        is_refused: refused.is_some(),
    };
    let (mut response, mut after) = (RestartResponse::Open, HostTurn::default());
    turns.turn.update(|turn| {
        response = turn.request_restart(ask, facts, now());
        // A later read could show another client's grant.
        after.clone_from(turn);
    });
    let status = describe(
        api,
        &after,
        after.request_state().unwrap_or(turn::State::Waiting),
    );
    let reason = match response {
        RestartResponse::Open => return Ok(status),
        RestartResponse::Suspended => NEEDED.to_owned(),
        RestartResponse::OtherOwner => match status.owner.as_deref().unwrap_or_default() {
            defrag::OWNER => "this host's database is defragmented first".to_owned(),
            other => format!(
                "{other:?} has asked for this host's turn first; if that client is gone, run `chronik-agent maintenance release`"
            ),
        },
        RestartResponse::Cancelled(refusal) => {
            return Err(Problem::conflict(&match refusal {
                RestartRefusal::RolloutStopped => {
                    format!("{}; {CANCELLED}", failed.map_or("", |it| &it.message))
                }
                RestartRefusal::RisksData => format!("{}; {ACCEPT_COST}", cost.unwrap_or_default()),
                RestartRefusal::ByPlanner => refused.unwrap_or_default(),
            }));
        }
    };
    Ok(TurnStatus {
        state: turn::State::Waiting,
        reason: Some(reason),
        ..status
    })
}

/// Returns what a restart costs, if the local server may be serving data that cannot do without it.
fn restart_cost(api: &Api) -> Option<&'static str> {
    let snapshot = api.handle.snapshot();
    let health = api.handle.operator.repair.get().server_health.clone();

    let is_voter = snapshot
        .founding
        .cluster
        .as_ref()
        .is_some_and(|it| it.has_voter(snapshot.about.id));
    if !is_voter {
        return None;
    }

    match health.state {
        LocalServerState::Up => health.restart_cost,
        LocalServerState::Down => None,
        // This driver has never polled, so it assumes the worst.
        LocalServerState::Unknown | LocalServerState::WrongCluster => {
            api.shared.driver.as_deref()?.restart_cost()
        }
    }
}

pub(super) fn release(api: &Api, owner: Option<&str>) {
    api.handle
        .operator
        .turns
        .turn
        .update(|turn| turn.release_restart(owner, now()));
}

fn dismiss(api: &Api, name: &str) -> Result<(), Problem> {
    let TurnStatus {
        holder,
        mut overdue,
        ..
    } = status(api);
    overdue.extend(holder);
    if api.shared.driver.is_none() {
        return Err(Problem::conflict(
            &"only an agent with --server can end another host's turn",
        ));
    }
    if !overdue.iter().any(|it| it == name) {
        return Err(Problem::conflict(&format!(
            "{name:?} has no open turn; the hosts that have one are {overdue:?}"
        )));
    }
    api.handle
        .operator
        .turns
        .turn
        .update(|turn| turn.dismiss(name));
    Ok(())
}

pub(crate) fn status(api: &Api) -> TurnStatus {
    let own = api.handle.operator.turns.turn();
    describe(api, &own, own.state(api.handle.snapshot().about.id))
}

fn describe(api: &Api, own: &HostTurn, state: turn::State) -> TurnStatus {
    let repair = api.handle.operator.repair.get();
    let ledger = own.ledger().max(&repair.shared.turns);
    let reason = match state {
        turn::State::Waiting if repair.verdict.current.is_none() => {
            Some("no agent reports that the cluster has a quorum".to_owned())
        }
        turn::State::Waiting => finding(api, &Code::TurnWaiting),
        turn::State::Overdue => finding(api, &Code::TurnOverdue),
        turn::State::Idle | turn::State::Granted | turn::State::Recovering => None,
    };
    TurnStatus {
        state,
        owner: own.ask().map(|ask| ask.owner.clone()),
        reason,
        holder: ledger.turn.as_ref().map(|turn| turn.name.clone()),
        overdue: ledger
            .unfinished
            .iter()
            .map(|turn| turn.name.clone())
            .collect(),
    }
}

/// Returns the planner's finding about this host, with its fix.
fn finding(api: &Api, code: &Code) -> Option<String> {
    let (state, name) = (
        api.handle.operator.repair.get(),
        api.handle.snapshot().myself()?.name.to_string(),
    );
    let mut findings = state.verdict.current.as_ref()?.0.findings.iter();
    let Finding { message, fix, .. } =
        findings.find(|it| it.node.as_ref() == Some(&name) && it.code == code.as_str())?;
    Some(
        fix.as_ref()
            .map_or_else(|| message.clone(), |fix| format!("{message}; {fix}")),
    )
}
