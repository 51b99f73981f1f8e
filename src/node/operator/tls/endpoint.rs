//! Handles `PUT /v1/server/tls`, with which `exec` reports on the certificate that it renews.

use axum::{body::Body, extract::State, http::HeaderMap, response::Response};
use chronik_os::clock::now;
use chronik_servers::pki::finding::TlsReport;

use crate::http::{
    request::body::read_json,
    response::{
        json::{json, ok_response},
        problem::Problem,
    },
    state::Api,
};

pub(crate) async fn put(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let report: TlsReport = read_json(&headers, body, r#"send {"findings":[]}"#).await?;
    api.handle
        .operator
        .tls
        .launcher
        .send_replace(Some((now(), report.clone())));
    Ok(ok_response(json(&report)))
}
