//! Tests bootstrap as servers and operators see it, using real agents on loopback, the HTTP API and the command line.

use std::{fs, process::Stdio, rc::Rc, sync::Barrier, thread, time::Duration};

use serde_json::{Value, json};

use crate::support::{
    cluster::{self, loopback},
    process::{AgentProcess, TestDir, agent_command, run},
    wait::{now, poll_until},
};

const EXIT_TIMED_OUT: i32 = 3;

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
    let slot = |number: usize| {
        let addr = loopback();
        AgentSlot {
            dir: Rc::new(TestDir::new()),
            gossip: format!("{addr}:7946"),
            http: format!("{addr}:7947"),
            name: format!("node-{number}"),
        }
    };
    (1..=count).map(slot).collect()
}

pub(crate) fn seeds(slots: &[AgentSlot]) -> String {
    slots
        .iter()
        .map(|slot| slot.gossip.as_str())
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
fn bootstrap_cluster(slots: &[AgentSlot]) -> (Vec<AgentProcess>, Value) {
    let seeds = seeds(slots);
    let agents: Vec<AgentProcess> = slots.iter().map(|slot| slot.start_server(&seeds)).collect();
    let answers: Vec<Value> = agents
        .iter()
        .map(|agent| wait_for_decision(agent, "bootstrap"))
        .collect();
    for answer in &answers {
        assert_eq!(answer["founders"], answers[0]["founders"]);
        assert_eq!(answer["cluster_id"], answers[0]["cluster_id"]);
    }
    (agents, answers[0].clone())
}

/// Starts agents and waits until they agree on an initial configuration, without requesting the decision as a server
/// would. Returns them and the first agent's decision.
pub(crate) fn bootstrap_without_polling(slots: &[AgentSlot]) -> (Vec<AgentProcess>, Value) {
    bootstrap_with_flags(slots, &[])
}

/// Does the same as `bootstrap_without_polling` with a gossip key, so that an operator directive on one agent applies
/// to all.
pub(crate) fn bootstrap_with_key(slots: &[AgentSlot]) -> (Vec<AgentProcess>, Value) {
    bootstrap_with_flags(
        slots,
        &["--encrypt-key-file", &slots[0].dir.gossip_key_file()],
    )
}

fn bootstrap_with_flags(slots: &[AgentSlot], flags: &[&str]) -> (Vec<AgentProcess>, Value) {
    let seeds = seeds(slots);
    let flags = [&["--bootstrap-expect", "3", "--join", &seeds], flags].concat();
    let agents: Vec<AgentProcess> = slots.iter().map(|slot| slot.start(&flags)).collect();
    let met = |answer: &Value| answer["decision"] == "bootstrap";
    let answers: Vec<Value> = agents
        .iter()
        .map(|agent| wait_until(agent, PEEK_DECISION_PATH, met))
        .collect();
    (agents, answers[0].clone())
}

/// Bootstraps a cluster and reports it as established. Returns the agents and the first agent's decision before the
/// report.
pub(crate) fn establish_cluster(slots: &[AgentSlot]) -> (Vec<AgentProcess>, Value) {
    let (agents, answer) = bootstrap_cluster(slots);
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
    let slots = agent_slots(3);
    let (agents, _) = bootstrap_without_polling(&slots);
    let poll_as_empty_server = |host: usize, generation: &str| {
        let id = format!("{generation}-{host}");
        let report = json!({"server_id": id, "has_state": false});
        agents[host].put("/v1/server", &report.to_string());
        agents[host]
            .get(&format!("/v1/bootstrap?server_id={id}"))
            .json()
    };

    // Reading `bootstrap` with a server id counts as that server's first start.
    for host in 0..3 {
        assert_eq!(
            poll_as_empty_server(host, "first")["decision"],
            "bootstrap",
            "host {host}"
        );
    }

    // The first server to return with a new id must wait. Once all three poll with new ids, each may bootstrap.
    let mut decided = [false; 3];
    let began = now();
    assert_eq!(
        first_reason_code(&poll_as_empty_server(0, "second")),
        "server_state_lost"
    );
    while decided != [true; 3] {
        assert!(began.elapsed() < TIMEOUT, "got `bootstrap`: {decided:?}");
        for (host, decided) in decided.iter_mut().enumerate() {
            if !*decided {
                *decided = poll_as_empty_server(host, "second")["decision"] == "bootstrap";
            }
        }
    }
}

/// Three agents bootstrap while a client long-polls each, passing the index of its last response. Every client must be
/// woken by the decision, instead of seeing it only when its poll times out.
#[test]
fn long_polling_servers_get_decision_immediately() {
    const POLL_TIMEOUT_S: u64 = 20;

    let (addrs, seeds) = cluster::addrs(3);
    let all_decided = Barrier::new(addrs.len());
    let start_and_time_decision = |addr: &String| {
        let name = addr;
        let agent = cluster::start(name, addr, &["--join", &seeds, "--bootstrap-expect", "3"]);
        let began = now();
        let mut index = 0;
        loop {
            let answer = agent
                .get(&format!(
                    "/v1/bootstrap?index={index}&wait={POLL_TIMEOUT_S}s"
                ))
                .json();
            if answer["decision"] == "bootstrap" {
                break;
            }
            index = answer["index"].as_u64().unwrap();
        }
        let took = began.elapsed();
        // Keep this agent running until the others have decided.
        all_decided.wait();
        took
    };

    let took: Vec<Duration> = thread::scope(|scope| {
        let waiting: Vec<_> = addrs
            .iter()
            .map(|addr| scope.spawn(|| start_and_time_decision(addr)))
            .collect();
        waiting
            .into_iter()
            .map(|waiting| waiting.join().unwrap())
            .collect()
    });

    let well_before_timeout = Duration::from_secs(POLL_TIMEOUT_S - 5);
    assert!(
        took.iter().all(|took| *took < well_before_timeout),
        "{took:?}"
    );
}

/// Three agents with `--bootstrap-expect 3` agree on one cluster, whichever of them starts first.
#[test]
fn three_servers_start_in_any_order() {
    let slots = agent_slots(3);
    let seeds = seeds(&slots);

    for order in [[2, 0, 1], [1, 2, 0]] {
        let mut agents: Vec<AgentProcess> = order
            .iter()
            .map(|at| slots[*at].start_server(&seeds))
            .collect();
        let answers: Vec<Value> = agents
            .iter()
            .map(|agent| wait_for_decision(agent, "bootstrap"))
            .collect();

        // All agree on the same founders, sorted by id, and each has its own ordinal.
        let ids: Vec<&str> = answers[0]["founders"]
            .as_array()
            .unwrap()
            .iter()
            .map(|founder| founder["id"].as_str().unwrap())
            .collect();
        assert_eq!(ids.len(), 3, "{order:?}: {ids:?}");
        assert!(ids.is_sorted(), "{order:?}: {ids:?}");
        let mut ordinals: Vec<u64> = answers
            .iter()
            .map(|answer| answer["me"]["ordinal"].as_u64().unwrap())
            .collect();
        ordinals.sort_unstable();
        assert_eq!(ordinals, [1, 2, 3], "{order:?}");
        for answer in &answers {
            assert_eq!(answer["founders"], answers[0]["founders"], "{order:?}");
            assert_eq!(answer["cluster_id"], answers[0]["cluster_id"], "{order:?}");
            assert_eq!(answer["established"], json!(false), "{order:?}");
            // No server has reported to these agents.
            assert_eq!(first_reason_code(answer), "server_unknown", "{order:?}");
        }

        // Wipe the agents so that the next round bootstraps a new cluster.
        for agent in &mut agents {
            assert_eq!(agent.post("/v1/leave", "").status(), 200, "{order:?}");
            assert_eq!(agent.wait_for_exit(), 0, "{order:?}");
        }
        for slot in &slots {
            fs::remove_dir_all(slot.dir.0.join("state")).unwrap();
        }
    }
}

#[test]
fn decision_survives_restart_and_becomes_resume_after_report() {
    const RESTARTED: usize = 0;
    const REPORTER: usize = 1;

    let slots = agent_slots(3);
    let (mut agents, answer) = bootstrap_cluster(&slots);

    // All three have decided `bootstrap`. Kill one, and start it again with the same state directory.
    drop(agents.remove(RESTARTED));
    let restarted = slots[RESTARTED].start_server(&seeds(&slots));

    assert_eq!(
        wait_for_decision(&restarted, "bootstrap")["founders"],
        answer["founders"]
    );
    agents.insert(RESTARTED, restarted);

    // One server reports the cluster as established, naming voters by ordinal or by id.
    let body = json!({"cluster_id": answer["cluster_id"], "config_index": 7,
                      "voters": [{"ordinal": 1}, {"id": answer["founders"][1]["id"]}, {"ordinal": 3}]});
    let response = agents[REPORTER].put("/v1/bootstrap/established", &body.to_string());

    assert_eq!(response.status(), 200);
    assert_eq!(response.json()["decision"], json!("resume"));
    for agent in &agents {
        let resumed = wait_for_decision(agent, "resume");
        assert_eq!(resumed["established"], json!(true), "{resumed}");
        assert_eq!(resumed["config_index"], json!(7), "{resumed}");
        let waited = run(["wait", "--for", "established", &agent.http_flag()]);
        assert_eq!(waited.code, 0, "{waited:?}");
    }

    let metrics = agents[RESTARTED].get("/metrics").body;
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
        agents[RESTARTED].get("/v1/info").json()["founding"]["cluster_id"],
        answer["cluster_id"]
    );
}

/// A new server id after the first start means that the data directory was replaced.
#[test]
fn founder_with_new_server_id_must_wait() {
    let slots = agent_slots(3);
    let (agents, _) = bootstrap_without_polling(&slots);
    let agent = &agents[0];
    let report_empty_server = |id: &str| {
        let body = json!({"server_id": id, "has_state": false, "once": true});
        agent.put("/v1/server", &body.to_string()).json()
    };

    // The server reports and then reads the decision with its id, which the agent records as its first start.
    assert_eq!(report_empty_server("first")["decision"], "bootstrap");
    assert_eq!(
        agent.get("/v1/bootstrap?server_id=first").json()["decision"],
        "bootstrap"
    );

    let lost = report_empty_server("second");

    // The response withholds everything that the server could start with.
    assert_eq!(lost["decision"], json!("wait"));
    assert_eq!(first_reason_code(&lost), "server_state_lost");
    assert_eq!(lost.get("founders"), None);
    assert_eq!(lost.get("voters"), None);
    assert_eq!(lost.get("me"), None);

    // The original directory returns.
    assert_eq!(report_empty_server("first")["decision"], "bootstrap");
    let server = agent.get("/v1/self").json()["server"].clone();
    assert_eq!(
        server,
        json!({"server_id": "first", "has_state": false, "cluster_id": null, "up": null})
    );
}

/// A server that sends heartbeats owns its agent. A second server must wait, and does not take over the first one's
/// start history.
#[test]
fn second_server_on_same_agent_must_wait() {
    let slots = agent_slots(3);
    let (agents, _) = bootstrap_without_polling(&slots);
    let agent = &agents[0];
    let send_heartbeat = |id: &str| {
        agent
            .put(
                "/v1/server",
                &json!({"server_id": id, "has_state": false}).to_string(),
            )
            .json()
    };

    // Ownership begins with the second heartbeat.
    assert_eq!(send_heartbeat("first")["decision"], "bootstrap");
    assert_eq!(send_heartbeat("first")["decision"], "bootstrap");

    assert_eq!(
        first_reason_code(&send_heartbeat("second")),
        "another_server"
    );
    assert_eq!(
        first_reason_code(&agent.get("/v1/bootstrap?server_id=second").json()),
        "another_server"
    );
    assert_eq!(
        agent.get("/v1/bootstrap?server_id=first").json()["decision"],
        "bootstrap"
    );
}

/// The first start fails on all three servers, and their data is removed. They retry only once all three are confirmed
/// to have no data; while one is missing, none does.
#[test]
fn failed_first_start_is_retried_once_all_servers_are_empty() {
    let slots = agent_slots(3);
    let (agents, _) = bootstrap_without_polling(&slots);
    let data = |host: usize| slots[host].dir.0.join("data").display().to_string();
    let exec = |host: usize, timeout: &str, command: &[&str]| {
        let data = data(host);
        let exec = [
            "exec",
            &agents[host].http_flag(),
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

    // Each server starts and writes a file, which is then removed.
    for host in 0..3 {
        let log = format!("{}/log", data(host));
        assert_eq!(
            exec(host, "30s", &["touch", &log]).wait().unwrap().code(),
            Some(0),
            "the first start of {host}"
        );
        fs::remove_file(log).unwrap();
    }

    // One server retries alone, and times out.
    let alone = exec(0, "3s", &["echo", "STARTED"])
        .wait_with_output()
        .unwrap();
    let error = String::from_utf8(alone.stderr).unwrap();

    assert_eq!(alone.status.code(), Some(EXIT_TIMED_OUT), "{error}");
    assert!(
        error.contains("are not all confirmed to be empty"),
        "{error}"
    );

    // All three retry together.
    let again: Vec<_> = (0..3)
        .map(|host| exec(host, "30s", &["echo", "STARTED"]))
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

/// A server that arrives after the cluster is established gets the decision `join`, and is not a voter yet.
#[test]
fn fourth_server_joins() {
    let slots = agent_slots(4);
    let (_agents, answer) = establish_cluster(&slots[..3]);

    let fourth = slots[3].start_server(&slots[1].gossip);
    let joins = wait_for_decision(&fourth, "join");

    assert_eq!(joins["voters"].as_array().unwrap().len(), 3);
    assert_eq!(joins["cluster_id"], answer["cluster_id"]);
    assert_eq!(
        joins["me"],
        json!({"founder": false, "voter": false, "ordinal": null})
    );
}

#[test]
fn cluster_restarts_after_permanent_founder_loss() {
    let slots = agent_slots(3);
    let (agents, answer) = establish_cluster(&slots);

    // All agents stop, and the first never returns.
    drop(agents);
    let seeds = seeds(&slots);
    let survivors: Vec<AgentProcess> = slots[1..]
        .iter()
        .map(|slot| slot.start_server(&seeds))
        .collect();

    for agent in &survivors {
        assert_eq!(
            wait_for_decision(agent, "resume")["cluster_id"],
            answer["cluster_id"]
        );
        let quorum = wait_until(agent, "/v1/quorum", |answer| answer["status"] == "quorate");
        assert_eq!(quorum["voters"], 3, "{quorum}");
        assert_eq!(quorum["voters_alive"], 2, "{quorum}");
        assert_eq!(quorum["required"], 2, "{quorum}");
        assert_eq!(quorum["basis"], "voters", "{quorum}");
    }
}

/// Three agents have agreed on a cluster, but no server has started. An override replaces it with a cluster of two.
/// Once that has formed, another override or a reset needs consent to data loss.
#[test]
fn operator_can_override_and_reset() {
    const NODE_1: usize = 0;
    const NODE_2: usize = 1;
    const LEFT_OUT: usize = 2;

    let slots = agent_slots(3);
    let (agents, before) = bootstrap_without_polling(&slots);
    assert_eq!(before["established"], false);

    let ids: Vec<Value> = agents
        .iter()
        .map(|agent| agent.get("/v1/self").json()["id"].clone())
        .collect();
    let id = |at: usize| ids[at].as_str().unwrap();
    let new_founders = format!("{},{}", id(NODE_1), id(NODE_2));
    let run_override_on = |at: usize| {
        run([
            "bootstrap",
            "override",
            &agents[at].http_flag(),
            "--founders",
            &new_founders,
            "--yes",
        ])
    };

    // Without a gossip key, the override has no effect until it has been run on both new founders.
    let first_override = run_override_on(NODE_1);

    assert_eq!(first_override.code, 0, "{first_override:?}");
    assert!(
        first_override
            .stderr
            .starts_with("This bootstraps a new cluster in place of cluster "),
        "{first_override:?}"
    );
    assert!(
        first_override.stderr.contains(
            "node-2 does not accept operator commands from other agents without --encrypt-key-file"
        ),
        "{first_override:?}"
    );
    assert!(
        first_override
            .stdout
            .ends_with(" once the same command has been run on those nodes too\n"),
        "{first_override:?}"
    );
    let pending = wait_until(&agents[NODE_2], PEEK_DECISION_PATH, |answer| {
        answer["overrides"] != json!([])
    });
    assert_eq!(
        pending["cluster_id"], before["cluster_id"],
        "node-2 knows of the override, but must not apply it yet"
    );

    let second_override = run_override_on(NODE_2);

    assert_eq!(second_override.code, 0, "{second_override:?}");
    assert!(
        second_override.stdout.ends_with(" will be bootstrapped\n"),
        "{second_override:?}"
    );
    let has_new_cluster = |answer: &Value| answer["cluster_id"] != before["cluster_id"];
    let answers: Vec<Value> = agents
        .iter()
        .map(|agent| wait_until(agent, PEEK_DECISION_PATH, has_new_cluster))
        .collect();
    assert_eq!(answers[NODE_1]["decision"], "bootstrap");
    assert_eq!(answers[NODE_2]["decision"], "bootstrap");
    assert_eq!(answers[LEFT_OUT]["decision"], "join");

    // Once the new cluster has formed, both commands are refused without consent.
    let formed = run(["bootstrap", "complete", &agents[NODE_1].http_flag()]);
    assert_eq!(formed.code, 0, "{formed:?}");
    let cluster = answers[NODE_1]["cluster_id"].as_str().unwrap();

    let refused = agents[NODE_1].post(
        "/v1/bootstrap/override",
        &json!({"founders": [id(NODE_1)]}).to_string(),
    );
    let expected = format!(
        "cluster {cluster} has already formed: an override would create a second cluster (split brain); if its data is \
         lost anyway, pass --i-will-lose-data"
    );
    assert_eq!(refused.problem(), (409, expected));

    let refused = agents[NODE_1].post("/v1/bootstrap/reset", "{}");
    let expected = format!(
        "cluster {cluster} has already formed: forgetting it needs \"i_will_lose_data\":true"
    );
    assert_eq!(refused.problem(), (409, expected));

    let refused = run(["bootstrap", "reset", &agents[NODE_1].http_flag(), "--yes"]);
    assert_eq!(refused.code, 1, "{refused:?}");
    assert!(refused.stderr.contains("has already formed"), "{refused:?}");

    // With consent, the agent is reset, and then joins as a new node.
    let old_id = id(NODE_1);
    let reset = run([
        "bootstrap",
        "reset",
        &agents[NODE_1].http_flag(),
        "--i-will-lose-data",
        "--yes",
    ]);

    assert_eq!(reset.code, 0, "{reset:?}");
    assert!(
        reset
            .stdout
            .starts_with("the agent was reset; its new node id is "),
        "{reset:?}"
    );

    // The reset agent listens on the same address, where the old instance may still be finishing responses.
    let began = now();
    let has_new_id = || {
        let shown = run(["self", &agents[NODE_1].http_flag(), "--format", "json"]);
        shown.code == 0 && serde_json::from_str::<Value>(&shown.stdout).unwrap()["id"] != old_id
    };
    while !has_new_id() {
        assert!(
            began.elapsed() < TIMEOUT,
            "the agent has not restarted with a new id"
        );
    }
    assert_eq!(
        wait_for_decision(&agents[NODE_1], "join")["cluster_id"],
        cluster
    );
}

/// An operator reduces three voters to one with `bootstrap adopt`, as after the loss of two servers. That list wins
/// over their reports, whatever their index. Their agents keep running here, to deliver those reports.
#[test]
fn operator_voter_list_supersedes_reports_of_lost_servers() {
    const SURVIVOR: usize = 0;
    const LOST: usize = 1;
    const ALSO_LOST: usize = 2;

    let slots = agent_slots(3);
    let (agents, answer) = establish_cluster(&slots);
    let cluster = answer["cluster_id"].as_str().unwrap();
    let voter_ids = |answer: &Value| -> Vec<Value> {
        let voters = answer["voters"].as_array().into_iter().flatten();
        voters.map(|voter| voter["id"].clone()).collect()
    };
    let three_voters_at_index = |index: u32| {
        let voters: Vec<Value> = [1, 2, 3]
            .iter()
            .map(|ordinal| json!({"ordinal": ordinal}))
            .collect();
        json!({"cluster_id": cluster, "config_index": index, "voters": voters}).to_string()
    };

    // Every agent has a lost server's list before the operator steps in.
    let earlier_index = 90;
    let earlier_report = agents[LOST].put(
        "/v1/bootstrap/established",
        &three_voters_at_index(earlier_index),
    );
    assert_eq!(earlier_report.status(), 200);
    for agent in &agents {
        let answer = wait_until(agent, PEEK_DECISION_PATH, |answer| {
            answer["config_index"] == earlier_index
        });
        assert_eq!(voter_ids(&answer).len(), 3, "{answer}");
    }

    let survivor_id = agents[SURVIVOR].get("/v1/self").json()["id"]
        .as_str()
        .unwrap()
        .to_owned();
    let adopted = run([
        "bootstrap",
        "adopt",
        "--voter",
        &survivor_id,
        "--yes",
        &agents[SURVIVOR].http_flag(),
    ]);

    assert_eq!(adopted.code, 0, "{adopted:?}");
    assert!(
        adopted
            .stdout
            .contains(&format!("cluster {cluster} is adopted")),
        "{adopted:?}"
    );
    assert!(
        adopted
            .stderr
            .contains("replacing the voter list that the agents have now"),
        "{adopted:?}"
    );
    let only_survivor = [json!(survivor_id)];
    for agent in &agents {
        wait_until(agent, PEEK_DECISION_PATH, |answer| {
            voter_ids(answer) == only_survivor
        });
    }

    // A lost server's later report changes nothing, despite its higher index.
    let later_report = agents[ALSO_LOST].put(
        "/v1/bootstrap/established",
        &three_voters_at_index(earlier_index + 5),
    );

    assert_eq!(later_report.status(), 200);
    assert_eq!(voter_ids(&later_report.json()), only_survivor);
    for agent in &agents {
        let answer = agent.get(PEEK_DECISION_PATH).json();
        assert_eq!(voter_ids(&answer), only_survivor, "{answer}");
    }
    let quorum = wait_until(&agents[SURVIVOR], "/v1/quorum", |answer| {
        answer["has_quorum"] == true
    });
    assert_eq!(quorum["voters"], 1);
}

/// An override replaces the agreed cluster with a new one, and needs the consent of every founder that it names. A
/// founder whose server has been started refuses. The others wait until the override is cancelled.
#[test]
fn refused_override_has_no_effect_and_can_be_cancelled() {
    const OPERATOR: usize = 0;
    const STARTED_NODE_2: usize = 1;
    const BYSTANDER: usize = 2;

    // On a busy machine, the command can end before a founder has answered. A second override would replace the first.
    let ((agents, original, refused), _) = poll_until(4 * TIMEOUT, || {
        // Three agents agree on a cluster. Their gossip key lets an override on one of them reach the others.
        let slots = agent_slots(3);
        let (agents, original) = bootstrap_with_key(&slots);

        // With `begun`, the server of node-2 announces that it starts on this response.
        let begun =
            json!({"server_id": "s", "has_state": false, "once": true, "begun": true}).to_string();
        assert_eq!(
            agents[STARTED_NODE_2].put("/v1/server", &begun).json()["decision"],
            "bootstrap"
        );

        let same_founders: Vec<&str> = (0..3)
            .map(|at| original["founders"][at]["id"].as_str().unwrap())
            .collect();
        let refused = run([
            "bootstrap",
            "override",
            &agents[OPERATOR].http_flag(),
            "--founders",
            &same_founders.join(","),
            "--yes",
        ]);
        if refused.stderr.contains("has not answered") {
            return Err(refused.stderr);
        }
        Ok((agents, original, refused))
    });

    assert_eq!(refused.code, 1, "{refused:?}");
    assert_eq!(refused.stdout, "", "{refused:?}");
    assert!(
        refused.stderr.contains(
            "node-2 has a server that has been started, holds data, or was told to start"
        ),
        "{refused:?}"
    );

    // The override would end the current cluster, but stays incomplete without the consent of node-2.
    let is_pending = |answer: &Value| answer["reasons"][0]["code"] == "override_pending";
    wait_until(&agents[BYSTANDER], PEEK_DECISION_PATH, is_pending);
    let answer = wait_until(&agents[OPERATOR], PEEK_DECISION_PATH, is_pending);
    let pending_override = &answer["overrides"][0];
    assert_eq!(pending_override["complete"], json!(false));
    assert_eq!(pending_override["ends"], json!([original["cluster_id"]]));
    assert_eq!(pending_override["missing"][0]["name"], "node-2");
    assert_eq!(
        wait_for_decision(&agents[STARTED_NODE_2], "bootstrap")["cluster_id"],
        original["cluster_id"],
        "the started founder must keep its cluster"
    );

    // Forgetting the override's cluster cancels the override.
    let override_cluster = pending_override["cluster_id"].as_str().unwrap();
    for agent in [&agents[OPERATOR], &agents[BYSTANDER]] {
        let reset = run([
            "bootstrap",
            "reset",
            &agent.http_flag(),
            "--cluster",
            override_cluster,
            "--yes",
        ]);

        assert_eq!(reset.code, 0, "{reset:?}");
        let answer = wait_until(agent, PEEK_DECISION_PATH, |answer| {
            answer["decision"] == "bootstrap"
        });
        assert_eq!(answer["cluster_id"], original["cluster_id"], "{answer}");
    }
}

/// In a split brain, a server that has received `bootstrap` keeps that decision and sees the conflict. A server in
/// neither cluster waits until an operator chooses one.
#[test]
fn split_brain_blocks_only_servers_in_neither_cluster() {
    const OUR_SEED: usize = 0;
    const THEIR_SEED: usize = 3;
    const NEWCOMER: usize = 6;

    // Two separate clusters of three form. On all six agents, `bootstrap` is read as a server would read it.
    let slots = agent_slots(7);
    let (mut agents, ours) = bootstrap_cluster(&slots[OUR_SEED..THEIR_SEED]);
    let (others, theirs) = bootstrap_cluster(&slots[THEIR_SEED..NEWCOMER]);
    agents.extend(others);

    // A voter of each cluster now has the other among its seeds.
    for at in [OUR_SEED, THEIR_SEED] {
        agents[at].kill();
        agents[at] = slots[at].start_server(&seeds(&slots[..NEWCOMER]));
    }
    let newcomer = slots[NEWCOMER].start(&[
        "--join-only",
        "--join",
        &format!("{},{}", slots[OUR_SEED].gossip, slots[THEIR_SEED].gossip),
    ]);

    for (at, agent) in agents.iter().enumerate() {
        let sees_two_clusters = |answer: &Value| {
            answer["reasons"]
                .as_array()
                .unwrap()
                .iter()
                .any(|reason| reason["code"] == "two_clusters")
        };
        let answer = wait_until(agent, PEEK_DECISION_PATH, sees_two_clusters);
        let own = if at < THEIR_SEED { &ours } else { &theirs };
        assert_eq!(answer["decision"], json!("bootstrap"), "agent {at}");
        assert_eq!(answer["cluster_id"], own["cluster_id"], "agent {at}");
    }

    // The newcomer is shown both clusters, but no members that its server could start with.
    let answer = wait_for_decision(&newcomer, "conflict");
    let mut clusters = answer["clusters"].as_array().unwrap().clone();
    clusters.sort_by_key(Value::to_string);
    let mut both = vec![ours["cluster_id"].clone(), theirs["cluster_id"].clone()];
    both.sort_by_key(Value::to_string);
    assert_eq!(clusters, both);
    assert_eq!(first_reason_code(&answer), "two_clusters");
    assert_eq!(answer.get("founders"), None);
    assert_eq!(answer.get("voters"), None);
    let message = answer["reasons"][0]["message"].as_str().unwrap();
    let our_founders = "node-1, node-2, node-3";
    assert!(message.contains(our_founders), "{answer}");

    let waited = run(["wait", "--for", "bootstrap", &newcomer.http_flag()]);
    assert_eq!(waited.code, 1, "{waited:?}");
    assert!(
        waited.stderr.starts_with("conflict: split brain: cluster "),
        "{waited:?}"
    );

    // The operator chooses our cluster.
    let kept = ours["cluster_id"].as_str().unwrap();
    let resolved = run([
        "bootstrap",
        "resolve",
        "--keep",
        kept,
        "--yes",
        &newcomer.http_flag(),
    ]);

    assert_eq!(resolved.code, 0, "{resolved:?}");
    assert!(
        resolved
            .stdout
            .contains("without --encrypt-key-file run the same command on every other node"),
        "{resolved:?}"
    );
    assert_eq!(
        wait_for_decision(&newcomer, "join")["cluster_id"],
        ours["cluster_id"]
    );
}

/// node-1 expects three servers and node-2 expects two, so node-1 waits and says who disagrees.
#[test]
fn bootstrap_expect_mismatch_names_the_node() {
    let slots = agent_slots(2);
    let node_1 = slots[0].start_server(&seeds(&slots));
    let _node_2 = slots[1].start(&["--bootstrap-expect", "2", "--join", &slots[0].gossip]);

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
        wait_until(&node_1, "/v1/bootstrap", mismatch)["decision"],
        "wait"
    );
}

#[test]
fn join_only_and_cluster_id_never_bootstrap() {
    const JOIN_ONLY: usize = 3;
    const PINNED: usize = 4;
    const PINNED_ELSEWHERE: usize = 5;

    let slots = agent_slots(6);
    let founder_slots = &slots[..3];
    let founder_addr = founder_slots[0].gossip.as_str();

    // The agent waits although it expects only itself, until it meets a cluster of others.
    let join_only = slots[JOIN_ONLY].start(&["--join-only", "--bootstrap-expect", "1"]);
    assert_eq!(
        first_reason_code(&wait_for_decision(&join_only, "wait")),
        "join_only"
    );

    let (_founders, answer) = establish_cluster(founder_slots);
    assert_eq!(run(["join", &join_only.http_flag(), founder_addr]).code, 0);
    assert_eq!(
        wait_for_decision(&join_only, "join")["cluster_id"],
        answer["cluster_id"]
    );

    // With `--cluster-id`, an agent joins that cluster, or waits if it cannot find it.
    let cluster = answer["cluster_id"].as_str().unwrap();
    let pinned = slots[PINNED].start(&["--cluster-id", cluster, "--join", founder_addr]);
    assert_eq!(
        wait_for_decision(&pinned, "join")["cluster_id"],
        answer["cluster_id"]
    );

    let unknown_cluster = "00000000-0000-0000-0000-000000000001";
    let pinned_elsewhere = slots[PINNED_ELSEWHERE].start(&["--cluster-id", unknown_cluster]);
    let alone = wait_for_decision(&pinned_elsewhere, "wait");
    assert!(
        alone["reasons"][0]["message"]
            .as_str()
            .unwrap()
            .contains(unknown_cluster),
        "{alone}"
    );
    assert_eq!(
        pinned_elsewhere.get("/v1/info").json()["config"]["cluster_id"],
        unknown_cluster
    );
}

#[test]
fn rejections_name_field_value_and_fix() {
    let agent = AgentProcess::start(&[]);
    let id = "00000000-0000-0000-0000-000000000001";
    let put = |path: &str, body: Value| agent.put(path, &body.to_string()).problem();
    let report_established = |body: Value| put("/v1/bootstrap/established", body);

    let expected =
        "`server_id`: \"\" is not a valid server id: 1 to 128 bytes without control characters";
    let answer = put("/v1/server", json!({"server_id": "", "has_state": false}));
    assert_eq!(answer, (400, expected.to_owned()));

    let expected = "`cluster_id`: \"x\" is not a valid cluster id: a UUID as `chronik-agent bootstrap` prints it";
    assert_eq!(
        report_established(json!({"cluster_id": "x"})),
        (400, expected.to_owned())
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
        let (status, detail) = report_established(json!({"cluster_id": id, "voters": [voter]}));
        assert_eq!(status, 400, "{voter}: {detail}");
        assert!(detail.starts_with(expected), "{voter}: {detail}");
    }

    let (status, detail) = agent
        .post("/v1/bootstrap/override", r#"{"founders":[]}"#)
        .problem();
    assert_eq!(status, 400, "{detail}");
    assert!(
        detail.starts_with("`founders` is empty: send {"),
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
    let slots = agent_slots(3);
    let (agents, answer) = bootstrap_without_polling(&slots);
    let file = |name: &str, text: &str| {
        let path = slots[0].dir.0.join(name);
        fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let ids: Vec<&str> = answer["founders"]
        .as_array()
        .unwrap()
        .iter()
        .map(|founder| founder["id"].as_str().unwrap())
        .collect();
    let response = run(["bootstrap", &agents[1].http_flag(), "--format", "json"]).stdout;
    drop(agents);
    let response_file = file("answer.json", &response);

    let verified = run(["bootstrap", "verify", &response_file]);

    assert_eq!(verified.code, 0);
    assert_eq!(verified.stderr, "");
    assert!(
        verified
            .stdout
            .contains(answer["cluster_id"].as_str().unwrap()),
        "{verified:?}"
    );
    assert_eq!(
        verified.stdout.matches(": signed").count(),
        3,
        "{verified:?}"
    );
    assert!(
        verified
            .stdout
            .contains("does not prove that it is the only cluster with this name"),
        "{verified:?}"
    );

    // With `--ids`, every signer must be in the given list.
    let all_ids = file("mine", &format!("# ours\n{}\n", ids.join("\n")));
    assert_eq!(
        run(["bootstrap", "verify", &response_file, "--ids", &all_ids]).code,
        0
    );
    let two_ids = file("two", &ids[..2].join("\n"));
    let unlisted = run(["bootstrap", "verify", &response_file, "--ids", &two_ids]);
    assert_eq!(unlisted.code, 1, "{unlisted:?}");
    assert!(unlisted.stdout.contains("NOT AMONG YOURS"), "{unlisted:?}");
    assert!(
        unlisted.stderr.starts_with("1 of the nodes that"),
        "{unlisted:?}"
    );

    // The certificate also verifies without the response around it.
    let certificate = serde_json::from_str::<Value>(&response).unwrap()["certificate"].clone();
    assert_eq!(
        run([
            "bootstrap",
            "verify",
            &file("alone.json", &certificate.to_string())
        ])
        .code,
        0
    );

    // A changed address or a missing signature is detected.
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
        let refused = run([
            "bootstrap",
            "verify",
            &file("changed.json", &changed.to_string()),
        ]);
        assert_eq!(refused.code, 1, "{why}: {refused:?}");
        assert!(refused.stderr.contains("NOT PROVEN"), "{why}: {refused:?}");
        assert!(refused.stderr.contains(why), "{why}: {refused:?}");
    }

    // For a file that is no certificate, the error says how to get one.
    for (text, why) in [
        ("{}", "the file has no `certificate`"),
        ("torn", "invalid JSON"),
    ] {
        let refused = run(["bootstrap", "verify", &file("bad", text)]);
        assert_eq!(refused.code, 1, "{why}: {refused:?}");
        assert!(refused.stderr.contains(why), "{why}: {refused:?}");
        assert!(
            refused.stderr.contains("bootstrap --format json"),
            "{why}: {refused:?}"
        );
    }
}

/// `bootstrap resolve` is recorded with its time, its agent and its author. The author is the user who ran the
/// command, or the `From` header of the HTTP request.
#[test]
fn directive_records_author_and_time() {
    let agent = AgentProcess::start(&["--bootstrap-expect", "1"]);
    let cluster = wait_until(&agent, PEEK_DECISION_PATH, |answer| {
        answer["decision"] == "bootstrap"
    })["cluster_id"]
        .clone();
    let id = cluster.as_str().unwrap();

    let mut command = agent_command();
    command.args([
        "bootstrap",
        "resolve",
        "--keep",
        id,
        "--yes",
        &agent.http_flag(),
    ]);
    let resolved = command
        .env_remove("SUDO_USER")
        .env("USER", "ada")
        .output()
        .unwrap();

    assert!(resolved.status.success(), "{resolved:?}");
    let directive = agent.get(PEEK_DECISION_PATH).json()["resolved"][0].clone();
    let agent_id = agent.get("/v1/self").json()["id"].clone();
    assert_eq!(directive["keep"], cluster);
    assert_eq!(directive["by"], json!("ada"));
    assert_eq!(
        directive["said_at"], agent_id,
        "the agent that received the command"
    );
    let time = directive["at"].as_str().unwrap();
    assert!(time.parse::<jiff::Timestamp>().is_ok(), "{directive}");
    assert!(time.starts_with("20"), "not in this century: {directive}");

    // Over HTTP, an overlong author is rejected and a valid one is recorded.
    let head_from = |from: &str| {
        format!(
            "POST /v1/bootstrap/resolve HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nFrom: {from}\r\n"
        )
    };
    let body = json!({ "keep": cluster }).to_string();
    let max_author_length = 64;
    let overlong_author = "x".repeat(max_author_length + 1);
    let (status, detail) = agent.send(&head_from(&overlong_author), &body).problem();
    assert_eq!(status, 400, "{status} {detail}");
    assert!(detail.starts_with("header `From`: "), "{status} {detail}");

    assert_eq!(
        agent.send(&head_from("grace@example.com"), &body).status(),
        200
    );
    assert!(
        agent.get(PEEK_DECISION_PATH).json()["resolved"]
            .to_string()
            .contains("grace@example.com")
    );
}
