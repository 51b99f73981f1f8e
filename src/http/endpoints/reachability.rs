//! Handles `GET /v1/reachability`, which asks each agent how it reaches the others.

use std::{
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    time::Duration,
};

use axum::{
    extract::State,
    http::{HeaderMap, Uri},
    response::Response,
};
use chronik_core::{
    machine::way_to,
    membership::{Member, Membership, Reach},
    membership_rpc::{MOST, ProbedPath},
    node::Role,
};
use rustix::net::sockopt;

use crate::{
    api::reachability::{Origin, Reachability, Target, Transport},
    http::{
        request::query::Query,
        response::{IndexedResponse, json::json, problem::Problem},
        state::Api,
    },
};

/// The combined size of the IP and UDP headers, in bytes.
const IPV4_UDP_HEADER_BYTES: u32 = 28;
const IPV6_UDP_HEADER_BYTES: u32 = 48;

pub(crate) async fn get(
    State(api): State<Api>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    Query::parse(&uri, &[])?;
    let snapshot = api.handle.snapshot();
    let (me, members) = (snapshot.about.id, &snapshot.membership);
    let mut shown: Vec<&Member> = members.active().collect();
    shown.sort_by_key(|member| (member.id != me, member.role != Role::Server));
    let left_out = shown.len().saturating_sub(MOST);
    shown.truncate(MOST);
    let reports = api
        .handle
        .survey_ways(shown.iter().map(|member| member.id).collect())
        .await?;
    let others: Vec<&Member> = shown.into_iter().filter(|member| member.id != me).collect();
    let own = others
        .iter()
        .copied()
        .filter_map(way_to)
        .filter_map(|path| {
            let addr = members.members.get(&path.to)?.addr;
            Some(Target {
                datagram_bytes: largest_datagram(addr),
                ..to_api_target(&path, members)?
            })
        });
    let mut from: Vec<Origin> = members
        .members
        .get(&me)
        .map(|member| to_api_origin(member, true, own.collect()))
        .into_iter()
        .collect();
    from.extend(others.iter().map(|member| {
        let paths = reports
            .get(&member.id)
            .into_iter()
            .flat_map(|report| &report.ways);
        let paths = paths.filter_map(|path| to_api_target(path, members));
        to_api_origin(member, reports.contains_key(&member.id), paths.collect())
    }));
    let index = members.index;
    Ok(
        IndexedResponse::with_content_etag(index, json(&Reachability { from, left_out }))
            .to_response(&headers),
    )
}

fn to_api_origin(member: &Member, answers: bool, to: Vec<Target>) -> Origin {
    Origin {
        id: member.id,
        name: member.name.clone(),
        answers,
        to,
    }
}

fn to_api_target(path: &ProbedPath, members: &Membership) -> Option<Target> {
    let by = path.by.map(|by| match by {
        Reach::Datagram => Transport::Udp,
        Reach::Stream => Transport::Tcp,
        Reach::Others => Transport::Others,
    });
    let rtt_s = path
        .rtt_us
        .map(|us| Duration::from_micros(us).as_secs_f64());
    let name = members.members.get(&path.to)?.name.clone();
    Some(Target {
        id: path.to,
        name,
        by,
        rtt_s,
        datagram_bytes: None,
    })
}

/// Returns the largest UDP payload that can be sent to `to` unfragmented. It is based on the kernel's path MTU, which
/// the kernel learns from earlier traffic.
fn largest_datagram(to: SocketAddr) -> Option<u32> {
    // Connecting a UDP socket sends no packets.
    let socket = match to {
        SocketAddr::V4(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)),
        SocketAddr::V6(_) => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)),
    };
    let socket = socket.ok()?;
    socket.connect(to).ok()?;
    match to {
        SocketAddr::V4(_) => sockopt::ip_mtu(&socket)
            .ok()?
            .checked_sub(IPV4_UDP_HEADER_BYTES),
        SocketAddr::V6(_) => sockopt::ipv6_mtu(&socket)
            .ok()?
            .checked_sub(IPV6_UDP_HEADER_BYTES),
    }
}
