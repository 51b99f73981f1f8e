//! Tests bootstrap as servers and operators see it, using real agents on loopback, the HTTP API and the command line.

use std::{fs, process::Stdio, rc::Rc, sync::Barrier, thread, time::Duration};

use serde_json::{Value, json};

use crate::support::{
    cluster::{self, loopback},
    limits,
    process::{AgentProcess, CliOutput, TestDir, agent_command, run},
    wait::now,
};

/// Timeout for one step, generous even on a shared machine.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Path that reads the bootstrap decision without counting as the local server's request for it.
pub(crate) const PEEK_DECISION_PATH: &str = "/v1/bootstrap?look=true";

/// The directory, the addresses and the name that an agent keeps over restarts.
pub(crate) struct AgentSlot {
    pub(crate) dir: Rc<TestDir>,
    pub(crate) gossip: String,
    http: String,
    name: String,
}

impl AgentSlot {
    pub(crate) fn start(&self, flags: &[&str]) -> AgentProcess {
        let own = [
            "--profile",
            "local",
            "--bind",
            &self.gossip,
            "--http",
            &self.http,
            "--node-name",
            &self.name,
        ];
        AgentProcess::launch(self.dir.clone(), &[&own, flags].concat())
    }

    pub(crate) fn start_server(&self, seeds: &str) -> AgentProcess {
        self.start(&["--bootstrap-expect", "3", "--join", seeds])
    }
}

/// Returns `count` agent locations, each on its own loopback address so that its ports are free.
pub(crate) fn agent_slots(count: usize) -> Vec<AgentSlot> {
    let place = |number: usize| {
        let addr = loopback();
        AgentSlot {
            dir: Rc::new(TestDir::new()),
            gossip: format!("{addr}:7946"),
            http: format!("{addr}:7947"),
            name: format!("node-{number}"),
        }
    };
    (1..=count).map(place).collect()
}

pub(crate) fn seeds(places: &[AgentSlot]) -> String {
    places
        .iter()
        .map(|place| place.gossip.as_str())
        .collect::<Vec<_>>()
        .join(",")
}

/// Long-polls `path` until a response satisfies `met`, and returns that response.
#[track_caller]
pub(crate) fn wait_until(agent: &AgentProcess, path: &str, met: impl Fn(&Value) -> bool) -> Value {
    let began = now();
    let mut answer = agent.get(path).json();
    while !met(&answer) {
        assert!(began.elapsed() < TIMEOUT, "{path} is still {answer}");
        let joint = if path.contains('?') { '&' } else { '?' };
        answer = agent
            .get(&format!("{path}{joint}wait=1s&index={}", answer["index"]))
            .json();
    }
    answer
}

#[track_caller]
pub(crate) fn wait_for_decision(agent: &AgentProcess, decision: &str) -> Value {
    wait_until(agent, "/v1/bootstrap", |answer| {
        answer["decision"] == decision
    })
}

/// Returns the code of the first reason in a decision.
fn first_reason_code(answer: &Value) -> &str {
    answer["reasons"][0]["code"].as_str().unwrap()
}

/// Starts agents and waits until they agree on an initial configuration. Returns them and the first agent's decision.
fn bootstrap_cluster(places: &[AgentSlot]) -> (Vec<AgentProcess>, Value) {
    let seeds = seeds(places);
    let agents: Vec<AgentProcess> = places
        .iter()
        .map(|place| place.start_server(&seeds))
        .collect();
    let answers: Vec<Value> = agents
        .iter()
        .map(|agent| wait_for_decision(agent, "bootstrap"))
        .collect();
    for answer in &answers {
        assert_eq!(
            (&answer["founders"], &answer["cluster_id"]),
            (&answers[0]["founders"], &answers[0]["cluster_id"])
        );
    }
    (agents, answers[0].clone())
}

/// Starts agents and waits until they agree on an initial configuration, without requesting the decision as a server
/// would. Returns them and the first agent's decision.
pub(crate) fn bootstrap_without_polling(places: &[AgentSlot]) -> (Vec<AgentProcess>, Value) {
    bootstrap_with_flags(places, &[])
}

/// Does the same as `bootstrap_without_polling` with a gossip key, so that an operator directive on one agent applies
/// to all.
pub(crate) fn bootstrap_with_key(places: &[AgentSlot]) -> (Vec<AgentProcess>, Value) {
    bootstrap_with_flags(
        places,
        &["--encrypt-key-file", &places[0].dir.gossip_key_file()],
    )
}

fn bootstrap_with_flags(places: &[AgentSlot], flags: &[&str]) -> (Vec<AgentProcess>, Value) {
    let seeds = seeds(places);
    let flags = [&["--bootstrap-expect", "3", "--join", &seeds], flags].concat();
    let agents: Vec<AgentProcess> = places.iter().map(|place| place.start(&flags)).collect();
    let met = |answer: &Value| answer["decision"] == "bootstrap";
    let answers: Vec<Value> = agents
        .iter()
        .map(|agent| wait_until(agent, PEEK_DECISION_PATH, met))
        .collect();
    (agents, answers[0].clone())
}

/// Bootstraps a cluster and reports it as established. Returns the agents and the first agent's decision before the
/// report.
pub(crate) fn establish_cluster(places: &[AgentSlot]) -> (Vec<AgentProcess>, Value) {
    let (agents, answer) = bootstrap_cluster(places);
    assert_eq!(
        run(["bootstrap", "complete", &agents[0].http_flag()]).code,
        0
    );
    for agent in &agents {
        wait_for_decision(agent, "resume");
    }
    (agents, answer)
}

/// Three polling servers return with new ids after a failed first start, as after a wiped data directory. They wait
/// until all are confirmed to have no data, and then get `bootstrap` again.
#[test]
fn polling_servers_retry_failed_first_start_once_all_are_empty() {
    let places = agent_slots(3);
    let (agents, _) = bootstrap_without_polling(&places);
    let ask = |at: usize, generation: &str| {
        let id = format!("{generation}-{at}");
        let report = json!({"server_id": id, "has_state": false});
        agents[at].put("/v1/server", &report.to_string());
        agents[at]
            .get(&format!("/v1/bootstrap?server_id={id}"))
            .json()
    };
    for at in 0..3 {
        assert_eq!(ask(at, "first")["decision"], "bootstrap");
    }
    let mut decided = [false; 3];
    let began = now();
    assert_eq!(first_reason_code(&ask(0, "second")), "server_state_lost");
    while decided != [true; 3] {
        assert!(began.elapsed() < TIMEOUT, "got `bootstrap`: {decided:?}");
        for (at, decided) in decided.iter_mut().enumerate() {
            *decided = *decided || ask(at, "second")["decision"] == "bootstrap";
        }
    }
}

/// A stale response must not carry the index of a newer one, or the next long poll would miss the change.
#[test]
fn long_polling_servers_get_decision_immediately() {
    let (addrs, seeds) = cluster::addrs(3);
    let all = Barrier::new(addrs.len());
    let wait = |addr: &String| {
        let agent = cluster::start(addr, addr, &["--join", &seeds, "--bootstrap-expect", "3"]);
        let (began, mut index) = (now(), 0);
        loop {
            let answer = agent
                .get(&format!("/v1/bootstrap?index={index}&wait=20s"))
                .json();
            if answer["decision"] == "bootstrap" {
                break;
            }
            index = answer["index"].as_u64().unwrap();
        }
        let took = began.elapsed();
        // Keep this agent running until the others have decided.
        all.wait();
        took
    };
    let took: Vec<Duration> = thread::scope(|scope| {
        let waiting: Vec<_> = addrs
            .iter()
            .map(|addr| scope.spawn(|| wait(addr)))
            .collect();
        waiting
            .into_iter()
            .map(|waiting| waiting.join().unwrap())
            .collect()
    });
    assert!(
        took.iter().all(|took| *took < Duration::from_secs(15)),
        "{took:?}"
    );
}

#[test]
fn three_servers_start_in_any_order() {
    let places = agent_slots(3);
    let seeds = seeds(&places);
    for order in [[2, 0, 1], [1, 2, 0]] {
        let mut agents: Vec<AgentProcess> = order
            .iter()
            .map(|at| places[*at].start_server(&seeds))
            .collect();
        let began = now();
        let answers: Vec<Value> = agents
            .iter()
            .map(|agent| wait_for_decision(agent, "bootstrap"))
            .collect();
        let took = began.elapsed();
        limits::check(took < Duration::from_secs(6), &format!("{took:?}"));
        let ids: Vec<&str> = answers[0]["founders"]
            .as_array()
            .unwrap()
            .iter()
            .map(|founder| founder["id"].as_str().unwrap())
            .collect();
        assert!(ids.len() == 3 && ids.is_sorted(), "{ids:?}");
        let mut ordinals: Vec<u64> = answers
            .iter()
            .map(|answer| answer["me"]["ordinal"].as_u64().unwrap())
            .collect();
        ordinals.sort_unstable();
        assert_eq!(ordinals, [1, 2, 3]);
        for answer in &answers {
            assert_eq!(answer["founders"], answers[0]["founders"]);
            assert_eq!(answer["cluster_id"], answers[0]["cluster_id"]);
            assert_eq!(
                (&answer["established"], first_reason_code(answer)),
                (&json!(false), "server_unknown")
            );
        }
        // Wipe the agents so that the next round bootstraps a new cluster.
        for agent in &mut agents {
            assert_eq!(agent.post("/v1/leave", "").status(), 200);
            assert_eq!(agent.wait_for_exit(), 0);
        }
        for place in &places {
            fs::remove_dir_all(place.dir.0.join("state")).unwrap();
        }
    }
}

#[test]
fn decision_survives_restart_and_becomes_resume_after_report() {
    let places = agent_slots(3);
    let (mut agents, answer) = bootstrap_cluster(&places);
    drop(agents.remove(0));
    let again = places[0].start_server(&seeds(&places));
    assert_eq!(
        wait_for_decision(&again, "bootstrap")["founders"],
        answer["founders"]
    );
    agents.insert(0, again);
    let body = json!({"cluster_id": answer["cluster_id"], "config_index": 7,
                      "voters": [{"ordinal": 1}, {"id": answer["founders"][1]["id"]}, {"ordinal": 3}]});
    let taken = agents[1].put("/v1/bootstrap/established", &body.to_string());
    assert_eq!(
        (taken.status(), &taken.json()["decision"]),
        (200, &json!("resume"))
    );
    for agent in &agents {
        let resumed = wait_for_decision(agent, "resume");
        assert_eq!(
            (&resumed["established"], &resumed["config_index"]),
            (&json!(true), &json!(7))
        );
        assert_eq!(
            run(["wait", "--for", "established", &agent.http_flag()]).code,
            0
        );
    }
    let metrics = agents[0].get("/metrics").body;
    for line in [
        "chronik_agent_bootstrap_decision{decision=\"resume\"} 1",
        "chronik_agent_established 1",
    ] {
        assert!(
            metrics.lines().any(|found| found == line),
            "{line} is not in\n{metrics}"
        );
    }
    assert_eq!(
        agents[0].get("/v1/info").json()["founding"]["cluster_id"],
        answer["cluster_id"]
    );
}

#[test]
fn founder_with_new_server_id_must_wait() {
    let places = agent_slots(3);
    let (agents, _) = bootstrap_without_polling(&places);
    let attest = |id: &str| {
        let body = json!({"server_id": id, "has_state": false, "once": true});
        agents[0].put("/v1/server", &body.to_string()).json()
    };
    assert_eq!(attest("first")["decision"], "bootstrap");
    assert_eq!(
        agents[0].get("/v1/bootstrap?server_id=first").json()["decision"],
        "bootstrap"
    );
    let lost = attest("second");
    assert_eq!(
        (&lost["decision"], first_reason_code(&lost)),
        (&json!("wait"), "server_state_lost")
    );
    assert_eq!(
        (lost.get("founders"), lost.get("voters"), lost.get("me")),
        (None, None, None)
    );
    assert_eq!(attest("first")["decision"], "bootstrap");
    let server = agents[0].get("/v1/self").json()["server"].clone();
    assert_eq!(
        server,
        json!({"server_id": "first", "has_state": false, "cluster_id": null, "up": null})
    );
}

/// A server that sends heartbeats owns its agent. A second server must wait, and does not take over the first one's
/// start history.
#[test]
fn second_server_on_same_agent_must_wait() {
    let places = agent_slots(3);
    let (agents, _) = bootstrap_without_polling(&places);
    let attest = |id: &str| {
        agents[0]
            .put(
                "/v1/server",
                &json!({"server_id": id, "has_state": false}).to_string(),
            )
            .json()
    };
    assert_eq!(attest("first")["decision"], "bootstrap");
    assert_eq!(attest("first")["decision"], "bootstrap");
    assert_eq!(first_reason_code(&attest("second")), "another_server");
    assert_eq!(
        first_reason_code(&agents[0].get("/v1/bootstrap?server_id=second").json()),
        "another_server"
    );
    assert_eq!(
        agents[0].get("/v1/bootstrap?server_id=first").json()["decision"],
        "bootstrap"
    );
}

/// The first start fails on all three servers, and their data is removed. They retry only once all three are confirmed
/// to have no data; while one is missing, none does.
#[test]
fn failed_first_start_is_retried_once_all_servers_are_empty() {
    let places = agent_slots(3);
    let (agents, _) = bootstrap_without_polling(&places);
    let data = |at: usize| places[at].dir.0.join("data").display().to_string();
    let exec = |at: usize, timeout: &str, command: &[&str]| {
        let data = data(at);
        let exec = [
            "exec",
            &agents[at].http_flag(),
            "--attest",
            &data,
            "--timeout",
            timeout,
            "--",
        ];
        agent_command()
            .args([&exec, command].concat())
            .stderr(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap()
    };
    for at in 0..3 {
        let log = format!("{}/log", data(at));
        assert_eq!(
            exec(at, "30s", &["touch", &log]).wait().unwrap().code(),
            Some(0),
            "the first start of {at}"
        );
        fs::remove_file(log).unwrap();
    }
    let alone = exec(0, "3s", &["echo", "STARTED"])
        .wait_with_output()
        .unwrap();
    let error = String::from_utf8(alone.stderr).unwrap();
    assert!(
        alone.status.code() == Some(3) && error.contains("are not all confirmed to be empty"),
        "{error}"
    );
    let again: Vec<_> = (0..3)
        .map(|at| exec(at, "30s", &["echo", "STARTED"]))
        .collect();
    for child in again {
        let output = child.wait_with_output().unwrap();
        assert_eq!(
            String::from_utf8(output.stdout).unwrap(),
            "STARTED\n",
            "{:?}",
            String::from_utf8(output.stderr)
        );
    }
}

#[test]
fn fourth_server_joins() {
    let places = agent_slots(4);
    let (_agents, answer) = establish_cluster(&places[..3]);
    let fourth = places[3].start_server(&places[1].gossip);
    let began = now();
    let joins = wait_for_decision(&fourth, "join");
    limits::check(
        began.elapsed() < Duration::from_secs(4),
        &format!("{:?}", began.elapsed()),
    );
    assert_eq!(joins["voters"].as_array().unwrap().len(), 3);
    assert_eq!(joins["cluster_id"], answer["cluster_id"]);
    assert_eq!(
        joins["me"],
        json!({"founder": false, "voter": false, "ordinal": null})
    );
}

#[test]
fn cluster_restarts_after_permanent_founder_loss() {
    let places = agent_slots(3);
    let (agents, answer) = establish_cluster(&places);
    drop(agents);
    let seeds = seeds(&places);
    let two: Vec<AgentProcess> = places[1..]
        .iter()
        .map(|place| place.start_server(&seeds))
        .collect();
    for agent in &two {
        assert_eq!(
            wait_for_decision(agent, "resume")["cluster_id"],
            answer["cluster_id"]
        );
        let quorum = wait_until(agent, "/v1/quorum", |answer| answer["status"] == "quorate");
        let counts =
            ["voters", "voters_alive", "required"].map(|key| quorum[key].as_u64().unwrap());
        assert_eq!((counts, &quorum["basis"]), ([3, 2, 2], &json!("voters")));
    }
}

#[test]
fn operator_can_override_and_reset() {
    let places = agent_slots(3);
    let (agents, before) = bootstrap_without_polling(&places);
    let ids: Vec<Value> = agents
        .iter()
        .map(|agent| agent.get("/v1/self").json()["id"].clone())
        .collect();
    let id = |at: usize| ids[at].as_str().unwrap();
    let two = format!("{},{}", id(0), id(1));
    let run_override = |at: usize| {
        run([
            "bootstrap",
            "override",
            &agents[at].http_flag(),
            "--founders",
            &two,
            "--yes",
        ])
    };
    let CliOutput {
        code,
        stdout: first_output,
        stderr: remark,
    } = run_override(0);
    assert_eq!(code, 0, "{remark}");
    assert!(
        remark.starts_with("This bootstraps a new cluster in place of cluster "),
        "{remark}"
    );
    assert!(
        remark.contains(
            "node-2 does not accept operator commands from other agents without --encrypt-key-file"
        ),
        "{remark}"
    );
    assert!(
        first_output.ends_with(" once the same command has been run on those nodes too\n"),
        "{first_output}"
    );
    assert_eq!(
        wait_until(&agents[1], PEEK_DECISION_PATH, |answer| answer["overrides"]
            != json!([]))["cluster_id"],
        before["cluster_id"]
    );
    let CliOutput {
        code,
        stdout: last_output,
        stderr: error,
    } = run_override(1);
    assert!(
        code == 0 && last_output.ends_with(" will be bootstrapped\n"),
        "{last_output}{error}"
    );
    let another = |answer: &Value| answer["cluster_id"] != before["cluster_id"];
    let answers: Vec<Value> = agents
        .iter()
        .map(|agent| wait_until(agent, PEEK_DECISION_PATH, another))
        .collect();
    let mut decisions: Vec<&str> = answers
        .iter()
        .map(|answer| answer["decision"].as_str().unwrap())
        .collect();
    decisions.sort_unstable();
    assert_eq!(decisions, ["bootstrap", "bootstrap", "join"]);

    assert_eq!(
        run(["bootstrap", "complete", &agents[0].http_flag()]).code,
        0
    );
    let cluster = answers[0]["cluster_id"].as_str().unwrap();
    let refused = agents[0].post(
        "/v1/bootstrap/override",
        &json!({"founders": [id(0)]}).to_string(),
    );
    let expected = format!(
        "cluster {cluster} has already formed: an override would create a second cluster (split brain); if its data is \
         lost anyway, pass --i-will-lose-data"
    );
    assert_eq!(refused.problem(), (409, expected));
    let refused = agents[0].post("/v1/bootstrap/reset", "{}");
    let expected = format!(
        "cluster {cluster} has already formed: forgetting it needs \"i_will_lose_data\":true"
    );
    assert_eq!(refused.problem(), (409, expected));
    let CliOutput {
        code,
        stderr: error,
        ..
    } = run(["bootstrap", "reset", &agents[0].http_flag(), "--yes"]);
    assert!(code == 1 && error.contains("has already formed"), "{error}");

    let old = agents[0].get("/v1/self").json()["id"].clone();
    let CliOutput {
        code,
        stdout: out,
        stderr: error,
    } = run([
        "bootstrap",
        "reset",
        &agents[0].http_flag(),
        "--i-will-lose-data",
        "--yes",
    ]);
    assert!(
        code == 0 && out.starts_with("the agent was reset; its new node id is "),
        "{out}{error}"
    );
    // The reset agent listens on the same address, where the old instance may still be finishing responses.
    let began = now();
    let is_new = || {
        let CliOutput {
            code,
            stdout: myself,
            ..
        } = run(["self", &agents[0].http_flag(), "--format", "json"]);
        code == 0 && serde_json::from_str::<Value>(&myself).unwrap()["id"] != old
    };
    while !is_new() {
        assert!(
            began.elapsed() < TIMEOUT,
            "the agent has not restarted with a new id"
        );
    }
    assert_eq!(wait_for_decision(&agents[0], "join")["cluster_id"], cluster);
}

/// Two of three servers are permanently lost. The cluster is manually repaired to one voter, with a lower configuration
/// index than the lost servers reported.
#[test]
fn operator_voter_list_supersedes_reports_of_lost_servers() {
    let places = agent_slots(3);
    let (agents, answer) = establish_cluster(&places);
    let cluster = answer["cluster_id"].as_str().unwrap();
    let voters = |ordinals: &[u32], index: u32| {
        let voters: Vec<Value> = ordinals
            .iter()
            .map(|ordinal| json!({"ordinal": ordinal}))
            .collect();
        json!({"cluster_id": cluster, "config_index": index, "voters": voters}).to_string()
    };
    assert_eq!(
        agents[1]
            .put("/v1/bootstrap/established", &voters(&[1, 2, 3], 90))
            .status(),
        200
    );
    let counts = |agent: &AgentProcess, count: usize| {
        let met = |answer: &Value| {
            answer["voters"]
                .as_array()
                .is_some_and(|voters| voters.len() == count)
        };
        wait_until(agent, PEEK_DECISION_PATH, met);
    };
    let me = agents[0].get("/v1/self").json()["id"]
        .as_str()
        .unwrap()
        .to_owned();
    let CliOutput {
        code,
        stdout: out,
        stderr: error,
    } = run([
        "bootstrap",
        "adopt",
        "--voter",
        &me,
        "--yes",
        &agents[0].http_flag(),
    ]);
    assert!(
        code == 0 && out.contains(&format!("cluster {cluster} is adopted")),
        "{out}{error}"
    );
    assert!(
        error.contains("replacing the voter list that the agents have now"),
        "{error}"
    );
    agents.iter().for_each(|agent| counts(agent, 1));
    assert_eq!(
        agents[2]
            .put("/v1/bootstrap/established", &voters(&[1, 2, 3], 95))
            .status(),
        200
    );
    agents.iter().for_each(|agent| counts(agent, 1));
    let quorum = wait_until(&agents[0], "/v1/quorum", |answer| {
        answer["has_quorum"] == true
    });
    assert_eq!(quorum["voters"], 1);
}

/// A founder whose server has been started refuses the override, and the command reports that. The others wait until
/// the override is cancelled.
#[test]
fn refused_override_has_no_effect_and_can_be_cancelled() {
    let places = agent_slots(3);
    let (agents, before) = bootstrap_with_key(&places);
    let begun =
        json!({"server_id": "s", "has_state": false, "once": true, "begun": true}).to_string();
    assert_eq!(
        agents[1].put("/v1/server", &begun).json()["decision"],
        "bootstrap"
    );
    let ids: Vec<&str> = (0..3)
        .map(|at| before["founders"][at]["id"].as_str().unwrap())
        .collect();
    let CliOutput {
        code,
        stdout: out,
        stderr: error,
    } = run([
        "bootstrap",
        "override",
        &agents[0].http_flag(),
        "--founders",
        &ids.join(","),
        "--yes",
    ]);
    assert_eq!((code, out.as_str()), (1, ""), "{error}");
    assert!(
        error.contains(
            "node-2 has a server that has been started, holds data, or was told to start"
        ),
        "{error}"
    );
    let waits = |answer: &Value| answer["reasons"][0]["code"] == "override_pending";
    wait_until(&agents[2], PEEK_DECISION_PATH, waits);
    let answer = wait_until(&agents[0], PEEK_DECISION_PATH, waits);
    let offer = &answer["overrides"][0];
    assert_eq!(
        (&offer["complete"], &offer["ends"]),
        (&json!(false), &json!([before["cluster_id"]]))
    );
    assert_eq!(offer["missing"][0]["name"], "node-2");
    assert_eq!(
        wait_for_decision(&agents[1], "bootstrap")["cluster_id"],
        before["cluster_id"],
        "the started founder must keep its cluster"
    );
    let back = offer["cluster_id"].as_str().unwrap();
    for agent in [&agents[0], &agents[2]] {
        assert_eq!(
            run([
                "bootstrap",
                "reset",
                &agent.http_flag(),
                "--cluster",
                back,
                "--yes"
            ])
            .code,
            0
        );
        assert_eq!(
            wait_until(agent, PEEK_DECISION_PATH, |answer| answer["decision"]
                == "bootstrap")["cluster_id"],
            before["cluster_id"]
        );
    }
}

/// In a split brain, a server that was told to bootstrap continues and sees the conflict. A server in neither cluster
/// waits until an operator chooses one.
#[test]
fn split_brain_blocks_only_servers_in_neither_cluster() {
    let places = agent_slots(7);
    let (mut agents, ours) = bootstrap_cluster(&places[..3]);
    let (others, theirs) = bootstrap_cluster(&places[3..6]);
    agents.extend(others);
    let fresh = places[6].start(&[
        "--join-only",
        "--join",
        &format!("{},{}", places[0].gossip, places[3].gossip),
    ]);
    assert_eq!(
        run(["join", &agents[0].http_flag(), &places[3].gossip]).code,
        0
    );
    for (at, agent) in agents.iter().enumerate() {
        let shown = |answer: &Value| {
            answer["reasons"]
                .as_array()
                .unwrap()
                .iter()
                .any(|reason| reason["code"] == "two_clusters")
        };
        let answer = wait_until(agent, PEEK_DECISION_PATH, shown);
        let own = if at < 3 { &ours } else { &theirs };
        assert_eq!(
            (&answer["decision"], &answer["cluster_id"]),
            (&json!("bootstrap"), &own["cluster_id"])
        );
    }
    let answer = wait_for_decision(&fresh, "conflict");
    let mut clusters = answer["clusters"].as_array().unwrap().clone();
    clusters.sort_by_key(Value::to_string);
    let mut both = vec![ours["cluster_id"].clone(), theirs["cluster_id"].clone()];
    both.sort_by_key(Value::to_string);
    assert_eq!(
        (clusters, first_reason_code(&answer)),
        (both, "two_clusters")
    );
    assert_eq!((answer.get("founders"), answer.get("voters")), (None, None));
    assert!(
        answer["reasons"][0]["message"]
            .as_str()
            .unwrap()
            .contains("node-1, node-2, node-3"),
        "{answer}"
    );
    let CliOutput {
        code: exit,
        stderr: error,
        ..
    } = run(["wait", "--for", "bootstrap", &fresh.http_flag()]);
    assert!(
        exit == 1 && error.starts_with("conflict: split brain: cluster "),
        "{error}"
    );
    let kept = ours["cluster_id"].as_str().unwrap();
    let CliOutput {
        code: exit,
        stdout: out,
        stderr: error,
    } = run([
        "bootstrap",
        "resolve",
        "--keep",
        kept,
        "--yes",
        &fresh.http_flag(),
    ]);
    assert!(
        exit == 0
            && out.contains("without --encrypt-key-file run the same command on every other node"),
        "{out}{error}"
    );
    assert_eq!(
        wait_for_decision(&fresh, "join")["cluster_id"],
        ours["cluster_id"]
    );
}

#[test]
fn bootstrap_expect_mismatch_names_the_node() {
    let places = agent_slots(2);
    let first = places[0].start_server(&seeds(&places));
    let _second = places[1].start(&["--bootstrap-expect", "2", "--join", &places[0].gossip]);
    let mismatch = |answer: &Value| {
        let reasons = answer["reasons"].as_array().unwrap();
        reasons.iter().any(|reason| {
            reason["code"] == "expect_mismatch" && {
                reason["message"]
                    .as_str()
                    .unwrap()
                    .contains("node-2 expects 2")
            }
        })
    };
    assert_eq!(
        wait_until(&first, "/v1/bootstrap", mismatch)["decision"],
        "wait"
    );
}

#[test]
fn join_only_and_cluster_id_never_bootstrap() {
    let places = agent_slots(6);
    let patient = places[3].start(&["--join-only", "--bootstrap-expect", "1"]);
    assert_eq!(
        first_reason_code(&wait_for_decision(&patient, "wait")),
        "join_only"
    );
    let (agents, answer) = establish_cluster(&places[..3]);
    assert_eq!(
        run(["join", &patient.http_flag(), &places[0].gossip]).code,
        0
    );
    wait_for_decision(&patient, "join");
    let cluster = answer["cluster_id"].as_str().unwrap();
    let right = places[4].start(&["--cluster-id", cluster, "--join", &places[0].gossip]);
    wait_for_decision(&right, "join");
    let other = "00000000-0000-0000-0000-000000000001";
    let wrong = places[5].start(&["--cluster-id", other]);
    let alone = wait_for_decision(&wrong, "wait");
    assert!(
        alone["reasons"][0]["message"]
            .as_str()
            .unwrap()
            .contains(other),
        "{alone}"
    );
    assert_eq!(wrong.get("/v1/info").json()["config"]["cluster_id"], other);
    drop(agents);
}

#[test]
fn rejections_name_field_value_and_fix() {
    let agent = AgentProcess::start(&[]);
    let id = "00000000-0000-0000-0000-000000000001";
    let put = |path: &str, body: Value| agent.put(path, &body.to_string()).problem();
    let established = |body: Value| put("/v1/bootstrap/established", body);
    let server_id =
        "`server_id`: \"\" is not a valid server id: 1 to 128 bytes without control characters";
    let answer = put("/v1/server", json!({"server_id": "", "has_state": false}));
    assert_eq!(answer, (400, server_id.to_owned()));
    let cluster_id = "`cluster_id`: \"x\" is not a valid cluster id: a UUID as `chronik-agent bootstrap` prints it";
    assert_eq!(
        established(json!({"cluster_id": "x"})),
        (400, cluster_id.to_owned())
    );
    for (voter, expected) in [
        (
            json!({"id": "x"}),
            "`voters[0].id`: \"x\" is not a valid node id: ",
        ),
        (
            json!({"id": "x", "endpoint": {"raft": "a:1"}}),
            "`voters[0]` must name one of `id`, `ordinal` and `endpoint`: send {",
        ),
        (
            json!({}),
            "`voters[0]` must name one of `id`, `ordinal` and `endpoint`: send {",
        ),
        (
            json!({"endpoint": {}}),
            "`voters[0].endpoint` must have one name and its address: send {",
        ),
        (
            json!({"name": "x"}),
            "cannot read the body: unknown field `name`",
        ),
    ] {
        let (status, detail) = established(json!({"cluster_id": id, "voters": [voter]}));
        assert!(status == 400 && detail.starts_with(expected), "{detail}");
    }
    let (status, detail) = agent
        .post("/v1/bootstrap/override", r#"{"founders":[]}"#)
        .problem();
    assert!(
        status == 400 && detail.starts_with("`founders` is empty: send {"),
        "{detail}"
    );
    let unknown = agent.post(
        "/v1/bootstrap/override",
        &json!({"founders": [id]}).to_string(),
    );
    let expected =
        format!("no server {id} is known: `chronik-agent members` lists the known servers");
    assert_eq!(unknown.problem(), (409, expected));
}

/// Starts an agent and waits until it has bootstrapped a single-node cluster.
pub(crate) fn start_alone(flags: &[&str]) -> AgentProcess {
    let agent = AgentProcess::start(&[&["--bootstrap-expect", "1"], flags].concat());
    wait_until(&agent, PEEK_DECISION_PATH, |answer| {
        answer["decision"] == "bootstrap"
    });
    agent
}

/// Verification needs only the file, not an agent. A modified certificate fails it.
#[test]
fn certificate_verifies_offline_and_detects_tampering() {
    let places = agent_slots(3);
    let (agents, answer) = bootstrap_without_polling(&places);
    let file = |name: &str, text: &str| {
        let path = places[0].dir.0.join(name);
        fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let ids: Vec<&str> = answer["founders"]
        .as_array()
        .unwrap()
        .iter()
        .map(|founder| founder["id"].as_str().unwrap())
        .collect();
    let whole = run(["bootstrap", &agents[1].http_flag(), "--format", "json"]).stdout;
    drop(agents);
    let whole_file = file("answer.json", &whole);
    let CliOutput {
        code,
        stdout: out,
        stderr: error,
    } = run(["bootstrap", "verify", &whole_file]);
    assert_eq!((code, error.as_str()), (0, ""));
    assert!(
        out.contains(answer["cluster_id"].as_str().unwrap())
            && out.matches(": signed").count() == 3,
        "{out}"
    );
    assert!(
        out.contains("does not prove that it is the only cluster with this name"),
        "{out}"
    );
    let mine = file("mine", &format!("# ours\n{}\n", ids.join("\n")));
    assert_eq!(
        run(["bootstrap", "verify", &whole_file, "--ids", &mine]).code,
        0
    );
    let two = file("two", &ids[..2].join("\n"));
    let CliOutput {
        code,
        stdout: out,
        stderr: error,
    } = run(["bootstrap", "verify", &whole_file, "--ids", &two]);
    assert!(
        code == 1 && out.contains("NOT AMONG YOURS") && error.starts_with("1 of the nodes that"),
        "{out}{error}"
    );

    let certificate = serde_json::from_str::<Value>(&whole).unwrap()["certificate"].clone();
    assert_eq!(
        run([
            "bootstrap",
            "verify",
            &file("alone.json", &certificate.to_string())
        ])
        .code,
        0
    );
    let mut moved = certificate.clone();
    moved["founding"]["founders"][0]["addr"] = json!("10.9.9.9:7946");
    let mut fewer = certificate;
    fewer["acceptances"].as_array_mut().unwrap().pop();
    for (changed, why) in [
        (moved, "differ in voting round"),
        (
            fewer,
            "too few servers have signed the bootstrap result: 2 of 3",
        ),
    ] {
        let CliOutput {
            code,
            stderr: error,
            ..
        } = run([
            "bootstrap",
            "verify",
            &file("changed.json", &changed.to_string()),
        ]);
        assert!(
            code == 1 && error.contains("NOT PROVEN") && error.contains(why),
            "{error}"
        );
    }
    for (text, why) in [
        ("{}", "the file has no `certificate`"),
        ("torn", "invalid JSON"),
    ] {
        let CliOutput {
            code,
            stderr: error,
            ..
        } = run(["bootstrap", "verify", &file("bad", text)]);
        assert!(
            code == 1 && error.contains(why) && error.contains("bootstrap --format json"),
            "{error}"
        );
    }
}

/// A directive's author is the user who ran the command, or the `From` header of the HTTP request.
#[test]
fn directive_records_author_and_time() {
    let agent = AgentProcess::start(&["--bootstrap-expect", "1"]);
    let cluster = wait_until(&agent, PEEK_DECISION_PATH, |answer| {
        answer["decision"] == "bootstrap"
    })["cluster_id"]
        .clone();
    let (id, at) = (cluster.as_str().unwrap(), agent.http_flag());
    let mut command = agent_command();
    command.args(["bootstrap", "resolve", "--keep", id, "--yes", &at]);
    let typed = command
        .env_remove("SUDO_USER")
        .env("USER", "ada")
        .output()
        .unwrap();
    assert!(typed.status.success(), "{typed:?}");
    let directive = agent.get(PEEK_DECISION_PATH).json()["resolved"][0].clone();
    let here = agent.get("/v1/self").json()["id"].clone();
    assert_eq!(
        (&directive["keep"], &directive["by"], &directive["said_at"]),
        (&cluster, &json!("ada"), &here)
    );
    assert!(
        directive["at"].as_str().unwrap().starts_with("20"),
        "{directive}"
    );
    let head = |from: &str| {
        format!(
            "POST /v1/bootstrap/resolve HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nFrom: {from}\r\n"
        )
    };
    let body = json!({ "keep": cluster }).to_string();
    let (status, detail) = agent.send(&head(&"x".repeat(65)), &body).problem();
    assert!(
        status == 400 && detail.starts_with("header `From`: "),
        "{status} {detail}"
    );
    assert_eq!(agent.send(&head("grace@example.com"), &body).status(), 200);
    assert!(
        agent.get(PEEK_DECISION_PATH).json()["resolved"]
            .to_string()
            .contains("grace@example.com")
    );
}
