//! Tests `provider=dns` against knot, dnsmasq and a misbehaving name server.

mod isolated_network;
mod libc_comparison;

use std::time::Duration;

use chronik_providers::{DiscoverError, FailureKind, Seeds, Spec};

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

fn failure(message: &str) -> Result<Seeds, DiscoverError> {
    Err(DiscoverError {
        provider: "dns",
        kind: FailureKind::Unavailable,
        message: message.to_owned(),
    })
}

/// Returns the expected seeds of `_gossip._udp.svc.test`, lowest priority first. The TTL comes from one of the AAAA
/// records.
fn gossip_seeds() -> Seeds {
    seeds(
        &[
            "10.0.0.1:7001",
            "10.0.0.2:7002",
            "[fd00::1]:7001",
            "[fd00::3]:7003",
        ],
        N1_TTL,
        &[],
    )
}

/// Looks up each kind of SRV record in the test zone. A result has the targets' addresses, the shortest TTL of the
/// records involved, and a warning for each target without an address.
#[tokio::test]
#[ignore = "needs name servers: tests/run --all"]
async fn resolves_srv_records() {
    let knot = Knot::start();
    let resolve = |name| {
        let spec = knot.spec(name);
        async move { discover_once(&spec).await }
    };

    // The targets of `_gossip` are n1, n2 and n3. `gossip_seeds` has their four addresses, lowest priority first.
    assert_eq!(resolve("_gossip._udp.svc.test").await, Ok(gossip_seeds()));
    assert_eq!(
        resolve("_gossip._udp.svc.test.").await,
        Ok(gossip_seeds()),
        "a final dot"
    );
    assert_eq!(
        resolve("_alias._udp.svc.test").await,
        Ok(gossip_seeds()),
        "an alias for the service"
    );

    // The target of `_target` is a CNAME for n1, which has these two addresses.
    let target = seeds(&["10.0.0.1:7001", "[fd00::1]:7001"], N1_TTL, &[]);
    assert_eq!(
        resolve("_target._udp.svc.test").await,
        Ok(target),
        "an alias for the target"
    );

    // The only target of `_none` is `.`, which means that the service is not offered.
    assert_eq!(
        resolve("_none._udp.svc.test").await,
        Ok(seeds(&[], ZONE_TTL, &[])),
        "not offered"
    );

    // The SRV record of `_zero` has a TTL of zero, and points to n2.
    let zero_ttl = 0;
    assert_eq!(
        resolve("_zero._udp.svc.test").await,
        Ok(seeds(&["10.0.0.2:7001"], zero_ttl, &[]))
    );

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
    assert_eq!(
        resolve("_part._udp.svc.test").await,
        Ok(part),
        "some targets have no address"
    );

    // The only target of `_lost` does not exist.
    let lost = "no target of _lost._udp.svc.test. has an address: missing.svc.test. does not exist (NXDOMAIN)";
    assert_eq!(resolve("_lost._udp.svc.test").await, failure(lost));

    // The response with 120 targets does not fit into a datagram.
    let many: Vec<_> = (1..=120).map(|n| format!("10.1.0.{n}:7946")).collect();
    let many: Vec<_> = many.iter().map(String::as_str).collect();
    assert_eq!(
        resolve("_many._udp.svc.test").await,
        Ok(seeds(&many, ZONE_TTL, &[])),
        "over TCP"
    );

    // The name is missing, its zone is broken, or the server does not have the zone.
    assert_eq!(
        resolve("_x._udp.svc.test").await,
        failure("_x._udp.svc.test. does not exist (NXDOMAIN)")
    );
    assert_eq!(
        resolve("_x._udp.servfail.test").await,
        failure(&format!(
            "no name server answers for _x._udp.servfail.test.: {} returned SERVFAIL",
            knot.addr()
        ))
    );
    assert_eq!(
        resolve("_x._udp.foreign.test").await,
        failure(&format!(
            "no name server answers for _x._udp.foreign.test.: {} returned REFUSED",
            knot.addr()
        ))
    );

    // Two aliases point at each other.
    assert!(resolve("_loop._udp.svc.test").await.is_err());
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

    assert_eq!(
        resolve("n1.svc.test", "").await,
        Ok(seeds(&["10.0.0.1:7946", "[fd00::1]:7946"], N1_TTL, &[]))
    );
    assert_eq!(
        resolve("n2.svc.test", "port=1").await,
        Ok(seeds(&["10.0.0.2:1"], ZONE_TTL, &[]))
    );
    assert_eq!(
        resolve("n3.svc.test", "").await,
        Ok(seeds(&["[fd00::3]:7946"], ZONE_TTL, &[]))
    );
    assert_eq!(
        resolve("alias.svc.test", "").await,
        Ok(seeds(&["10.0.0.1:7946", "[fd00::1]:7946"], N1_TTL, &[]))
    );

    assert_eq!(
        resolve("txt.svc.test", "").await,
        failure("txt.svc.test. has neither an A nor an AAAA record")
    );
    assert_eq!(
        resolve("x.svc.test", "").await,
        failure("x.svc.test. does not exist (NXDOMAIN)")
    );
    assert_eq!(
        resolve("_gossip._udp.svc.test", "port=1").await,
        failure("_gossip._udp.svc.test. has neither an A nor an AAAA record"),
        "with a port, the name is a host name"
    );
}

#[tokio::test]
#[ignore = "needs name servers: tests/run --all"]
async fn zone_change_appears_on_next_poll() {
    let knot = Knot::start();
    let spec = knot.spec("_live._udp.svc.test");
    let provider = Spec::parse(&spec).unwrap().connect(7946).unwrap();

    // At first, the service's only target is n1, which has two addresses.
    let ttl = 5;
    let first = seeds(&["10.0.0.1:7001", "[fd00::1]:7001"], ttl, &[]);
    assert_eq!(provider.discover().await, Ok(first));

    knot.update("add _live._udp.svc.test. 5 SRV 0 0 7002 n2.svc.test.");
    let both = seeds(
        &["10.0.0.1:7001", "10.0.0.2:7002", "[fd00::1]:7001"],
        ttl,
        &[],
    );
    assert_eq!(provider.discover().await, Ok(both));

    knot.update("delete _live._udp.svc.test. SRV 0 0 7001 n1.svc.test.");
    assert_eq!(
        provider.discover().await,
        Ok(seeds(&["10.0.0.2:7002"], ttl, &[]))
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
        Ok(seeds(&["10.0.0.2:7001"], ttl, &[]))
    );
}

/// The provider queries dnsmasq, which forwards to Knot, the server of the test zone, and caches its answers.
#[tokio::test]
#[ignore = "needs name servers: tests/run --all"]
async fn resolves_through_caching_forwarder() {
    let knot = Knot::start();
    let dnsmasq = Dnsmasq::start(&knot);

    // The first lookup fills the cache for the second. `gossip_seeds` has the service's addresses in the zone, and
    // `N1_TTL` is the shortest TTL of their records.
    for cache in ["cold", "warm"] {
        let seeds = discover_once(&dnsmasq.spec("_gossip._udp.svc.test"))
            .await
            .unwrap();

        assert_eq!(seeds.addrs, gossip_seeds().addrs, "{cache}");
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
#[ignore = "needs name servers: tests/run --all"]
async fn handles_misbehaving_name_servers() {
    let server = FaultNameServer::start();
    let resolve = |name: &str| {
        let spec = format!(
            "provider=dns resolver=localhost:{} name={name}.bad.test",
            server.port
        );
        async move { discover_once(&spec).await }
    };
    let message = |name: &str, message: &str| {
        format!(
            "no name server answers for {name}.bad.test.: 127.0.0.1:{} {message}",
            server.port
        )
    };
    let silent = |name: &str| failure(&message(name, "did not respond"));
    let resolved = Ok(seeds(&[GOOD_ADDR], GOOD_TTL, &[]));

    let (drop, wrong_id, garbage, first_lost, refused, truncated, only_a, mixed, mute) = tokio::join!(
        resolve("drop"),
        resolve("id"),
        resolve("garbage"),
        resolve("second"),
        resolve("refused"),
        resolve("cut"),
        resolve("aonly"),
        resolve("_mixed._udp"),
        resolve("_mute._udp"),
    );

    // A response with the wrong id, or one that is not DNS, counts as no response.
    assert_eq!(drop, silent("drop"));
    assert_eq!(wrong_id, silent("id"));
    assert_eq!(garbage, silent("garbage"));

    assert_eq!(first_lost, resolved, "the first packet is lost");
    assert_eq!(refused, failure(&message("refused", "returned REFUSED")));
    assert_eq!(truncated, resolved, "truncated, so retried over TCP");

    let half = seeds(
        &[GOOD_ADDR],
        GOOD_TTL,
        &[&message("aonly", "did not respond")],
    );
    assert_eq!(only_a, Ok(half.clone()), "A is answered, AAAA is not");

    // The service `_mixed` has a working target, `aonly` and `drop`. The service `_mute` has only `drop`.
    let mut warnings = half.warnings.clone();
    warnings.push(message("drop", "did not respond"));
    assert_eq!(
        mixed,
        Ok(Seeds { warnings, ..half }),
        "some targets are answered"
    );
    let lost = format!(
        "no target of _mute._udp.bad.test. has an address: {}",
        message("drop", "did not respond")
    );
    assert_eq!(mute, failure(&lost));
}

/// Tests every way in which a name server can fail a poll: the error is one line, and the same provider succeeds once
/// the server recovers.
#[tokio::test]
#[ignore = "needs name servers: tests/run --all"]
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
        assert_eq!(provider.discover().await, failure(&text), "{name}");
        (name, provider)
    });
    let providers = futures_util::future::join_all(failing_polls).await;

    server.disable_faults();
    let good = Ok(seeds(&[GOOD_ADDR], GOOD_TTL, &[]));
    for (name, provider) in providers {
        assert_eq!(provider.discover().await, good, "{name}");
    }
}

#[tokio::test]
#[ignore = "needs name servers: tests/run --all"]
async fn reports_closed_name_server_port() {
    let port = crate::daemon::free_port();
    let spec = format!("provider=dns resolver=127.0.0.1:{port} name=a.bad.test");

    let result = discover_once(&spec).await;

    let message = format!(
        "no name server answers for a.bad.test.: 127.0.0.1:{port} is not a name server: the port is closed"
    );
    assert_eq!(result, failure(&message));
}

/// The queried name selects the server's faulty response.
#[tokio::test]
#[ignore = "needs name servers: tests/run --all"]
async fn drops_unrelated_records_and_invalid_seeds() {
    let server = FaultNameServer::start();

    // The response has `GOOD_ADDR` for this name, and an address for another name.
    let foreign = discover_once(&server.spec("foreign")).await;
    assert_eq!(
        foreign,
        Ok(seeds(&[GOOD_ADDR], GOOD_TTL, &[])),
        "an A record of another name"
    );

    // The only address of this name is 0.0.0.0.
    let blocked = discover_once(&server.spec("blocked")).await;
    let message = "none of the 1 addresses listed can be a seed: 0.0.0.0 is not a host address (DNS filters return it \
        for blocked names): ignored";
    assert_eq!(blocked, failure(message));

    // One of this service's two records has the port 0.
    let zero = discover_once(&server.spec("_zeroport._udp")).await;
    let warning = "10.9.0.1:0 has the invalid port 0: ignored";
    assert_eq!(zero, Ok(seeds(&[GOOD_ADDR], GOOD_TTL, &[warning])));
}

/// Checks that a TTL is reported unchanged, except that one with the highest bit set counts as zero (RFC 2181, section
/// 8).
#[tokio::test]
#[ignore = "needs name servers: tests/run --all"]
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
            Ok(seeds(&[GOOD_ADDR], ttl, &[])),
            "{name}"
        );
    }
}

#[tokio::test]
#[ignore = "needs name servers: tests/run --all"]
async fn failed_aaaa_query_keeps_a_records_and_warns() {
    let server = FaultNameServer::start();

    // For this name, the server answers the A query and fails the AAAA query.
    let answer = discover_once(&server.spec("halffail")).await;

    let warning = format!(
        "no name server answers for halffail.bad.test.: 127.0.0.1:{} returned SERVFAIL",
        server.port
    );
    assert_eq!(answer, Ok(seeds(&[GOOD_ADDR], GOOD_TTL, &[&warning])));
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
