//! Handles `GET /v1/servers` and `GET /v1/servers/prometheus`, which list the servers that clients should use.

use std::{net::SocketAddr, num::NonZeroU16, sync::Arc};

use axum::{
    extract::State,
    http::{HeaderMap, StatusCode, Uri},
    response::Response,
};
use chronik_core::node::ClusterName;

use crate::{
    api::servers::{Servers, TargetGroup},
    http::{
        request::query::Query,
        response::{IndexedResponse, json::json, problem::Problem},
        state::Api,
    },
    server_list::{ServerList, ShownServers, UsableServer},
};

pub(crate) async fn get(
    State(api): State<Api>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let (index, list) = wait_for_list(&api, &Query::parse(&uri, &[])?).await?;
    let body = json(&Servers {
        index,
        list: Arc::unwrap_or_clone(list),
    });
    Ok(IndexedResponse::with_content_etag(index, body).to_response(&headers))
}

/// Lists the servers as targets for Prometheus, each at a named endpoint or at a fixed port.
pub(crate) async fn prometheus(
    State(api): State<Api>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let query = Query::parse(&uri, &["endpoint", "port"])?;
    let endpoint = query.one("endpoint")?;
    let port = query.one("port")?.map(parse_port).transpose()?;
    if endpoint.is_some() == port.is_some() {
        return Err(Problem::bad_request(
            "the query needs either `endpoint=NAME` or `port=NUMBER`",
        ));
    }

    let (index, list) = wait_for_list(&api, &query).await?;
    let target = |server: &UsableServer| match port {
        Some(port) => Some(SocketAddr::new(server.ip, port.get()).to_string()),
        None => server.endpoints.get(&endpoint?.parse().ok()?).cloned(),
    };
    let cluster = &api.handle.snapshot().about.cluster;
    let mut groups = Vec::new();
    for server in &list.servers {
        if let Some(target) = target(server) {
            groups.push(group(cluster, server, target));
        }
    }

    // An endpoint that no listed server has is reported, as it may be misspelt. Without servers, the list is just
    // empty.
    if groups.is_empty()
        && let Some(endpoint) = endpoint
        && let Some(server) = list.servers.first()
    {
        let known: Vec<_> = server.endpoints.keys().collect();
        let detail = format!(
            "no server has the endpoint `{endpoint}`; {} has {known:?}",
            server.name
        );
        return Err(Problem::bad_request(detail));
    }
    Ok(IndexedResponse::with_content_etag(index, json(&groups)).to_response(&headers))
}

fn parse_port(text: &str) -> Result<NonZeroU16, Problem> {
    let invalid =
        |_| Problem::bad_request(format!("`port={text}` is not a number from 1 to 65535"));
    text.parse().map_err(invalid)
}

/// Returns the list with its change index, after waiting for a change if the query is a long poll.
async fn wait_for_list(api: &Api, query: &Query) -> Result<(u64, Arc<ServerList>), Problem> {
    let clients = &api.handle.operator.clients;
    let snapshot = api
        .snapshot(query, |snapshot| clients.index_in(snapshot))
        .await?;

    let ShownServers { index, list } = clients.servers_in(&snapshot);
    let list =
        list.map_err(|why| Problem::new(StatusCode::SERVICE_UNAVAILABLE, why.to_string()))?;
    Ok((index, list))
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
