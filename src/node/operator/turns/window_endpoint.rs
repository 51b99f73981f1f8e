//! Handles `/v1/maintenance`, which shows, starts and ends maintenance mode.

use std::time::Duration;

use axum::{
    body::Body,
    extract::State,
    http::{HeaderMap, Uri},
    response::Response,
};
use chronik_os::clock::now;

use crate::{
    api::{
        Time,
        maintenance::{MaintenanceRequest, MaintenanceStatus},
    },
    http::{
        request::{body::read_json, query::Query},
        response::{
            IndexedResponse,
            cache::CacheKey,
            json::{json, ok_response},
            problem::Problem,
        },
        state::Api,
    },
    snapshot::{Clock, Snapshot},
};

const BODY_HINT: &str = r#"send {"duration":"30m"}"#;
/// How long a change waits for the servers' agents to confirm it. It covers a snapshot refresh and a round trip of
/// gossip.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn get(
    State(api): State<Api>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    Query::parse(&uri, &[])?;
    let snapshot = api.handle.snapshot();

    // An open window counts down, so only the answer without one can be shared.
    let render = || json(&status(&api, &snapshot));
    let body = if is_active(&api) {
        render().into()
    } else {
        let key = CacheKey::new("/v1/maintenance").with_snapshot(&snapshot);
        api.shared.response_cache.get(key, render)
    };
    Ok(IndexedResponse::with_content_etag(snapshot.membership.index, body).to_response(&headers))
}

pub(crate) async fn start(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let MaintenanceRequest { duration } = read_json(&headers, body, BODY_HINT).await?;
    let duration =
        crate::api::maintenance::parse_duration(&duration).map_err(Problem::bad_request)?;
    set(&api, duration).await
}

pub(crate) async fn end(State(api): State<Api>) -> Result<Response, Problem> {
    set(&api, Duration::ZERO).await
}

pub(crate) fn is_active(api: &Api) -> bool {
    api.handle.operator.turns.window().until(now()).is_some()
}

/// Returns the state of maintenance mode as this agent knows it.
pub(crate) fn status(api: &Api, snapshot: &Snapshot) -> MaintenanceStatus {
    let state = api.handle.operator.turns.window();
    let now = now();
    let until = state.until(now);
    MaintenanceStatus {
        active: until.is_some(),
        until: until.map(|end| Time::at(&snapshot.about, end)),
        remaining_s: until.map(|end| (end - now).as_secs()),
        unconfirmed: state.unconfirmed(&snapshot.membership, now),
    }
}

/// Sets the maintenance window, or closes it if `duration` is zero. Waits until the live servers' agents repeat it, so
/// that the caller can shut this host down at once. Fails only if this agent stops during the wait.
async fn set(api: &Api, duration: Duration) -> Result<Response, Problem> {
    let snapshot = api.handle.snapshot();
    let now = now();
    let clock = Clock {
        instant: now,
        wall: snapshot.about.started.wall_at(now),
    };
    // The time of day only orders concurrent commands on different agents. It does not affect the window's end.
    let unix_ms = clock.unix_ms();
    api.handle
        .operator
        .turns
        .window
        .update(|window| window.set(duration, &snapshot.membership, unix_ms, now));

    // After a timeout, the response names the agents that have not confirmed.
    let confirmed = api
        .handle
        .wait_for(|snapshot| status(api, snapshot).unconfirmed.is_empty());
    if let Ok(Err(stopped)) = tokio::time::timeout(CONFIRMATION_TIMEOUT, confirmed).await {
        return Err(stopped.into());
    }
    Ok(ok_response(json(&status(api, &api.handle.snapshot()))))
}
