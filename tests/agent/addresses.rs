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

fn addr(agent: &AgentProcess) -> String {
    agent.get("/v1/self").json()["addr"]
        .as_str()
        .unwrap()
        .to_owned()
}

#[test]
fn cluster_forms_over_ipv6() {
    let a = start("a", "[::1]:0", &[]);
    assert!(addr(&a).starts_with("[::1]:"), "{}", addr(&a));
    let b = start("b", "[::1]:0", &["--join", &addr(&a)]);
    let c = start("c", "[::1]:0", &["--join", &addr(&a)]);
    poll_until(limits::timeout(TIMEOUT), || {
        all_list_members(
            [&a, &b, &c],
            &[("a", "alive"), ("b", "alive"), ("c", "alive")],
        )
    });
}

#[test]
fn dual_stack_socket_reaches_ipv4_and_ipv6_peers() {
    let both = start("both", "[::]:0", &["--advertise", "[::1]"]);
    let four = start("four", &loopback().to_string(), &[]);
    let six = start("six", "[::1]:0", &["--join", &addr(&both)]);
    // `four` does not join: it has IPv4 alone, and could not answer `both` at the IPv6 address that `both` advertises.
    poll_until(limits::timeout(TIMEOUT), || {
        all_list_members([&both, &six], &[("both", "alive"), ("six", "alive")])
    });
    drop((four, six));
    let four = start("four", &loopback().to_string(), &[]);
    let mapped = start(
        "mapped",
        "[::]:0",
        &["--advertise", "127.0.0.1", "--join", &addr(&four)],
    );
    poll_until(limits::timeout(TIMEOUT), || {
        all_list_members([&four, &mapped], &[("four", "alive"), ("mapped", "alive")])
    });
    assert!(addr(&mapped).starts_with("127.0.0.1:"), "{}", addr(&mapped));
}

#[test]
fn advertise_accepts_interface_name_or_network() {
    let a = start("a", "0.0.0.0:0", &["--advertise", "lo"]);
    assert!(addr(&a).starts_with("127.0.0.1:"), "{}", addr(&a));
    let b = start(
        "b",
        "0.0.0.0:0",
        &["--advertise", "127.0.0.0/8", "--join", &addr(&a)],
    );
    assert!(addr(&b).starts_with("127.0.0.1:"), "{}", addr(&b));
    let why = b.get("/v1/self").json()["addr_because"].clone();
    assert_eq!(
        why,
        "the address of lo in 127.0.0.0/8, selected by --advertise"
    );
    poll_until(limits::timeout(TIMEOUT), || {
        all_list_members([&a, &b], &BOTH_ALIVE)
    });
}

#[test]
fn own_address_in_seeds_does_not_count_as_join() {
    let own = loopback().to_string();
    let a = start(
        "a",
        "0.0.0.0:0",
        &["--advertise", "lo", "--log-level", "debug"],
    );
    let answer = a
        .post("/v1/join", &format!("{{\"addrs\":[\"{}\"]}}", addr(&a)))
        .json();
    assert_eq!(
        answer["results"][0]["error"], "this is the agent's own address",
        "{answer}"
    );
    // Try another address that the agent is bound to but does not advertise.
    let port = addr(&a).rsplit_once(':').unwrap().1.to_owned();
    let answer = a
        .post("/v1/join", &format!("{{\"addrs\":[\"{own}:{port}\"]}}"))
        .json();
    assert_eq!(
        answer["results"][0]["error"], "this is the agent's own address",
        "{answer}"
    );
    assert_eq!(a.get("/v1/self").json()["joined"], false);
}

#[test]
fn api_is_served_on_unix_socket_only() {
    let a = start(
        "a",
        &loopback().to_string(),
        &["--http", "unix:DIR/api.sock"],
    );
    let path = a.dir.0.join("api.sock").display().to_string();
    let members =
        request_over_unix(&path, "GET /v1/members HTTP/1.1\r\nHost: localhost\r\n").json();
    assert_eq!(members["members"][0]["name"], "a");
}

#[test]
fn clusters_with_shared_seeds_never_merge_and_log_why() {
    let (one, other) = (loopback().to_string(), loopback().to_string());
    let debug = ["--log-level", "debug"];
    let a = start(
        "a",
        &one,
        &[&debug[..], &["--cluster", "one", "--join", &other]].concat(),
    );
    let b = start(
        "b",
        &other,
        &[&debug[..], &["--cluster", "other", "--join", &one]].concat(),
    );
    let why = |theirs| {
        format!(
            "it belongs to cluster \"{theirs}\": give both agents the same --cluster, or remove the address"
        )
    };
    for (agent, theirs, there) in [(&a, "other", &other), (&b, "one", &one)] {
        poll_until(limits::timeout(TIMEOUT), || {
            agent
                .log()
                .contains(&why(theirs))
                .then_some(())
                .ok_or_else(|| agent.log())
        });
        let answer = agent
            .post("/v1/join", &format!("{{\"addrs\":[\"{there}\"]}}"))
            .json();
        assert_eq!(
            (&answer["joined"], &answer["results"][0]["error"]),
            (&0.into(), &why(theirs).into())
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
