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
    storage::location::request::{CloneAction, CloneRequest},
};

const BODY_HINT: &str = r#"send {"action":"detach"}"#;

/// Passes the operator's choice to the task that quarantines the state, and returns the resulting bootstrap decision.
pub(crate) async fn post(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let request: CloneRequest = read_json(&headers, body, BODY_HINT).await?;
    // An agent whose state may be a copy of another host's is in quarantine: its server waits, and a task takes these
    // requests. Any other agent has no such task.
    let quarantine = api.handle.quarantine.borrow().clone();
    if let Some(quarantine) = quarantine {
        let (reply, outcome) = oneshot::channel();
        quarantine
            .requests
            .send((request, reply))
            .await
            .map_err(|_| Stopped)?;
        let outcome = outcome.await.map_err(|_| Stopped)?;
        outcome.map_err(|refusal| Problem::conflict(&refusal))?;
    } else {
        // The server's data may have moved without the agent's state.
        let resumes_data =
            request.action == CloneAction::Resume && api.handle.peers.declare_data_moved().await?;
        if !resumes_data {
            return Err(Problem::conflict(&"this agent's state is not a copy"));
        }
    }

    let snapshot = api.handle.snapshot();
    let response = to_api_bootstrap(&snapshot.founding, &snapshot);
    Ok(ok_response(json(&response)))
}

/// Refuses changes to the cluster of a possible copy. A reset, above all, would release the copied data.
pub(crate) fn refusal(api: &Api, request: &Request<Body>) -> Option<Problem> {
    let path = request.uri().path();
    let is_guarded = path.starts_with("/v1/bootstrap/") || path.starts_with("/v1/voters/");
    if !is_guarded {
        return None;
    }

    let snapshot = api.handle.snapshot();
    snapshot.founding.quarantine().map(Problem::conflict)
}
