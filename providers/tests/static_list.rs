//! Tests `provider=static`.

use std::{net::SocketAddr, time::Duration};

use chronik_providers::{Cadence, Seeds, Spec};

use crate::example_process::{EXIT_USAGE, ONE_POLL, discover};

async fn discover_seeds(spec: &str) -> Seeds {
    Spec::parse(spec)
        .unwrap()
        .connect(7946)
        .unwrap()
        .discover()
        .await
        .unwrap()
}

#[tokio::test]
async fn addresses_keep_order_and_are_deduplicated() {
    let seeds = discover_seeds("10.0.0.2, 10.0.0.1:1 [fd00::1]:2 fd00::1,10.0.0.2:7946").await;

    // The default port is 7946, so the last entry repeats the first.
    let addrs = [
        "10.0.0.2:7946",
        "10.0.0.1:1",
        "[fd00::1]:2",
        "[fd00::1]:7946",
    ];
    let addrs = addrs.map(|addr| addr.parse().unwrap()).to_vec();
    assert_eq!(
        seeds,
        Seeds {
            addrs,
            ..Seeds::default()
        }
    );
}

#[test]
fn spec_from_socket_addresses_equals_parsed_spec() {
    let addrs = [
        "10.0.0.2:7946".parse().unwrap(),
        "[fd00::1]:2".parse().unwrap(),
    ];

    assert_eq!(
        Spec::of_addrs(&addrs),
        Spec::parse("10.0.0.2:7946,[fd00::1]:2")
    );
}

#[test]
fn spec_from_socket_addresses_rejects_port_0_and_too_many_addresses() {
    let error = |addrs: &[SocketAddr]| Spec::of_addrs(addrs).unwrap_err().to_string();
    let no_port = "10.0.0.2:0".parse().unwrap();
    let expected =
        "provider=static: addrs: `10.0.0.2:0` has a bad port: a port is a number from 1 to 65535";
    assert_eq!(error(&[no_port]), expected);

    let expected = "provider=static: addrs lists 257 addresses: 256 at most, and a few are enough";
    let valid: SocketAddr = "10.0.0.2:7946".parse().unwrap();
    assert_eq!(error(&[valid; 257]), expected);
}

#[tokio::test]
async fn resolves_host_names() {
    let seeds = discover_seeds("provider=static addrs=localhost:9").await;

    assert!(
        seeds.addrs.contains(&"127.0.0.1:9".parse().unwrap()),
        "{seeds:?}"
    );
    assert_eq!(seeds.warnings, Vec::<String>::new());
}

#[test]
fn static_list_declares_its_poll_intervals_and_no_shared_quota() {
    let default_port = 1;
    let static_list = Spec::parse("provider=static addrs=a").unwrap();

    let cadence = static_list.connect(default_port).unwrap().cadence();

    let minimum_interval = Duration::from_secs(1);
    let interval_after_joining = Duration::from_secs(30);
    let agents_share_one_quota = false;
    assert_eq!(
        cadence,
        Cadence {
            floor: minimum_interval,
            settled: interval_after_joining,
            rationed: agents_share_one_quota
        }
    );
}

#[test]
fn discover_example_prints_addresses_with_the_default_port() {
    let output = discover("10.0.0.1,10.0.0.2:1", ONE_POLL, &[]);
    assert_eq!(output.code, 0);
    assert_eq!(
        output.addrs,
        vec!["10.0.0.1:7946".to_owned(), "10.0.0.2:1".to_owned()]
    );
    assert_eq!(output.stderr_lines.len(), 0);
}

#[test]
fn discover_example_exits_with_a_usage_error_for_an_unknown_provider() {
    let output = discover("provider=satic addrs=a", ONE_POLL, &[]);
    let error = "error: unknown provider `satic`; did you mean `static`?: the providers are aws, azure, digitalocean, dns, exec, file, gce, hcloud, http, k8s, linode, mdns, srv, static";
    assert_eq!(output.code, EXIT_USAGE);
    assert_eq!(output.stderr_lines, [error]);

    let poll_timeout = Duration::from_secs(30);
    assert!(output.elapsed < poll_timeout);
}
