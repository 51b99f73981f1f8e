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
    const WITH_WAIT: usize = 2;

    let (mut agents, _) = bootstrap_without_polling(&agent_slots(3));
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

    // A restarted agent has no server's report. A read at that time must not block the returning server either.
    agents[WITH_HEARTBEATS].kill();
    agents[WITH_HEARTBEATS].restart();
    read_anonymously_until(&agents[WITH_HEARTBEATS], "bootstrap");
    send_heartbeat(&agents[WITH_HEARTBEATS], "server-a", NO_DATA);
    read_anonymously_until(&agents[WITH_HEARTBEATS], "bootstrap");

    // The same holds on a restarted agent whose anonymous reader is the `wait` command.
    agents[WITH_WAIT].kill();
    agents[WITH_WAIT].restart();
    assert_eq!(
        run(["wait", &agents[WITH_WAIT].http_flag(), "--for", "bootstrap"]).code,
        0
    );
    assert_eq!(
        exec_with_data_dir(&agents[WITH_WAIT], "data", "echo {{ decision }}").stdout,
        "bootstrap\n"
    );
}

/// A cluster of three is established, but two founders' servers have never run. Reading their decisions without a
/// server id is not a start, so each may start empty once. An empty server after that has lost its data.
#[test]
fn late_founder_starts_after_read_but_never_after_data_loss() {
    const WITH_HEARTBEATS: usize = 1;
    const WITH_EXEC: usize = 2;

    let (mut agents, _) = establish_cluster(&agent_slots(3));

    for founder in [WITH_HEARTBEATS, WITH_EXEC] {
        read_anonymously_until(&agents[founder], "resume");
    }

    // One late founder's server starts, and then returns empty under a new id.
    assert_eq!(
        send_heartbeat(&agents[WITH_HEARTBEATS], "first-server", NO_DATA),
        "bootstrap"
    );
    assert_eq!(
        send_heartbeat(&agents[WITH_HEARTBEATS], "second-server", NO_DATA),
        "server_state_lost",
        "the first server may have written data, which the second lacks"
    );

    // The other late founder starts through `exec`, and writes data.
    let data = agents[WITH_EXEC].dir.0.join("data");
    let write_data = format!("touch {}/log", data.display());
    let started = exec_with_data_dir(&agents[WITH_EXEC], "data", &write_data);
    assert_eq!(started.code, 0, "{started:?}");

    // The server's data is lost, and its agent restarts.
    fs::remove_dir_all(data).unwrap();
    agents[WITH_EXEC].kill();
    agents[WITH_EXEC].restart();

    // The agent answers `resume` until the report of an empty server reveals the loss.
    read_anonymously_until(&agents[WITH_EXEC], "resume");
    send_heartbeat(&agents[WITH_EXEC], "wiped-server", NO_DATA);
    wait_until(&agents[WITH_EXEC], "/v1/bootstrap", |answer| {
        decision_or_reason(answer) == "server_state_lost"
    });
}

/// A server starts on a decision that it read without its id. Once it has reported data, a report without data is
/// a loss.
#[test]
fn first_report_protects_server_started_on_anonymous_read() {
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

    let answer_to_b = send_heartbeat(&agent, "server-b", NO_DATA);

    assert_ne!(answer_to_b, "another_server");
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

    // The API reports any single forgotten cluster as `rival`, even the agent's own.
    assert_eq!(partial_reset, json!({"forgotten": "rival", "new_id": null}));

    // A reset that names none forgets everything.
    let old_id = agent.get("/v1/self").json()["id"].clone();
    let full_reset = agent.post("/v1/bootstrap/reset", "{}").json();

    assert_eq!(full_reset["forgotten"], "everything", "{full_reset}");
    assert!(full_reset["new_id"].is_string(), "{full_reset}");
    assert_ne!(full_reset["new_id"], old_id);
}

/// Without `--attest DIR`, `exec` cannot see whether the server has data.
#[test]
fn exec_without_data_directory_warns_and_records_the_start() {
    let agent = start_alone(&[]);
    let exec_waiting_for = |condition: &str| {
        run([
            "exec",
            &agent.http_flag(),
            "--timeout=30s",
            "--for",
            condition,
            "--",
            "echo",
            "{{ decision }}",
        ])
    };

    let first = exec_waiting_for("bootstrap");

    assert_eq!(first.stdout, "bootstrap\n", "{first:?}");
    assert!(
        first.stderr.contains("may be initialised again"),
        "{first:?}"
    );

    // `exec` also works once the cluster is established. It records its starts even without `--attest`, so an empty
    // server now counts as having lost data.
    assert_eq!(run(["bootstrap", "complete", &agent.http_flag()]).code, 0);

    assert_eq!(exec_waiting_for("established").stdout, "resume\n");
    assert_eq!(
        send_heartbeat(&agent, "server-a", NO_DATA),
        "server_state_lost",
        "the start was recorded"
    );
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
        "{{ decision }}",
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
