//! Servers, people and monitors that poll the API before a server starts.

use std::fs;

use serde_json::{Value, json};

use crate::{
    api::bootstrap::{
        PEEK_DECISION_PATH, agent_slots, bootstrap_without_polling, establish_cluster, start_alone,
        wait_until,
    },
    support::{
        etcd_stub::EtcdStub,
        process::{AgentProcess, CliOutput, run},
    },
};

const EXIT_USAGE: i32 = 64;

/// Values of `has_state` in a heartbeat.
const HAS_DATA: bool = true;
const NO_DATA: bool = false;

/// A read of `/v1/bootstrap` without a server id may come from a monitor, so it is not recorded as a server's start.
/// An empty server that appears afterwards has not lost any data, and still gets `bootstrap`.
#[test]
fn anonymous_read_does_not_block_founder() {
    const WITH_HEARTBEATS: usize = 0;
    const WITH_EXEC: usize = 1;

    let (agents, _) = bootstrap_without_polling(&agent_slots(3));
    for agent in &agents {
        read_anonymously_until(agent, "bootstrap");
    }

    // An empty server may start, whether it sends heartbeats itself or runs through `exec`.
    assert_eq!(
        send_heartbeat(&agents[WITH_HEARTBEATS], "server-a", NO_DATA),
        "bootstrap"
    );
    assert_eq!(
        exec_with_data_dir(&agents[WITH_EXEC], "data", "echo {{ decision }}").stdout,
        "bootstrap\n"
    );
}

/// A restarted agent has no report of its server. A read without a server id at that time is not recorded as a start,
/// so an empty server still gets `bootstrap` instead of waiting for lost data.
#[test]
fn anonymous_read_after_agent_restart_does_not_block_founder() {
    let (mut agents, _) = bootstrap_without_polling(&agent_slots(3));
    for agent in &agents {
        read_anonymously_until(agent, "bootstrap");
    }

    // This founder's server had reported before the restart, and returns under the same id.
    let founder = &mut agents[0];
    assert_eq!(send_heartbeat(founder, "server-a", NO_DATA), "bootstrap");
    founder.kill();
    founder.restart();

    read_anonymously_until(founder, "bootstrap");
    send_heartbeat(founder, "server-a", NO_DATA);

    wait_until(founder, "/v1/bootstrap", |answer| {
        answer["decision"] == "bootstrap"
    });

    // This founder's server has never reported, and the reader is the `wait` command.
    let founder = &mut agents[2];
    founder.kill();
    founder.restart();

    let anonymous_read = run(["wait", &founder.http_flag(), "--for", "bootstrap"]);
    assert_eq!(anonymous_read.code, 0, "{anonymous_read:?}");
    let empty_server = exec_with_data_dir(founder, "data", "echo {{ decision }}");

    assert_eq!(empty_server.stdout, "bootstrap\n", "{empty_server:?}");
}

/// The cluster is established, but this founder's server has never run. A reader without a server id sees `resume`,
/// which is not a start. The first empty server must still initialise as a founder, so it gets `bootstrap`.
#[test]
fn late_founder_lets_only_its_first_empty_server_start() {
    let (agents, _) = establish_cluster(&agent_slots(3));
    let late_founder = &agents[1];
    read_anonymously_until(late_founder, "resume");

    let first_answer = send_heartbeat(late_founder, "first-server", NO_DATA);
    let second_answer = send_heartbeat(late_founder, "second-server", NO_DATA);

    assert_eq!(first_answer, "bootstrap");
    assert_eq!(
        second_answer, "server_state_lost",
        "the first server may have written data, which the second lacks"
    );
}

/// A founder's server first runs after the cluster is established. Its agent remembers that start across a restart,
/// and so recognises a later empty server as a loss of data.
#[test]
fn late_founder_detects_data_loss_after_agent_restart() {
    let (mut agents, _) = establish_cluster(&agent_slots(3));
    let late_founder = &mut agents[2];
    read_anonymously_until(late_founder, "resume");
    let data = late_founder.dir.0.join("data");
    let write_data = format!("touch {}/log", data.display());
    let first_start = exec_with_data_dir(late_founder, "data", &write_data);
    assert_eq!(first_start.code, 0, "{first_start:?}");

    fs::remove_dir_all(data).unwrap();
    late_founder.kill();
    late_founder.restart();

    // The agent answers `resume` until the report of an empty server reveals the loss.
    read_anonymously_until(late_founder, "resume");
    send_heartbeat(late_founder, "wiped-server", NO_DATA);
    wait_until(late_founder, "/v1/bootstrap", |answer| {
        decision_or_reason(answer) == "server_state_lost"
    });
}

/// A read without a server id is not recorded as a start. The agent learns that the server has run only from its
/// report of data, after which an empty server must wait.
#[test]
fn data_loss_is_detected_for_server_started_on_anonymous_read() {
    let (agents, _) = bootstrap_without_polling(&agent_slots(3));
    let agent = &agents[0];
    read_anonymously_until(agent, "bootstrap");

    send_heartbeat(agent, "server-a", HAS_DATA);

    assert_eq!(
        send_heartbeat(agent, "server-a", NO_DATA),
        "server_state_lost"
    );
}

/// If the read counted as the start of a server in `first-dir`, the empty `second-dir` would look like lost data.
#[test]
fn read_is_not_attributed_to_exec_that_started_nothing() {
    let (agents, _) = bootstrap_without_polling(&agent_slots(3));
    let founder = &agents[0];
    let invalid_template = exec_with_data_dir(founder, "first-dir", "echo {{ undefined_name }}");
    assert_eq!(invalid_template.code, 1, "{invalid_template:?}");

    read_anonymously_until(founder, "bootstrap");
    let retried = exec_with_data_dir(founder, "second-dir", "echo {{ decision }}");

    assert_eq!(retried.stdout, "bootstrap\n", "{retried:?}");
}

/// The first release's `exec` sends one report with `once`, reads the decision without a server id, and starts the
/// server. That read must count as a start, so that a later empty server is known to have lost data.
#[test]
fn anonymous_read_after_one_off_report_counts_as_a_start() {
    let (agents, _) = bootstrap_without_polling(&agent_slots(3));
    let founder = &agents[1];
    let report_empty_server = |server_id: &str| {
        let report = json!({"server_id": server_id, "has_state": false, "once": true});
        decision_or_reason(&founder.put("/v1/server", &report.to_string()).json())
    };
    assert_eq!(report_empty_server("first"), "bootstrap");

    read_anonymously_until(founder, "bootstrap");

    assert_eq!(report_empty_server("second"), "server_state_lost");
}

#[test]
fn first_heartbeat_marks_server_up() {
    let agent = start_alone(&[]);
    let up_in_api = || agent.get("/v1/self").json()["server"]["up"].clone();
    let up_in_metrics = || {
        let metrics = agent.get("/metrics").body;
        metrics
            .lines()
            .find_map(|line| line.strip_prefix("chronik_agent_server_up "))
            .map(str::to_owned)
    };

    // A report with `once` is not a heartbeat, so it does not say whether the server is up.
    agent.put(
        "/v1/server",
        r#"{"server_id":"server-a","has_state":false,"once":true}"#,
    );

    assert_eq!(up_in_api(), Value::Null);
    assert_eq!(up_in_metrics(), None);

    send_heartbeat(&agent, "server-a", NO_DATA);

    assert_eq!(up_in_api(), json!(true));
    assert_eq!(up_in_metrics(), Some("1".to_owned()));
}

/// A server owns its agent only from its second heartbeat on. Only then must others wait with `another_server`.
#[test]
fn single_heartbeat_does_not_exclude_another_server() {
    let agent = start_alone(&[]);
    let one_off_report = json!({"server_id": "server-a", "has_state": false, "once": true});
    agent.put("/v1/server", &one_off_report.to_string());
    // The one-off report does not count, so this is the first heartbeat.
    send_heartbeat(&agent, "server-a", NO_DATA);

    let decision_or_reason_for_b = send_heartbeat(&agent, "server-b", NO_DATA);

    assert_ne!(decision_or_reason_for_b, "another_server");
}

#[test]
fn reset_reports_what_was_discarded() {
    let agent = start_alone(&[]);
    let own_cluster = wait_until(&agent, PEEK_DECISION_PATH, |answer| {
        answer["decision"] == "bootstrap"
    })["cluster_id"]
        .clone();

    // A reset that names a cluster forgets only that cluster, and keeps the node id.
    let partial_reset = agent
        .post(
            "/v1/bootstrap/reset",
            &json!({"cluster_id": own_cluster}).to_string(),
        )
        .json();

    // The API has one value for any single forgotten cluster, even the agent's own.
    let one_cluster = "rival";
    assert_eq!(
        partial_reset,
        json!({"forgotten": one_cluster, "new_id": null})
    );

    // A reset that names none forgets everything.
    let old_id = agent.get("/v1/self").json()["id"].clone();
    let full_reset = agent.post("/v1/bootstrap/reset", "{}").json();

    assert_eq!(full_reset["forgotten"], "everything", "{full_reset}");
    assert!(full_reset["new_id"].is_string(), "{full_reset}");
    assert_ne!(full_reset["new_id"], old_id);
}

/// Without `--attest DIR`, `exec` cannot see whether the server has data. It warns, but starts the server, here an
/// `echo` of the decision. The agent records that start, so a later report without data counts as a loss.
#[test]
fn exec_without_data_directory_passes_no_decision_to_bootstrap() {
    let agent = start_alone(&[]);
    let exec_waiting_for = |condition: &str, argument: &str| {
        run([
            "exec",
            &agent.http_flag(),
            "--timeout=30s",
            "--for",
            condition,
            "--",
            "echo",
            argument,
        ])
    };

    let refused = exec_waiting_for("bootstrap", "{{ decision }}");
    assert_eq!(refused.code, EXIT_USAGE, "{refused:?}");
    assert!(refused.stderr.contains("`decision` needs"), "{refused:?}");

    let first = exec_waiting_for("bootstrap", "{{ me.ordinal }}");

    assert_eq!(first.stdout, "1\n", "{first:?}");
    assert!(
        first.stderr.contains("may be initialised again"),
        "{first:?}"
    );

    let established = run(["bootstrap", "complete", &agent.http_flag()]);
    assert_eq!(established.code, 0, "{established:?}");
    let second = exec_waiting_for("established", "{{ decision }}");

    assert_eq!(second.stdout, "resume\n", "{second:?}");

    let reason_to_wait = send_heartbeat(&agent, "server-a", NO_DATA);

    assert_eq!(reason_to_wait, "server_state_lost");
}

#[test]
fn exec_without_data_directory_is_refused_if_the_agent_manages_a_server() {
    let etcd = EtcdStub::start();
    let agent = start_alone(&["--server", &etcd.flag()]);

    let refused = run([
        "exec",
        &agent.http_flag(),
        "--timeout=30s",
        "--for",
        "bootstrap",
        "--",
        "echo",
        "{{ me.ordinal }}",
    ]);

    assert_eq!(refused.code, EXIT_USAGE, "{refused:?}");
    assert!(
        refused.stderr.contains("name it with --attest DIR"),
        "{refused:?}"
    );
}

/// Reads the decision without a server id, until it is `decision`.
#[track_caller]
fn read_anonymously_until(agent: &AgentProcess, decision: &str) {
    wait_until(agent, "/v1/bootstrap", |answer| {
        answer["decision"] == decision
    });
}

/// Sends a heartbeat, and returns the decision or the reason to wait.
fn send_heartbeat(agent: &AgentProcess, id: &str, has_state: bool) -> String {
    decision_or_reason(
        &agent
            .put(
                "/v1/server",
                &json!({"server_id": id, "has_state": has_state}).to_string(),
            )
            .json(),
    )
}

/// The decision, or the code of the first reason to wait.
fn decision_or_reason(answer: &Value) -> String {
    let outcome = if answer["decision"] == "wait" {
        &answer["reasons"][0]["code"]
    } else {
        &answer["decision"]
    };
    outcome.as_str().unwrap().to_owned()
}

fn exec_with_data_dir(agent: &AgentProcess, dir: &str, script: &str) -> CliOutput {
    let dir = agent.dir.0.join(dir).display().to_string();
    run([
        "exec",
        &agent.http_flag(),
        "--attest",
        &dir,
        "--timeout",
        "30s",
        "--",
        "sh",
        "-c",
        script,
    ])
}
