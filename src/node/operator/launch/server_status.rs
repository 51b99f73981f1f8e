//! Serves a server that calls its agent instead of running under `exec` (`--server api`).

use axum::{
    body::Body,
    extract::State,
    http::{HeaderMap, Uri},
    response::Response,
};
use chronik_servers::{ServerStep, StatusRefused};
use schemars::JsonSchema;
use serde::Serialize;

use super::old_data;
use crate::{
    api::bootstrap::BootstrapResponse,
    handle::HandleError,
    http::{
        endpoints::local_server,
        request::{body::read_json, query::Query},
        response::{
            json::{json, ok_response},
            problem::Problem,
        },
        state::Api,
    },
};

const BODY_HINT: &str =
    r#"send {"member":"a","leader":"a","members":[{"member":"a","address":"10.0.0.1:5000"}]}"#;

/// The response to `PUT /v1/server/status`.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct ServerStatusResponse {
    /// The step to carry out before the next report; null if there is none.
    step: Option<ServerStep>,
}

/// Handles `PUT /v1/server/status`, with which a running server reports its cluster and receives its next step.
pub(crate) async fn put(
    State(api): State<Api>,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    Query::parse(&uri, &[])?;
    let status = read_json(&headers, body, BODY_HINT).await?;

    match api.handle.report_status(status).await {
        Err(HandleError::Refused(StatusRefused::Invalid(problem))) => {
            Err(Problem::bad_request(problem))
        }
        Err(error) => Err(error.into()),
        Ok(step) => Ok(ok_response(json(&ServerStatusResponse { step }))),
    }
}

/// Handles `PUT /v1/server`. Without `--server api`, that is the sidecar's response alone.
pub(crate) async fn put_server(
    State(api): State<Api>,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let (mut response, server_id) = local_server::handle_report(&api, uri, headers, body).await?;
    // A launcher reports before each start, which may follow the stop too closely for a poll to fail.
    let is_launcher = server_id.is_none();
    if is_launcher {
        api.handle.operator.repair.reset_catch_up();
    }

    if let Some(server_id) = server_id
        && api.handle.status_link.is_some()
    {
        complete_decision(&api, &server_id, &mut response).await?;
    }
    Ok(ok_response(json(&response)))
}

/// Adds what a server needs in order to start without `exec`.
async fn complete_decision(
    api: &Api,
    server_id: &str,
    response: &mut BootstrapResponse,
) -> Result<(), Problem> {
    let snapshot = api.handle.snapshot();
    response.endpoints = snapshot.myself().map(|me| me.endpoints.clone());

    // The check applies to the data that the snapshot knows, which must be the caller's.
    let is_callers_data = snapshot.founding.server.as_ref().is_some_and(|server| {
        server.report.has_state && server.report.server_id.to_string() == server_id
    });
    if is_callers_data && let Ok(evidence) = old_data::check(api, &snapshot).await? {
        tracing::info!("the server may move its old data aside, because {evidence}");
        response.move_data_aside = true;
    }
    Ok(())
}
