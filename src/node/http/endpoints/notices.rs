//! Handles `GET /v1/notices`, which returns recent events for operators and scripts.

use axum::{
    extract::State,
    http::{HeaderMap, Uri},
    response::Response,
};

use crate::{
    api::notices::{Event, Events},
    http::{
        request::query::Query,
        response::{IndexedResponse, cache::CacheKey, json::json, problem::Problem},
        state::Api,
    },
    snapshot::Snapshot,
};

/// Handles `GET /v1/notices`, which lists the recent events. A long poll first waits for a new one.
pub(crate) async fn get(
    State(api): State<Api>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let query = Query::parse(&uri, &[])?;
    let index = |snapshot: &Snapshot| snapshot.notices.last();
    let snapshot = api.snapshot(&query, index).await?;

    let key = CacheKey::new("/v1/notices").with_version(index(&snapshot));
    let body = api.shared.response_cache.get(key, || {
        let events = snapshot.notices.events();
        let notices = events.map(|event| Event::of(event, &snapshot.about));
        json(&Events {
            index: index(&snapshot),
            notices: notices.collect(),
        })
    });
    Ok(IndexedResponse::new(&snapshot, index(&snapshot), body).to_response(&headers))
}
