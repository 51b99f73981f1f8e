//! Handles `PUT /v1/server/launch`, where `exec` reports how it has started the server, and receives restart requests.

use axum::{body::Body, extract::State, http::HeaderMap, response::Response};
use chronik_core::turn::{self, Until};
use chronik_os::clock::now;
use chronik_rules::status::Code;

use super::endpoint;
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

pub(crate) async fn put(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let report: LaunchReport = read_json(&headers, body, BODY_HINT).await?;
    let count = report.peers.len();
    let longest = report.peers.values().map(String::len).max().unwrap_or(0);
    if count > MAX_PEERS || longest > MAX_ADDRESS_BYTES {
        return Err(Problem::bad_request(format!(
            "there are {count} peers with addresses of up to {longest} bytes; the limits are \
             {MAX_PEERS} and {MAX_ADDRESS_BYTES}"
        )));
    }

    let launch = report.id;
    let server = &api.handle.operator.turns.server;
    server.send_modify(|server| server.handle_report(report, now()));
    release_outdated_turn(&api, launch);

    let mut restart_for = pursue_automatic_restart(&api, launch);
    let turn = api.handle.operator.turns.turn();
    if turn.is_granted(&RestartOwner::Command.name(launch)) {
        restart_for = Some("`maintenance restart`".to_owned());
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
    let is_needed = operator
        .repair
        .get()
        .shared
        .depends_on(snapshot.about.id, &snapshot.membership);
    if launch_to_end != launch || is_needed {
        endpoint::release(api, Some(&ask.owner));
    }
}

/// Asks for the turn while the planner finds the restart due, and withdraws the request otherwise. Returns the purpose of
/// the restart once the turn is granted.
fn pursue_automatic_restart(api: &Api, launch: u32) -> Option<String> {
    let turns = &api.handle.operator.turns;
    let owner = RestartOwner::AutoReplace.name(launch);
    let is_maintenance = turns.window().until(now()).is_some();
    let purpose = turns
        .server
        .borrow()
        .automatic_restart(is_maintenance, now());
    if purpose.is_none() || endpoint::finding(api, &Code::RestartDue).is_none() {
        endpoint::release(api, Some(&owner));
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
