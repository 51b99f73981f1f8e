//! Handles `POST /v1/drain`. A host with a server is drained only in its turn, because that server may then be stopped.

use std::time::Duration;

use axum::{body::Body, extract::State, http::HeaderMap, response::Response};
use chronik_core::{mode::ServerSigns, turn::Until};
use chronik_os::clock::now;

use super::{
    endpoint::{self, DRAIN_OWNER},
    seat_turn,
};
use crate::{
    api::{drain::DrainRequest, maintenance::TurnRequest},
    http::{endpoints::drain, request::body::read_json, response::problem::Problem, state::Api},
};

const BODY_HINT: &str = r#"send {"draining":true} or {"draining":false}"#;
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) async fn post(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let DrainRequest { draining } = read_json(&headers, body, BODY_HINT).await?;
    let _permit = api.acquire_long_poll_permit()?;

    if !draining {
        return cancel(&api).await;
    }

    let drain_time = api.shared.configuration.now().config.drain_time();
    if api.handle.operator.turns.turn().is_granted(DRAIN_OWNER) {
        return repeat(&api, drain_time).await;
    }
    if !has_server(&api) {
        return drain::begin(&api, drain_time).await;
    }

    take_turn(&api).await?;
    // A seat's turn has waited for the clients since its ballot, and has then checked the other copies.
    let snapshot = api.handle.snapshot();
    let has_seat = snapshot
        .roster
        .list
        .copies
        .holder(snapshot.about.id)
        .is_some();
    drain::begin(&api, if has_seat { Duration::ZERO } else { drain_time }).await
}

/// Drains a host that has its turn already. Fails if the cluster has since come to need its server.
async fn repeat(api: &Api, drain_time: Duration) -> Result<Response, Problem> {
    let response = drain::begin(api, drain_time).await?;

    match seat_turn::check_again(&api.handle).await {
        Ok(()) => Ok(response),
        Err(reason) => Err(Problem::conflict(&format!(
            "this host stays drained, but do not stop its server, because {reason}"
        ))),
    }
}

async fn cancel(api: &Api) -> Result<Response, Problem> {
    endpoint::release(&api.handle, Some(DRAIN_OWNER));

    let turn = api.handle.operator.turns.turn();
    if api.shared.driver.is_none() && turn.is_draining(now()) {
        drain::set_draining(api, false).await?;
        return Err(Problem::conflict(
            &"a maintenance turn drains this host until it ends: \
              if its command is gone, run `chronik-agent maintenance release`",
        ));
    }
    drain::end(api).await
}

/// Takes this host's turn until the drain is cancelled. Fails if it would have to wait.
async fn take_turn(api: &Api) -> Result<(), Problem> {
    // A planner expects the server back within the turn's timeout.
    if api.shared.driver.is_some() {
        return Err(Problem::conflict(
            &"this host has a server, which its cluster may need: \
              use `maintenance run`, which drains it when that is safe",
        ));
    }

    let request = TurnRequest {
        owner: DRAIN_OWNER.to_owned(),
        timeout: None,
        until: Until::Released,
        i_will_lose_data: false,
    };
    while !api.handle.operator.turns.turn().is_granted(DRAIN_OWNER) {
        if let Some(reason) = endpoint::request(api, request.clone())?.reason {
            endpoint::release(&api.handle, Some(DRAIN_OWNER));
            return Err(Problem::conflict(&format!(
                "this host is not drained, because {reason}"
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

fn has_server(api: &Api) -> bool {
    let snapshot = api.handle.snapshot();
    // The snapshot shows a driver only after its first poll.
    let signs = ServerSigns {
        has_driver: api.shared.driver.is_some(),
        ..snapshot.server_signs()
    };
    signs.is_server_host(snapshot.myself())
}
