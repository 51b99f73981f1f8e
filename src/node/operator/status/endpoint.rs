//! Handles `GET /v1/status`, which summarises the cluster's health.

use axum::{
    extract::State,
    http::{HeaderMap, Uri},
    response::Response,
};

use crate::{
    api::status::ClusterStatus,
    http::{
        request::query::Query,
        response::{IndexedResponse, json::json, problem::Problem},
        state::Api,
    },
};

pub(crate) async fn get(
    State(api): State<Api>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    // This call only waits, if the request is a long poll. The status has its own index, outside the snapshot.
    let query = Query::parse(&uri, &[])?;
    api.snapshot(&query, |_| api.handle.operator.status.get().index)
        .await?;

    // The index must not be newer than the content.
    let index = api.handle.operator.status.get().index;
    let status = ClusterStatus {
        index,
        ..api.handle.status(&api.handle.snapshot())
    };
    Ok(IndexedResponse::with_content_etag(status.index, json(&status)).to_response(&headers))
}

#[cfg(test)]
mod tests;
