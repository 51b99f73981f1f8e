//! Tests bind and advertise addresses: IPv6, dual stack, interfaces, networks and Unix sockets.

use std::time::Duration;

use crate::support::{
    cluster::{all_list_members, loopback, start},
    limits,
    process::{AgentProcess, request_over_unix},
    wait::poll_until,
};

const TIMEOUT: Duration = Duration::from_secs(5);
const BOTH_ALIVE: [(&str, &str); 2] = [("a", "alive"), ("b", "alive")];

fn advertised_addr(agent: &AgentProcess) -> String {
    agent.get("/v1/self").json()["addr"]
        .as_str()
        .unwrap()
        .to_owned()
}

#[test]
fn cluster_forms_over_ipv6() {
    let seed = start("seed", "[::1]:0", &[]);
    assert!(
        advertised_addr(&seed).starts_with("[::1]:"),
        "{}",
        advertised_addr(&seed)
    );

    let b = start("b", "[::1]:0", &["--join", &advertised_addr(&seed)]);
    let c = start("c", "[::1]:0", &["--join", &advertised_addr(&seed)]);

    poll_until(limits::timeout(TIMEOUT), || {
        all_list_members(
            [&seed, &b, &c],
            &[("seed", "alive"), ("b", "alive"), ("c", "alive")],
        )
    });
}

#[test]
fn dual_stack_socket_reaches_ipv4_and_ipv6_peers() {
    let both = start("both", "[::]:0", &["--advertise", "[::1]"]);
    let four = start("four", &loopback().to_string(), &[]);
    let six = start("six", "[::1]:0", &["--join", &advertised_addr(&both)]);

    // The IPv6 peer joins the dual-stack agent. This `four` is a bystander without seeds: it has only IPv4, and could
    // not reach the IPv6 address that `both` advertises.
    poll_until(limits::timeout(TIMEOUT), || {
        all_list_members([&both, &six], &[("both", "alive"), ("six", "alive")])
    });
    drop((four, six));

    // A dual-stack agent that advertises an IPv4 address can join an IPv4 peer.
    let four = start("four", &loopback().to_string(), &[]);
    let mapped = start(
        "mapped",
        "[::]:0",
        &[
            "--advertise",
            "127.0.0.1",
            "--join",
            &advertised_addr(&four),
        ],
    );

    poll_until(limits::timeout(TIMEOUT), || {
        all_list_members([&four, &mapped], &[("four", "alive"), ("mapped", "alive")])
    });
    assert!(
        advertised_addr(&mapped).starts_with("127.0.0.1:"),
        "{}",
        advertised_addr(&mapped)
    );
}

#[test]
fn advertise_accepts_interface_name_or_network() {
    let by_interface = start("a", "0.0.0.0:0", &["--advertise", "lo"]);
    assert!(
        advertised_addr(&by_interface).starts_with("127.0.0.1:"),
        "{}",
        advertised_addr(&by_interface)
    );

    let by_network = start(
        "b",
        "0.0.0.0:0",
        &[
            "--advertise",
            "127.0.0.0/8",
            "--join",
            &advertised_addr(&by_interface),
        ],
    );

    assert!(
        advertised_addr(&by_network).starts_with("127.0.0.1:"),
        "{}",
        advertised_addr(&by_network)
    );
    let reason = by_network.get("/v1/self").json()["addr_because"].clone();
    assert_eq!(
        reason,
        "the address of lo in 127.0.0.0/8, selected by --advertise"
    );

    poll_until(limits::timeout(TIMEOUT), || {
        all_list_members([&by_interface, &by_network], &BOTH_ALIVE)
    });
}

#[test]
fn own_address_in_seeds_does_not_count_as_join() {
    let unadvertised_ip = loopback().to_string();
    let agent = start(
        "a",
        "0.0.0.0:0",
        &["--advertise", "lo", "--log-level", "debug"],
    );

    let answer = agent
        .post(
            "/v1/join",
            &format!("{{\"addrs\":[\"{}\"]}}", advertised_addr(&agent)),
        )
        .json();

    assert_eq!(
        answer["results"][0]["error"], "this is the agent's own address",
        "{answer}"
    );

    // Try another address that the agent is bound to but does not advertise.
    let port = advertised_addr(&agent)
        .rsplit_once(':')
        .unwrap()
        .1
        .to_owned();
    let answer = agent
        .post(
            "/v1/join",
            &format!("{{\"addrs\":[\"{unadvertised_ip}:{port}\"]}}"),
        )
        .json();

    assert_eq!(
        answer["results"][0]["error"], "this is the agent's own address",
        "{answer}"
    );
    assert_eq!(agent.get("/v1/self").json()["joined"], false);
}

/// The request uses only the Unix socket. The launcher replaces `DIR` with the agent's directory, and adds a TCP
/// listener for its own use.
#[test]
fn api_is_served_on_unix_socket_only() {
    let agent = start(
        "a",
        &loopback().to_string(),
        &["--http", "unix:DIR/api.sock"],
    );
    let path = agent.dir.0.join("api.sock").display().to_string();

    let members =
        request_over_unix(&path, "GET /v1/members HTTP/1.1\r\nHost: localhost\r\n").json();

    assert_eq!(members["members"][0]["name"], "a");
}

#[test]
fn clusters_with_shared_seeds_never_merge_and_log_why() {
    let addr_a = loopback().to_string();
    let addr_b = loopback().to_string();
    let debug = ["--log-level", "debug"];
    let a = start(
        "a",
        &addr_a,
        &[&debug[..], &["--cluster", "one", "--join", &addr_b]].concat(),
    );
    let b = start(
        "b",
        &addr_b,
        &[&debug[..], &["--cluster", "other", "--join", &addr_a]].concat(),
    );
    let refusal = |their_cluster| {
        format!(
            "it belongs to cluster \"{their_cluster}\": give both agents the same --cluster, or remove the address"
        )
    };

    // Each agent names the other's cluster, both in its log and when it is told to join.
    for (agent, their_cluster, their_addr) in [(&a, "other", &addr_b), (&b, "one", &addr_a)] {
        poll_until(limits::timeout(TIMEOUT), || {
            agent
                .log()
                .contains(&refusal(their_cluster))
                .then_some(())
                .ok_or_else(|| agent.log())
        });

        let answer = agent
            .post("/v1/join", &format!("{{\"addrs\":[\"{their_addr}\"]}}"))
            .json();
        assert_eq!(answer["joined"], 0, "joining {their_cluster}");
        assert_eq!(
            answer["results"][0]["error"],
            refusal(their_cluster),
            "joining {their_cluster}"
        );
    }

    assert_eq!(all_list_members([&a], &[("a", "alive")]), Ok(()));
    assert_eq!(all_list_members([&b], &[("b", "alive")]), Ok(()));

    // The counters are published once a second.
    poll_until(limits::timeout(TIMEOUT), || {
        match a.get("/v1/info").json()["counters"]["foreign"]
            .as_u64()
            .unwrap()
        {
            0 => Err("no packet from the other cluster was counted".to_owned()),
            _ => Ok(()),
        }
    });
}
