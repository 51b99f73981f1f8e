//! Handles `GET /v1/quorum`, which returns this agent's view of the quorum.

use std::sync::Arc;

use axum::{
    extract::State,
    http::{HeaderMap, Uri},
    response::Response,
};
use bytes::Bytes;

use super::{
    answer::{IndexedResponse, to_timestamp},
    json::json,
    problem::Problem,
    query::Query,
    rendered::ApiResponseCache,
    state::Api,
};
use crate::{api, snapshot::Snapshot};

pub(super) async fn get(State(api): State<Api>, uri: Uri, headers: HeaderMap) -> Result<Response, Problem> {
    let query = Query::parse(&uri, &[])?;
    let index = |snapshot: &Snapshot| snapshot.quorum.index;
    let snapshot = api.snapshot(&query, index).await?;
    let body = cached_body(&api.shared.response_cache, &snapshot);
    Ok(IndexedResponse::new(&snapshot, index(&snapshot), body).to_response(&headers))
}

/// Returns the JSON body of `GET /v1/quorum`, cached per snapshot.
pub(super) fn cached_body(cache: &ApiResponseCache, snapshot: &Arc<Snapshot>) -> Bytes {
    cache.entry(snapshot).quorum.get_or_init(|| json(&quorum(snapshot))).clone()
}

fn quorum(snapshot: &Snapshot) -> api::Quorum {
    let quorum = &snapshot.quorum;
    let missing = quorum.missing.iter().map(|missing| api::UnavailableVoter {
        id: missing.id,
        name: missing.name.clone(),
        status: missing.status,
        since: missing.since.map(|since| to_timestamp(&snapshot.about, since)),
    });
    api::Quorum {
        index: quorum.index,
        status: quorum.status,
        has_quorum: quorum.has_quorum(),
        voters: quorum.voters,
        voters_alive: quorum.voters_alive,
        required: quorum.required,
        expect: quorum.expect.map(Into::into),
        expect_met: quorum.expect_met,
        basis: quorum.basis,
        missing: missing.collect(),
        stale: quorum.stale,
        reasons: quorum.reasons.clone(),
    }
}
