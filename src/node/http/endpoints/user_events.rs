//! Handles `POST /v1/events`, which sends a user event to all members.

use std::time::Duration;

use axum::{
    body::Body,
    extract::State,
    http::{HeaderMap, StatusCode},
    response::Response,
};

use crate::{
    api::notices::{SendEventRequest, SentEvent},
    handle::user_event_link::SendRefused,
    http::{
        request::body::read_json,
        response::{
            json::{json, ok_response},
            problem::Problem,
        },
        state::Api,
    },
    notice::user_event,
};

const BODY_HINT: &str = r#"send {"name":"deploy","payload":"v2"}"#;
/// Time that an agent gets to join, so that a script can start one and send at once.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(5);
const NOT_SPREAD: &str = "the event is stored, but no other member responds; they get it if contact returns within five \
     minutes, so keep this agent running, and do not send it again";

pub(crate) async fn send(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let SendEventRequest { name, payload } = read_json(&headers, body, BODY_HINT).await?;
    user_event::check(&name, &payload).map_err(|error| Problem::bad_request(error.to_string()))?;

    // The survivor of a pair must still act. If it is only cut off, the others get the event when contact returns.
    let is_sole_survivor = || api.handle.view().is_sole_survivor;
    let contact = api
        .handle
        .wait_for(|_| api.handle.view().is_complete() || is_sole_survivor());
    if tokio::time::timeout(CONTACT_TIMEOUT, contact)
        .await
        .is_err()
    {
        return Err(refusal(&SendRefused::NoContact));
    }

    let sending = api.handle.channels.user_events.send(name, payload);
    let event = sending.await.map_err(|refused| refusal(&refused))?;

    if is_sole_survivor() || api.handle.snapshot().membership.have_all_others_failed() {
        let response = SentEvent {
            event,
            warning: Some(NOT_SPREAD.to_owned()),
        };
        return Ok(ok_response(json(&response)));
    }

    // Once a member has the event, this agent may stop.
    let handover = tokio::time::timeout(CONTACT_TIMEOUT, api.handle.hand_record_over());
    if handover.await != Ok(Ok(())) {
        return Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, NOT_SPREAD));
    }
    Ok(ok_response(json(&SentEvent {
        event,
        warning: None,
    })))
}

fn refusal(refused: &SendRefused) -> Problem {
    let status = match refused {
        SendRefused::Full(_) => StatusCode::TOO_MANY_REQUESTS,
        SendRefused::NoRoom | SendRefused::Quarantined => StatusCode::CONFLICT,
        SendRefused::Unwritten(_) | SendRefused::NoContact | SendRefused::Stopped(_) => {
            StatusCode::SERVICE_UNAVAILABLE
        }
    };
    Problem::new(status, format!("the event was not sent, because {refused}"))
}
