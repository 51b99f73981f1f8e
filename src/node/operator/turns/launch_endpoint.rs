//! Handles `PUT /v1/server/launch`, where `exec` reports how it has started the server, and receives restart requests.

use axum::{body::Body, extract::State, http::HeaderMap, response::Response};
use chronik_core::{
    shared_state::server_start::CopyDoubt,
    turn::{self, Until},
};
use chronik_os::clock::now;
use chronik_rules::status::Code;

use super::{endpoint, seat_turn};
use crate::{
    api::restart_owner::RestartOwner,
    api::{
        maintenance::TurnRequest,
        server_launch::{LaunchInstruction, LaunchReport},
    },
    http::{
        request::body::read_json,
        response::{
            json::{json, ok_response},
            problem::Problem,
        },
        state::Api,
    },
};

const BODY_HINT: &str = r#"send {"id":1,"peers":{"1":"10.0.0.1:5001"}}"#;
/// The addresses travel with every survey.
const MAX_PEERS: usize = 32;
/// A DNS name and a port.
const MAX_ADDRESS_BYTES: usize = 260;
/// A topic's name, or a server's error, in a sentence.
const MAX_DOUBT_BYTES: usize = 512;

pub(crate) async fn put(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let mut report: LaunchReport = read_json(&headers, body, BODY_HINT).await?;
    let count = report.peers.len();
    let longest = report.peers.values().map(String::len).max().unwrap_or(0);
    if count > MAX_PEERS || longest > MAX_ADDRESS_BYTES {
        return Err(Problem::bad_request(format!(
            "there are {count} peers with addresses of up to {longest} bytes; the limits are \
             {MAX_PEERS} and {MAX_ADDRESS_BYTES}"
        )));
    }

    if let Some(CopyDoubt::Gap(text) | CopyDoubt::Incomparable(text)) = &mut report.copy_doubt {
        text.truncate(text.floor_char_boundary(MAX_DOUBT_BYTES));
    }

    let launch = report.id;
    let has_new_command = report.has_new_command;
    let server = &api.handle.operator.turns.server;
    server.send_modify(|server| server.handle_report(report, now()));
    release_outdated_turn(&api, launch);

    let is_maintenance = api.handle.operator.turns.window().until(now()).is_some();
    let mut restart_for = if api.shared.driver.is_some() {
        pursue_turn(
            &api,
            RestartOwner::AutoReplace.name(launch),
            automatic_restart(&api, is_maintenance),
        )
    } else {
        let is_due = has_new_command && !is_maintenance;
        pursue_turn(
            &api,
            RestartOwner::NewCommand.name(launch),
            is_due.then(|| "its new peers".to_owned()),
        )
    };
    let turn = api.handle.operator.turns.turn();
    let command = RestartOwner::Command.name(launch);
    if turn.is_granted(&command) {
        restart_for = pursue_turn(&api, command, Some("`maintenance restart`".to_owned()));
    }
    if server.borrow().restarts_for_hang(is_maintenance, now()) {
        restart_for = Some("a hang".to_owned());
    }
    Ok(ok_response(json(&LaunchInstruction { restart_for })))
}

/// Releases a turn whose restart is done, or has not begun and would now cost the quorum.
fn release_outdated_turn(api: &Api, launch: u32) {
    let operator = &api.handle.operator;
    let turn = operator.turns.turn();
    let Some(ask) = turn.ask().filter(|ask| turn.is_granted(&ask.owner)) else {
        return;
    };
    let Some(launch_to_end) = RestartOwner::launch_of(&ask.owner) else {
        return;
    };

    let snapshot = api.handle.snapshot();
    let is_needed = if api.shared.driver.is_some() {
        let repair = operator.repair.get();
        repair
            .shared
            .depends_on(snapshot.about.id, &snapshot.membership)
    } else {
        seat_turn::check(&snapshot).is_err_and(|reason| !reason.is_pending())
    };
    if launch_to_end != launch || is_needed {
        endpoint::release(&api.handle, Some(&ask.owner));
    }
}

/// Returns the purpose for which `--auto-replace` restarts the server, while the planner finds that due.
fn automatic_restart(api: &Api, is_maintenance: bool) -> Option<String> {
    endpoint::finding(&api.handle, &Code::RestartDue)?;

    let turns = &api.handle.operator.turns;
    turns
        .server
        .borrow()
        .automatic_restart(is_maintenance, now())
}

/// Asks for the turn while there is a `purpose`, and withdraws the request otherwise. Returns the purpose once the turn
/// is granted.
fn pursue_turn(api: &Api, owner: String, purpose: Option<String>) -> Option<String> {
    if purpose.is_none() {
        endpoint::release(&api.handle, Some(&owner));
        return None;
    }

    let request = TurnRequest {
        owner,
        timeout: None,
        until: Until::Exit,
        i_will_lose_data: false,
    };
    // The status reports the cause of a refusal.
    let status = endpoint::request(api, request).ok()?;
    if status.state == turn::State::Granted {
        purpose
    } else {
        None
    }
}
