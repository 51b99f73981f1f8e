//! Handles `GET /v1/peers`, which gives a server its seat and its peers, and an operator's changes to the seats.

use std::{net::IpAddr, num::NonZeroU16, time::Duration};

use axum::{
    body::Body,
    extract::State,
    http::{HeaderMap, StatusCode, Uri},
    response::{IntoResponse as _, Response},
};
use chronik_core::succession::{Asker, CREATOR_ORDER_TIMEOUT, NoPeers, PeerStatus, Peers};
use tokio::time::{sleep, timeout};

use super::{
    bootstrap::{data_loss_consent, to_api_bootstrap},
    local_server::parse_bool,
};
use crate::{
    api::peers as schema,
    handle::HandleError,
    http::{
        request::{body::read_json, query::Query},
        response::{
            json::{json, ok_response},
            problem::Problem,
        },
        state::Api,
    },
};

const CREATOR_BODY_HINT: &str = r#"send {"i_will_lose_data":false}"#;

/// Time for which a request waits for the choice of the creator. That takes two round trips, and a write for each.
const BALLOT_WAIT: Duration = Duration::from_secs(3);
const RECHECK_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) async fn get(State(api): State<Api>, uri: Uri) -> Result<Response, Problem> {
    let query = Query::parse(&uri, &["port", "look", "launcher"])?;
    if query.poll()?.is_some() {
        return Err(Problem::bad_request(
            "this route has no `index`: repeat the request instead",
        ));
    }

    let port = query.one("port")?.map(parse_port).transpose()?;
    let only_looks = parse_bool("look", query.one("look")?)?;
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
        Some(port) => plain_list(&peers, port).into_response(),
        None => ok_response(json(&peers)),
    })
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
            let peers = ask(&api, Asker::Observer).await?;
            if peers.create {
                return Ok(ok_response(json(&to_api(peers))));
            }
            sleep(RECHECK_INTERVAL).await;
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

async fn ask(api: &Api, asker: Asker) -> Result<Peers, Problem> {
    let mut rechecks = BALLOT_WAIT.as_millis() / RECHECK_INTERVAL.as_millis();
    loop {
        match api.handle.peers.ask(asker).await {
            Ok(peers) => return Ok(peers),
            Err(HandleError::Refused(NoPeers::ChoosingCreator)) if rechecks > 0 => rechecks -= 1,
            Err(HandleError::Refused(reason)) => return Err(explain(api, &reason)),
            Err(error) => return Err(error.into()),
        }
        sleep(RECHECK_INTERVAL).await;
    }
}

fn explain(api: &Api, reason: &NoPeers) -> Problem {
    let snapshot = api.handle.snapshot();

    if *reason == NoPeers::ListedByServer {
        return Problem::conflict(reason);
    }
    if *reason == NoPeers::NoCluster && snapshot.founding.decision.group().is_none() {
        return unavailable(to_api_bootstrap(&snapshot.founding, &snapshot).why());
    }
    unavailable(reason.to_string())
}

fn unavailable(detail: impl Into<String>) -> Problem {
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, detail)
}

fn parse_port(text: &str) -> Result<NonZeroU16, Problem> {
    text.parse().map_err(|_| {
        Problem::bad_request(format!(
            "`port={text}` is not a port: give your server's, from 1 to 65535"
        ))
    })
}

fn plain_list(peers: &schema::Peers, port: NonZeroU16) -> String {
    let addrs = peers.peers.iter();
    let addrs = Vec::from_iter(addrs.map(|peer| format!("{}:{port}", peer.host)));
    format!("{}\n", addrs.join(","))
}

fn to_api(answer: Peers) -> schema::Peers {
    let peers = answer.peers.into_iter().map(|peer| schema::Peer {
        seat: peer.seat,
        ordinal: peer.ordinal,
        name: peer.name,
        host: match peer.ip {
            IpAddr::V4(ip) => ip.to_string(),
            IpAddr::V6(ip) => format!("[{ip}]"),
        },
        status: match peer.status {
            PeerStatus::Alive => schema::PeerStatus::Alive,
            PeerStatus::Down => schema::PeerStatus::Down,
            PeerStatus::Gone => schema::PeerStatus::Gone,
        },
    });

    schema::Peers {
        cluster_id: answer.cluster_id,
        seat: answer.seat,
        ordinal: answer.ordinal,
        create: answer.create,
        peers: peers.collect(),
    }
}
