//! Tests the server driver against a misbehaving server: it must change nothing, and report how to fix the problem.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path, thread, time::Duration};

use chronik_core::bootstrap::ClusterId;
use serde_json::{Value, json};

use crate::{
    api::bootstrap::{AgentSlot, PEEK_DECISION_PATH, agent_slots, seeds, wait_until},
    support::{
        etcd_stub::{ETCD_CLUSTER_ID, EtcdStub, ok},
        process::{AgentProcess, run},
        wait::poll_until,
    },
};

/// Returns the cluster id under which agents adopt the stub's cluster.
pub(crate) fn adopted_cluster_id() -> String {
    ClusterId::adopted_group(&"chronik".parse().unwrap(), "etcd", ETCD_CLUSTER_ID).to_string()
}

/// Returns the peer address of the local server at `place`.
pub(crate) fn peer(place: &AgentSlot) -> String {
    place.gossip.replace("7946", "2380")
}

#[track_caller]
pub(crate) fn adopt(agent: &AgentProcess, index: u32, members: &[String]) {
    let voters: Vec<Value> = members
        .iter()
        .map(|member| json!({"endpoint": {"peer": member}}))
        .collect();
    let report = json!({"cluster_id": adopted_cluster_id(), "config_index": index, "voters": voters, "adopt": true});
    assert_eq!(
        agent
            .put("/v1/bootstrap/established", &report.to_string())
            .status(),
        200
    );
}

/// An agent follows a stub of etcd, which then sends invalid responses, hangs and recovers.
#[test]
fn invalid_server_responses_change_nothing_and_suggest_fix() {
    const ADOPTED_CONFIG_INDEX: u32 = 1;
    const SERVER_CONFIG_INDEX: u32 = 7;
    const RECOVERED_CONFIG_INDEX: u32 = 9;

    let place = &agent_slots(1)[0];
    let stub = EtcdStub::start();
    let peer_addr = peer(place);
    stub.set_members(SERVER_CONFIG_INDEX, &[&peer_addr]);
    let agent = place.start(&["--server", &stub.flag()]);
    let wait_for_driver_error = |expected_error: &str| {
        wait_until(&agent, "/v1/self", |answer| {
            answer["driver"]["troubles"]
                .to_string()
                .contains(expected_error)
        })
    };

    // The cluster has not been adopted yet.
    wait_until(&agent, "/v1/self", |answer| {
        answer["driver"]["answers"] == true
    });
    assert_eq!(
        agent.get(PEEK_DECISION_PATH).json()["cluster_id"],
        Value::Null,
        "a cluster must not be adopted automatically"
    );

    // Once it is adopted, the agent follows the server's member list.
    adopt(
        &agent,
        ADOPTED_CONFIG_INDEX,
        std::slice::from_ref(&peer_addr),
    );
    let before = wait_until(&agent, PEEK_DECISION_PATH, |answer| {
        answer["config_index"] == SERVER_CONFIG_INDEX
    });
    assert_eq!(before["decision"], "resume");
    assert_eq!(before["established"], true);
    let up = wait_until(&agent, "/v1/members", |answer| {
        answer["members"][0]["server"] == "up"
    });
    // Without `--endpoint`, the agent advertises etcd's default ports.
    let client_addr = peer_addr.replace("2380", "2379");
    assert_eq!(
        up["members"][0]["endpoints"],
        json!({"client": client_addr, "peer": peer_addr})
    );

    // Each invalid response is reported with its cause.
    // The agent reads at most 256 KiB, or 262144 bytes.
    let oversized_body = "x".repeat(300_000);
    for (response, expected_error) in [
        (
            "HTTP/1.1 500 Internal Server Error\r\nContent-Length: 0\r\n\r\n",
            "answered with status 500: look at",
        ),
        (
            "HTTP/1.1 307 Temporary Redirect\r\nLocation: http://127.0.0.1:1/\r\nContent-Length: 0\r\n\r\n",
            "redirects to \\\"http://127.0.0.1:1/\\\": set --server",
        ),
        (&ok("nonsense"), "gave no usable reply"),
        (&ok(&oversized_body), "answered with more than 262144 bytes"),
        ("what", "invalid HTTP version"),
        ("", "connection closed before message completed"),
        // The stub's member list is that of cluster 42 (hex 2a), but this status is from cluster 43 (hex 2b).
        (
            &ok(
                r#"{"header":{"cluster_id":"43","member_id":"1"},"version":"3.4.99","leader":"1"}"#,
            ),
            "answered for two servers, 1 of cluster 2b and 1 of cluster 2a: set --server",
        ),
    ] {
        stub.set_status_response(response);
        let report = wait_for_driver_error(expected_error);
        assert!(
            report["driver"]["troubles"][0]
                .as_str()
                .unwrap()
                .starts_with(&format!("etcd at {}", stub.url)),
            "{expected_error}: {report}"
        );
        assert_eq!(report["driver"]["answers"], false, "{expected_error}");
    }

    // A timeout that follows errors leaves the server's state at `down`. The member list shows it as `silent`.
    stub.stop_responding();
    wait_for_driver_error("gave no answer within");
    assert_eq!(
        agent.get("/v1/voters").json()["state"],
        "down",
        "a timeout does not excuse earlier errors"
    );
    wait_until(&agent, "/v1/members", |answer| {
        answer["members"][0]["server"] == "silent"
    });

    // None of this has changed the decision or flooded the log.
    let after = agent.get(PEEK_DECISION_PATH).json();
    for field in [
        "decision",
        "cluster_id",
        "established",
        "config_index",
        "voters",
    ] {
        assert_eq!(before[field], after[field], "{field}");
    }
    let warnings = agent
        .log()
        .lines()
        .filter(|line| line.contains("WARN") && line.contains("etcd at"))
        .count();
    assert_eq!(
        warnings,
        1,
        "expected one warning per minute:\n{}",
        agent.log()
    );

    // The server recovers.
    stub.set_members(RECOVERED_CONFIG_INDEX, &[&peer_addr]);
    wait_until(&agent, "/v1/self", |answer| {
        answer["driver"]["troubles"] == json!([])
    });
    wait_until(&agent, "/v1/members", |answer| {
        answer["members"][0]["server"] == "up"
    });

    // A timeout with no error before it does not show that the server is down.
    stub.stop_responding();
    wait_for_driver_error("gave no answer within");
    assert_eq!(agent.get("/v1/voters").json()["state"], "unknown");
}

#[test]
fn server_at_unadvertised_address_is_not_treated_as_local() {
    let place = &agent_slots(1)[0];
    let stub = EtcdStub::start();
    let config_index = 7;
    stub.set_members(config_index, &["10.9.9.9:2380"]);

    let agent = place.start(&["--server", &stub.flag()]);

    let report = wait_until(&agent, "/v1/self", |answer| {
        answer["driver"]["troubles"]
            .as_array()
            .is_some_and(|all| !all.is_empty())
    });
    let expected = format!(
        "etcd at {} has the peer address 10.9.9.9:2380, which this agent does not announce: announce it with \
         --endpoint, or point --server at this agent's local server",
        stub.url
    );
    assert_eq!(report["driver"]["troubles"], json!([expected]));
    assert_eq!(
        report["server"],
        Value::Null,
        "the agent must not report this server as its own"
    );
}

/// A two-member etcd cluster predates its agents. Only the first agent can reach its server, so the second learns of
/// the adoption by gossip.
#[test]
fn existing_cluster_is_adopted_under_servers_cluster_id() {
    let places = agent_slots(2);
    let seed_list = seeds(&places);
    let stub = EtcdStub::start();
    let peers = [peer(&places[0]), peer(&places[1])];
    let config_index = 7;
    stub.set_members(config_index, &[&peers[0], &peers[1]]);
    let start = |place: &AgentSlot, server: &str| {
        place.start(&[
            "--join",
            &seed_list,
            "--bootstrap-expect",
            "2",
            "--server",
            server,
        ])
    };
    let connected = start(&places[0], &stub.flag());
    let disconnected = start(&places[1], "etcd=http://127.0.0.1:1");

    // The server's data blocks a new bootstrap.
    let is_blocked_by_data =
        |answer: &Value| answer["reasons"].to_string().contains("server_holds_data");
    wait_until(&connected, PEEK_DECISION_PATH, is_blocked_by_data);
    wait_until(&connected, "/v1/members", |answer| {
        answer["members"]
            .as_array()
            .is_some_and(|members| members.len() == 2)
    });

    assert_eq!(
        run(["bootstrap", "adopt", &connected.http_flag(), "--yes"]).code,
        0
    );

    // The other agent receives etcd's member list, with etcd's index.
    let answer = wait_until(&disconnected, PEEK_DECISION_PATH, |answer| {
        answer["config_index"] == config_index
    });
    let cluster_name = "chronik".parse().unwrap();
    let derived_from_etcd = ClusterId::adopted_group(&cluster_name, "etcd", ETCD_CLUSTER_ID);
    assert_eq!(answer["cluster_id"], derived_from_etcd.to_string());
    assert_eq!(answer["voters"].as_array().map(Vec::len), Some(2));
}

/// Starts an agent whose `members` hook runs `script`. Also returns the server's peer address.
fn start_alone_with_members_hook(script: &str) -> (AgentProcess, String) {
    let place = &agent_slots(1)[0];
    let own = peer(place);
    let hooks = place.dir.0.join("hooks");
    fs::create_dir(&hooks).unwrap();
    write_hook(&hooks, "members", script);
    let flag = format!("hooks={}", hooks.display());
    let agent = place.start(&[
        "--bootstrap-expect=1",
        "--endpoint=raft=:2380",
        "--server-timeout=3s",
        "--server",
        &flag,
    ]);
    (agent, own)
}

fn write_hook(hooks: &Path, name: &str, script: &str) {
    let new = hooks.join("new");
    let program = hooks.join(name);
    fs::write(&new, format!("#!/bin/sh\n{script}\n")).unwrap();
    fs::set_permissions(&new, fs::Permissions::from_mode(0o755)).unwrap();
    fs::rename(new, program).unwrap();
}

/// A shell script stands in for a server that has no built-in driver. This `members` hook fails at first, like a server
/// that has not started. Once it lists the server as the only member and the leader, its agent (node-1) shows the same.
#[test]
fn hooks_can_report_any_server() {
    let (agent, peer_addr) = start_alone_with_members_hook("exit 1");
    wait_until(&agent, PEEK_DECISION_PATH, |answer| {
        answer["decision"] == "bootstrap"
    });

    let members = json!([{"member": "m1", "address": peer_addr}]);
    let list = json!({"member": "m1", "leader": "m1", "index": 9, "members": members});
    // The hook answers only if its input contains the agent's advertised endpoint.
    let script = format!(r#"grep -q '"raft":"{peer_addr}"' && echo '{list}'"#);
    write_hook(&agent.dir.0.join("hooks"), "members", &script);

    let answer = wait_until(&agent, PEEK_DECISION_PATH, |answer| {
        answer["established"] == true
    });
    assert_eq!(answer["decision"], "resume");
    assert_eq!(answer["config_index"], list["index"]);
    assert_eq!(answer["voters"][0]["endpoints"], json!({"raft": peer_addr}));

    // The driver's status is published after its report.
    wait_until(&agent, "/v1/self", |answer| {
        let driver = &answer["driver"];
        driver["leader"]["name"] == "node-1" && driver["troubles"] == json!([])
    });
}

/// The `members` hook fails at first. Its first member list then makes the agent write `membership.json`.
#[test]
fn history_that_cannot_be_saved_is_reported() {
    let (agent, peer_addr) = start_alone_with_members_hook("exit 1");
    wait_until(&agent, PEEK_DECISION_PATH, |answer| {
        answer["decision"] == "bootstrap"
    });

    // A file cannot replace a directory, whichever user the test runs as.
    fs::create_dir(agent.dir.0.join("state/membership.json")).unwrap();
    let members = json!([{"member": "m1", "address": peer_addr}]);
    let list = json!({"member": "m1", "leader": "m1", "index": 9, "members": members});
    let script = format!("echo '{list}'");
    write_hook(&agent.dir.0.join("hooks"), "members", &script);

    poll_until(Duration::from_secs(30), || {
        let log = agent.log();
        let is_logged = log
            .lines()
            .any(|line| line.contains(" WARN ") && line.contains("cannot save the history"));
        if is_logged { Ok(()) } else { Err(log) }
    });
}

/// Each agent reads its server's member list from a `members` hook, a script that the test rewrites. The servers are
/// called `m1` to `m3`, and `m1` leads.
#[test]
fn follower_with_stale_member_list_is_reported() {
    const LEADER: usize = 0;
    const FOLLOWER: usize = 1;
    const NEWCOMER: usize = 2;
    let places = agent_slots(3);
    let seed_list = seeds(&places[LEADER..=FOLLOWER]);
    let set_member_list = |host: usize, members: &[&str]| {
        let member = |(number, address): (usize, &&str)| json!({"member": format!("m{number}"), "address": address});
        let members: Vec<Value> = (1..).zip(members).map(member).collect();
        // The list has no `index`, so the agents see that two lists differ, but not which is newer.
        let own_name = ["m1", "m2", "m3"][host];
        let list = json!({"member": own_name, "leader": "m1", "members": members});
        write_hook(&places[host].dir.0, "members", &format!("echo '{list}'"));
    };
    let [leader, follower, newcomer] = [LEADER, FOLLOWER, NEWCOMER].map(|host| peer(&places[host]));

    // Servers that do not run yet.
    for place in &places {
        write_hook(&place.dir.0, "members", "exit 1");
    }
    let agents = places[LEADER..=FOLLOWER].iter().map(|place| {
        let server = format!("hooks={}", place.dir.0.display());
        let flags = [
            "--bootstrap-expect",
            "2",
            "--endpoint",
            "raft=:2380",
            "--server",
            &server,
            "--join",
            &seed_list,
        ];
        place.start(&flags)
    });
    let agents: Vec<AgentProcess> = agents.collect();
    for agent in &agents {
        wait_until(agent, PEEK_DECISION_PATH, |answer| {
            answer["decision"] == "bootstrap"
        });
    }

    // Both servers start, and agree on the members.
    set_member_list(LEADER, &[&leader, &follower]);
    set_member_list(FOLLOWER, &[&leader, &follower]);
    let is_healthy =
        |answer: &Value| answer["established"] == true && answer["reasons"] == json!([]);
    for agent in &agents {
        wait_until(agent, PEEK_DECISION_PATH, is_healthy);
    }

    // A third server joins, but only the leader lists it.
    let _newcomer_agent = places[NEWCOMER].start(&[
        "--join-only",
        "--endpoint",
        "raft=:2380",
        "--join",
        &seed_list,
    ]);
    wait_until(&agents[LEADER], "/v1/members", |answer| {
        answer["members"].as_array().map(Vec::len) == Some(3)
    });
    set_member_list(LEADER, &[&leader, &follower, &newcomer]);

    let lags = wait_until(&agents[FOLLOWER], PEEK_DECISION_PATH, |answer| {
        answer["reasons"][0]["code"] == "members_differ"
    });
    assert!(
        lags["reasons"][0]["message"]
            .to_string()
            .contains("restart the server"),
        "{lags}"
    );
    poll_until(Duration::from_secs(20), || {
        let log = agents[FOLLOWER].log();
        let is_logged = log
            .lines()
            .any(|line| line.contains(" WARN ") && line.contains("members_differ"));
        if is_logged { Ok(()) } else { Err(log) }
    });

    // The follower catches up.
    set_member_list(FOLLOWER, &[&leader, &follower, &newcomer]);

    wait_until(&agents[FOLLOWER], PEEK_DECISION_PATH, is_healthy);
}

/// Three hooks that imitate a server with numbered members, whose member list is a file.
const ORDINAL_HOOKS: [(&str, &str); 3] = [
    (
        "members",
        r#"grep -q '"raft":"FOUNDER_ADDR"' && test -e $(dirname $0)/list || exit 1
echo "{\"member\": \"1\", \"leader\": \"1\", \"members\": [$(paste -sd, $(dirname $0)/list)]}""#,
    ),
    (
        "admit",
        r#"sed 's/.*"address":\("[^"]*"\).*"number":\([0-9]*\).*/{"member": "\2", "address": \1, "number": \2}/' >>$(dirname $0)/list"#,
    ),
    ("remove", "exit 1"),
];

/// The hooks imitate a server with numbered members: `members` prints the file `list`, and `admit` appends to it.
#[test]
fn joining_server_gets_ordinal_on_admission() {
    const EXIT_TIMED_OUT: i32 = 3;
    let places = agent_slots(2);
    let founder_slot = &places[0];
    let newcomer_slot = &places[1];
    let hooks = founder_slot.dir.0.join("hooks");
    fs::create_dir(&hooks).unwrap();
    let founder_addr = peer(founder_slot);
    let founder_entry =
        format!("{{\"member\": \"1\", \"address\": \"{founder_addr}\", \"number\": 1}}\n");
    for (name, script) in ORDINAL_HOOKS {
        write_hook(&hooks, name, &script.replace("FOUNDER_ADDR", &founder_addr));
    }

    // The founder bootstraps alone, as number 1.
    let server = format!("hooks={}", hooks.display());
    let flags = ["--endpoint", "raft=:2380", "--server", &server];
    let founder = founder_slot.start(&[&flags[..], &["--bootstrap-expect", "1"]].concat());
    wait_until(&founder, PEEK_DECISION_PATH, |answer| {
        answer["decision"] == "bootstrap"
    });
    fs::write(hooks.join("list"), founder_entry).unwrap();
    wait_until(&founder, PEEK_DECISION_PATH, |answer| {
        answer["established"] == true
    });

    // The newcomer's server waits for admission, and then prints its ordinal.
    let newcomer = newcomer_slot
        .start(&[&flags[..], &["--join-only", "--join", &founder_slot.gossip]].concat());
    let data = newcomer_slot.dir.0.join("data").display().to_string();
    let http_flag = newcomer.http_flag();
    let server = thread::spawn(move || {
        run([
            "exec",
            &http_flag,
            "--attest",
            &data,
            "--",
            "echo",
            "{{ me.ordinal }}",
        ])
    });

    // A cluster of one voter grows only on `voters add`, which fails until the newcomer's server is waiting. The
    // command then admits it, and times out because `echo` never runs as a voter.
    poll_until(Duration::from_secs(20), || {
        let ended = run([
            "voters",
            "add",
            "node-2",
            "--yes",
            "--timeout",
            "1s",
            &founder.http_flag(),
        ]);
        if ended.code == EXIT_TIMED_OUT {
            Ok(())
        } else {
            Err(format!("{ended:?}"))
        }
    });

    let started = server.join().unwrap();
    assert_eq!(started.code, 0, "{started:?}");
    assert_eq!(started.stdout, "2\n", "{started:?}");

    let member_list = fs::read_to_string(hooks.join("list")).unwrap();
    assert!(
        member_list.contains(&peer(newcomer_slot)),
        "the newcomer was not admitted: {member_list}"
    );
    let answer = wait_until(&founder, PEEK_DECISION_PATH, |answer| {
        answer["voters"].as_array().map(Vec::len) == Some(2)
    });
    assert_eq!(answer["voters"][0]["ordinal"], 1);
    assert_eq!(answer["voters"][1]["ordinal"], 2);
}

#[test]
fn hanging_flooding_or_failing_hook_is_harmless_and_killed() {
    // The agent runs this script as its `members` hook, with `--server-timeout=3s`.
    let (agent, _) = start_alone_with_members_hook("echo no such server >&2; exit 3");
    let wait_for_trouble = |wanted: &str| {
        wait_until(&agent, "/v1/self", |answer| {
            answer["driver"]["troubles"].to_string().contains(wanted)
        });
    };
    let hooks = agent.dir.0.join("hooks");
    wait_for_trouble("/members failed (exit status: 3: no such server): run it by hand");

    // The hook prints without end.
    write_hook(&hooks, "members", "yes");
    wait_for_trouble("answered with more than 262144 bytes");

    // Only the last line of a long error output is reported.
    write_hook(&hooks, "members", "seq 50000 >&2; exit 4");
    wait_for_trouble("/members failed (exit status: 4: 50000)");

    write_hook(&hooks, "members", "echo '{}'");
    wait_for_trouble("gave no usable reply (missing field `member`");

    // The hook hangs, as does its child, whose pid it writes to a file.
    write_hook(
        &hooks,
        "members",
        "sleep 1000 & echo $! >$(dirname $0)/child; wait",
    );
    wait_for_trouble("it ran longer than --server-timeout 3s");
    // The timeout must have killed the hook's child too.
    let child_pid = fs::read_to_string(hooks.join("child")).unwrap();
    let stat_path = format!("/proc/{}/stat", child_pid.trim());
    poll_until(Duration::from_secs(10), || {
        match fs::read_to_string(&stat_path) {
            // A zombie is dead, but not yet reaped by its new parent.
            Ok(stat) if !stat.contains(") Z ") => Err(stat),
            _ => Ok(()),
        }
    });
    // The agent still answers, and has taken none of that output for the member list of a running cluster.
    assert_eq!(agent.get(PEEK_DECISION_PATH).json()["established"], false);

    fs::remove_file(hooks.join("members")).unwrap();
    wait_for_trouble("/members gave no usable reply (No such file or directory");
}
