//! Handles `PUT /v1/server/space`, with which `exec` reports the volumes of the server that it supervises.

use axum::{body::Body, extract::State, http::HeaderMap, response::Response};
use chronik_os::clock::now;

use crate::{
    http::{
        request::body::read_json,
        response::{
            json::{json, ok_response},
            problem::Problem,
        },
        state::Api,
    },
    storage::disk_space::SpaceInstruction,
};

const BODY_HINT: &str =
    r#"send {"volumes":[{"path":"/var/lib/etcd","free_bytes":1000,"size_bytes":2000}]}"#;

pub(crate) async fn put(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let report = read_json(&headers, body, BODY_HINT).await?;

    let mut instruction = SpaceInstruction::default();
    let launcher = &api.handle.operator.space.launcher;
    launcher.send_modify(|launcher| instruction = launcher.handle_report(report, now()));
    Ok(ok_response(json(&instruction)))
}
