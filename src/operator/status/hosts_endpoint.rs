//! Handles `GET /v1/hosts`, which describes each host for people.

use std::collections::BTreeSet;

use axum::{
    extract::State,
    http::{HeaderMap, Uri},
    response::Response,
};
use chronik_core::view::check_results;

use crate::{
    api::hosts::{self, Hosts},
    http::{
        endpoints::members::to_api_members,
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
    if Query::parse(&uri, &[])?.poll()?.is_some() {
        let detail =
            "`/v1/hosts` does not support long polling: wait on `/v1/status` or `/v1/members`";
        return Err(Problem::bad_request(detail.to_owned()));
    }

    let snapshot = api.handle.full_snapshot();
    let status = api.handle.status(&snapshot);
    let members = to_api_members(
        &snapshot,
        &snapshot.versions,
        snapshot.membership.members.values(),
    );
    let server_members = snapshot.server.iter().flat_map(|server| &server.members);
    let listed: BTreeSet<_> = server_members.filter_map(|member| member.id).collect();

    let mut hosts = hosts::describe_all(members, &status, &listed);
    for host in &mut hosts {
        if let Some(id) = host.id
            && let Some(usable) = snapshot.view.member(id)
            && let Some(member) = snapshot.membership.members.get(&id)
        {
            host.add_offered(&usable.endpoints, &check_results::results_of(member));
        }
    }

    let body = json(&Hosts {
        complete: snapshot.view.is_complete(),
        hosts,
    });
    Ok(IndexedResponse::with_content_etag(snapshot.membership.index, body).to_response(&headers))
}
