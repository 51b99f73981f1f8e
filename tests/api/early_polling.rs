//! Servers, people and monitors that poll the API before a server starts.

use std::fs;

use serde_json::{Value, json};

use crate::{
    api::bootstrap::{
        PEEK_DECISION_PATH, agent_slots, bootstrap_without_polling, establish_cluster, start_alone,
        wait_for_decision, wait_until,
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

/// A read of `/v1/bootstrap` without a server id, as by `wait_for_decision` or `wait`, may come from a monitor.
/// An empty server that appears afterwards has not lost any data, so it still gets `bootstrap`.
#[test]
fn anonymous_read_does_not_block_founder() {
    const WITH_HEARTBEATS: usize = 0;
    const WITH_EXEC: usize = 1;
    const WITH_WAIT: usize = 2;

    let (mut agents, _) = bootstrap_without_polling(&agent_slots(3));
    for agent in &agents {
        wait_for_decision(agent, "bootstrap");
    }

    assert_eq!(
        send_heartbeat(&agents[WITH_HEARTBEATS], "a", NO_DATA),
        "bootstrap"
    );
    assert_eq!(
        exec_with_data_dir(&agents[WITH_EXEC], "data", "echo {{ decision }}").stdout,
        "bootstrap\n"
    );

    // A restart drops the report of server `a`, so the next read is anonymous again. It must not block `a` either.
    agents[WITH_HEARTBEATS].kill();
    agents[WITH_HEARTBEATS].restart();
    wait_for_decision(&agents[WITH_HEARTBEATS], "bootstrap");
    send_heartbeat(&agents[WITH_HEARTBEATS], "a", NO_DATA);
    wait_for_decision(&agents[WITH_HEARTBEATS], "bootstrap");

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

/// The cluster is established, but two founders' servers have never run: their decisions were only read
/// anonymously. Each may start empty once. An empty server after that has lost its data.
#[test]
fn late_founder_starts_after_read_but_never_after_data_loss() {
    const WITH_HEARTBEATS: usize = 1;
    const WITH_EXEC: usize = 2;

    let (mut agents, _) = establish_cluster(&agent_slots(3));

    // A heartbeat returns the decision or the reason to wait. `first` and `second` are server ids.
    assert_eq!(
        send_heartbeat(&agents[WITH_HEARTBEATS], "first", NO_DATA),
        "bootstrap"
    );
    assert_eq!(
        send_heartbeat(&agents[WITH_HEARTBEATS], "second", NO_DATA),
        "server_state_lost",
        "`first` may have started and written data, which `second` lacks"
    );

    // The other late founder starts through `exec`, and writes data.
    let data = agents[WITH_EXEC].dir.0.join("data");
    assert_eq!(
        exec_with_data_dir(
            &agents[WITH_EXEC],
            "data",
            &format!("touch {}/log", data.display())
        )
        .code,
        0
    );

    // The server's data is lost, and its agent restarts.
    fs::remove_dir_all(data).unwrap();
    agents[WITH_EXEC].kill();
    agents[WITH_EXEC].restart();
    // The agent answers `resume` until the report of an empty server reveals the loss.
    wait_for_decision(&agents[WITH_EXEC], "resume");
    send_heartbeat(&agents[WITH_EXEC], "new", NO_DATA);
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
    wait_for_decision(agent, "bootstrap");

    send_heartbeat(agent, "a", HAS_DATA);

    assert_eq!(send_heartbeat(agent, "a", NO_DATA), "server_state_lost");
}

#[test]
fn read_is_not_attributed_to_exec_that_started_nothing() {
    const CURRENT_EXEC: usize = 0;
    const FIRST_RELEASE_EXEC: usize = 1;

    let (agents, _) = bootstrap_without_polling(&agent_slots(3));

    // `exec` fails on its template before it starts a server, and someone then reads the decision anonymously.
    assert_eq!(
        exec_with_data_dir(&agents[CURRENT_EXEC], "wrong", "echo {{ undefined_name }}").code,
        1
    );
    wait_for_decision(&agents[CURRENT_EXEC], "bootstrap");

    // That read was not a start, so a server with another directory may still bootstrap.
    assert_eq!(
        exec_with_data_dir(&agents[CURRENT_EXEC], "right", "echo {{ decision }}").stdout,
        "bootstrap\n"
    );

    // By contrast, the first release's `exec` reports once and starts the server on an anonymous read. After such a
    // report the read does count as a start, so a second empty server means that data was lost.
    let report_once = |id: &str| {
        let body = json!({"server_id": id, "has_state": false, "once": true});
        decision_or_reason(
            &agents[FIRST_RELEASE_EXEC]
                .put("/v1/server", &body.to_string())
                .json(),
        )
    };
    assert_eq!(report_once("first"), "bootstrap");
    wait_for_decision(&agents[FIRST_RELEASE_EXEC], "bootstrap");
    assert_eq!(report_once("second"), "server_state_lost");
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
        r#"{"server_id":"a","has_state":false,"once":true}"#,
    );

    assert_eq!(up_in_api(), Value::Null);
    assert_eq!(up_in_metrics(), None);

    send_heartbeat(&agent, "a", NO_DATA);

    assert_eq!(up_in_api(), json!(true));
    assert_eq!(up_in_metrics(), Some("1".to_owned()));

    assert_ne!(
        send_heartbeat(&agent, "b", NO_DATA),
        "another_server",
        "only a repeated heartbeat excludes another server"
    );
}

#[test]
fn reset_reports_what_was_discarded() {
    let agent = start_alone(&[]);
    let cluster = wait_until(&agent, PEEK_DECISION_PATH, |answer| {
        answer["decision"] == "bootstrap"
    })["cluster_id"]
        .clone();

    // A reset that names a cluster forgets only that cluster, and keeps the node id.
    let partial_reset = agent
        .post(
            "/v1/bootstrap/reset",
            &json!({"cluster_id": cluster}).to_string(),
        )
        .json();

    // `rival` is the API's word for a single forgotten cluster.
    assert_eq!(partial_reset, json!({"forgotten": "rival", "new_id": null}));

    // A reset that names none forgets everything.
    let full_reset = agent.post("/v1/bootstrap/reset", "{}").json();

    assert_eq!(full_reset["forgotten"], "everything", "{full_reset}");
    assert!(full_reset["new_id"].is_string(), "{full_reset}");
}

/// Without `--attest DIR`, `exec` cannot see whether the server has data. It warns, or refuses if the agent has
/// `--server`.
#[test]
fn exec_without_data_directory_warns_unless_server_is_known() {
    let agent = start_alone(&[]);
    let exec_echo = |agent: &AgentProcess, condition| {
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

    let first = exec_echo(&agent, "bootstrap");

    assert_eq!(first.stdout, "bootstrap\n", "{first:?}");
    assert!(
        first.stderr.contains("may be initialised again"),
        "{first:?}"
    );

    // `exec` also works once the cluster is established. It records its starts even without `--attest`, so an empty
    // server now counts as having lost data.
    assert_eq!(run(["bootstrap", "complete", &agent.http_flag()]).code, 0);

    assert_eq!(exec_echo(&agent, "established").stdout, "resume\n");
    assert_eq!(
        send_heartbeat(&agent, "a", NO_DATA),
        "server_state_lost",
        "the start was recorded"
    );

    // An agent with `--server` makes `exec` refuse.
    let etcd = EtcdStub::start();
    let refused = exec_echo(&start_alone(&["--server", &etcd.flag()]), "bootstrap");

    assert_eq!(refused.code, EXIT_USAGE, "{refused:?}");
    assert!(
        refused.stderr.contains("name it with --attest DIR"),
        "{refused:?}"
    );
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
    let word = if answer["decision"] == "wait" {
        &answer["reasons"][0]["code"]
    } else {
        &answer["decision"]
    };
    word.as_str().unwrap().to_owned()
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
