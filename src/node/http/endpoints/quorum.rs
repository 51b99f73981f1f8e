//! Handles `GET /v1/quorum`, which returns this agent's view of the quorum.

use std::sync::Arc;

use axum::{
    extract::State,
    http::{HeaderMap, Uri},
    response::Response,
};

use crate::{
    api::{self, failure_domains},
    http::{
        request::query::Query,
        response::{
            IndexedResponse, cache::CacheKey, json::json, problem::Problem, shared_body::SharedBody,
        },
        state::Api,
    },
    snapshot::Snapshot,
};

pub(crate) async fn get(
    State(api): State<Api>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let query = Query::parse(&uri, &[])?;
    let index = |snapshot: &Snapshot| snapshot.quorum.index;
    let snapshot = api.snapshot(&query, index).await?;
    let body = cached_body(&api, &snapshot);
    // A voter can move to another zone without changing the index.
    Ok(IndexedResponse::with_content_etag(index(&snapshot), body).to_response(&headers))
}

/// Returns the JSON body of `GET /v1/quorum`, cached until the agent next publishes its state.
pub(crate) fn cached_body(api: &Api, snapshot: &Arc<Snapshot>) -> SharedBody {
    let key = CacheKey::new("/v1/quorum").with_snapshot(snapshot);
    api.shared
        .response_cache
        .get(key, || json(&quorum(snapshot)))
}

fn voter_list(snapshot: &Snapshot) -> Vec<api::QuorumVoter> {
    let cluster = snapshot.founding.cluster.iter();
    let mut list = Vec::new();

    for voter in cluster.flat_map(|cluster| &cluster.voters) {
        let agent = snapshot.membership.agent_of(voter);
        list.push(api::QuorumVoter {
            id: agent.map(|agent| agent.id).or(voter.id),
            name: agent.map_or_else(|| voter.to_string(), |agent| agent.name.to_string()),
        });
    }
    list
}

fn quorum(snapshot: &Snapshot) -> api::Quorum {
    let quorum = &snapshot.quorum;
    let missing = quorum.missing.iter().map(|missing| api::UnavailableVoter {
        id: missing.id,
        name: missing.name.clone(),
        status: missing.status,
        since: missing
            .since
            .map(|since| api::Time::at(&snapshot.about, since)),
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
        voter_source: snapshot.roster.source,
        voter_list_restarted: snapshot.roster.list.is_restarted,
        voter_list: voter_list(snapshot),
        failure_domains: failure_domains::of(snapshot),
    }
}
