//! Handles `GET /v1/servers` and `GET /v1/servers/prometheus`, which list the servers that clients should use.

use std::{net::SocketAddr, num::NonZeroU16, sync::Arc};

use axum::{
    extract::State,
    http::{HeaderMap, StatusCode, Uri},
    response::Response,
};
use bytes::Bytes;
use chronik_core::{
    membership::Membership,
    node::{ClusterName, EndpointName},
    view::{Completeness, UsableServer},
};

use crate::{
    api::servers::{Servers, TargetGroup},
    http::{
        endpoints::members::RequiredTag,
        request::query::Query,
        response::{IndexedResponse, cache::CacheKey, json::json, problem::Problem},
        state::Api,
    },
    services::server_list::{ServerList, ServersUnknown},
    snapshot::Snapshot,
};

pub(crate) async fn get(
    State(api): State<Api>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let query = Query::parse(&uri, &["tag", "endpoint"])?;
    let filter = Filter::from_query(&query)?;
    let snapshot = wait_for_list(&api, &query).await?;
    let index = snapshot.servers.index;

    let render = || {
        let list = filter.apply(&snapshot)?;
        Ok(json(&Servers { index, list }))
    };
    let key = cache_key("/v1/servers", &query, &snapshot);
    let body = api.shared.response_cache.try_get(key, render)?;
    Ok(IndexedResponse::with_content_etag(index, body).to_response(&headers))
}

/// Lists the servers as targets for Prometheus, each at a named endpoint or at a fixed port.
pub(crate) async fn prometheus(
    State(api): State<Api>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let query = Query::parse(&uri, &["endpoint", "port", "tag"])?;
    let filter = Filter::from_query(&query)?;
    let port = query.one("port")?.map(parse_port).transpose()?;
    if filter.endpoint.is_some() == port.is_some() {
        return Err(Problem::bad_request(
            "the query needs either `endpoint=NAME` or `port=NUMBER`",
        ));
    }

    let snapshot = wait_for_list(&api, &query).await?;

    // The spelling of the endpoint is checked against all members.
    let key = cache_key("/v1/servers/prometheus", &query, &snapshot)
        .with_version(snapshot.membership.index);
    let render = || render_targets(&snapshot, &filter, port);
    let body = api.shared.response_cache.try_get(key, render)?;
    Ok(IndexedResponse::with_content_etag(snapshot.servers.index, body).to_response(&headers))
}

fn render_targets(
    snapshot: &Snapshot,
    filter: &Filter,
    port: Option<NonZeroU16>,
) -> Result<Bytes, Problem> {
    let list = filter.apply(snapshot)?;
    let endpoint = &filter.endpoint;
    if list.servers.is_empty()
        && let Some(endpoint) = endpoint
    {
        check_spelling(endpoint, &snapshot.membership)?;
    }

    let target = |server: &UsableServer| match port {
        Some(port) => Some(SocketAddr::new(server.ip, port.get()).to_string()),
        None => server.endpoints.get(endpoint.as_ref()?).cloned(),
    };
    let cluster = &snapshot.about.cluster;
    let mut groups = Vec::new();
    for server in &list.servers {
        if let Some(target) = target(server) {
            groups.push(group(cluster, server, target));
        }
    }

    Ok(json(&groups))
}

/// Fails if there are live servers, but no member has the endpoint, whatever its status and checks.
fn check_spelling(endpoint: &EndpointName, membership: &Membership) -> Result<(), Problem> {
    let mut members = membership.members.values();
    if members.any(|member| member.endpoints.contains_key(endpoint)) {
        return Ok(());
    }
    let Some(server) = membership.active_servers().next() else {
        return Ok(());
    };

    let known: Vec<_> = server.endpoints.keys().collect();
    Err(Problem::bad_request(format!(
        "no server has the endpoint `{endpoint}`; {} has {known:?}",
        server.name
    )))
}

fn parse_endpoint(query: &Query) -> Result<Option<EndpointName>, Problem> {
    let Some(text) = query.one("endpoint")? else {
        return Ok(None);
    };
    let invalid = |error| {
        Problem::bad_request(format!(
            "`endpoint={text}` is not an endpoint's name: {error}"
        ))
    };
    text.parse().map(Some).map_err(invalid)
}

fn parse_port(text: &str) -> Result<NonZeroU16, Problem> {
    let invalid =
        |_| Problem::bad_request(format!("`port={text}` is not a number from 1 to 65535"));
    text.parse().map_err(invalid)
}

/// Returns the snapshot from which to answer, after waiting for a change of the list if the query is a long poll.
async fn wait_for_list(api: &Api, query: &Query) -> Result<Arc<Snapshot>, Problem> {
    api.handle.channels.has_clients.send_replace(true);
    api.snapshot(query, |snapshot| snapshot.servers.index).await
}

fn cache_key(route: &'static str, query: &Query, snapshot: &Snapshot) -> CacheKey {
    CacheKey::new(route)
        .with_query(query)
        .with_version(snapshot.servers.index)
        .with_version(is_cut_off(snapshot))
}

fn is_cut_off(snapshot: &Snapshot) -> bool {
    snapshot.view.completeness == Completeness::CutOff
}

/// The conditions in the query string. A server must match all of them.
struct Filter {
    tags: Vec<RequiredTag>,
    endpoint: Option<EndpointName>,
}

impl Filter {
    fn from_query(query: &Query) -> Result<Self, Problem> {
        Ok(Self {
            tags: RequiredTag::all_in(query)?,
            endpoint: parse_endpoint(query)?,
        })
    }

    /// Returns the matching servers of `snapshot`.
    fn apply(&self, snapshot: &Snapshot) -> Result<ServerList, Problem> {
        let has_tags =
            |server: &UsableServer| self.tags.iter().all(|tag| tag.is_in(server.tags.iter()));
        let list = snapshot.servers.select(has_tags, self.endpoint.as_ref());
        let list = list.map_err(unavailable)?;

        if list.servers.is_empty() && is_cut_off(snapshot) {
            return Err(unavailable(ServersUnknown::CutOff));
        }
        Ok(list)
    }
}

fn unavailable(why: ServersUnknown) -> Problem {
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, why.to_string())
}

/// Returns the Prometheus target of one server, with its details and tags as labels. A label's name cannot contain `-`
/// or `.`.
fn group(cluster: &ClusterName, server: &UsableServer, target: String) -> TargetGroup {
    let fields = [
        ("cluster", cluster.to_string()),
        ("name", server.name.to_string()),
        ("id", server.id.to_string()),
        ("leader", server.leader.to_string()),
        ("datacenter", server.datacenter.clone().unwrap_or_default()),
    ];
    let fields = fields.map(|(name, value)| (format!("__meta_chronik_{name}"), value));
    let tags = server.tags.iter().map(|(key, value)| {
        let label = key.as_str().replace(['-', '.'], "_");
        (format!("__meta_chronik_tag_{label}"), value.clone())
    });

    TargetGroup {
        targets: vec![target],
        labels: tags.chain(fields).collect(),
    }
}
