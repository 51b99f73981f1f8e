//! Offers this host's maintenance turn over the [FleetLock protocol](https://coreos.github.io/zincati/development/fleetlock/protocol/).

use std::time::Duration;

use axum::{
    body::Body,
    extract::State,
    http::{HeaderMap, StatusCode},
    response::Response,
};
use chronik_core::turn::{State as TurnState, Until};
use chronik_os::clock::now;

use super::endpoint;
use crate::{
    api::maintenance::{FleetLockClient, FleetLockRequest, TurnRequest},
    http::{
        request::body::parse_json,
        response::{
            json::{json, ok_response},
            problem::Problem,
        },
        state::Api,
    },
};

const BODY_HINT: &str = r#"send {"client_params":{"id":"node-1","group":"default"}}"#;
/// The protocol has no other field for consent.
const CONSENT_GROUP: &str = "i-will-lose-data";
/// Time for which a request waits while nothing is in its way, apart from `--drain-time`. Clients retry only after minutes.
const GRANT_TIMEOUT: Duration = Duration::from_secs(22);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Handles a FleetLock request for a reboot. It succeeds once this host has the turn. It fails with a conflict as soon
/// as there is a reason to wait, or after a timeout, and the client then asks again later.
pub(crate) async fn lock(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let FleetLockClient { id: owner, group } = client(&headers, body).await?;
    let request = TurnRequest {
        owner,
        timeout: None,
        until: Until::Released,
        i_will_lose_data: group == CONSENT_GROUP,
    };

    // The grant is reported only after `--drain-time`, in which clients leave the server.
    let deadline = now() + GRANT_TIMEOUT + api.shared.configuration.now().config.drain_time();
    loop {
        let status = endpoint::request_with_recheck(&api, request.clone())
            .await
            .map_err(|problem| problem.for_fleet_lock("turn_refused"))?;
        if status.state == TurnState::Granted {
            return Ok(ok_response(json(&status)));
        }

        // The HTTP request stays open only while nothing is in its way. The conflict does not withdraw the request for
        // the turn.
        if status.reason.is_some() || now() >= deadline {
            let reason = status
                .reason
                .unwrap_or_else(|| "the leader's agent has not granted the turn yet".to_owned());
            return Err(Problem::new(StatusCode::CONFLICT, reason).for_fleet_lock("turn_waiting"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub(crate) async fn unlock(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let client = client(&headers, body).await?;
    endpoint::release(&api.handle, Some(&client.id));
    Ok(ok_response(json(&endpoint::status(&api))))
}

/// Parses and validates a FleetLock request, and returns the client's id and group. The protocol's header is required
/// because it keeps web pages out, as the content type does on other routes.
async fn client(headers: &HeaderMap, body: Body) -> Result<FleetLockClient, Problem> {
    let invalid = |problem: Problem| problem.for_fleet_lock("invalid_request");
    if headers
        .get("fleet-lock-protocol")
        .is_none_or(|value| value != "true")
    {
        return Err(invalid(Problem::bad_request(
            "the request needs the header `fleet-lock-protocol: true`",
        )));
    }

    let FleetLockRequest {
        client_params: FleetLockClient { id, group },
    } = parse_json(headers, body, BODY_HINT)
        .await
        .map_err(invalid)?;

    let is_label = !group.is_empty()
        && group
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte));
    if id.is_empty() || !is_label {
        let detail = format!(
            "the client needs an id, and a group of letters, digits, dots and hyphens; {BODY_HINT}"
        );
        return Err(invalid(Problem::bad_request(detail)));
    }
    Ok(FleetLockClient { id, group })
}
