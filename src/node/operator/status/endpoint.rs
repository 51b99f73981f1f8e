//! Handles `GET /v1/status`, which summarises the cluster's health.

use axum::{
    extract::State,
    http::{HeaderMap, Uri},
    response::Response,
};

use crate::http::{
    request::query::Query,
    response::{IndexedResponse, cache::CacheKey, json::json, problem::Problem},
    state::Api,
};

pub(crate) async fn get(
    State(api): State<Api>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    // This call only waits, if the request is a long poll. The status has its own index, outside the snapshot.
    let query = Query::parse(&uri, &[])?;
    api.snapshot(&query, |_| api.handle.operator.status.index())
        .await?;

    let assessed = api.handle.assessed_status();
    let status = &assessed.report.response;
    let key = CacheKey::new("/v1/status").with_version(assessed.revision);
    let body = api.shared.response_cache.get(key, || json(status));
    Ok(IndexedResponse::with_content_etag(status.index, body).to_response(&headers))
}

#[cfg(test)]
mod tests;
