//! Handles `GET /v1/hosts`, which describes each host for people.

pub(super) mod history;
mod seats;
#[cfg(test)]
mod tests;

use axum::{
    extract::State,
    http::{HeaderMap, Uri},
    response::Response,
};
use chronik_core::{
    machine::zone_of,
    membership::{ReservedTag, datacenter},
};
use chronik_rules::status::{HostState, Status};

use self::history::HostHistory;
use crate::{
    api::{
        Time,
        hosts::{Host, HostService, Hosts},
    },
    http::{
        request::query::Query,
        response::{IndexedResponse, cache::CacheKey, json::json, problem::Problem},
        state::Api,
    },
    snapshot::Snapshot,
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

    let assessed = api.handle.assessed_status();
    let snapshot = &assessed.snapshot;

    let key = CacheKey::new("/v1/hosts").with_version(assessed.hosts_revision);
    let render = || {
        json(&to_api_hosts(
            &assessed.report.status,
            &assessed.history,
            snapshot,
        ))
    };
    let body = api.shared.response_cache.get(key, render);
    Ok(IndexedResponse::with_content_etag(snapshot.membership.index, body).to_response(&headers))
}

fn to_api_hosts(status: &Status, history: &HostHistory, snapshot: &Snapshot) -> Hosts {
    let hosts = status
        .hosts
        .iter()
        .map(|host| to_api_host(host, history, snapshot));
    let mut hosts = Vec::from_iter(hosts);
    hosts.sort_by(|one, other| alphanumeric_sort::compare_str(&one.name, &other.name));

    Hosts {
        complete: snapshot.view.is_complete(),
        hosts,
        seats: seats::describe(status, &snapshot.roster.list),
        changes: history.changes.iter().cloned().collect(),
    }
}

fn to_api_host(host: &HostState, history: &HostHistory, snapshot: &Snapshot) -> Host {
    let member = host.id.and_then(|id| snapshot.membership.members.get(&id));
    let version = host.id.and_then(|id| snapshot.versions.get(&id));

    let period = member.map(|member| history.period_of(host, member, snapshot));
    let time = |at| Time::at(&snapshot.about, at);

    let services = host.services.iter().filter_map(|service| {
        Some(HostService {
            name: service.name.clone(),
            addr: member?.endpoints.get(&service.name)?.clone(),
            state: service.state,
            failure: service.failure.map(|failure| failure.to_string()),
        })
    });

    let mut tags = member.map(|member| member.tags.clone()).unwrap_or_default();
    let instance = ReservedTag::Instance.of(&tags).map(str::to_owned);
    let zone = zone_of(&tags);
    tags.retain(|key, _| !ReservedTag::is_internal(key));

    Host {
        id: host.id,
        name: host.name.clone(),
        is_local: host.id == Some(snapshot.about.id),
        addr: member.map(|member| member.addr),
        status: host.agent,
        server: host.server,
        since: period.and_then(|period| period.start()).map(time),
        observed_since: period.map(|period| time(period.observed_since)),
        role: host.role,
        waiting: host.is_waiting,
        health: host.health,
        remarks: host.remarks.iter().map(ToString::to_string).collect(),
        datacenter: datacenter::of(&tags).map(str::to_owned),
        zone,
        instance,
        version: version.map(ToString::to_string),
        services: services.collect(),
        tags,
    }
}
