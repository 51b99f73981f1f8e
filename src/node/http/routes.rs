//! Defines the route table. It is the source for the router, the suggestions for unknown paths, the OpenAPI document
//! and docs/reference/api.md.

use std::{future::ready, sync::OnceLock};

use axum::{
    Router,
    extract::State,
    handler::Handler,
    http::{Method, StatusCode, Uri},
    response::{IntoResponse as _, Redirect, Response},
    routing,
};
use bytes::Bytes;
use chronik_backup::backup_state;
use chronik_core::{membership::MemberStatus, node::Role};
use chronik_providers::nearest;

use super::{
    endpoints::{
        bootstrap, clone, config, discovery, events, info, join_leave, keys, local_server, members,
        metrics, notices, peers, quorum, reachability, rtt, ui, user_events,
    },
    openapi::{self, Route},
    response::{
        json::{json, ok_response},
        problem::Problem,
    },
    state::Api,
};
use crate::{
    api::{self, maintenance::FLEET_LOCK_PATHS},
    operator::{
        backup,
        clients::{self, health},
        cloud,
        launch::{old_data, server_disk, server_status},
        repair, space, status, tls,
        turns::{self, fleet_lock, window_endpoint},
    },
    storage::location::request::CloneRequest,
};

/// Creates a `GET` route, which also serves `HEAD`.
fn get<T: 'static>(
    path: &'static str,
    summary: &'static str,
    handler: impl Handler<T, Api>,
) -> Route {
    Route::new(Method::GET, path, summary, routing::get(handler))
}

fn put<T: 'static>(
    path: &'static str,
    summary: &'static str,
    handler: impl Handler<T, Api>,
) -> Route {
    Route::new(Method::PUT, path, summary, routing::put(handler))
}

fn post<T: 'static>(
    path: &'static str,
    summary: &'static str,
    handler: impl Handler<T, Api>,
) -> Route {
    Route::new(Method::POST, path, summary, routing::post(handler))
}

fn delete<T: 'static>(
    path: &'static str,
    summary: &'static str,
    handler: impl Handler<T, Api>,
) -> Route {
    Route::new(Method::DELETE, path, summary, routing::delete(handler))
}

/// Returns the routes for gossip membership and quorum.
fn cluster_routes() -> Vec<Route> {
    vec![
        get(
            "/v1/members",
            "the members: status, address, role, tags, endpoints, round trip",
            members::get,
        )
        .response_body::<api::Members>()
        .parameter::<Vec<MemberStatus>>("status", "Only members with one of these statuses.")
        .parameter::<Vec<Role>>("role", "Only members with one of these roles.")
        .parameter::<Vec<String>>(
            "tag",
            "Only members with all of these tags, each as `KEY=VALUE`.",
        )
        .parameter::<Vec<String>>("datacenter", "Only members in one of these datacenters.")
        .long_poll(),
        delete(
            "/v1/members/{id}",
            "forget a failed or left member until it is seen alive again",
            join_leave::forget,
        )
        .parameter::<String>("id", "The member's id.")
        .response_body::<api::ForgetResponse>(),
        get(
            "/v1/rtt",
            "the round-trip time between two members",
            rtt::get,
        )
        .response_body::<api::rtt::Rtt>()
        .parameter::<String>(
            "from",
            "The name or id of one member; this agent by default.",
        )
        .parameter::<String>("to", "The name or id of the other member.")
        .long_poll(),
        get(
            "/v1/reachability",
            "which members can reach each other over UDP or TCP, as reported by each agent",
            reachability::get,
        )
        .response_body::<api::reachability::ReachabilityResponse>(),
        get(
            "/v1/self",
            "this agent: its id, addresses and server",
            info::get_self,
        )
        .response_body::<api::LocalAgentInfo>()
        .long_poll(),
        get(
            "/v1/quorum",
            "the quorum as this agent sees it",
            quorum::get,
        )
        .response_body::<api::Quorum>()
        .long_poll(),
    ]
}

/// Returns the routes under `/v1/peers`.
fn peer_routes() -> Vec<Route> {
    vec![
        get(
            "/v1/peers",
            "this host's seat, all peers in seat order, and whether this host creates the \
             cluster; fails until this host holds a seat",
            peers::get,
        )
        .response_body::<api::peers::Peers>()
        .parameter::<u16>(
            "port",
            "Return the peers as the plain text `HOST:PORT,…` instead, and record nothing.",
        )
        .parameter::<bool>(
            "look",
            "Record nothing, and take no part in the choice of the creator.",
        )
        .parameter::<bool>(
            "launcher",
            "True if a launcher such as `exec` asks, which reports each start of the server.",
        ),
        post(
            "/v1/peers",
            "report whether the local server has data, and whose, and get this host's seat and peers",
            peers::post,
        )
        .request_body::<api::peers::PeersRequest>()
        .response_body::<api::peers::Peers>(),
        post(
            "/v1/peers/creator",
            "make this host the one that creates the cluster",
            peers::appoint_creator,
        )
        .request_body::<api::peers::CreatorRequest>()
        .response_body::<api::peers::Peers>(),
    ]
}

/// Returns the routes under `/v1/bootstrap`.
fn bootstrap_routes() -> Vec<Route> {
    vec![
        get(
            "/v1/bootstrap",
            "the bootstrap decision: what the local server should do",
            local_server::get,
        )
        .response_body::<api::bootstrap::BootstrapResponse>()
        .parameter::<bool>(
            "look",
            "Do not record that the local server was given the decision.",
        )
        .parameter::<String>(
            "server_id",
            "The id of the server that asks, as sent to `PUT /v1/server`.",
        )
        .long_poll(),
        put(
            "/v1/bootstrap/established",
            "tell the agent that the cluster has formed, and send its voter list; \
             the list with the highest `config_index` wins",
            bootstrap::established,
        )
        .request_body::<api::bootstrap::EstablishedRequest>()
        .response_body::<api::bootstrap::BootstrapResponse>(),
        delete(
            "/v1/bootstrap/established",
            "withdraw the cluster id and voter list that this agent published",
            bootstrap::retract,
        )
        .response_body::<api::bootstrap::BootstrapResponse>(),
        post(
            "/v1/bootstrap/override",
            "force a bootstrap with the given initial cluster members, \
             overriding the agent's decision",
            bootstrap::override_founders,
        )
        .request_body::<api::bootstrap::OverrideRequest>()
        .response_body::<api::bootstrap::OverrideResponse>(),
        post(
            "/v1/bootstrap/reset",
            "reset the agent so that it becomes a new node, \
             or abandon a cluster so that no more servers join it",
            bootstrap::reset,
        )
        .request_body::<api::bootstrap::ResetRequest>()
        .response_body::<api::bootstrap::ResetResponse>(),
        post(
            "/v1/bootstrap/resolve",
            "resolve a split brain by choosing which cluster to keep",
            bootstrap::resolve,
        )
        .request_body::<api::bootstrap::ResolveRequest>()
        .response_body::<api::bootstrap::BootstrapResponse>(),
        post(
            "/v1/bootstrap/vouch",
            "declare that an agent is permanently gone",
            bootstrap::vouch,
        )
        .request_body::<api::bootstrap::VouchRequest>()
        .response_body::<api::bootstrap::BootstrapResponse>(),
    ]
}

/// Returns the routes for the server cluster's membership, under `/v1/voters`.
fn voter_routes() -> Vec<Route> {
    vec![
        get(
            "/v1/voters",
            "the members of the server cluster and the servers waiting to join it; \
             without a server, the agents that vote",
            repair::endpoint::get,
        )
        .response_body::<api::voters::Voters>()
        .long_poll(),
        post(
            "/v1/voters/add",
            "add a server that has no data; returns a plan first; \
             to run each step, repeat the request with the \
             `ticket` from the last response",
            repair::endpoint::add,
        )
        .request_body::<api::voters::VoterChangeRequest>()
        .response_body::<api::voters::VoterChangeResponse>(),
        post(
            "/v1/voters/remove",
            "remove a member from the server cluster; \
             returns a plan to confirm step by step, like /v1/voters/add",
            repair::endpoint::remove,
        )
        .request_body::<api::voters::VoterChangeRequest>()
        .response_body::<api::voters::VoterChangeResponse>(),
        post(
            "/v1/voters/replace",
            "replace a voter with another server; \
             returns a plan to confirm step by step, like /v1/voters/add",
            repair::endpoint::replace,
        )
        .request_body::<api::voters::VoterChangeRequest>()
        .response_body::<api::voters::VoterChangeResponse>(),
        post(
            "/v1/voters/renew",
            "give the seats of a lost majority to the waiting hosts, if the agents keep the voters",
            peers::renew_voters,
        )
        .request_body::<api::peers::RenewRequest>()
        .response_body::<api::peers::RenewResponse>(),
        post(
            "/v1/voters/recover",
            "recover from quorum loss by making the local server the only voter",
            backup::voters_recover::post,
        )
        .request_body::<api::voters::RecoverRequest>()
        .response_body::<api::voters::Voters>(),
    ]
}

/// Returns the routes for the servers' clients. The `--metrics` listener serves them too.
fn client_routes() -> Vec<Route> {
    vec![
        get(
            "/v1/servers",
            "the servers that clients should use, their endpoints and the leader",
            clients::endpoint::get,
        )
        .parameter::<Vec<String>>(
            "tag",
            "Only servers with all of these tags, each as `KEY=VALUE`.",
        )
        .parameter::<String>("endpoint", "Only servers at which this endpoint is usable.")
        .response_body::<api::servers::Servers>()
        .long_poll(),
        get(
            "/v1/servers/prometheus",
            "those servers as targets for Prometheus's `http_sd_configs`",
            clients::endpoint::prometheus,
        )
        .parameter::<String>("endpoint", "The name of the endpoint to scrape.")
        .parameter::<u16>(
            "port",
            "The port to scrape on each server's host, instead of `endpoint`.",
        )
        .parameter::<Vec<String>>(
            "tag",
            "Only servers with all of these tags, each as `KEY=VALUE`.",
        )
        .response_body::<Vec<api::servers::TargetGroup>>(),
        get(
            "/v1/health",
            "succeeds if the local server meets a condition of `health --for`",
            health::get,
        )
        .parameter::<String>(
            "for",
            "Required: `vote`, `ready`, `replicated`, `caught-up` or `leader`.",
        ),
    ]
}

/// Returns the routes of maintenance mode, and of maintenance turns, in which one host at a time may stop its server.
/// FleetLock is the protocol with which an OS updater asks for such a turn.
fn maintenance_routes() -> Vec<Route> {
    vec![
        get(
            "/v1/maintenance",
            "whether maintenance mode is on, and until when",
            window_endpoint::get,
        )
        .response_body::<api::maintenance::MaintenanceStatus>(),
        put(
            "/v1/maintenance",
            "pause the automatic replacement of voters in the whole cluster for a limited time",
            window_endpoint::start,
        )
        .request_body::<api::maintenance::MaintenanceRequest>()
        .response_body::<api::maintenance::MaintenanceStatus>(),
        delete(
            "/v1/maintenance",
            "end maintenance mode",
            window_endpoint::end,
        )
        .response_body::<api::maintenance::MaintenanceStatus>(),
        get(
            "/v1/maintenance/turn",
            "the state of this host's maintenance turn, and whose turn it is",
            turns::endpoint::get,
        )
        .response_body::<api::maintenance::TurnStatus>(),
        put(
            "/v1/maintenance/turn",
            "ask for this host's turn; repeat the request every second until `state` is `granted`",
            turns::endpoint::put,
        )
        .request_body::<api::maintenance::TurnRequest>()
        .response_body::<api::maintenance::TurnStatus>(),
        delete(
            "/v1/maintenance/turn",
            "release this host's turn, or stop waiting for another host",
            turns::endpoint::delete,
        )
        .parameter::<String>("owner", "Release the turn only if this client holds it.")
        .parameter::<String>(
            "failed",
            "Like `owner`, for a client whose work has failed.",
        )
        .parameter::<String>(
            "node",
            "The name of a host that has not come back from its turn.",
        )
        .response_body::<api::maintenance::TurnStatus>(),
        post(
            FLEET_LOCK_PATHS[0],
            "FleetLock: take this host's turn; needs the header `fleet-lock-protocol: true`",
            fleet_lock::lock,
        )
        .request_body::<api::maintenance::FleetLockRequest>()
        .response_body::<api::maintenance::TurnStatus>(),
        post(
            FLEET_LOCK_PATHS[1],
            "FleetLock: release this host's turn; needs the same header",
            fleet_lock::unlock,
        )
        .request_body::<api::maintenance::FleetLockRequest>()
        .response_body::<api::maintenance::TurnStatus>(),
    ]
}

/// Returns the routes that list and change the gossip keys.
fn keyring_routes() -> Vec<Route> {
    vec![
        get(
            "/v1/keys",
            "the ids of every member's gossip keys",
            keys::list,
        )
        .response_body::<api::keys::KeysResponse>(),
        post(
            "/v1/keys/install",
            "install a gossip key on every member; it is accepted but not yet used for sending",
            keys::install,
        )
        .request_body::<api::keys::InstallRequest>()
        .response_body::<api::keys::KeysResponse>(),
        post(
            "/v1/keys/use",
            "make every member send with this gossip key; all members must already have it",
            keys::use_key,
        )
        .request_body::<api::keys::KeyIdRequest>()
        .response_body::<api::keys::KeysResponse>(),
        post(
            "/v1/keys/remove",
            "remove this gossip key from every member",
            keys::remove,
        )
        .request_body::<api::keys::KeyIdRequest>()
        .response_body::<api::keys::KeysResponse>(),
    ]
}

/// Returns the routes that the local server or its launcher, such as `exec`, uses. The last two serve the CLI.
fn local_server_routes() -> Vec<Route> {
    vec![
        put(
            "/v1/server",
            "tell the agent the local server's id and whether it has data; \
             sent every 10 s as a heartbeat",
            server_status::put_server,
        )
        .parameter::<bool>(
            "launcher",
            "True if a launcher such as `exec` reports on the server's behalf.",
        )
        .parameter::<String>(
            "configured_cluster",
            "The cluster id with which the launcher configured the server.",
        )
        .request_body::<api::bootstrap::ServerRequest>()
        .response_body::<api::bootstrap::BootstrapResponse>(),
        put(
            "/v1/server/status",
            "report the running server's members, leader and progress, \
             and get its next step; requires --server api",
            server_status::put,
        )
        .request_body::<chronik_servers::ServerStatus>()
        .response_body::<server_status::ServerStatusResponse>(),
        put(
            "/v1/server/disk",
            "tell the agent about the server's disk, \
             and learn whether a volume is missing; sent by `exec`",
            server_disk::put,
        )
        .request_body::<api::server_disk::DiskReport>()
        .response_body::<api::server_disk::DiskVerdict>(),
        put(
            "/v1/server/space",
            "report the running server's free disk space, \
             and learn whether to defragment it; sent by `exec`",
            space::endpoint::put,
        )
        .request_body::<crate::storage::disk_space::SpaceReport>()
        .response_body::<crate::storage::disk_space::SpaceInstruction>(),
        put(
            "/v1/server/launch",
            "report the peer addresses of the running server, \
             and learn whether to restart it; sent by `exec`",
            turns::launch_endpoint::put,
        )
        .request_body::<api::server_launch::LaunchReport>()
        .response_body::<api::server_launch::LaunchInstruction>(),
        put(
            "/v1/server/tls",
            "report faults in the renewal of the running server's \
             certificate; sent by `exec`",
            tls::endpoint::put,
        )
        .request_body::<chronik_servers::pki::finding::TlsReport>()
        .response_body::<chronik_servers::pki::finding::TlsReport>(),
        get(
            "/v1/server/old-data",
            "whether the data of a removed or rolled-back server may be moved aside now, and why",
            old_data::get,
        )
        .response_body::<api::old_data::OldDataVerdict>(),
        get(
            "/v1/statefulset",
            "the replicas of the --statefulset, and whether this pod is scaled down",
            cloud::endpoint::get,
        )
        .response_body::<api::statefulset::StatefulSetStatus>(),
        post(
            "/v1/clone",
            "decide what becomes of state that may be a copy: `detach`, `rejoin` or `resume`",
            clone::post,
        )
        .request_body::<CloneRequest>()
        .response_body::<api::bootstrap::BootstrapResponse>(),
    ]
}

/// Returns the routes for backups and recovery. Most need `--backup`, but `DELETE /v1/recovery` and
/// `PUT /v1/server/recovery` also serve a recovery without a store.
fn backup_routes() -> Vec<Route> {
    vec![
        get(
            "/v1/backups",
            "the backups in the store; requires --backup",
            backup::endpoint::list,
        )
        .response_body::<api::backup::BackupList>(),
        post("/v1/backups", "take a backup now", backup::endpoint::take)
            .response_body::<api::backup::BackupEntry>(),
        post(
            "/v1/backups/import",
            "store a snapshot from elsewhere, so that it can be restored",
            backup::endpoint::import,
        )
        .upload()
        .parameter::<u64>(
            "unix_ms",
            "The time of the snapshot, in milliseconds since the Unix epoch.",
        )
        .parameter::<String>("replace", "As for `POST /v1/recovery`.")
        .response_body::<api::backup::BackupEntry>(),
        post(
            "/v1/recovery",
            "plan a recovery from the most advanced copy or from one backup, or begin it",
            backup::endpoint::restore,
        )
        .request_body::<api::backup::RestoreRequest>()
        .response_body::<backup_state::RecoveryPlan>(),
        delete(
            "/v1/recovery",
            "cancel a recovery that has not been committed",
            backup::endpoint::cancel,
        )
        .response_body::<api::status::ClusterStatus>(),
        put(
            "/v1/server/recovery",
            "describe the server's data, and get the next task of a recovery; sent by `exec`",
            backup::endpoint::report,
        )
        .request_body::<backup_state::LauncherReport>()
        .response_body::<chronik_rules::disaster_recovery::Instruction>(),
        post(
            "/v1/server/recovery/backup",
            "download the backup that this host is restoring; sent by `exec`",
            backup::endpoint::download,
        )
        .request_body::<chronik_rules::disaster_recovery::Restoration>()
        .text_response("application/octet-stream"),
        post(
            "/v1/server/recovery/login",
            "get the login that the restored data must accept; sent by `exec`",
            backup::endpoint::login,
        )
        .request_body::<chronik_rules::disaster_recovery::Restoration>()
        .response_body::<chronik_servers::snapshots::Login>(),
        post(
            "/v1/server/recovery/export",
            "back up the stopped server's data; sent by `exec`",
            backup::endpoint::export,
        )
        .upload()
        .response_body::<api::backup::BackupEntry>(),
    ]
}

/// Returns all routes, in the order used by the error for an unknown path.
fn routes() -> Vec<Route> {
    let mut routes = vec![
        get(
            "/v1/status",
            "the cluster's health, its voters, and each problem with its fix",
            status::endpoint::get,
        )
        .response_body::<api::status::ClusterStatus>()
        .long_poll(),
        get(
            "/v1/hosts",
            "each host's vote, health and services, as the commands and the status page show them",
            status::hosts_endpoint::get,
        )
        .response_body::<api::hosts::Hosts>(),
    ];
    routes.extend(cluster_routes());
    routes.extend(peer_routes());
    routes.extend(bootstrap_routes());
    routes.extend(client_routes());
    routes.extend(voter_routes());
    routes.extend(maintenance_routes());
    routes.extend(local_server_routes());
    routes.extend(backup_routes());
    routes.extend(vec![
        get(
            "/v1/discovery",
            "the latest result from each discovery provider",
            discovery::get,
        )
        .response_body::<api::Discovery>()
        .long_poll(),
        get(
            "/v1/notices",
            "recent events as they are logged and passed to --on hooks, with suggested actions",
            notices::get,
        )
        .response_body::<api::notices::Events>()
        .long_poll(),
        get("/v1/events", "changes as Server-Sent Events", events::get)
            .parameter::<bool>("servers", "Include the whole list in each `servers-changed`.")
            .text_response("text/event-stream"),
        post(
            "/v1/events",
            "send a user event to all members",
            user_events::send,
        )
        .request_body::<api::notices::SendEventRequest>()
        .response_body::<api::notices::SentEvent>(),
        get(
            "/v1/info",
            "version, configuration, limits, encryption and counters",
            info::info,
        )
        .response_body::<api::Info>()
        .long_poll(),
        get(
            "/v1/config",
            "each setting with its source, and the changes that require a restart",
            config::get,
        )
        .response_body::<api::configuration::Configuration>(),
        post(
            "/v1/config/reload",
            "reload the --config file, the API token, the gossip keys and \
             provider secrets, as on SIGHUP",
            config::reload,
        )
        .response_body::<api::configuration::ConfigChangeResponse>(),
        post(
            "/v1/config/set",
            "change tags and the log level until the agent restarts; \
             with --persist-tags, tags are kept",
            config::set,
        )
        .request_body::<api::configuration::SetRequest>()
        .response_body::<api::configuration::ConfigChangeResponse>(),
        post(
            "/v1/drain",
            "take this host out of DNS and the lists for clients, and respond \
             once its service may stop; or put it back",
            turns::drain_endpoint::post,
        )
        .request_body::<api::drain::DrainRequest>()
        .response_body::<api::drain::DrainResponse>(),
        post(
            "/v1/join",
            "contact these addresses now, and retry for up to an hour",
            join_leave::join,
        )
        .request_body::<api::JoinRequest>()
        .response_body::<api::JoinResponse>(),
        post(
            "/v1/leave",
            "leave the gossip cluster gracefully and stop the agent",
            join_leave::leave,
        )
        .response_body::<api::LeaveResponse>(),
        post(
            "/v1/leave/for-good",
            "leave permanently, so that a waiting host takes this one's place on the agents' list of voters",
            join_leave::leave_for_good,
        )
        .response_body::<api::LeaveResponse>(),
    ]);
    routes.extend(keyring_routes());
    routes.extend(vec![
        get("/livez", "succeeds if the process is running", info::livez),
        get(
            "/readyz",
            "succeeds if the API is responding and the agent is not leaving; does not check quorum. \
             With for=startup, fails only during the first search for members",
            readyz,
        ),
        get(
            "/metrics",
            "metrics in Prometheus format, or OpenMetrics if the client accepts it",
            metrics::get,
        ),
        get("/openapi.json", "this API as an OpenAPI document", openapi)
            .response_body::<serde_json::Value>(),
        get("/ui", "a live status page for the browser", ui::get).text_response("text/html"),
    ]);
    routes
}

/// Handles `GET /readyz`, which with any `for` but `startup` has the status of `GET /v1/health`.
async fn readyz(api: State<Api>, uri: Uri) -> Response {
    let query = uri.query().unwrap_or_default();
    let conditions: Vec<_> = form_urlencoded::parse(query.as_bytes())
        .filter(|(key, _)| key == "for")
        .map(|(_, condition)| condition)
        .collect();
    if conditions.is_empty() {
        return info::readiness(&api);
    }
    if conditions == ["startup"] {
        return info::startup(&api);
    }

    // This route needs no token, so it withholds the reasons, which can quote the server's errors and the output of hooks.
    let response = health::get(api, uri).await.into_response();
    if response.status() == StatusCode::SERVICE_UNAVAILABLE {
        let detail = "the check failed; /v1/health with the same query says why";
        return Problem::new(StatusCode::SERVICE_UNAVAILABLE, detail).into_response();
    }
    response
}

/// Handles `GET /openapi.json`.
async fn openapi() -> Response {
    // Cache the document: it never changes, and is slower to build than any other response.
    static DOCUMENT: OnceLock<Bytes> = OnceLock::new();
    ok_response(
        DOCUMENT
            .get_or_init(|| json(&openapi::document(&routes())))
            .clone(),
    )
}

/// Builds the router. The `middleware` module runs the access checks before it.
pub(super) fn router(api: Api) -> Router {
    let routes = routes();
    let paths: Vec<_> = routes.iter().map(|route| route.path).collect();

    let mut router = Router::new();
    for route in routes {
        router = router.route(route.path, route.handler);
    }

    router
        // Redirect to a relative path, because a reverse proxy may add its own prefix.
        .route("/", routing::get(|| async { Redirect::temporary("ui") }))
        .fallback(move |uri: Uri| ready(unknown_path(uri.path(), &paths)))
        .method_not_allowed_fallback(wrong_method)
        .with_state(api)
}

fn unknown_path(path: &str, paths: &[&str]) -> Problem {
    let remedy = match nearest(path, paths.iter().copied()) {
        Some(near) => format!("did you mean {near}?"),
        None => format!("valid paths are {}", paths.join(", ")),
    };
    Problem::new(
        StatusCode::NOT_FOUND,
        format!("there is nothing at {path}: {remedy}"),
    )
}

async fn wrong_method(method: Method, uri: Uri) -> Problem {
    let path = uri.path();
    let detail =
        format!("{path} does not support {method}: the `Allow` header lists the supported methods");
    Problem::new(StatusCode::METHOD_NOT_ALLOWED, detail)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses the route tables of the API reference into (method and path, description) pairs. Ignores an example body
    /// after the path.
    fn rows(readme: &str) -> Vec<(&str, &str)> {
        let tables = readme.split("| path | answers |\n|---|---|\n").skip(1);
        let rows = tables.flat_map(|table| table.lines().take_while(|line| line.starts_with('|')));
        rows.map(|line| {
            let (first, summary) = line.trim_matches(['|', ' ']).split_once(" | ").unwrap();
            (first.split('`').nth(1).unwrap(), summary)
        })
        .collect()
    }

    /// Returns the same pairs for the routes that have a section, whose first line is the description.
    fn sections(page: &str) -> impl Iterator<Item = (&str, &str)> {
        page.split("\n### `").skip(1).map(|section| {
            let (route, text) = section.split_once("`\n\n").unwrap();
            (route, text.lines().next().unwrap())
        })
    }

    /// Removes what a section adds to a summary: the initial capital, the full stop and code formatting.
    fn plain(description: &str) -> String {
        let mut text = description.trim_end_matches('.').replace('`', "");
        text[..1].make_ascii_lowercase();
        text
    }

    #[test]
    fn api_reference_lists_every_route() {
        let mut served: Vec<_> = routes()
            .iter()
            .map(|route| {
                (
                    format!("{} {}", route.method, route.path),
                    plain(route.summary),
                )
            })
            .collect();
        let page = include_str!("../../../docs/reference/api.md");
        let mut documented: Vec<_> = sections(page)
            .chain(rows(page))
            .map(|(route, description)| (route.to_owned(), plain(description)))
            .collect();

        // The page groups the routes by their use.
        served.sort_unstable();
        documented.sort_unstable();
        assert_eq!(documented, served);
    }

    #[test]
    fn unknown_path_suggests_nearest_or_lists_all() {
        let paths = ["/v1/keys", "/v1/keys/install"];

        for (path, detail) in [
            (
                "/v1/keyz",
                "there is nothing at /v1/keyz: did you mean /v1/keys?",
            ),
            (
                "/x",
                "there is nothing at /x: valid paths are /v1/keys, /v1/keys/install",
            ),
        ] {
            assert_eq!(
                unknown_path(path, &paths),
                Problem::new(StatusCode::NOT_FOUND, detail),
                "{path}"
            );
        }
    }
}
