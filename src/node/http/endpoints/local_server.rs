//! Handles the local server's requests for its bootstrap decision: `GET /v1/bootstrap` and `PUT /v1/server`.

pub(crate) mod last_report;

use std::{fmt::Display, str::FromStr, sync::Arc};

use axum::{
    Extension,
    body::Body,
    extract::{Request, State},
    http::{HeaderMap, Method, StatusCode, Uri},
    response::Response,
};
use bytes::Bytes;
use chronik_core::{
    bootstrap::{ClusterId, Decision, ServerId, ServerReport, Status},
    node::Epoch,
    seats::SeatReport,
    seats::{DataIdentity, RecordAs, digest},
};
use chronik_servers::{ClusterMatch, Identity};
use last_report::LastReport;

use super::{
    bootstrap::{cached_body, invalid_field, parse_field, to_api_bootstrap},
    data_dir, seat_requests,
};
use crate::{
    api::bootstrap as schema,
    http::{
        request::{body::read_json, query::Query},
        response::{
            IndexedResponse,
            cache::ApiResponseCache,
            json::{json, ok_response},
            problem::Problem,
        },
        state::Api,
    },
    snapshot::Snapshot,
};

/// The report still counts meanwhile, so that the agents do not form a new cluster beside the data.
const NO_CLUSTER_FOR_DATA: &str = "the server has data, but this agent knows no cluster yet: repeat the request, \
                                   and if this persists, see \"If agents lose their state\" in own-server.md";
const SERVER_BODY_HINT: &str = r#"send {"server_id":"…","has_state":false,"cluster_id":null}"#;

/// Marks a read by a user who may not report for the server. It is answered like one with `look`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OtherUser;

fn index(snapshot: &Snapshot) -> u64 {
    snapshot.founding.index
}

/// Handles `GET /v1/bootstrap`, which returns the bootstrap decision.
///
/// The agent normally assumes that the local server is asking, and records that it has been given the decision. Nothing
/// is recorded if the request has `look=true`, or if it has no server id and the server is started by a launcher such
/// as `exec`. Only a decision to bootstrap or to wait is ever recorded. The record of a bootstrap later helps to tell a
/// new server from one that has lost its data.
pub(crate) async fn get(
    State(api): State<Api>,
    other_user: Option<Extension<OtherUser>>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let query = Query::parse(&uri, &["look", "server_id"])?;
    let only_looks = parse_bool("look", query.one("look")?)? || other_user.is_some();
    let server_id = query.one("server_id")?.map(parse_server_id).transpose()?;
    let snapshot = api.snapshot(&query, index).await?;

    let is_peek =
        only_looks || (server_id.is_none() && api.shared.last_report.is_from_launcher(&snapshot));
    let recorded = if is_peek {
        None
    } else {
        record_decision(&api, &snapshot, server_id.as_ref()).await?
    };
    let latest = if recorded.is_some() {
        api.handle.snapshot()
    } else {
        Arc::clone(&snapshot)
    };

    // The server must get the decision that was recorded, even if it is already outdated. Recording a `bootstrap` can
    // itself cause that, by using up the confirmation that all initial members are empty. The response then keeps the
    // previous index, so that the next long poll returns immediately.
    if let Some(decision) = recorded
        && decision != latest.founding.decision
    {
        let previous_index = index(&snapshot);
        let outdated = Status {
            decision,
            index: previous_index,
            ..Status::clone(&latest.founding)
        };
        let body = json(&to_api_bootstrap(&outdated, &latest));
        return Ok(IndexedResponse::new(&latest, previous_index, body).to_response(&headers));
    }

    let body = decision_body_for(&api.shared.response_cache, &latest, server_id.as_ref());
    Ok(IndexedResponse::new(&latest, index(&latest), body).to_response(&headers))
}

/// Records that the server is being told to bootstrap or to wait, and returns the decision as recorded. Other decisions
/// are not recorded.
async fn record_decision(
    api: &Api,
    snapshot: &Snapshot,
    server_id: Option<&ServerId>,
) -> Result<Option<Decision>, Problem> {
    match snapshot.founding.decision_for(server_id) {
        // The response is sent only after it has been recorded on disk.
        Decision::Bootstrap(_) => Ok(Some(api.handle.ask_decision(server_id.cloned()).await?)),
        // Other founders must be able to see that the server waits. The response does not depend on that.
        Decision::Wait { .. } => Ok(api.handle.ask_decision(server_id.cloned()).await.ok()),
        Decision::Resume(_) | Decision::Join(_) | Decision::Conflict(_) => Ok(None),
    }
}

/// Handles `PUT /v1/server`, with which the local server reports its identity and state. Returns the bootstrap decision
/// for that server, and its id unless a launcher has sent the report.
pub(crate) async fn handle_report(
    api: &Api,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<(schema::BootstrapResponse, Option<String>), Problem> {
    // Unlike the `GET` routes, this one has always ignored unknown query keys.
    let origin = ReportOrigin {
        is_launcher: parse_bool("launcher", query_value(&uri, "launcher").as_deref())?,
        configured_cluster: parse_query_value(&uri, "configured_cluster")?,
        identity: parse_query_value(&uri, "data_cluster")?
            .zip(parse_query_value(&uri, "data_ordinal")?)
            .map(|(cluster_id, ordinal)| DataIdentity {
                cluster_id,
                ordinal,
            }),
        data_dir: query_value(&uri, "data_dir"),
    };
    let is_launcher = origin.is_launcher;
    let request = read_json(&headers, body, SERVER_BODY_HINT).await?;
    let (decision, server_id) = record_report(api, request, origin).await?;

    let bootstrap = Status {
        decision,
        ..Status::clone(&api.handle.snapshot().founding)
    };
    let response = to_api_bootstrap(&bootstrap, &api.handle.snapshot());
    Ok((response, (!is_launcher).then_some(server_id)))
}

/// Answers a plain report of data that the agent already has, and records nothing. That is no change, so it is open to
/// a server whose start script has made the first report as another user. Returns `None` for any other request.
pub(crate) async fn answer_if_repeated(api: &Api, request: Request) -> Option<Response> {
    let (head, body) = request.into_parts();
    if head.method != Method::PUT || head.uri != "/v1/server" {
        return None;
    }

    let report: serde_json::Value = read_json(&head.headers, body, SERVER_BODY_HINT)
        .await
        .ok()?;
    let snapshot = api.handle.snapshot();
    let last = &snapshot.founding.server.as_ref()?.report;
    let has_data = last.has_state && last.cluster_id.is_some();
    if !has_data || report != serde_json::json!({"has_state": true}) {
        return None;
    }
    Some(ok_response(cached_body(
        &api.shared.response_cache,
        &snapshot,
    )))
}

/// What a request says about a report, besides the report itself.
#[derive(Debug, Clone, Default)]
pub(super) struct ReportOrigin {
    pub(super) is_launcher: bool,
    pub(super) configured_cluster: Option<ClusterId>,
    pub(super) identity: Option<DataIdentity>,
    /// The absolute path of the directory that a launcher has inspected.
    pub(super) data_dir: Option<String>,
}

/// Checks and records the local server's report. Returns the decision for that server, and its id.
pub(super) async fn record_report(
    api: &Api,
    mut request: schema::ServerRequest,
    origin: ReportOrigin,
) -> Result<(Decision, String), Problem> {
    let is_unnamed = request.server_id == schema::ServerRequest::unnamed();
    if is_unnamed {
        complete_unnamed_report(api, &mut request)?;
    }

    let named_cluster = request
        .cluster_id
        .as_deref()
        .map(|id| parse_field("cluster_id", id))
        .transpose()?;
    // `group` is the server's own identifier for its cluster. It counts only if it proves which cluster that is.
    let cluster_of_group = request
        .group
        .and_then(|group| resolve_cluster_id(api, group));
    // An identity names a cluster with seats, so unlike `cluster_id`, it never makes the agent adopt an unknown one.
    let known_cluster = api
        .handle
        .snapshot()
        .founding
        .cluster
        .as_ref()
        .map(|cluster| cluster.id);
    let cluster_of_identity = known_cluster.filter(|known| {
        request.has_state
            && origin
                .identity
                .is_some_and(|identity| identity.cluster_id == *known)
    });
    let report = ServerReport {
        server_id: parse_server_id(&request.server_id)?,
        has_state: request.has_state,
        cluster_id: named_cluster.or(cluster_of_group).or(cluster_of_identity),
        once: request.once,
        starts: request.starts.map(check_start_counter).transpose()?,
        unwritten: request.unwritten,
    };
    let lacks_cluster = report.has_state && report.cluster_id.is_none();

    let may_use_seat = api.shared.driver.is_none() && (is_unnamed || origin.is_launcher);
    if may_use_seat {
        if let Some(dir) = &origin.data_dir
            && (!report.has_state || origin.identity.is_none())
        {
            data_dir::check_unidentified(api, dir).await?;
        }
        let seat_report = SeatReport {
            report: report.clone(),
            identity: origin.identity,
            is_start: request.begun,
            is_unnamed,
        };
        if seat_requests::check_report(api, seat_report).await? == Some(RecordAs::Report) {
            request.begun = false;
        }
        if let Some(dir) = origin.data_dir
            && (report.has_state || request.begun)
        {
            data_dir::remember(api, dir).await?;
        }
    }

    // This comes first, so that no concurrent request sees the new report in the agent's state and the old one here.
    api.shared
        .last_report
        .set(&report, origin.is_launcher, origin.configured_cluster);
    // `begun` announces that the server is about to start, which the agent records before it responds.
    let decision = if request.begun {
        api.handle.begin(report).await?
    } else {
        forward_report(api, report).await?
    };

    // No heartbeat will repeat this report, and the server may create its cluster on the strength of the response.
    let snapshot = api.handle.snapshot();
    if is_unnamed && let Some(fault) = &snapshot.founding.fault {
        let detail = snapshot.explain(fault);
        return Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, detail));
    }
    if is_unnamed && lacks_cluster {
        return Err(Problem::new(
            StatusCode::SERVICE_UNAVAILABLE,
            NO_CLUSTER_FOR_DATA,
        ));
    }

    if may_use_seat {
        seat_requests::await_full_seat(api).await;
    }
    Ok((decision, request.server_id))
}

/// Makes a report without a server id stand for the server on this host, in the cluster that this agent knows.
fn complete_unnamed_report(api: &Api, request: &mut schema::ServerRequest) -> Result<(), Problem> {
    if api.shared.driver.is_some() {
        return Err(Problem::bad_request(format!(
            "`server_id` is missing, which --server needs: {SERVER_BODY_HINT}"
        )));
    }

    let snapshot = api.handle.snapshot();
    let name = snapshot.myself().map_or("", |me| me.name.as_str());
    request.once = true;
    // A later agent on this host derives the same id. That stands in for the identity of a server that presents none.
    request.server_id = match &snapshot.founding.server {
        Some(last) => last.report.server_id.to_string(),
        None => digest(&format!("{name} {}", snapshot.about.advertised)),
    };

    if request.has_state
        && let Some(cluster) = &snapshot.founding.cluster
    {
        request
            .cluster_id
            .get_or_insert_with(|| cluster.id.to_string());
    }
    Ok(())
}

/// Returns the first value of `name` in the query string.
fn query_value(uri: &Uri, name: &str) -> Option<String> {
    let mut pairs = form_urlencoded::parse(uri.query().unwrap_or("").as_bytes());
    let (_, value) = pairs.find(|(key, _)| key == name)?;
    Some(value.into_owned())
}

fn parse_query_value<T>(uri: &Uri, name: &str) -> Result<Option<T>, Problem>
where
    T: FromStr<Err: Display>,
{
    let value = query_value(uri, name);
    value.map(|value| parse_field(name, &value)).transpose()
}

/// Passes the local server's id and data status to the bootstrap state machine, and returns the decision for that
/// server. Must not be used for a request that says that the server is about to start (`begun`).
async fn forward_report(api: &Api, report: ServerReport) -> Result<Decision, Problem> {
    let id = report.server_id.clone();
    let before = api.handle.snapshot();
    let last_server = before.founding.server.as_ref();
    let is_repeated = last_server.is_some_and(|last| last.report.server_id == id);
    let was_recorded = is_repeated && matches!(before.founding.decision, Decision::Bootstrap(_));
    // A report with `once` is not a heartbeat. A launcher sends such reports, and announces the start with `begun`.
    let may_initialise = !report.once && !report.has_state;

    api.handle.attest(report.clone()).await?;
    let decision = api.handle.snapshot().founding.decision_for(Some(&id));

    // The core records a `bootstrap` response to a heartbeat, but this decision may have been reached after it handled
    // the report.
    let must_record = may_initialise && !was_recorded && matches!(decision, Decision::Bootstrap(_));
    if !must_record {
        return Ok(decision);
    }
    // A server's first report is not sent twice: two heartbeats would mark it as up, and so lock out its successor.
    if !is_repeated {
        return Ok(api.handle.ask_decision(Some(id)).await?);
    }

    // Another heartbeat records it too. Asking would use up the confirmation that all initial members are empty, and
    // a server that reads its decision from `GET /v1/bootstrap` would then wait forever.
    api.handle.attest(report).await?;
    Ok(api.handle.snapshot().founding.decision_for(Some(&id)))
}

/// Converts the local server's latest id and data status to its API form.
pub(crate) fn to_api_server(last: &LastReport, snapshot: &Snapshot) -> Option<schema::Server> {
    let server = snapshot.founding.server.as_ref()?;
    let has_heartbeat = last.is_fresh_heartbeat(snapshot);

    Some(schema::Server {
        server_id: server.report.server_id.to_string(),
        has_state: server.report.has_state,
        cluster_id: server.report.cluster_id,
        up: server.up.or(has_heartbeat.then_some(true)),
    })
}

pub(super) fn parse_bool(key: &str, value: Option<&str>) -> Result<bool, Problem> {
    match value {
        None | Some("false") => Ok(false),
        Some("true" | "") => Ok(true),
        Some(other) => Err(Problem::bad_request(format!(
            "`{key}={other}` is neither true nor false"
        ))),
    }
}

fn check_start_counter(number: u64) -> Result<u64, Problem> {
    let last = Epoch::LAST.0;
    if number > last {
        return Err(Problem::bad_request(format!(
            "`starts`: {number} is too large: send at most {last}"
        )));
    }
    Ok(number)
}

fn parse_server_id(text: &str) -> Result<ServerId, Problem> {
    text.to_owned()
        .try_into()
        .map_err(|error| invalid_field("server_id", &error))
}

/// Translates `group`, the server's own identifier for its cluster, into the cluster id that the agents use. Returns
/// `None` if the agent has no `--server` driver, or if the identifier does not prove which cluster it is.
fn resolve_cluster_id(api: &Api, group: String) -> Option<ClusterId> {
    let driver = api.shared.driver.as_deref()?;
    let identity = Identity {
        group,
        member: String::new(),
    };

    let snapshot = api.handle.snapshot();
    let known_cluster = snapshot.founding.cluster.as_ref();
    ClusterMatch::of(driver, &snapshot.about.cluster, &identity, known_cluster).proven()
}

/// Returns the JSON body with the bootstrap decision for the server `server_id`. This is usually the cached body of
/// `GET /v1/bootstrap`. A separate body is built if this server's decision differs, as when another server is already
/// running with this agent.
fn decision_body_for(
    cache: &ApiResponseCache,
    snapshot: &Arc<Snapshot>,
    server_id: Option<&ServerId>,
) -> Bytes {
    let decision = snapshot.founding.decision_for(server_id);
    if decision == snapshot.founding.decision {
        return cached_body(cache, snapshot);
    }

    let bootstrap = Status {
        decision,
        ..Status::clone(&snapshot.founding)
    };
    json(&to_api_bootstrap(&bootstrap, snapshot))
}
