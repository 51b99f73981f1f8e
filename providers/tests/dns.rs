//! Tests `provider=dns` against knot, dnsmasq and a misbehaving name server.

mod isolated_network;
mod libc_comparison;

use std::time::Duration;

use chronik_providers::{Coverage, DiscoverError, FailureKind, Reach, Seeds, Spec};

use crate::{
    fault_name_server::FaultNameServer,
    knot::{Dnsmasq, Knot},
};

/// The address and the TTL with which [`FaultNameServer`] answers correctly.
const GOOD_ADDR: &str = "10.9.0.1:7946";
const GOOD_TTL: u64 = 7;

/// The TTL of the records in knot's zone that have none of their own.
const ZONE_TTL: u64 = 300;

/// The TTL of the AAAA record of `n1.svc.test`, which is shorter than that of its A record.
const N1_TTL: u64 = 20;

const NO_WARNINGS: &[&str] = &[];

async fn discover_once(spec: &str) -> Result<Seeds, DiscoverError> {
    Spec::parse(spec)
        .unwrap()
        .connect(7946)
        .unwrap()
        .discover()
        .await
}

fn seeds(addrs: &[&str], ttl: u64, warnings: &[&str]) -> Seeds {
    Seeds {
        addrs: addrs.iter().map(|addr| addr.parse().unwrap()).collect(),
        valid_for: Some(Duration::from_secs(ttl)),
        warnings: warnings
            .iter()
            .map(|warning| String::from(*warning))
            .collect(),
        ..Seeds::default()
    }
}

/// Returns seeds that include the two addresses of n1, which is one host.
fn with_n1(port: u16, seeds: Seeds) -> Seeds {
    let addrs = [format!("10.0.0.1:{port}"), format!("[fd00::1]:{port}")];
    Seeds {
        same_host: vec![addrs.iter().map(|addr| addr.parse().unwrap()).collect()],
        ..seeds
    }
}

/// Returns the seeds of a poll in which a query for IPv6 addresses has failed.
fn without_ipv6(seeds: Seeds) -> Seeds {
    Seeds {
        coverage: Coverage::Unresolved,
        lacks_ipv6: true,
        ..seeds
    }
}

fn absence(message: &str) -> Result<Seeds, DiscoverError> {
    failure(message).map_err(|error| DiscoverError {
        kind: FailureKind::Absent,
        ..error
    })
}

fn failure(message: &str) -> Result<Seeds, DiscoverError> {
    Err(DiscoverError {
        provider: "dns",
        kind: FailureKind::Unavailable,
        message: message.to_owned(),
    })
}

/// In the test zone, `_gossip` has the targets n1 (IPv4 and IPv6), n2 (IPv4) and n3 (IPv6), and `_alias` is a CNAME for
/// it. The result has the shortest TTL of all records involved, which is that of n1.
#[tokio::test]
#[ignore = "needs name servers: tests/run --all"]
async fn resolves_srv_records() {
    let knot = Knot::start();
    let addrs = [
        "10.0.0.1:7001",
        "10.0.0.2:7002",
        "[fd00::1]:7001",
        "[fd00::3]:7003",
    ];

    for name in [
        "_gossip._udp.svc.test",
        "_gossip._udp.svc.test.",
        "_alias._udp.svc.test",
    ] {
        let found = discover_once(&knot.spec(name)).await;

        let expected = with_n1(7001, seeds(&addrs, N1_TTL, NO_WARNINGS));
        assert_eq!(found, Ok(expected), "{name}");
    }
}

#[tokio::test]
#[ignore = "needs name servers: tests/run --all"]
async fn resolves_srv_target_that_is_an_alias() {
    let knot = Knot::start();

    // The target of `_target` is a CNAME for n1, which has these two addresses.
    let target = seeds(&["10.0.0.1:7001", "[fd00::1]:7001"], N1_TTL, NO_WARNINGS);
    assert_eq!(
        discover_once(&knot.spec("_target._udp.svc.test")).await,
        Ok(with_n1(7001, target)),
        "an alias for the target"
    );
}

#[tokio::test]
#[ignore = "needs name servers: tests/run --all"]
async fn service_that_is_not_offered_gives_an_empty_list() {
    let knot = Knot::start();

    // The only target of `_none` is `.`, which means that the service is not offered.
    assert_eq!(
        discover_once(&knot.spec("_none._udp.svc.test")).await,
        Ok(seeds(&[], ZONE_TTL, NO_WARNINGS)),
        "not offered"
    );
}

#[tokio::test]
#[ignore = "needs name servers: tests/run --all"]
async fn srv_record_with_zero_ttl_is_resolved() {
    let knot = Knot::start();

    // The SRV record of `_zero` has a TTL of zero, and points to port 7001 of the host 10.0.0.2.
    let zero_ttl = 0;
    assert_eq!(
        discover_once(&knot.spec("_zero._udp.svc.test")).await,
        Ok(seeds(&["10.0.0.2:7001"], zero_ttl, NO_WARNINGS))
    );
}

#[tokio::test]
#[ignore = "needs name servers: tests/run --all"]
async fn unresolvable_srv_target_is_a_warning_unless_it_is_the_only_one() {
    let knot = Knot::start();

    // `_part` has the target n1, and three that do not resolve.
    let part = seeds(
        &["10.0.0.1:7001", "[fd00::1]:7001"],
        N1_TTL,
        &[
            "missing.svc.test. does not exist (NXDOMAIN)",
            &format!(
                "no name server answers for n.servfail.test.: {} returned SERVFAIL",
                knot.addr()
            ),
            "txt.svc.test. has neither an A nor an AAAA record",
        ],
    );
    // The target with SERVFAIL may well have an address.
    let part = Seeds {
        coverage: Coverage::Unresolved,
        ..with_n1(7001, part)
    };
    assert_eq!(
        discover_once(&knot.spec("_part._udp.svc.test")).await,
        Ok(part),
        "some targets have no address"
    );

    // The only target of `_lost` does not exist.
    let lost = "no target of _lost._udp.svc.test. has an address: missing.svc.test. does not exist (NXDOMAIN)";
    assert_eq!(
        discover_once(&knot.spec("_lost._udp.svc.test")).await,
        absence(lost)
    );
}

#[tokio::test]
#[ignore = "needs name servers: tests/run --all"]
async fn resolves_srv_response_that_is_too_large_for_a_datagram() {
    let knot = Knot::start();

    // In the test zone, `_many` has 120 targets with these addresses.
    let many: Vec<_> = (1..=120).map(|n| format!("10.1.0.{n}:7946")).collect();
    let many: Vec<_> = many.iter().map(String::as_str).collect();
    assert_eq!(
        discover_once(&knot.spec("_many._udp.svc.test")).await,
        Ok(seeds(&many, ZONE_TTL, NO_WARNINGS)),
        "over TCP"
    );
}

#[tokio::test]
#[ignore = "needs name servers: tests/run --all"]
async fn failed_srv_query_fails_the_poll() {
    let knot = Knot::start();

    // The name server has the zone `svc.test`, which lacks this name.
    assert_eq!(
        discover_once(&knot.spec("_x._udp.svc.test")).await,
        absence("_x._udp.svc.test. does not exist (NXDOMAIN)")
    );

    // Its zone `servfail.test` is broken.
    assert_eq!(
        discover_once(&knot.spec("_x._udp.servfail.test")).await,
        failure(&format!(
            "no name server answers for _x._udp.servfail.test.: {} returned SERVFAIL",
            knot.addr()
        ))
    );

    // It does not serve `foreign.test`.
    assert_eq!(
        discover_once(&knot.spec("_x._udp.foreign.test")).await,
        failure(&format!(
            "no name server answers for _x._udp.foreign.test.: {} returned REFUSED",
            knot.addr()
        ))
    );

    // `_loop` is one of two CNAMEs that point at each other.
    assert!(
        discover_once(&knot.spec("_loop._udp.svc.test"))
            .await
            .is_err()
    );
}

/// In the test zone, n1 has both record types, n2 only A, and n3 only AAAA. `alias` is a CNAME for n1.
#[tokio::test]
#[ignore = "needs name servers: tests/run --all"]
async fn resolves_a_and_aaaa_records() {
    let knot = Knot::start();
    let resolve = |name, port| {
        let spec = format!("{} {port}", knot.spec(name));
        async move { discover_once(&spec).await }
    };

    let addrs = ["10.0.0.1:7946", "[fd00::1]:7946"];
    let n1 = with_n1(7946, seeds(&addrs, N1_TTL, NO_WARNINGS));
    assert_eq!(resolve("n1.svc.test", "").await, Ok(n1.clone()));
    assert_eq!(
        resolve("n2.svc.test", "port=1").await,
        Ok(seeds(&["10.0.0.2:1"], ZONE_TTL, NO_WARNINGS))
    );
    assert_eq!(
        resolve("n3.svc.test", "").await,
        Ok(seeds(&["[fd00::3]:7946"], ZONE_TTL, NO_WARNINGS))
    );
    assert_eq!(resolve("alias.svc.test", "").await, Ok(n1));

    assert_eq!(
        resolve("txt.svc.test", "").await,
        absence("txt.svc.test. has neither an A nor an AAAA record")
    );
    assert_eq!(
        resolve("x.svc.test", "").await,
        absence("x.svc.test. does not exist (NXDOMAIN)")
    );
    assert_eq!(
        resolve("_gossip._udp.svc.test", "port=1").await,
        absence("_gossip._udp.svc.test. has neither an A nor an AAAA record"),
        "with a port, the name is a host name"
    );
}

#[tokio::test]
#[ignore = "needs name servers: tests/run --all"]
async fn zone_change_appears_on_next_poll() {
    let knot = Knot::start();
    let spec = knot.spec("_live._udp.svc.test");
    let provider = Spec::parse(&spec).unwrap().connect(7946).unwrap();

    // At first, the service's only target is n1, which has two addresses. The host n2 has 10.0.0.2.
    let ttl = 5;
    let only_n1 = seeds(&["10.0.0.1:7001", "[fd00::1]:7001"], ttl, NO_WARNINGS);
    assert_eq!(provider.discover().await, Ok(with_n1(7001, only_n1)));

    knot.update("add _live._udp.svc.test. 5 SRV 0 0 7002 n2.svc.test.");
    let n1_and_n2 = seeds(
        &["10.0.0.1:7001", "10.0.0.2:7002", "[fd00::1]:7001"],
        ttl,
        NO_WARNINGS,
    );
    assert_eq!(provider.discover().await, Ok(with_n1(7001, n1_and_n2)));

    knot.update("delete _live._udp.svc.test. SRV 0 0 7001 n1.svc.test.");
    assert_eq!(
        provider.discover().await,
        Ok(seeds(&["10.0.0.2:7002"], ttl, NO_WARNINGS))
    );
}

#[tokio::test]
#[ignore = "needs name servers: tests/run --all"]
async fn recovers_after_name_server_restart() {
    let mut knot = Knot::start();

    // This service has one target and a TTL of zero.
    let spec = knot.spec("_zero._udp.svc.test");
    let ttl = 0;
    let provider = Spec::parse(&spec).unwrap().connect(7946).unwrap();

    knot.stop();
    assert!(provider.discover().await.is_err());

    knot.resume();
    assert_eq!(
        provider.discover().await,
        Ok(seeds(&["10.0.0.2:7001"], ttl, NO_WARNINGS))
    );
}

/// The provider queries dnsmasq, which forwards to Knot, the server of the test zone, and caches its answers.
#[tokio::test]
#[ignore = "needs name servers: tests/run --all"]
async fn resolves_through_caching_forwarder() {
    let knot = Knot::start();
    let dnsmasq = Dnsmasq::start(&knot);

    // These are the addresses of `_gossip` in the zone, and `N1_TTL` is the shortest TTL of their records.
    let addrs = [
        "10.0.0.1:7001",
        "10.0.0.2:7002",
        "[fd00::1]:7001",
        "[fd00::3]:7003",
    ];
    let in_zone = seeds(&addrs, N1_TTL, NO_WARNINGS);

    // The first lookup fills the cache for the second.
    for cache in ["cold", "warm"] {
        let seeds = discover_once(&dnsmasq.spec("_gossip._udp.svc.test"))
            .await
            .unwrap();

        assert_eq!(seeds.addrs, in_zone.addrs, "{cache}");
        assert!(seeds.warnings.is_empty(), "{cache}: {seeds:?}");
        assert!(
            seeds.valid_for <= Some(Duration::from_secs(N1_TTL)),
            "{cache}: the cache counts the TTL down"
        );
    }

    // The response with 120 targets does not fit into a datagram.
    let many = discover_once(&dnsmasq.spec("_many._udp.svc.test"))
        .await
        .unwrap();
    assert_eq!(many.addrs.len(), 120);
}

/// The first label of the queried name selects the server's fault.
#[tokio::test]
async fn handles_misbehaving_name_servers() {
    let server = FaultNameServer::start();
    let port = server.port;
    let no_answer = |name: &str, cause: &str| {
        format!("no name server answers for {name}.bad.test.: 127.0.0.1:{port} {cause}")
    };
    let timed_out = |name: &str| no_answer(name, "did not respond");
    let resolved = |warnings: &[&str]| Ok(seeds(&[GOOD_ADDR], GOOD_TTL, warnings));
    let no_target = format!(
        "no target of _mute._udp.bad.test. has an address: {}",
        timed_out("drop")
    );

    let cases = [
        ("no response", "drop", failure(&timed_out("drop"))),
        ("wrong query id", "id", failure(&timed_out("id"))),
        (
            "response is not DNS",
            "garbage",
            failure(&timed_out("garbage")),
        ),
        ("first packet lost", "second", resolved(NO_WARNINGS)),
        (
            "query refused",
            "refused",
            failure(&no_answer("refused", "returned REFUSED")),
        ),
        (
            "truncated over UDP, complete over TCP",
            "cut",
            resolved(NO_WARNINGS),
        ),
        (
            "A is answered, AAAA is not",
            "aonly",
            resolved(&[&timed_out("aonly")]).map(without_ipv6),
        ),
        (
            "SRV targets are a working one, `aonly` and `drop`",
            "_mixed._udp",
            resolved(&[&timed_out("aonly"), &timed_out("drop")]).map(without_ipv6),
        ),
        (
            "the only SRV target is `drop`",
            "_mute._udp",
            failure(&no_target),
        ),
    ];

    let checks = cases.map(async |(fault, name, expected)| {
        let spec = format!("provider=dns resolver=localhost:{port} name={name}.bad.test");

        assert_eq!(discover_once(&spec).await, expected, "{fault}");
    });
    futures_util::future::join_all(checks).await;
}

/// Tests every way in which a name server can fail a poll: the error is one line, and the same provider succeeds once
/// the server recovers.
#[tokio::test]
async fn recovers_after_each_name_server_fault() {
    let server = FaultNameServer::start();
    let message = |name: &str, message: &str| {
        format!(
            "no name server answers for {name}.bad.test.: 127.0.0.1:{} {message}",
            server.port
        )
    };

    // The first label of the queried name selects the server's fault.
    let faults = [
        ("drop", message("drop", "did not respond")),
        ("id", message("id", "did not respond")),
        ("garbage", message("garbage", "did not respond")),
        ("servfail", message("servfail", "returned SERVFAIL")),
        ("refused", message("refused", "returned REFUSED")),
        (
            "nxdomain",
            "nxdomain.bad.test. does not exist (NXDOMAIN)".to_owned(),
        ),
        (
            "nodata",
            "nodata.bad.test. has neither an A nor an AAAA record".to_owned(),
        ),
        (
            "_mute._udp",
            format!(
                "no target of _mute._udp.bad.test. has an address: {}",
                message("drop", "did not respond")
            ),
        ),
    ];

    let failing_polls = faults.map(async |(name, text)| {
        let provider = Spec::parse(&server.spec(name))
            .unwrap()
            .connect(7946)
            .unwrap();
        let is_absent = ["nxdomain", "nodata"].contains(&name);
        let expected = if is_absent {
            absence(&text)
        } else {
            failure(&text)
        };
        assert_eq!(provider.discover().await, expected, "{name}");
        (name, provider)
    });
    let providers = futures_util::future::join_all(failing_polls).await;

    server.disable_faults();
    let good = Ok(seeds(&[GOOD_ADDR], GOOD_TTL, NO_WARNINGS));
    for (name, provider) in providers {
        assert_eq!(provider.discover().await, good, "{name}");
    }
}

#[tokio::test]
async fn reports_closed_name_server_port() {
    let port = crate::daemon::free_port();
    let spec = format!("provider=dns resolver=127.0.0.1:{port} name=a.bad.test");

    let result = discover_once(&spec).await;

    let message = format!(
        "no name server answers for a.bad.test.: 127.0.0.1:{port} is not a name server: the port is closed"
    );
    assert_eq!(result, failure(&message));
}

#[tokio::test]
async fn drops_unrelated_records() {
    let server = FaultNameServer::start();

    // The server answers `foreign` with `GOOD_ADDR`, and adds an A record of another name.
    let foreign = discover_once(&server.spec("foreign")).await;
    assert_eq!(foreign, Ok(seeds(&[GOOD_ADDR], GOOD_TTL, NO_WARNINGS)));
}

#[tokio::test]
async fn name_blocked_by_a_dns_filter_fails_the_poll() {
    let server = FaultNameServer::start();

    // The server answers `blocked` with only 0.0.0.0.
    let blocked = discover_once(&server.spec("blocked")).await;
    let message = "none of the 1 addresses listed can be a seed: 0.0.0.0 is not a host address (DNS filters return it \
        for blocked names): ignored";
    assert_eq!(blocked, failure(message));
}

#[tokio::test]
async fn finds_both_families_of_a_host_and_of_an_srv_target() {
    let server = FaultNameServer::start();

    for (name, addrs) in [
        ("dual", [GOOD_ADDR, "[fd00::1]:7946"]),
        ("_dual._udp", ["10.9.0.1:7001", "[fd00::1]:7001"]),
    ] {
        let found = discover_once(&server.spec(name)).await;

        let mut expected = seeds(&addrs, GOOD_TTL, NO_WARNINGS);
        expected.same_host = vec![expected.addrs.iter().copied().collect()];
        assert_eq!(found, Ok(expected), "{name}");
    }
}

#[tokio::test]
async fn service_without_a_target_is_empty_and_one_whose_target_is_gone_is_absent() {
    let server = FaultNameServer::start();

    let not_offered = discover_once(&server.spec("_none._udp")).await;
    assert_eq!(not_offered, Ok(seeds(&[], GOOD_TTL, NO_WARNINGS)));

    let gone = discover_once(&server.spec("_gone._udp")).await;
    let message = "no target of _gone._udp.bad.test. has an address: nxdomain.bad.test. does not exist (NXDOMAIN)";
    assert_eq!(gone, absence(message));
}

#[tokio::test]
async fn drops_srv_record_with_port_0() {
    let server = FaultNameServer::start();

    // The server answers with two SRV records: one for `GOOD_ADDR`, and one with the port 0.
    let zero = discover_once(&server.spec("_zeroport._udp")).await;
    let warning = "10.9.0.1:0 has the invalid port 0: ignored";
    assert_eq!(zero, Ok(seeds(&[GOOD_ADDR], GOOD_TTL, &[warning])));
}

/// Checks that a TTL is reported unchanged, except that one with the highest bit set counts as zero (RFC 2181, section
/// 8).
#[tokio::test]
async fn ttl_is_unchanged_unless_high_bit_is_set() {
    let server = FaultNameServer::start();

    // The server answers `ttl-N` with the TTL N.
    for (name, ttl) in [
        ("ttl-0", 0),
        ("ttl-604800", 604_800),
        ("ttl-2147483647", 2_147_483_647),
        ("ttl-2147483653", 0),
    ] {
        assert_eq!(
            discover_once(&server.spec(name)).await,
            Ok(seeds(&[GOOD_ADDR], ttl, NO_WARNINGS)),
            "{name}"
        );
    }
}

#[tokio::test]
async fn failed_aaaa_query_keeps_a_records_and_warns() {
    let server = FaultNameServer::start();

    // For this name, the server answers the A query and fails the AAAA query.
    let answer = discover_once(&server.spec("halffail")).await;

    let warning = format!(
        "no name server answers for halffail.bad.test.: 127.0.0.1:{} returned SERVFAIL",
        server.port
    );
    assert_eq!(
        answer,
        Ok(without_ipv6(seeds(&[GOOD_ADDR], GOOD_TTL, &[&warning])))
    );
}

#[tokio::test]
async fn failed_query_is_never_taken_for_absence() {
    let server = FaultNameServer::start();
    let look_up = async |name, reach| {
        let spec = Spec::parse(&server.spec(name)).unwrap();
        let provider = spec.connect_within(reach, 7946).unwrap();
        provider.discover().await
    };

    for (name, is_absence) in [
        ("nxdomain", true),
        ("nodata", true),
        ("servfail", false),
        ("refused", false),
    ] {
        let error = look_up(name, Reach::All).await.unwrap_err();
        assert_eq!(error.kind == FailureKind::Absent, is_absence, "{name}");
    }

    // `halffail` has an A record, and its AAAA query fails. One target of `_mixed` does not resolve.
    for (name, reach, coverage) in [
        ("halffail", Reach::All, Coverage::Unresolved),
        ("halffail", Reach::V4, Coverage::Complete),
        ("_mixed._udp", Reach::V4, Coverage::Unresolved),
    ] {
        let lookup = look_up(name, reach).await.unwrap();
        assert_eq!(lookup.coverage, coverage, "{name}, {reach:?}");
    }
}

/// The server answers `chain-N` with an alias for the next lower number, and `chain-0` with `GOOD_ADDR`. The address is
/// thus N aliases away.
#[tokio::test]
async fn follows_eight_aliases_but_not_nine() {
    let server = FaultNameServer::start();

    let found = discover_once(&server.spec("chain-8")).await.unwrap();
    assert_eq!(found.addrs, [GOOD_ADDR.parse().unwrap()]);

    let error = discover_once(&server.spec("chain-9")).await.unwrap_err();
    assert!(
        error
            .message
            .contains("has a CNAME chain of more than 8 aliases"),
        "{error}"
    );
}
