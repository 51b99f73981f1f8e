//! Handles `/v1/peers`, which gives a server its seat and its peers, and an operator's changes to the seats.

use std::num::NonZeroU16;

use axum::{
    Extension,
    body::Body,
    extract::State,
    http::{HeaderMap, Uri},
    response::{IntoResponse as _, Response},
};
use chronik_core::seats::{Asker, CREATOR_ORDER_TIMEOUT, DataIdentity, NoPeers, Peers};
use tokio::time::timeout;

use super::{
    bootstrap::data_loss_consent,
    local_server::{OtherUser, ReportOrigin, parse_bool, record_report},
    seat_requests::{ask, explain, unavailable},
};
use crate::{
    api::{bootstrap::ServerRequest, peers as schema},
    http::{
        request::{body::read_json, query::Query},
        response::{
            json::{json, ok_response},
            problem::Problem,
        },
        state::Api,
    },
};

const PEERS_BODY_HINT: &str =
    r#"send {"has_state":false} or {"has_state":true,"cluster_id":"…","ordinal":1}"#;
const CREATOR_BODY_HINT: &str = r#"send {"i_will_lose_data":false}"#;

pub(crate) async fn get(
    State(api): State<Api>,
    other_user: Option<Extension<OtherUser>>,
    uri: Uri,
) -> Result<Response, Problem> {
    let query = Query::parse(&uri, &["port", "look", "launcher"])?;
    if query.poll()?.is_some() {
        return Err(Problem::bad_request(
            "this route has no `index`: repeat the request instead",
        ));
    }

    let port = query.one("port")?.map(parse_port).transpose()?;
    let only_looks = parse_bool("look", query.one("look")?)? || other_user.is_some();
    let is_launcher = parse_bool("launcher", query.one("launcher")?)?;
    let asker = if only_looks || port.is_some() {
        Asker::Observer
    } else if is_launcher {
        Asker::Launcher
    } else {
        Asker::Server
    };

    let peers = to_api(ask(&api, asker).await?);
    Ok(match port {
        Some(port) => format!("{}\n", peers.with_port(port)).into_response(),
        None => ok_response(json(&peers)),
    })
}

/// Takes the server's report of its data, and answers like [`get`].
pub(crate) async fn post(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let request: schema::PeersRequest = read_json(&headers, body, PEERS_BODY_HINT).await?;
    if api.shared.driver.is_some() {
        return Err(explain(&api, &NoPeers::ListedByServer));
    }

    let identity = match (request.cluster_id, request.ordinal) {
        (None, None) => None,
        (Some(cluster_id), Some(ordinal @ 1..)) => Some(DataIdentity {
            cluster_id,
            ordinal,
        }),
        (_, _) => {
            return Err(Problem::bad_request(
                "`cluster_id` and `ordinal` must both come from an earlier answer: send both or neither",
            ));
        }
    };
    if request.joining && (request.has_state || identity.is_none()) {
        return Err(Problem::bad_request(
            "`joining` is for an empty server that has its answer: send it with `\"has_state\":false`, `cluster_id` and `ordinal`",
        ));
    }

    let report = ServerRequest {
        server_id: ServerRequest::unnamed(),
        has_state: request.has_state,
        cluster_id: None,
        group: None,
        once: true,
        begun: request.joining,
        starts: None,
        unwritten: request.unwritten && !request.has_state,
    };
    let origin = ReportOrigin {
        identity,
        data_dir: request.data_dir,
        ..ReportOrigin::default()
    };
    record_report(&api, report, origin).await?;

    Ok(ok_response(json(&to_api(
        ask(&api, Asker::Launcher).await?,
    ))))
}

/// Makes this host the creator, and returns its peers once the voters have agreed.
pub(crate) async fn appoint_creator(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let request: schema::CreatorRequest = read_json(&headers, body, CREATOR_BODY_HINT).await?;
    let consent = data_loss_consent(request.i_will_lose_data);
    api.handle.peers.order_creation(consent).await?;

    let appointed = async {
        loop {
            let change = api.handle.peers.next_change();
            let peers = ask(&api, Asker::Observer).await?;
            if peers.create {
                return Ok(ok_response(json(&to_api(peers))));
            }
            change.await;
        }
    };
    timeout(CREATOR_ORDER_TIMEOUT, appointed)
        .await
        .unwrap_or_else(|_| {
            Err(unavailable(
                "the voters have not made this host the creator: see `chronik-agent status`",
            ))
        })
}

/// Gives the seats of a lost majority to the waiting hosts.
pub(crate) async fn renew_voters(
    State(api): State<Api>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let schema::RenewRequest {} = read_json(&headers, body, "send {}").await?;
    let renewed = api.handle.peers.renew_voters().await?;

    let snapshot = api.handle.snapshot();
    let cluster = snapshot.founding.cluster.iter();
    let voters = cluster.flat_map(|cluster| &cluster.voters);
    Ok(ok_response(json(&schema::RenewResponse {
        renewed,
        voters: voters.map(ToString::to_string).collect(),
    })))
}

fn parse_port(text: &str) -> Result<NonZeroU16, Problem> {
    text.parse().map_err(|_| {
        Problem::bad_request(format!(
            "`port={text}` is not a port: give your server's, from 1 to 65535"
        ))
    })
}

fn to_api(answer: Peers) -> schema::Peers {
    schema::Peers {
        cluster_id: answer.cluster_id,
        seat: answer.seat,
        ordinal: answer.ordinal,
        create: answer.create,
        peers: answer.peers.iter().map(schema::Peer::of).collect(),
    }
}
