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

#[test]
fn anonymous_read_does_not_block_founder() {
    let (mut agents, _) = bootstrap_without_polling(&agent_slots(3));
    agents
        .iter()
        .for_each(|agent| _ = wait_for_decision(agent, "bootstrap"));
    assert_eq!(send_heartbeat(&agents[0], "a", false), "bootstrap");
    assert_eq!(
        exec(&agents[1], "data", "echo {{ decision }}").stdout,
        "bootstrap\n"
    );

    // The agent no longer has the report, so the next read is anonymous again.
    agents[0].kill();
    agents[0].restart();
    wait_for_decision(&agents[0], "bootstrap");
    send_heartbeat(&agents[0], "a", false);
    wait_for_decision(&agents[0], "bootstrap");

    agents[2].kill();
    agents[2].restart();
    assert_eq!(
        run(["wait", &agents[2].http_flag(), "--for", "bootstrap"]).code,
        0
    );
    assert_eq!(
        exec(&agents[2], "data", "echo {{ decision }}").stdout,
        "bootstrap\n"
    );
}

#[test]
fn late_founder_starts_after_read_but_never_after_data_loss() {
    let (mut agents, _) = establish_cluster(&agent_slots(3));
    assert_eq!(send_heartbeat(&agents[1], "first", false), "bootstrap");
    assert_eq!(
        send_heartbeat(&agents[1], "second", false),
        "server_state_lost",
        "it may have started on the response"
    );

    let data = agents[2].dir.0.join("data");
    assert_eq!(
        exec(&agents[2], "data", &format!("touch {}/log", data.display())).code,
        0
    );
    fs::remove_dir_all(data).unwrap();
    agents[2].kill();
    agents[2].restart();
    wait_for_decision(&agents[2], "resume");
    send_heartbeat(&agents[2], "new", false);
    wait_until(&agents[2], "/v1/bootstrap", |answer| {
        decision_or_reason(answer) == "server_state_lost"
    });
}

#[test]
fn first_report_protects_server_started_on_anonymous_read() {
    let (agents, _) = bootstrap_without_polling(&agent_slots(3));
    wait_for_decision(&agents[0], "bootstrap");
    send_heartbeat(&agents[0], "a", true);
    assert_eq!(send_heartbeat(&agents[0], "a", false), "server_state_lost");
}

#[test]
fn read_is_not_attributed_to_exec_that_started_nothing() {
    let (agents, _) = bootstrap_without_polling(&agent_slots(3));
    assert_eq!(
        exec(&agents[0], "wrong", "echo {{ undefined_name }}").code,
        1
    );
    wait_for_decision(&agents[0], "bootstrap");
    assert_eq!(
        exec(&agents[0], "right", "echo {{ decision }}").stdout,
        "bootstrap\n"
    );

    // The first release's `exec` reports once, and starts the server on an anonymous read.
    let once = |id: &str| {
        let body = json!({"server_id": id, "has_state": false, "once": true});
        decision_or_reason(&agents[1].put("/v1/server", &body.to_string()).json())
    };
    assert_eq!(once("first"), "bootstrap");
    wait_for_decision(&agents[1], "bootstrap");
    assert_eq!(once("second"), "server_state_lost");
}

#[test]
fn first_heartbeat_marks_server_up() {
    let agent = start_alone(&[]);
    let shown = || {
        let metrics = agent.get("/metrics").body;
        let sample = metrics
            .lines()
            .find_map(|line| line.strip_prefix("chronik_agent_server_up "));
        (
            agent.get("/v1/self").json()["server"]["up"].clone(),
            sample.map(str::to_owned),
        )
    };
    agent.put(
        "/v1/server",
        r#"{"server_id":"a","has_state":false,"once":true}"#,
    );
    assert_eq!(shown(), (Value::Null, None));
    send_heartbeat(&agent, "a", false);
    assert_eq!(shown(), (json!(true), Some("1".to_owned())));
    assert_ne!(
        send_heartbeat(&agent, "b", false),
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
    let one = agent
        .post(
            "/v1/bootstrap/reset",
            &json!({"cluster_id": cluster}).to_string(),
        )
        .json();
    assert_eq!(one, json!({"forgotten": "rival", "new_id": null}));
    let all = agent.post("/v1/bootstrap/reset", "{}").json();
    assert!(
        all["forgotten"] == "everything" && all["new_id"].is_string(),
        "{all}"
    );
}

#[test]
fn exec_without_data_directory_warns_unless_server_is_known() {
    let agent = start_alone(&[]);
    let echo = |agent: &AgentProcess, what| {
        run([
            "exec",
            &agent.http_flag(),
            "--timeout=30s",
            "--for",
            what,
            "--",
            "echo",
            "{{ decision }}",
        ])
    };
    let first = echo(&agent, "bootstrap");
    assert!(
        first.stdout == "bootstrap\n" && first.stderr.contains("may be initialised again"),
        "{first:?}"
    );
    assert_eq!(run(["bootstrap", "complete", &agent.http_flag()]).code, 0);
    assert_eq!(echo(&agent, "established").stdout, "resume\n");
    assert_eq!(
        send_heartbeat(&agent, "a", false),
        "server_state_lost",
        "the start was recorded"
    );

    let etcd = EtcdStub::start();
    let refused = echo(&start_alone(&["--server", &etcd.flag()]), "bootstrap");
    assert!(
        refused.code == 64 && refused.stderr.contains("name it with --attest DIR"),
        "{refused:?}"
    );
}

/// Sends a heartbeat.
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

fn exec(agent: &AgentProcess, dir: &str, script: &str) -> CliOutput {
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
