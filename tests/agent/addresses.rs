//! Tests bind and advertise addresses: IPv6, dual stack, interfaces, networks and Unix sockets.

use std::fs::{self, File};

use super::host_conditions::{
    assert_serves_api_and_exits_cleanly_on_sigterm, start_on_unix_socket_logging_to,
};
use crate::support::{
    cluster::{all_list_members, loopback, start},
    process::{AgentProcess, STEP_TIMEOUT, TestDir, request_over_unix, run},
    wait::poll_until,
};

const BOTH_ALIVE: [(&str, &str); 2] = [("a", "alive"), ("b", "alive")];

fn advertised_addr(agent: &AgentProcess) -> String {
    agent.get("/v1/self").json()["addr"]
        .as_str()
        .unwrap()
        .to_owned()
}

#[test]
fn seed_without_a_port_uses_the_port_of_the_agent() {
    for flag in [Some("--retry-join"), Some("--join"), None] {
        let [a, b] = [(); 2].map(|()| loopback().to_string());
        let first = start("a", &format!("{a}:7950"), &[]);
        let flags = flag.map_or(Vec::new(), |flag| vec![flag, &a]);
        let second = start("b", &format!("{b}:7950"), &flags);
        if flag.is_none() {
            assert_eq!(run(["join", &a, &second.http_flag()]).code, 0);
        }

        poll_until(STEP_TIMEOUT, || {
            all_list_members([&first, &second], &BOTH_ALIVE)
        });
    }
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

    poll_until(STEP_TIMEOUT, || {
        all_list_members(
            [&seed, &b, &c],
            &[("seed", "alive"), ("b", "alive"), ("c", "alive")],
        )
    });
}

#[test]
fn ipv6_peer_joins_a_dual_stack_agent() {
    let dual = start("dual", "[::]:0", &["--advertise", "[::1]"]);

    let ipv6 = start("ipv6", "[::1]:0", &["--join", &advertised_addr(&dual)]);

    poll_until(STEP_TIMEOUT, || {
        all_list_members([&dual, &ipv6], &[("dual", "alive"), ("ipv6", "alive")])
    });
}

/// The chart gives `0.0.0.0` to every listener, and the pod's first address to `--advertise`.
#[test]
fn ipv4_wildcard_includes_ipv6_if_that_is_advertised() {
    let flags = ["--advertise", "::1", "--metrics", "0.0.0.0:0"];
    let pod = start("a", "0.0.0.0:0", &flags);

    let peer = start("b", "[::1]:0", &["--join", &advertised_addr(&pod)]);

    poll_until(STEP_TIMEOUT, || {
        all_list_members([&pod, &peer], &BOTH_ALIVE)
    });
    let log = pod.log();
    assert!(log.contains("serving metrics at=http://[::]:"), "{log}");
}

#[test]
fn dual_stack_agent_that_advertises_ipv4_joins_an_ipv4_peer() {
    let ipv4 = start("ipv4", &loopback().to_string(), &[]);
    let dual = start(
        "dual",
        "[::]:0",
        &[
            "--advertise",
            "127.0.0.1",
            "--join",
            &advertised_addr(&ipv4),
        ],
    );

    poll_until(STEP_TIMEOUT, || {
        all_list_members([&ipv4, &dual], &[("ipv4", "alive"), ("dual", "alive")])
    });
    assert!(
        advertised_addr(&dual).starts_with("127.0.0.1:"),
        "{}",
        advertised_addr(&dual)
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

    poll_until(STEP_TIMEOUT, || {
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

/// `--http unix:PATH` replaces the default TCP listener. The agent logs each listener that it serves.
#[test]
fn api_is_served_on_unix_socket_only() {
    let dir = TestDir::new();
    let log_path = dir.0.join("log");
    let log_file = File::create(&log_path).unwrap();

    let agent = start_on_unix_socket_logging_to(log_file.into(), &dir, "text");

    assert_serves_api_and_exits_cleanly_on_sigterm(agent, &dir);
    let log = fs::read_to_string(&log_path).unwrap();
    let listeners: Vec<_> = log
        .lines()
        .filter(|line| line.contains("the API is listening"))
        .collect();
    assert_eq!(listeners.len(), 1, "{log}");
    assert!(listeners[0].contains("at=unix:"), "{log}");
}

/// `start` replaces `DIR` with the agent's directory.
#[test]
fn api_is_served_on_tcp_and_unix_socket_together() {
    let agent = start(
        "a",
        &loopback().to_string(),
        &["--http", "127.0.0.1:0", "--http", "unix:DIR/api.sock"],
    );
    let path = agent.dir.0.join("api.sock").display().to_string();

    let over_tcp = agent.get("/v1/members").json();
    let over_unix =
        request_over_unix(&path, "GET /v1/members HTTP/1.1\r\nHost: localhost\r\n").json();

    assert_eq!(over_tcp["members"][0]["name"], "a");
    assert_eq!(over_unix["members"][0]["name"], "a");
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

    // Each agent names the other's cluster, both in its log and in its response to a join request.
    for (agent, their_cluster, their_addr) in [(&a, "other", &addr_b), (&b, "one", &addr_a)] {
        poll_until(STEP_TIMEOUT, || {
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
    poll_until(
        STEP_TIMEOUT,
        || match a.get("/v1/info").json()["counters"]["foreign"]
            .as_u64()
            .unwrap()
        {
            0 => Err("no packet from the other cluster was counted".to_owned()),
            _ => Ok(()),
        },
    );
}
