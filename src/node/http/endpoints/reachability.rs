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
    membership::{Member, MemberStatus, Membership, Reach},
    membership_rpc::{MOST, ProbedPath},
    node::Role,
};
use chronik_rules::status::Status;
use rustix::net::sockopt;

use crate::{
    api::reachability::{Origin, Reachability, ReachabilityResponse, Target, Transport},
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
    let me = snapshot.about.id;
    let members = &snapshot.membership;

    // A survey covers a limited number of members. `false` sorts first: this agent, then the servers, then the rest.
    let mut shown: Vec<&Member> = members.active().collect();
    shown.sort_by_key(|member| (member.id != me, member.role != Role::Server));
    let left_out = shown.len().saturating_sub(MOST);
    shown.truncate(MOST);

    let shown_ids = shown.iter().map(|member| member.id).collect();
    // This asks those agents over the network how they reach each other. One without a report is shown as not
    // answering.
    let reports = api.handle.survey_ways(shown_ids).await?;
    let others: Vec<&Member> = shown.into_iter().filter(|member| member.id != me).collect();

    let mut from = Vec::new();
    if let Some(myself) = members.members.get(&me) {
        let targets = others
            .iter()
            .filter_map(|member| own_target(member, members));
        from.push(to_api_origin(myself, true, targets.collect()));
    }
    for member in others {
        let report = reports.get(&member.id);
        let paths = report.into_iter().flat_map(|report| &report.ways);
        let targets = paths.filter_map(|path| to_api_target(path, members));
        from.push(to_api_origin(member, report.is_some(), targets.collect()));
    }

    let body = json(&ReachabilityResponse {
        live: Reachability { from, left_out },
        silent_seeds: snapshot.unjoined_seeds(),
        failed: failed_agents(&api.handle.assessed_status().report.status),
    });
    Ok(IndexedResponse::with_content_etag(members.index, body).to_response(&headers))
}

fn failed_agents(status: &Status) -> Vec<String> {
    let failed = status
        .hosts
        .iter()
        .filter(|host| host.agent == Some(MemberStatus::Failed) && host.is_faulty());

    let mut names = Vec::from_iter(failed.map(|host| host.name.clone()));
    alphanumeric_sort::sort_str_slice(&mut names);
    names
}

/// Describes the path from this agent to `member`, including the largest datagram that fits through it.
fn own_target(member: &Member, members: &Membership) -> Option<Target> {
    let path = way_to(member)?;
    let addr = members.members.get(&path.to)?.addr;
    Some(Target {
        datagram_bytes: largest_datagram(addr),
        ..to_api_target(&path, members)?
    })
}

fn to_api_origin(member: &Member, answers: bool, to: Vec<Target>) -> Origin {
    Origin {
        id: member.id,
        name: member.name.clone(),
        answers,
        to,
    }
}

/// Converts the result of one agent's last probe of another to its API form. `by` is `None` if the probed agent did not
/// respond. Returns `None` if that agent is not in `members`, which supplies its name.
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
