//! Handles `POST /v1/clone`, which decides what becomes of state that may be a copy.

use axum::{
    body::Body,
    extract::State,
    http::{HeaderMap, Request},
    response::Response,
};
use tokio::sync::oneshot;

use super::bootstrap::to_api_bootstrap;
use crate::{
    handle::Stopped,
    http::{
        request::body::read_json,
        response::{
            json::{json, ok_response},
            problem::Problem,
        },
        state::Api,
    },
};

const BODY_HINT: &str = r#"send {"action":"detach"}"#;

pub(crate) async fn post(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let request = read_json(&headers, body, BODY_HINT).await?;
    let link = api.handle.quarantine.borrow().clone();
    let link = link.ok_or_else(|| Problem::conflict(&"this agent's state is not a copy"))?;
    let (reply, answer) = oneshot::channel();
    link.requests
        .send((request, reply))
        .await
        .map_err(|_| Stopped)?;
    answer
        .await
        .map_err(|_| Stopped)?
        .map_err(|why| Problem::conflict(&why))?;
    let snapshot = api.handle.snapshot();
    Ok(ok_response(json(&to_api_bootstrap(
        &snapshot.founding,
        &snapshot,
    ))))
}

/// Refuses changes to the cluster of a possible copy. A reset, above all, would release the copied data.
pub(crate) fn refusal(api: &Api, request: &Request<Body>) -> Option<Problem> {
    let is_guarded = ["/v1/bootstrap/", "/v1/voters/"]
        .iter()
        .any(|it| request.uri().path().starts_with(it));
    let snapshot = is_guarded.then(|| api.handle.snapshot())?;
    snapshot.founding.quarantine().map(Problem::conflict)
}
