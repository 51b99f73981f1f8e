//! Tests the problems reported against other agents that need a private network namespace.
//! `tests/faults/known_issues.rs` covers the rest.

use std::{process::Command, time::Duration};

use crate::{
    external::{require_commands, require_root},
    support::{
        process::{AgentProcess, TestDir, request_over_unix, run, wrapped_agent_command},
        wait::poll_until,
    },
};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Returns a command wrapper that runs a program in a new network namespace, which this script sets up.
fn network_namespace_wrapper(script: &str) -> Vec<String> {
    require_root();
    require_commands(&[
        ("unshare", "util-linux"),
        ("nsenter", "util-linux"),
        ("ip", "iproute2"),
        ("nft", "nftables"),
    ]);
    let script = format!("set -e; ip link set lo up; {script}; exec \"$0\" \"$@\"");
    ["unshare", "--net", "sh", "-c", &script]
        .map(str::to_owned)
        .to_vec()
}

fn wait_until_logged(agent: &AgentProcess, line: &str) {
    poll_until(TIMEOUT, || {
        let log = agent.log();
        log.contains(line).then_some(()).ok_or(log)
    });
}

/// Reported in <https://github.com/projectcalico/calico/issues/6910>: a local name server's address, which is the same
/// on every host, is chosen as the host's own.
#[test]
#[ignore = "needs root and other programs: tests/run --all"]
fn address_shared_by_all_hosts_is_not_advertised() {
    // The host has its own address on eth0, and the name server's on a bridge.
    let script = "ip link add eth0 type veth peer name far; ip link set far up; ip link set eth0 up; \
                  ip addr add 203.0.113.9/24 dev eth0; ip link add nodelocaldns type bridge; \
                  ip addr add 10.96.0.10/32 dev nodelocaldns";

    let ended = wrapped_agent_command(&network_namespace_wrapper(script))
        .arg("--check")
        .output()
        .unwrap();

    let plan = String::from_utf8(ended.stdout).unwrap();
    assert!(
        plan.contains("203.0.113.9:7946 ("),
        "{plan}{}",
        String::from_utf8_lossy(&ended.stderr)
    );
}

/// Reported in <https://github.com/hashicorp/consul/issues/1580>: after a host's address changes, its agent advertises
/// the old one until restarted.
#[test]
#[ignore = "needs root and other programs: tests/run --all"]
fn late_address_is_picked_up() {
    // The agent starts in a network that has only the loopback interface.
    let network = network_namespace_wrapper("true");
    let network: Vec<&str> = network.iter().map(String::as_str).collect();
    let agent = AgentProcess::launch_wrapped(
        &network,
        TestDir::new(),
        &["--node-name", "late", "--http", "unix:DIR/api"],
    );
    wait_until_logged(
        &agent,
        "this host has no address that others could reach: assign one",
    );

    // The host gets an address while the agent runs.
    let script = "ip link add eth0 type veth peer name far; ip link set far up; ip link set eth0 up; \
                  ip addr add 203.0.113.9/24 dev eth0";
    let nsenter = [
        "--net",
        "--target",
        &agent.pid().to_string(),
        "sh",
        "-ec",
        script,
    ]
    .map(str::to_owned);
    let configured = Command::new("nsenter").args(nsenter).status().unwrap();
    assert!(configured.success());

    // The agent logs this once it has reopened its sockets with the new address.
    wait_until_logged(&agent, "advertised=203.0.113.9:7946");
    let api = agent.dir.0.join("api").display().to_string();
    let myself = request_over_unix(&api, "GET /v1/self HTTP/1.1\r\nHost: x\r\n").body;
    assert!(myself.contains("\"203.0.113.9:7946\""), "{myself}");
}

/// Reported in <https://github.com/hashicorp/docker-consul/issues/60>: sends fail with `sendto: operation not
/// permitted`, and members fail one by one.
#[test]
#[ignore = "needs root and other programs: tests/run --all"]
fn blocked_egress_is_diagnosed() {
    let flags = |name: &'static str, addr: &'static str| {
        [
            "--node-name",
            name,
            "--bind",
            addr,
            "--join",
            "127.0.0.1,127.0.0.2",
            "--http",
            "unix:DIR/api",
        ]
    };

    // Two agents meet in a private network.
    // Its set-up script, `true`, adds nothing to the loopback interface.
    let network = network_namespace_wrapper("true");
    let network: Vec<&str> = network.iter().map(String::as_str).collect();
    let first =
        AgentProcess::launch_wrapped(&network, TestDir::new(), &flags("first", "127.0.0.1"));
    let pid = first.pid().to_string();
    let nsenter = ["nsenter", "--net", "--target", &pid];
    let _second =
        AgentProcess::launch_wrapped(&nsenter, TestDir::new(), &flags("second", "127.0.0.2"));
    let api = first.dir.0.join("api").display().to_string();
    poll_until(TIMEOUT, || {
        let members = request_over_unix(&api, "GET /v1/members HTTP/1.1\r\nHost: x\r\n").body;
        members.contains("\"second\"").then_some(()).ok_or(members)
    });

    let nft = |rule| {
        let status = Command::new(nsenter[0])
            .args(&nsenter[1..])
            .args(["nft", rule])
            .status()
            .unwrap();
        assert!(status.success(), "{rule}");
    };
    // The firewall drops outgoing gossip over UDP.
    nft(
        "add table t; add chain t out { type filter hook output priority 0; }; add rule t out udp dport 7946 drop",
    );
    wait_until_logged(&first, "a rule of this host's firewall forbids it");

    let await_reachability = |exit_code: i32, wanted: &str| {
        poll_until(TIMEOUT, || {
            let ended = run(["reachability", &format!("--http=unix:{api}")]);
            if ended.code == exit_code && ended.stdout.contains(wanted) {
                Ok(())
            } else {
                Err(ended.stdout)
            }
        });
    };
    let exit_failure = 1;
    await_reachability(
        exit_failure,
        "first reaches second only over TCP: open the port for UDP in both directions.",
    );

    nft("delete table t");
    let exit_success = 0;
    await_reachability(
        exit_success,
        "All 2 agents can reach each other over UDP and TCP.",
    );
}

/// Reported in <https://github.com/envoyproxy/envoy/issues/44747>: the host runs out of ports for connections from its
/// own address.
#[test]
#[ignore = "needs root and other programs: tests/run --all"]
fn ephemeral_port_exhaustion_is_diagnosed() {
    // The host has only two ephemeral ports, and both are reserved.
    let script = "echo 40000 40001 >/proc/sys/net/ipv4/ip_local_port_range; \
                  echo 40000-40001 >/proc/sys/net/ipv4/ip_local_reserved_ports";
    let network = network_namespace_wrapper(script);
    let network: Vec<&str> = network.iter().map(String::as_str).collect();
    let flags = [
        "--bind",
        "127.0.0.1",
        "--http",
        "127.0.0.1:7947",
        "--join",
        "127.0.0.2",
    ];
    let agent = AgentProcess::launch_wrapped(&network, TestDir::new(), &flags);

    wait_until_logged(&agent, "this host has no free port");
}
