//! Compares the DNS provider with the C library's resolver, using the same real name servers: knot, unbound, dnsmasq
//! and BIND.

use std::net::IpAddr;

use super::isolated_network::IsolatedDnsNetwork;

/// The name servers' addresses, keyed by a label for their behaviour. [`IsolatedDnsNetwork`] starts them.
const SERVERS: &[(&str, &str)] = &[
    ("good", "127.0.0.11"),      // knot, which has the zone
    ("bogus", "127.0.0.12"),     // unbound, which returns SERVFAIL: its trust anchor does not match
    ("recursive", "127.0.0.14"), // unbound, which queries knot
    ("refusing", "127.0.0.15"),  // unbound, which refuses without repeating the question
    ("idle", "127.0.0.16"),      // dnsmasq, which has no upstream server and returns REFUSED
    ("cache", "127.0.0.17"),     // dnsmasq, which forwards to knot
    ("foreign", "127.0.0.18"),   // BIND, which has no zone and returns REFUSED
    ("lame", "127.0.0.19"),      // BIND, which refers to a server that does not exist
    ("silent", "10.255.0.2"),    // no server; packets are dropped
    ("closed", "127.0.0.99"),    // no server; the port is closed
];

/// Lists of name servers with which the C library resolves the name.
const SERVER_COMBINATIONS: &[&str] = &[
    "good",
    "cache",
    "recursive",
    "bogus good",
    "refusing good",
    "idle good",
    "foreign good",
    "lame good",
    "closed good",
    "recursive cache",
    "good bogus",
    "good foreign",
    "cache idle",
    "foreign idle good",
    "bogus refusing recursive",
    "closed closed cache",
    "silent good",
    "silent bogus good",
];

fn resolv_conf(name_servers: &str) -> String {
    let addr = |label: &str| SERVERS.iter().find(|(known, _)| *known == label).unwrap().1;
    let servers: String = name_servers
        .split(' ')
        .map(|label| format!("nameserver {}\n", addr(label)))
        .collect();
    // By default the C library waits 5 s for an unresponsive server.
    servers + "options timeout:1\n"
}

/// Each combination has a working name server, often after some that refuse, fail or stay silent. The zone lists two
/// hosts: as A records of `m`, which get the default port 7946, and as SRV records of `_c._udp`, with the ports 7001
/// and 7002.
#[test]
#[ignore = "needs name servers and namespaces: tests/run --all"]
fn resolves_whenever_libc_does() {
    let network = IsolatedDnsNetwork::start();
    let members: [IpAddr; 2] = ["10.0.0.1", "10.0.0.2"].map(|ip| ip.parse().unwrap());

    for name_servers in SERVER_COMBINATIONS {
        network.write_resolv_conf(&resolv_conf(name_servers));

        let hosts = network.run_provider("provider=dns name=m.svc.test");
        let service = network.run_provider("provider=dns name=_c._udp.svc.test");
        let c_library = network.resolve_with_libc("m.svc.test");
        println!("{name_servers:24} hosts {hosts:?}, service {service:?}, C library {c_library:?}");

        assert_eq!(c_library, members, "{name_servers}");
        assert_eq!(hosts, ["10.0.0.1:7946", "10.0.0.2:7946"], "{name_servers}");
        assert_eq!(
            service,
            ["10.0.0.1:7001", "10.0.0.2:7002"],
            "{name_servers}"
        );
    }
}

/// The server has the host name `m` and the service `_c._udp` in its zone `svc.test`.
#[test]
#[ignore = "needs name servers and namespaces: tests/run --all"]
fn search_list_is_used_only_if_enabled() {
    let network = IsolatedDnsNetwork::start();
    let members: [IpAddr; 2] = ["10.0.0.1", "10.0.0.2"].map(|ip| ip.parse().unwrap());

    for (search, ndots) in [("svc.test", 1), ("x.svc.test svc.test", 5)] {
        network.write_resolv_conf(&format!(
            "nameserver 127.0.0.11\nsearch {search}\noptions ndots:{ndots}\n"
        ));

        assert_eq!(network.resolve_with_libc("m"), members, "{search}");
        let found = network.run_provider("provider=dns name=m search=yes");
        assert_eq!(found, ["10.0.0.1:7946", "10.0.0.2:7946"], "{search}");
        let service = network.run_provider("provider=dns name=_c._udp search=yes");
        assert_eq!(service, ["10.0.0.1:7001", "10.0.0.2:7002"], "{search}");

        // The search list also applies to a name server that the spec names.
        let spec = "provider=dns name=m search=yes resolver=127.0.0.11:53";
        assert_eq!(network.run_provider(spec), found, "{search}");

        // Without `search=yes`, the name is queried as written, which is outside the server's zone.
        let [error] = &network.run_provider("provider=dns name=m")[..] else {
            panic!("more than a line")
        };
        assert!(error.contains("returned REFUSED"), "{search}: {error}");
    }
}

#[test]
#[ignore = "needs name servers and namespaces: tests/run --all"]
fn error_names_each_failing_name_server() {
    let network = IsolatedDnsNetwork::start();

    let failing_dnssec = "nameserver 127.0.0.12";
    let without_the_zone = "nameserver 127.0.0.18";
    let not_running = "nameserver 127.0.0.99";
    network.write_resolv_conf(&format!(
        "{failing_dnssec}\n{without_the_zone}\n{not_running}\noptions timeout:1\n"
    ));
    let message = "error: dns: no name server answers for m.svc.test.: 127.0.0.12 returned SERVFAIL, \
        127.0.0.18 returned REFUSED, 127.0.0.99 is not a name server: the port is closed";
    assert_eq!(
        network.run_provider("provider=dns name=m.svc.test"),
        [message]
    );

    // Without a `nameserver` line, the local host is queried, as the C library does.
    network.write_resolv_conf("");
    let message = "error: dns: no name server answers for m.svc.test.: 127.0.0.1 is not a name server: the port is closed";
    assert_eq!(
        network.run_provider("provider=dns name=m.svc.test"),
        [message]
    );

    // A missing file counts as an empty one.
    network.hide_resolv_conf();
    assert_eq!(
        network.run_provider("provider=dns name=m.svc.test"),
        [message]
    );
}

#[test]
#[ignore = "needs name servers and namespaces: tests/run --all"]
fn link_local_name_server_is_reached_through_its_interface() {
    let mut network = IsolatedDnsNetwork::start();
    network.serve_link_local();

    // The server listens at fe80::53 on an interface whose name is `black-hole`. It is queried over UDP, and with
    // `use-vc` over TCP.
    for options in ["", "options use-vc\n"] {
        network.write_resolv_conf(&format!("nameserver fe80::53%black-hole\n{options}"));

        // The name has two addresses. The C library finds both, which shows that the setup works.
        assert_eq!(
            network.resolve_with_libc("m.svc.test").len(),
            2,
            "{options}"
        );
        assert_eq!(
            network.run_provider("provider=dns name=m.svc.test"),
            ["10.0.0.1:7946", "10.0.0.2:7946"],
            "{options}"
        );
    }
}
