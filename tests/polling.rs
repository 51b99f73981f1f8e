//! Servers, people and monitors that poll the API before a server starts.

use std::fs;

use serde_json::{Value, json};

use crate::{
    founding_api::{LOOK, established, founded_unasked, places, start_alone, wait_for_decision, wait_until},
    running::{Agent, Ended, run},
    server_stub::ServerStub,
};

#[test]
fn an_anonymous_read_does_not_strand_a_founder() {
    let (mut agents, _) = founded_unasked(&places(3));
    agents.iter().for_each(|agent| _ = wait_for_decision(agent, "bootstrap"));
    assert_eq!(report(&agents[0], "a", false), "bootstrap");
    assert_eq!(exec(&agents[1], "data", "echo {{ decision }}").out, "bootstrap\n");

    // The agent no longer has the report, so the next read is anonymous again.
    agents[0].kill();
    agents[0].restart();
    wait_for_decision(&agents[0], "bootstrap");
    report(&agents[0], "a", false);
    wait_for_decision(&agents[0], "bootstrap");

    agents[2].kill();
    agents[2].restart();
    assert_eq!(run(["wait", &agents[2].at(), "--for", "bootstrap"]).code, 0);
    assert_eq!(exec(&agents[2], "data", "echo {{ decision }}").out, "bootstrap\n");
}

#[test]
fn a_late_founder_starts_after_a_read_and_never_after_losing_its_data() {
    let (mut agents, _) = established(&places(3));
    assert_eq!(report(&agents[1], "first", false), "bootstrap");
    assert_eq!(
        report(&agents[1], "second", false),
        "server_state_lost",
        "it may have started on the response"
    );

    let data = agents[2].dir.0.join("data");
    assert_eq!(exec(&agents[2], "data", &format!("touch {}/log", data.display())).code, 0);
    fs::remove_dir_all(data).unwrap();
    agents[2].kill();
    agents[2].restart();
    wait_for_decision(&agents[2], "resume");
    report(&agents[2], "new", false);
    wait_until(&agents[2], "/v1/bootstrap", |answer| verdict(answer) == "server_state_lost");
}

#[test]
fn a_server_that_started_on_an_anonymous_read_is_protected_by_its_first_report() {
    let (agents, _) = founded_unasked(&places(3));
    wait_for_decision(&agents[0], "bootstrap");
    report(&agents[0], "a", true);
    assert_eq!(report(&agents[0], "a", false), "server_state_lost");
}

#[test]
fn a_read_is_not_attributed_to_an_exec_that_started_nothing() {
    let (agents, _) = founded_unasked(&places(3));
    assert_eq!(exec(&agents[0], "wrong", "echo {{ undefined_name }}").code, 1);
    wait_for_decision(&agents[0], "bootstrap");
    assert_eq!(exec(&agents[0], "right", "echo {{ decision }}").out, "bootstrap\n");

    // The first release's `exec` reports once, and starts the server on an anonymous read.
    let once = |id: &str| {
        let body = json!({"server_id": id, "has_state": false, "once": true});
        verdict(&agents[1].put("/v1/server", &body.to_string()).json())
    };
    assert_eq!(once("first"), "bootstrap");
    wait_for_decision(&agents[1], "bootstrap");
    assert_eq!(once("second"), "server_state_lost");
}

#[test]
fn the_first_heartbeat_shows_the_server_as_up() {
    let agent = start_alone(&[]);
    let shown = || {
        let metrics = agent.get("/metrics").body;
        let sample = metrics.lines().find_map(|line| line.strip_prefix("chronik_agent_server_up "));
        (agent.get("/v1/self").json()["server"]["up"].clone(), sample.map(str::to_owned))
    };
    agent.put("/v1/server", r#"{"server_id":"a","has_state":false,"once":true}"#);
    assert_eq!(shown(), (Value::Null, None));
    report(&agent, "a", false);
    assert_eq!(shown(), (json!(true), Some("1".to_owned())));
    assert_ne!(
        report(&agent, "b", false),
        "another_server",
        "only a repeated heartbeat excludes another server"
    );
}

#[test]
fn a_reset_says_what_was_forgotten() {
    let agent = start_alone(&[]);
    let cluster = wait_until(&agent, LOOK, |answer| answer["decision"] == "bootstrap")["cluster_id"].clone();
    let one = agent.post("/v1/bootstrap/reset", &json!({"cluster_id": cluster}).to_string()).json();
    assert_eq!(one, json!({"forgotten": "rival", "new_id": null}));
    let all = agent.post("/v1/bootstrap/reset", "{}").json();
    assert!(all["forgotten"] == "everything" && all["new_id"].is_string(), "{all}");
}

#[test]
fn exec_without_a_data_directory_warns_unless_the_server_is_known() {
    let agent = start_alone(&[]);
    let echo = |agent: &Agent, what| {
        run(["exec", &agent.at(), "--timeout=30s", "--for", what, "--", "echo", "{{ decision }}"])
    };
    let first = echo(&agent, "bootstrap");
    assert!(first.out == "bootstrap\n" && first.error.contains("may be initialised again"), "{first:?}");
    assert_eq!(run(["bootstrap", "complete", &agent.at()]).code, 0);
    assert_eq!(echo(&agent, "established").out, "resume\n");
    assert_eq!(report(&agent, "a", false), "server_state_lost", "the start was recorded");

    let etcd = ServerStub::start();
    let refused = echo(&start_alone(&["--server", &etcd.flag()]), "bootstrap");
    assert!(refused.code == 64 && refused.error.contains("name it with --attest DIR"), "{refused:?}");
}

/// Sends a heartbeat.
fn report(agent: &Agent, id: &str, has_state: bool) -> String {
    verdict(&agent.put("/v1/server", &json!({"server_id": id, "has_state": has_state}).to_string()).json())
}

/// The decision, or the code of the first reason to wait.
fn verdict(answer: &Value) -> String {
    let word = if answer["decision"] == "wait" { &answer["reasons"][0]["code"] } else { &answer["decision"] };
    word.as_str().unwrap().to_owned()
}

fn exec(agent: &Agent, dir: &str, script: &str) -> Ended {
    let dir = agent.dir.0.join(dir).display().to_string();
    run(["exec", &agent.at(), "--attest", &dir, "--timeout", "30s", "--", "sh", "-c", script])
}
