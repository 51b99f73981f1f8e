//! Handles `/v1/maintenance/turn`, which shows, requests and releases this host's maintenance turn.

use axum::{
    body::Body,
    extract::State,
    http::{HeaderMap, Uri},
    response::Response,
};
use chronik_core::{
    node::Role,
    turn::{self, Ask, HostTurn, Purpose, RestartFacts, RestartRefusal, RestartResponse},
};
use chronik_os::clock::now;
use chronik_rules::{defrag, planner::Finding, status::Code};
use chronik_servers::LocalServerState;

use super::seat_turn;
use crate::{
    api::maintenance::parse_duration,
    api::maintenance::{DEFAULT_TURN_TIMEOUT, TurnRequest, TurnStatus},
    handle::Handle,
    http::{
        request::{body::read_json, query::Query},
        response::{
            IndexedResponse,
            json::{json, ok_response},
            problem::Problem,
        },
        state::Api,
    },
};

const BODY_HINT: &str = r#"send {"owner":"patching"}"#;
/// The owner of the turn that a drained host keeps.
pub(super) const DRAIN_OWNER: &str = "drain";
const DRAINED: &str = "this host is drained, and keeps its turn until `chronik-agent drain --cancel`; \
                       repeat the drain to learn whether its server may be stopped";
const MAX_OWNER_BYTES: usize = 256;
const NEEDED: &str = "this host has the turn, but the quorum may now depend on its server; see `chronik-agent status`";
const CANCELLED: &str =
    "this request is cancelled: follow `chronik-agent status`, and ask again if the update is safe";
const ACCEPT_COST: &str = "`chronik-agent status` names that data: accept this with --i-will-lose-data, or with the \
                           FleetLock group i-will-lose-data";

/// What is known about the local server before it is polled.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Server {
    pub(crate) has_driver: bool,
    /// What a restart may cost while the server's state is unknown.
    pub(crate) worst_cost: Option<&'static str>,
}

impl Server {
    fn of(api: &Api) -> Self {
        let driver = api.shared.driver.as_deref();
        Self {
            has_driver: driver.is_some(),
            // This driver instance has never polled the server, so it reports the worst cost.
            worst_cost: driver.and_then(|driver| driver.restart_cost()),
        }
    }
}

pub(crate) async fn get(
    State(api): State<Api>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    Query::parse(&uri, &[])?;
    let index = api.handle.operator.status.index();
    Ok(IndexedResponse::with_content_etag(index, json(&status(&api))).to_response(&headers))
}

pub(crate) async fn put(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let turn_request = read_json(&headers, body, BODY_HINT).await?;
    let status = request_with_recheck(&api, turn_request).await?;
    Ok(ok_response(json(&status)))
}

/// Releases this host's turn, or only that of `owner` if the query names one. `failed` names an owner whose command has
/// failed, which is recorded before its turn is released. With `node`, the cluster instead stops waiting for that other
/// host.
pub(crate) async fn delete(State(api): State<Api>, uri: Uri) -> Result<Response, Problem> {
    let query = Query::parse(&uri, &["owner", "node", "failed"])?;
    if let Some(owner) = query.one("failed")? {
        api.handle
            .operator
            .turns
            .turn
            .update(|turn| turn.fail(owner));
    }

    // Without its turn, a drained host would count as a copy that stays.
    let owner = query.one("owner")?.or(query.one("failed")?);
    let ends_drain = api.handle.operator.turns.turn().is_granted(DRAIN_OWNER)
        && owner.is_none_or(|owner| owner == DRAIN_OWNER);

    match query.one("node")? {
        Some(name) => dismiss(&api, name)?,
        None if ends_drain => return Err(Problem::conflict(&DRAINED)),
        None => release(&api.handle, owner),
    }
    Ok(ok_response(json(&status(&api))))
}

/// Like [`request`]. Without a driver, an owner that asks again for the turn that it holds until its release may be about
/// to stop the server, so the other copies must first pass their checks again.
pub(super) async fn request_with_recheck(
    api: &Api,
    turn_request: TurnRequest,
) -> Result<TurnStatus, Problem> {
    let turn = api.handle.operator.turns.turn();
    let is_repeated = api.shared.driver.is_none()
        && turn_request.until == turn::Until::Released
        && turn.is_granted(&turn_request.owner);
    let is_needed = is_repeated && seat_turn::check_again(&api.handle).await.is_err();

    let mut status = request(api, turn_request)?;
    if is_needed && status.state == turn::State::Granted {
        status.state = turn::State::Waiting;
        status.reason = Some(NEEDED.to_owned());
    }
    Ok(status)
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
        let snapshot = api.handle.snapshot();
        let may_have_server = snapshot.myself().is_none_or(|me| me.role == Role::Server);
        if !may_have_server {
            return Ok(TurnStatus {
                state: turn::State::Granted,
                owner: Some(owner),
                reason: None,
                ..status(api)
            });
        }
        if !seat_turn::applies(&snapshot) {
            return Err(Problem::conflict(
                &"this agent has neither a driver nor seats, so it cannot tell when its server may stop: \
                  start it with --server, or with --role observer if the host has no server",
            ));
        }
    }

    let ask = Ask {
        owner,
        purpose: Purpose::Restart,
        timeout,
        until,
    };
    request_restart(&api.handle, Server::of(api), &ask, i_will_lose_data)
        .map_err(|why| Problem::conflict(&why))
}

/// Requests or renews this host's turn for `ask`, and returns the status for that client. The status is `Waiting` with
/// a reason if the turn is suspended or another client asked first. A request that is cancelled gives an error.
pub(crate) fn request_restart(
    handle: &Handle,
    server: Server,
    ask: &Ask,
    i_will_lose_data: bool,
) -> Result<TurnStatus, String> {
    let turns = &handle.operator.turns;
    let repair = handle.operator.repair.get();
    let snapshot = handle.snapshot();
    let me = snapshot.about.id;

    // Another host's failed or overdue restart stops a rollout, so that a bad update does not reach every host.
    let failed_turn = repair.shared.failed_turn(me, turns.turn().ledger());
    let planner_refusal = finding(handle, &Code::TurnRefused);
    let cost = restart_cost(handle, server);
    let (facts, why_never) = if server.has_driver {
        let facts = RestartFacts {
            is_rollout_stopped: failed_turn.is_some(),
            risks_data: !i_will_lose_data && cost.is_some(),
            is_server_needed: repair.shared.depends_on(me, &snapshot.membership),
            is_server_down: repair.server_health.state == LocalServerState::Down,
            lacks_verdict: repair.verdict.current.is_none(),
            is_refused: planner_refusal.is_some(),
        };
        (facts, planner_refusal.unwrap_or_default())
    } else {
        (
            seat_turn::restart_facts(&snapshot),
            seat_turn::TOO_FEW_SEATS.to_owned(),
        )
    };

    let mut response = RestartResponse::Open;
    let mut turn_after = HostTurn::default();
    turns.turn.update(|turn| {
        response = turn.request_restart(ask, facts, now());
        // The turn is copied inside the update, because a later read could show a grant to another client.
        turn_after.clone_from(turn);
    });
    // There is no state if the request was cancelled, or if a defragmentation has asked for the turn first.
    let state = turn_after.request_state().unwrap_or(turn::State::Waiting);
    let status = describe(handle, server, &turn_after, state);

    let reason = match response {
        RestartResponse::Open => return Ok(status),
        // The client already has the turn and asks again, but stopping the server could now cost the quorum.
        RestartResponse::Suspended => NEEDED.to_owned(),
        RestartResponse::OtherOwner => match status.owner.as_deref().unwrap_or_default() {
            defrag::OWNER => "this host's database is defragmented first".to_owned(),
            DRAIN_OWNER => DRAINED.to_owned(),
            other => format!(
                "{other:?} has asked for this host's turn first; if that client is gone, run \
                 `chronik-agent maintenance release`"
            ),
        },
        RestartResponse::Cancelled(refusal) => {
            let why = match refusal {
                RestartRefusal::RolloutStopped => {
                    let failure = failed_turn.map_or("", |failed| &failed.message);
                    format!("{failure}; {CANCELLED}")
                }
                RestartRefusal::RisksData => format!("{}; {ACCEPT_COST}", cost.unwrap_or_default()),
                RestartRefusal::ByPlanner => why_never,
            };
            return Err(why);
        }
    };
    Ok(TurnStatus {
        state: turn::State::Waiting,
        reason: Some(reason),
        ..status
    })
}

/// Returns what a restart costs, if the local server may be serving data that cannot do without it.
fn restart_cost(handle: &Handle, server: Server) -> Option<&'static str> {
    let snapshot = handle.snapshot();
    let health = handle.operator.repair.get().server_health.clone();

    let is_voter = snapshot
        .founding
        .cluster
        .as_ref()
        .is_some_and(|cluster| cluster.has_voter(snapshot.about.id));
    if !is_voter {
        return None;
    }

    if health.state == LocalServerState::Up {
        return health.restart_cost;
    }
    if health.state == LocalServerState::Down {
        return None;
    }

    server.worst_cost
}

pub(crate) fn release(handle: &Handle, owner: Option<&str>) {
    handle
        .operator
        .turns
        .turn
        .update(|turn| turn.release_restart(owner, now()));
}

/// Removes the host `name` from the replicated ledger of turns, so that the other hosts stop waiting for it. It must
/// hold the turn or be overdue. If it still uses its turn, the planner gives that back to it.
fn dismiss(api: &Api, name: &str) -> Result<(), Problem> {
    let status = status(api);
    let mut open_turns = status.overdue;
    if let Some(holder) = status.holder {
        open_turns.push(holder);
    }

    if api.shared.driver.is_none() {
        return Err(Problem::conflict(
            &"only an agent with --server can end another host's turn: release it on that host, or replace that host",
        ));
    }
    if !open_turns.iter().any(|host| host == name) {
        return Err(Problem::conflict(&format!(
            "{name:?} has no open turn; the hosts that have one are {open_turns:?}"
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
    describe(
        &api.handle,
        Server::of(api),
        &own,
        own.state(api.handle.snapshot().about.id),
    )
}

/// Builds the API's view of this host's turn `own` in `state`: why it waits or is overdue, and which hosts hold the
/// turn or have not come back.
fn describe(handle: &Handle, server: Server, own: &HostTurn, state: turn::State) -> TurnStatus {
    let repair = handle.operator.repair.get();
    // The turn and the planners' shared state each have a copy of the replicated ledger. The greater copy is the newer
    // one.
    let ledger = own.ledger().max(&repair.shared.turns);

    let reason = match state {
        turn::State::Waiting if !server.has_driver => {
            let reason = seat_turn::check(&handle.snapshot()).err();
            reason
                .filter(|reason| !reason.is_pending())
                .map(|reason| reason.to_string())
        }
        // The verdict is the planner's published assessment of the cluster. The other reasons are among its findings.
        turn::State::Waiting if repair.verdict.current.is_none() => {
            Some("no agent reports that the cluster has a quorum".to_owned())
        }
        turn::State::Waiting => finding(handle, &Code::TurnWaiting),
        turn::State::Overdue => finding(handle, &Code::TurnOverdue),
        turn::State::Idle | turn::State::Granted | turn::State::Recovering => None,
    };

    let running = handle.operator.turns.server.borrow();
    let launch = if server.has_driver {
        running.stoppable_launch(now())
    } else {
        running.launch(now())
    };
    TurnStatus {
        state,
        launch: launch.map(|launch| launch.id),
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
pub(super) fn finding(handle: &Handle, code: &Code) -> Option<String> {
    let repair = handle.operator.repair.get();
    let name = handle.snapshot().myself()?.name.to_string();
    let (verdict, _) = repair.verdict.current.as_ref()?;

    let Finding { message, fix, .. } = verdict
        .findings
        .iter()
        .find(|finding| finding.node.as_ref() == Some(&name) && finding.code == code.as_str())?;
    match fix {
        Some(fix) => Some(format!("{message}; {fix}")),
        None => Some(message.clone()),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use chronik_rules::planner::Verdict;

    use super::*;
    use crate::http::fixture;

    #[test]
    fn request_waits_for_a_verdict_and_then_for_the_planners_reason_about_this_host() {
        let (api, ..) = fixture::api();
        let reason = || ask(&api, "patching").unwrap().reason;
        assert_eq!(
            reason().as_deref(),
            Some("no agent reports that the cluster has a quorum")
        );

        for (node, code, fix, expected) in [
            ("node-1", Code::TurnWaiting, None, Some("(why)")),
            (
                "node-1",
                Code::TurnWaiting,
                Some("(fix)"),
                Some("(why); (fix)"),
            ),
            ("node-2", Code::TurnWaiting, None, None),
            ("node-1", Code::TurnOverdue, None, None),
        ] {
            set_finding(&api, node, &code, fix);

            assert_eq!(reason().as_deref(), expected, "{node} {code:?}");
        }
    }

    #[test]
    fn request_that_the_planner_refuses_fails_with_its_reason() {
        let (api, ..) = fixture::api();
        set_finding(&api, "node-1", &Code::TurnWaiting, None);
        ask(&api, "patching").unwrap();

        set_finding(&api, "node-1", &Code::TurnRefused, Some("(fix)"));

        assert_eq!(ask(&api, "patching").unwrap_err(), "(why); (fix)");
    }

    #[test]
    fn second_client_is_told_about_the_first_until_that_releases_its_request() {
        for (first, expected) in [
            (DRAIN_OWNER, DRAINED),
            (
                "patching",
                "\"patching\" has asked for this host's turn first; if that client is gone, run \
                 `chronik-agent maintenance release`",
            ),
        ] {
            let (api, ..) = fixture::api();
            ask(&api, first).unwrap();

            assert_eq!(
                ask(&api, "second").unwrap().reason.as_deref(),
                Some(expected)
            );

            release(&api.handle, Some(first));
            assert_eq!(
                ask(&api, "second").unwrap().owner.as_deref(),
                Some("second")
            );
        }
    }

    #[test]
    fn granted_turn_is_suspended_without_a_verdict_unless_the_server_is_down() {
        for (state, expected) in [
            (LocalServerState::Up, Some(NEEDED)),
            (LocalServerState::Down, None),
        ] {
            let (api, ..) = fixture::api();
            let operator = &api.handle.operator;
            ask(&api, "patching").unwrap();
            let drain_began = now() - Duration::from_secs(5);
            operator.turns.turn.update(|turn| {
                for at in [drain_began, now()] {
                    turn.observe_seat(fixture::id(1), "node-1", true, true, at);
                }
                let is_server_needed = false;
                turn.request(turn.ask().cloned().unwrap(), is_server_needed, now());
            });
            assert!(operator.turns.turn().is_granted("patching"));

            operator.repair.update(|it| it.server_health.state = state);

            assert_eq!(ask(&api, "patching").unwrap().reason.as_deref(), expected);
        }
    }

    fn ask(api: &Api, owner: &str) -> Result<TurnStatus, String> {
        let server = Server {
            has_driver: true,
            worst_cost: None,
        };
        let ask = Ask {
            owner: owner.to_owned(),
            purpose: Purpose::Restart,
            timeout: Duration::from_secs(600),
            until: turn::Until::Released,
        };
        request_restart(&api.handle, server, &ask, false)
    }

    fn set_finding(api: &Api, node: &str, code: &Code, fix: Option<&str>) {
        let finding = Finding {
            code: code.as_str().to_owned(),
            degrades: false,
            node: Some(node.to_owned()),
            message: "(why)".to_owned(),
            fix: fix.map(str::to_owned),
        };
        let verdict = Verdict {
            author: fixture::id(1),
            cluster_version: None,
            members: Vec::new(),
            is_writable: true,
            commit_age_ms: None,
            data_tolerance: None,
            replaceable: None,
            no_replacement: None,
            findings: vec![finding],
            next: None,
        };

        let repair = &api.handle.operator.repair;
        repair.update(|it| it.verdict.current = Some((verdict, now())));
    }
}
