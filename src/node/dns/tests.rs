//! Tests the zone's responses. hickory encodes the queries and decodes the responses.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
};

use chronik_core::{
    node::{Role, Tags},
    view::{Completeness, UsableEndpoints, UsableMember, UsableServer, View},
};
use hickory_proto::{
    op::{Edns, Message, MessageType, OpCode, Query, ResponseCode},
    rr::{
        DNSClass, Name, RData,
        RecordType::{self, A, AAAA, SRV},
    },
};

use super::{
    response::Transport,
    zone::{Contents, Zone},
};
use crate::{http::fixture, services::server_list::ServerList, snapshot::Snapshot};

const ORIGIN: &str = "chronik.internal.";
const LOOPBACK_UDP: Transport = Transport::Udp {
    client: IpAddr::V4(Ipv4Addr::LOCALHOST),
};
const REMOTE_UDP: Transport = Transport::Udp { client: ipv4(1) };
/// The query does not state the size of response that it accepts.
const NO_EDNS: Option<u16> = None;

#[test]
fn tcp_and_loopback_carry_every_service_with_its_address() {
    // The last targets of 400 are beyond the reach of a name compression pointer.
    for (count, ip) in [(200, ipv4 as fn(u16) -> IpAddr), (200, ipv6), (400, ipv6)] {
        let zone = zone_with_members(count, ip);
        for (protocol, transport) in [("TCP", Transport::Tcp), ("UDP", LOOPBACK_UDP)] {
            let case = format!("{count} members from {} over {protocol}", ip(1));

            // The client accepts the largest possible response. Every member serves `web` on port 8080.
            let response = ask(&zone, &query("_web._tcp.", SRV, Some(u16::MAX)), transport);

            assert!(!response.metadata.truncation, "{case}");
            assert_eq!(answers(&response).len(), usize::from(count), "{case}");
            assert_eq!(response.additionals.len(), usize::from(count), "{case}");
            for (service, address) in response.answers.iter().zip(&response.additionals) {
                assert_eq!(
                    service.data.to_string(),
                    format!("0 1 8080 {}", address.name),
                    "{case}"
                );
            }
        }
    }
}

/// A client accepts 512 bytes unless it states a size with EDNS. A remote client gets at most 1232 bytes.
#[test]
fn truncated_answer_has_the_records_that_fit() {
    const HEADER_AND_QUESTION_BYTES: usize = 42;
    const EDNS_BYTES: usize = 11;
    const RECORD_BYTES: usize = 28;
    let zone = zone_with_members(200, ipv6);

    for (transport, accepted, usable_bytes) in [
        (LOOPBACK_UDP, NO_EDNS, 512),
        (LOOPBACK_UDP, Some(4096), 4096 - EDNS_BYTES),
        (REMOTE_UDP, Some(4096), 1232 - EDNS_BYTES),
    ] {
        let response = ask(&zone, &query("members.", AAAA, accepted), transport);

        let count = (usable_bytes - HEADER_AND_QUESTION_BYTES) / RECORD_BYTES;
        let case = format!("{count} records in {accepted:?} bytes");
        assert!(response.metadata.truncation, "{case}");
        assert_eq!(response.answers.len(), count, "{case}");
        assert_eq!(response.edns.is_some(), accepted.is_some(), "{case}");
    }
}

#[test]
fn no_response_exceeds_the_accepted_size() {
    let zone = zone_with_members(20, ipv4);

    for accepted in 512..1400 {
        let request = query("_web._tcp.", SRV, Some(accepted)).to_vec().unwrap();

        let encoded = zone.respond(&request, LOOPBACK_UDP).unwrap();

        let response = Message::from_vec(&encoded).unwrap();
        let lacks_members = response.answers.len() < 20;
        assert!(encoded.len() <= usize::from(accepted), "{accepted} bytes");
        assert_eq!(
            response.metadata.truncation, lacks_members,
            "{accepted} bytes"
        );
    }
}

#[test]
fn truncated_address_answers_rotate_through_all_members() {
    let members = 200;
    let zone = zone_with_members(members, ipv4);
    let mut request = query("members.", A, NO_EDNS);

    let mut seen = BTreeSet::new();
    for query_id in 0..members {
        request.metadata.id = query_id;
        let addresses = answers(&ask(&zone, &request, REMOTE_UDP));
        assert!(addresses.len() < usize::from(members), "query {query_id}");
        seen.extend(addresses);
    }

    assert_eq!(seen.len(), usize::from(members));
}

#[test]
fn truncated_service_answers_always_have_the_same_records() {
    let zone = zone_with_members(200, ipv4);
    let mut request = query("_web._tcp.", SRV, NO_EDNS);
    let first = answers(&ask(&zone, &request, REMOTE_UDP));
    assert_eq!(first.len(), 9, "only nine records fit in 512 bytes");

    for query_id in 0..200 {
        request.metadata.id = query_id;

        let services = answers(&ask(&zone, &request, REMOTE_UDP));

        assert_eq!(services, first, "query {query_id}");
    }
}

/// The only member, web-1, has the tag `env=Prod` and an endpoint named `kafka.internal`.
#[test]
fn dotted_endpoint_is_answered_under_every_name() {
    let zone = zone_with_members(1, ipv4);
    for parent in ["", "members.", "WEB-1.node.", "env.tag.", "prod.env.tag."] {
        let name = format!("_kafka.internal._tcp.{parent}");

        let response = ask(&zone, &query(&name, SRV, NO_EDNS), LOOPBACK_UDP);

        // The priority and the weight, then the endpoint's port and host.
        let expected = "0 1 9093 kafka.example.com.".to_owned();
        assert_eq!(answers(&response), [expected].into(), "{name}");
    }
}

#[test]
fn absence_is_reported_only_from_a_complete_view() {
    use ResponseCode::{NXDomain, NoError, ServFail};

    let mut cut_off = view(1, ipv4);
    cut_off.completeness = Completeness::CutOff;
    let zones = [
        zone_with_members(1, ipv4),
        zone_of(cut_off),
        zone_while_joining(),
    ];

    // The codes are those of a complete, a cut-off and a joining view. The only member is web-1.
    for (name, kind, expected) in [
        ("members.", A, [NoError, NoError, ServFail]),
        ("members.", AAAA, [NoError, NoError, ServFail]),
        ("_web._tcp.", SRV, [NoError, NoError, ServFail]),
        ("web.service.", A, [NoError, NoError, ServFail]),
        ("web.service.", AAAA, [NoError, NoError, ServFail]),
        // These names have no records, but there are names below them.
        ("service.", A, [NoError, ServFail, ServFail]),
        ("tag.", A, [NoError, ServFail, ServFail]),
        ("internal._tcp.members.", A, [NoError, ServFail, ServFail]),
        // These names do not exist.
        ("tcp.members.", A, [NXDomain, ServFail, ServFail]),
        ("db.service.", A, [NXDomain, ServFail, ServFail]),
        ("web-2.node.", A, [NXDomain, ServFail, ServFail]),
        ("10-0-0.ip.", A, [NXDomain, ServFail, ServFail]),
        // No leader is known.
        ("leader.", A, [ServFail; 3]),
    ] {
        let request = query(name, kind, NO_EDNS);

        let responses = zones
            .each_ref()
            .map(|zone| ask(zone, &request, LOOPBACK_UDP));

        assert_eq!(
            responses.map(|it| it.metadata.response_code),
            expected,
            "{name}"
        );
    }
}

#[test]
fn draining_member_keeps_only_its_own_name() {
    // web-1 at 10.0.0.1 drains, and web-2 at 10.0.0.2 does not.
    let mut view = view(2, ipv4);
    view.members[0].is_draining = true;
    let zone = zone_of(view);

    for (name, expected) in [
        ("members.", "10.0.0.2"),
        ("web.service.", "10.0.0.2"),
        ("web-1.node.", "10.0.0.1"),
    ] {
        let response = ask(&zone, &query(name, A, NO_EDNS), LOOPBACK_UDP);

        assert_eq!(answers(&response), [expected.to_owned()].into(), "{name}");
    }
}

#[test]
fn service_has_exactly_the_hosts_at_which_its_endpoint_works() {
    let mut view = view_with_endpoints(&["web=10.0.0.1:80", "metrics=10.0.0.2:9100"]);
    Arc::make_mut(&mut view.members[0].server).has_failing_check = true;
    let zone = zone_of(view);

    for name in ["WEB.service.", "_web._tcp.service."] {
        assert_eq!(look_up(&zone, name, A), ["10.0.0.1"]);
        assert_eq!(
            look_up(&zone, name, SRV),
            ["0 1 80 10-0-0-1.ip.chronik.internal."]
        );
    }
}

#[test]
fn service_has_the_members_address_unless_the_endpoint_has_a_usable_one() {
    for (host, kind, address, target) in [
        ("10.9.9.9", A, "10.9.9.9", "10-9-9-9.ip."),
        ("[fd00::7]", AAAA, "fd00::7", "7.ip."),
        ("www.example.com", A, "10.0.0.1", "www.example.com."),
        ("0.0.0.0", A, "10.0.0.1", "10-0-0-1.ip."),
        ("[::1]", A, "10.0.0.1", "10-0-0-1.ip."),
        ("localhost", A, "10.0.0.1", "10-0-0-1.ip."),
    ] {
        let zone = zone_of(view_with_endpoints(&[&format!("web={host}:80")]));

        assert_eq!(look_up(&zone, "web.service.", kind), [address], "{host}");
        assert!(
            look_up(&zone, "web.service.", SRV)[0].contains(target),
            "{host}"
        );
    }
}

#[test]
fn named_endpoint_has_the_address_that_its_agent_announces_or_none() {
    for (announced, expected) in [(Some(ipv4(9)), vec!["10.0.0.9"]), (None, vec![])] {
        let mut view = view_with_endpoints(&["web=app:80"]);
        let member = Arc::make_mut(&mut view.members[0].server);
        member.endpoint_ips = [("web".parse().unwrap(), announced)].into();

        let zone = zone_of(view);

        assert_eq!(look_up(&zone, "web.service.", A), expected);
        assert_eq!(look_up(&zone, "web.service.", SRV), ["0 1 80 app."]);
    }
}

#[test]
fn own_endpoints_of_a_server_follow_the_list_of_servers() {
    let voter = "client=voter:2379 peer=voter:2380 metrics=voter:9100";
    let spare = "client=spare:2379 peer=spare:2380 metrics=spare:9100";
    let view = Arc::new(view_with_endpoints(&[voter, spare, "redis=cache:6379"]));
    let list = ServerList {
        servers: vec![view.members[0].server.clone()],
        leader: None,
        stale: false,
    };

    let [known, unknown] = [Some(Arc::new(list)), None].map(|servers| {
        let contents = Contents {
            view: view.clone(),
            servers,
            serial: 1,
        };
        Zone::new(ORIGIN, ipv4(1), contents)
    });

    assert_eq!(look_up(&known, "client.service.", A), ["10.0.0.1"]);
    let response = ask(
        &unknown,
        &query("client.service.", A, NO_EDNS),
        LOOPBACK_UDP,
    );
    assert_eq!(response.metadata.response_code, ResponseCode::ServFail);
    for zone in [known, unknown] {
        assert_eq!(
            look_up(&zone, "metrics.service.", A),
            ["10.0.0.1", "10.0.0.2"]
        );
        assert_eq!(look_up(&zone, "redis.service.", A), ["10.0.0.3"]);
    }
}

#[test]
fn class_any_is_answered_like_the_internet_class() {
    let zone = zone_with_members(1, ipv4);
    for (class, count) in [(DNSClass::IN, 2), (DNSClass::ANY, 2), (DNSClass::CH, 0)] {
        let mut request = query("web.service.", RecordType::ANY, NO_EDNS);
        request.queries[0].set_query_class(class);

        assert_eq!(
            ask(&zone, &request, LOOPBACK_UDP).answers.len(),
            count,
            "{class}"
        );
    }
}

/// The target of an SRV record spells out its address, so resolving it needs no members.
#[test]
fn target_resolves_before_the_agent_has_joined() {
    for (name, kind, ip) in [
        ("10-0-0-7.ip.", A, ipv4(7)),
        ("fd000000000000000000000000000007.ip.", AAAA, ipv6(7)),
    ] {
        let response = ask(
            &zone_while_joining(),
            &query(name, kind, NO_EDNS),
            LOOPBACK_UDP,
        );

        assert_eq!(response.answers[0].data, RData::from(ip), "{name}");
    }
}

#[test]
fn damaged_query_gets_a_well_formed_response_or_none() {
    let zone = zone_with_members(1, ipv4);
    let valid = query("members.", A, Some(1232)).to_vec().unwrap();

    // Cut the query at each position, and overwrite each byte with values that are special in DNS.
    let mut damaged = Vec::new();
    for at in 0..valid.len() {
        damaged.push(valid[..at].to_vec());
        for byte in [0, 1, 2, b'.', 0x3f, 0x40, 0xc0, 0xff] {
            let mut request = valid.clone();
            request[at] = byte;
            damaged.push(request);
        }
    }

    for request in damaged {
        let response = zone.respond(&request, LOOPBACK_UDP);

        // A query has a whole 12-byte header, in which the response bit is clear.
        let is_query = request.len() >= 12 && request[2] < 0x80;
        let is_well_formed = response.map(|bytes| Message::from_vec(&bytes).is_ok());
        assert_eq!(is_well_formed, is_query.then_some(true), "{request:?}");
    }
}

#[test]
fn zone_is_rebuilt_only_for_a_snapshot_with_another_view() {
    let (api, snapshots, _) = fixture::api();
    let source = super::ZoneSource::new(ipv4(1), (*api.handle).clone());
    let zone_after = |index, view: &Arc<View>| {
        let snapshot = Snapshot {
            view: view.clone(),
            ..fixture::snapshot(index)
        };
        snapshots.send_replace(snapshot.into());
        source.zone()
    };
    let one_member = Arc::new(view(1, ipv4));
    let two_members = Arc::new(view(2, ipv4));

    let first = zone_after(8, &one_member);

    assert!(Arc::ptr_eq(&first, &zone_after(9, &one_member)));
    assert!(!Arc::ptr_eq(&first, &zone_after(10, &two_members)));
}

#[test]
fn query_builds_the_same_few_names_in_any_fleet() {
    // Each part also has the parents of its names, up to the origin.
    for (name, groups) in [
        ("web-2.node.", 3),
        ("web-0.node.", 0),
        ("prod.env.tag.", 4),
        ("members.", 2),
        ("web.service.", 9),
        ("", 2),
    ] {
        for members in [3, 300] {
            let zone = zone_with_members(members, ipv4);

            ask(&zone, &query(name, A, NO_EDNS), LOOPBACK_UDP);

            assert_eq!(zone.built_groups(), groups, "{name} among {members}");
        }
    }
}

#[test]
fn dotted_names_and_keys_that_share_a_label_keep_their_own_hosts() {
    let mut members = view(2, ipv4).members;
    let names_and_keys = [("A.Example", "app.tier"), ("b.example", "tier")];
    for (member, (name, key)) in members.iter_mut().zip(names_and_keys) {
        let server = Arc::make_mut(&mut member.server);
        server.name = name.parse().unwrap();
        server.tags = Tags::from([(key.parse().unwrap(), "v1.2".to_owned())]).into();
    }
    let zone = zone_of(View::new(Completeness::Complete, members));

    for (name, expected) in [
        ("a.example.node.", vec!["10.0.0.1"]),
        ("example.node.", vec![]),
        ("v1.2.app.tier.tag.", vec!["10.0.0.1"]),
        ("v1.2.tier.tag.", vec!["10.0.0.2"]),
        ("tier.tag.", vec!["10.0.0.2"]),
    ] {
        assert_eq!(look_up(&zone, name, A), expected, "{name}");
    }
}

#[test]
fn host_without_an_agent_stays_in_the_answers_that_need_it() {
    let mut members = view(2, ipv4).members;
    members[0].has_lost_agent = true;
    let tags = [("env", "Prod"), ("rack", "a")];
    let tags = Tags::from(tags.map(|(key, value)| (key.parse().unwrap(), value.to_owned())));
    Arc::make_mut(&mut members[0].server).tags = tags.into();
    let zone = zone_of(View::new(Completeness::Complete, members));

    for (name, expected) in [
        ("members.", "10.0.0.2"),
        ("prod.env.tag.", "10.0.0.2"),
        ("a.rack.tag.", "10.0.0.1"),
        ("web-1.node.", "10.0.0.1"),
    ] {
        assert_eq!(look_up(&zone, name, A), [expected], "{name}");
    }
}

fn view(count: u16, ip: fn(u16) -> IpAddr) -> View {
    let member = |number| UsableMember {
        role: Role::Server,
        is_draining: false,
        has_lost_agent: false,
        server: host(number, ip(number)).into(),
    };
    View::new(Completeness::Complete, (1..=count).map(member).collect())
}

/// Returns a view with a member for each list of `NAME=HOST:PORT`.
fn view_with_endpoints(lists: &[&str]) -> View {
    let mut view = view(lists.len().try_into().unwrap(), ipv4);
    for (member, list) in view.members.iter_mut().zip(lists) {
        let pairs = list.split(' ').filter_map(|pair| pair.split_once('='));
        let endpoints = pairs.map(|(name, address)| (name.parse().unwrap(), address.to_owned()));
        Arc::make_mut(&mut member.server).endpoints = UsableEndpoints::Only(endpoints.collect());
    }
    view
}

fn look_up(zone: &Zone, name: &str, kind: RecordType) -> Vec<String> {
    let response = ask(zone, &query(name, kind, NO_EDNS), LOOPBACK_UDP);
    answers(&response).into_iter().collect()
}

fn zone_of(view: View) -> Zone {
    let list = view.members().map(|members| ServerList {
        servers: members.iter().map(|member| member.server.clone()).collect(),
        leader: None,
        stale: false,
    });
    let contents = Contents {
        view: view.into(),
        servers: list.map(Arc::new),
        serial: 1,
    };
    Zone::new(ORIGIN, ipv4(1), contents)
}

fn zone_with_members(count: u16, ip: fn(u16) -> IpAddr) -> Zone {
    zone_of(view(count, ip))
}

fn zone_while_joining() -> Zone {
    zone_of(View::default())
}

fn host(number: u16, ip: IpAddr) -> UsableServer {
    let fields = serde_json::json!({
        "name": format!("web-{number}"),
        "id": fixture::id(1),
        "ip": ip,
        "leader": false,
        "endpoints": {"web": SocketAddr::new(ip, 8080), "kafka.internal": "kafka.example.com:9093"},
        "tags": {"env": "Prod"},
    });
    serde_json::from_value(fields).unwrap()
}

const fn ipv4(number: u16) -> IpAddr {
    let [high, low] = number.to_be_bytes();
    IpAddr::V4(Ipv4Addr::new(10, 0, high, low))
}

fn ipv6(number: u16) -> IpAddr {
    Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, number).into()
}

/// Returns a query for a name below the origin. It has EDNS if there is an `accepted` size.
fn query(name: &str, kind: RecordType, accepted: Option<u16>) -> Message {
    let name = Name::from_ascii(format!("{name}{ORIGIN}")).unwrap();
    let mut message = Message::new(7, MessageType::Query, OpCode::Query);
    message.queries.push(Query::query(name, kind));
    if let Some(size) = accepted {
        message.edns.insert(Edns::new()).set_max_payload(size);
    }
    message
}

fn ask(zone: &Zone, query: &Message, transport: Transport) -> Message {
    let response = zone.respond(&query.to_vec().unwrap(), transport).unwrap();
    Message::from_vec(&response).unwrap()
}

fn answers(response: &Message) -> BTreeSet<String> {
    response
        .answers
        .iter()
        .map(|record| record.data.to_string())
        .collect()
}
