//! State directories that release 9312a66 wrote are migrated. `tests/golden/state/record-1` describes each of them.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use serde_json::{Value, json};

use crate::{
    api::bootstrap::PEEK_DECISION_PATH,
    support::{
        cluster::addrs,
        process::{AgentProcess, TestDir, run},
        wait::poll_until,
    },
};

const TIMEOUT: Duration = Duration::from_secs(90);
const BACKUP: &str = "state/node.record-1.json";
const EXPECT_THREE: &[&str] = &["--bootstrap-expect", "3"];

fn fixture(case: &str, node: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/golden/state/record-1")
        .join(case)
        .join(node)
}

/// The bootstrap state in a record.
fn state_in(path: &Path) -> Value {
    let text = fs::read_to_string(path).unwrap();
    serde_json::from_str::<Value>(text.split_once('\n').unwrap().1).unwrap()["founding"].take()
}

fn stored(case: &str, node: &str) -> Value {
    state_in(&fixture(case, node).join("node.json"))
}

fn former_id(case: &str, node: &str) -> String {
    stored(case, node)["node_id"].as_str().unwrap().to_owned()
}

/// A directory with a copy of a fixture. An empty `case` gives a new host.
fn install(case: &str, node: &str) -> TestDir {
    let dir = TestDir::new();
    fs::create_dir(dir.0.join("state")).unwrap();
    for file in fs::read_dir(fixture(case, node))
        .into_iter()
        .flatten()
        .filter(|_| !case.is_empty())
    {
        let file = file.unwrap();
        fs::copy(file.path(), dir.0.join("state").join(file.file_name())).unwrap();
    }
    dir
}

/// Hosts `a` to `f`, with the endpoints that they have in the fixtures.
struct FixtureHosts {
    addrs: Vec<String>,
}

impl FixtureHosts {
    fn new() -> Self {
        Self { addrs: addrs(6).0 }
    }

    fn start(&self, case: &str, node: &str, flags: &[&str]) -> AgentProcess {
        self.start_in(install(case, node), node, flags)
    }

    fn start_in(&self, dir: TestDir, node: &str, flags: &[&str]) -> AgentProcess {
        let index = "abcdef".find(node).unwrap();
        let (endpoint, seeds) = (
            format!("peer=10.0.0.{}:2380", index + 1),
            self.addrs[..3].join(","),
        );
        let own = [
            "--profile=local",
            "--node-name",
            node,
            "--bind",
            &self.addrs[index],
            "--endpoint",
            &endpoint,
        ];
        AgentProcess::launch(dir, &[&own[..], &["--join", &seeds], flags].concat())
    }
}

fn id(agent: &AgentProcess) -> Value {
    agent.get("/v1/self").json()["id"].take()
}

#[track_caller]
fn wait_for_response(agent: &AgentProcess, path: &str, is_met: impl Fn(&Value) -> bool) -> Value {
    poll_until(TIMEOUT, || {
        let response = agent.get(path).json();
        if is_met(&response) {
            Ok(response)
        } else {
            Err(response.to_string())
        }
    })
    .0
}

#[track_caller]
fn await_decision(agent: &AgentProcess, decision: &str) -> Value {
    wait_for_response(agent, PEEK_DECISION_PATH, |response| {
        response["decision"] == decision
    })
}

/// The decision and its reason codes, after a launcher has reported the server.
fn attest(agent: &AgentProcess, server_id: &str, has_state: bool) -> String {
    let request = json!({"server_id": server_id, "has_state": has_state, "once": true});
    let response = agent.put("/v1/server", &request.to_string()).json();
    let codes = response["reasons"]
        .as_array()
        .unwrap()
        .iter()
        .map(|reason| &reason["code"]);
    [&response["decision"]]
        .into_iter()
        .chain(codes)
        .map(|it| it.as_str().unwrap())
        .collect::<Vec<_>>()
        .join(" ")
}

fn column(list: &Value, field: &str) -> Vec<Value> {
    list.as_array()
        .into_iter()
        .flatten()
        .map(|entry| entry[field].clone())
        .collect()
}

#[test]
fn every_legacy_record_keeps_votes_cluster_and_decision() {
    for (case, node, decision) in [
        ("blank", "a", "wait"),
        ("promised", "a", "wait"),
        ("accepted", "a", "wait"),
        ("decided", "b", "bootstrap"),
        ("launched", "c", "bootstrap"),
        ("established", "a", "resume"),
        ("established", "c", "join"),
        ("established", "d", "resume"),
        ("established", "e", "join"),
        ("override", "a", "bootstrap"),
        ("adopted", "a", "resume"),
        ("conflict", "a", "conflict"),
    ] {
        let (before, flags) = (
            stored(case, node),
            if node == "e" {
                &["--role", "observer"]
            } else {
                EXPECT_THREE
            },
        );
        let mut agent = FixtureHosts::new().start(case, node, flags);
        let first_id = id(&agent);
        agent.kill();
        agent.restart();
        let myself = agent.get("/v1/self").json();
        assert_eq!(
            (&myself["id"], &myself["former_id"]),
            (&first_id, &before["node_id"]),
            "{case}/{node}"
        );
        let backup = fs::read(agent.dir.0.join(BACKUP)).unwrap();
        assert_eq!(
            backup,
            fs::read(fixture(case, node).join("node.json")).unwrap()
        );
        let after = state_in(&agent.dir.0.join("state/node.json"));
        assert_eq!(
            (&after["promised"], &after["accepted"]),
            (&before["promised"], &before["accepted"])
        );

        let (response, cluster) = (await_decision(&agent, decision), &before["cluster"]);
        if decision == "conflict" {
            assert_eq!(
                response["clusters"],
                json!([cluster["id"], before["rival"]])
            );
        } else if decision != "wait" {
            assert_eq!(response["cluster_id"], cluster["id"], "{case}/{node}");
            for field in ["established", "config_index"] {
                assert_eq!(response[field], cluster[field], "{case}/{node}");
            }
            for field in ["name", "addr", "endpoints"] {
                assert_eq!(
                    column(&response["founders"], field),
                    column(&cluster["founding"]["founders"], field)
                );
            }
            let rename = |id: Value| {
                if id == before["node_id"] {
                    first_id.clone()
                } else {
                    id
                }
            };
            let voters: Vec<Value> = column(&cluster["voters"], "id")
                .into_iter()
                .map(rename)
                .collect();
            assert_eq!(column(&response["voters"], "id"), voters, "{case}/{node}");
            assert_eq!(
                column(&response["voters"], "ordinal"),
                column(&cluster["voters"], "ordinal")
            );
        }
    }
}

#[test]
fn etcd_initialised_with_other_token_is_not_treated_as_foreign() {
    let hosts = FixtureHosts::new();
    let server = format!("--server=etcd=http://{}:2379", hosts.addrs[5]);
    let agent = hosts.start("established", "a", &["--bootstrap-expect=3", &server]);
    let request =
        json!({"server_id": "etcd-a", "has_state": true, "once": true, "group": "1234abcd"});
    let response = agent.put("/v1/server", &request.to_string()).json();
    assert_eq!(response["decision"], "resume", "{response}");
    assert!(
        !column(&response["reasons"], "code").contains(&json!("server_disagrees")),
        "{response}"
    );
}

#[test]
fn check_accepts_legacy_record_without_modifying_it() {
    let dir = install("established", "d");
    let state = dir.0.join("state");
    let ended = run([
        "--check",
        "--bind=127.0.0.1:0",
        "--http=127.0.0.1:0",
        "--state-dir",
        state.to_str().unwrap(),
    ]);
    assert_eq!(ended.code, 0, "{}", ended.stderr);
    assert_eq!(fs::read_dir(&state).unwrap().count(), 2);
    for file in ["node.json", "peers.json"] {
        assert_eq!(
            fs::read(state.join(file)).unwrap(),
            fs::read(fixture("established", "d").join(file)).unwrap()
        );
    }
}

#[test]
fn interrupted_migration_is_retried() {
    let dir = install("established", "a");
    let original = fs::read_to_string(dir.0.join("state/node.json")).unwrap();
    // A directory in place of the temporary file makes the last step fail.
    let obstacle = dir.0.join("state/.node.json.chronik-agent");
    fs::create_dir(&obstacle).unwrap();
    let state = dir.0.join("state");
    let ended = run([
        "--bind=127.0.0.1:0",
        "--http=127.0.0.1:0",
        "--state-dir",
        state.to_str().unwrap(),
    ]);
    assert!(
        ended.code != 0 && ended.stderr.contains("node.json: cannot write it"),
        "{ended:?}"
    );
    for file in ["state/node.json", BACKUP] {
        assert_eq!(fs::read_to_string(dir.0.join(file)).unwrap(), original);
    }
    fs::remove_dir(&obstacle).unwrap();
    fs::write(&obstacle, "chronik-agent keyed rec").unwrap();
    await_decision(
        &FixtureHosts::new().start_in(dir, "a", EXPECT_THREE),
        "resume",
    );
}

#[test]
fn migrated_server_starts_only_with_its_data() {
    let launched = stored("launched", "a")["claim"]["server_id"].take();
    let launched = launched.as_str().unwrap();
    for (case, node, server_id, has_state, expected) in [
        ("decided", "a", "new", false, "bootstrap"),
        ("override", "a", "s1", false, "bootstrap"),
        ("launched", "a", launched, true, "bootstrap"),
        ("launched", "a", launched, false, "wait server_state_lost"),
        ("established", "a", launched, true, "resume"),
        (
            "established",
            "a",
            launched,
            false,
            "wait server_state_lost",
        ),
        ("established", "d", "d", true, "resume"),
        ("established", "d", "d", false, "wait server_state_lost"),
    ] {
        let agent = FixtureHosts::new().start(case, node, EXPECT_THREE);
        assert_eq!(
            attest(&agent, server_id, has_state),
            expected,
            "{case}/{node}, has data: {has_state}"
        );
    }
}

#[test]
fn accepted_config_completes_with_same_cluster_id() {
    let hosts = FixtureHosts::new();
    let agents = [("accepted", "a"), ("blank", "b"), ("blank", "c")];
    let agents = agents.map(|(case, node)| hosts.start(case, node, EXPECT_THREE));
    for (ordinal, agent) in (1..).zip(&agents) {
        let response = await_decision(agent, "bootstrap");
        assert_eq!(
            response["cluster_id"],
            stored("accepted", "a")["accepted"]["founding"]["id"]
        );
        assert_eq!(response["me"]["ordinal"], ordinal);
    }
}

#[test]
fn founders_can_be_named_by_former_ids() {
    let (hosts, nodes) = (FixtureHosts::new(), ["a", "b", "c"]);
    let flags = [
        "--founders",
        &nodes.map(|node| former_id("blank", node)).join(","),
    ];
    let mut agents = vec![
        hosts.start("blank", "a", &flags),
        hosts.start("blank", "b", &flags),
    ];
    let missing = format!(
        "match no upgraded agent, or more than one ({})",
        former_id("blank", "c")
    );
    wait_for_response(&agents[0], PEEK_DECISION_PATH, |response| {
        response["reasons"].to_string().contains(&missing)
    });
    agents.push(hosts.start("blank", "c", &flags));
    let founders = column(&await_decision(&agents[0], "bootstrap")["founders"], "id");
    for agent in &agents {
        assert_eq!(
            column(&await_decision(agent, "bootstrap")["founders"], "id"),
            founders
        );
        assert!(founders.contains(&id(agent)));
    }
}

#[test]
fn launched_founders_restart_once_all_are_empty() {
    let hosts = FixtureHosts::new();
    let agents = ["a", "b", "c"].map(|node| hosts.start("launched", node, EXPECT_THREE));
    poll_until(TIMEOUT, || {
        let decisions = agents
            .each_ref()
            .map(|agent| attest(agent, "emptied", false));
        decisions
            .iter()
            .any(|it| it == "bootstrap")
            .then_some(())
            .ok_or(format!("{decisions:?}"))
    });
}

#[test]
fn cluster_regains_quorum_without_one_voter_and_accepts_former_ids() {
    let keys = TestDir::new();
    let key = keys.gossip_key_file();
    for flags in [
        EXPECT_THREE.to_vec(),
        [EXPECT_THREE, &["--encrypt-key-file", &key]].concat(),
    ] {
        let hosts = FixtureHosts::new();
        let [former_a, former_b, former_d, former_e] =
            ["a", "b", "d", "e"].map(|it| former_id("established", it));
        let [a, d] = ["a", "d"].map(|node| hosts.start("established", node, &flags));
        let observer = hosts.start(
            "established",
            "e",
            &[&["--role", "observer"], &flags[2..]].concat(),
        );
        let joiner = hosts.start("", "f", &flags);
        let agents = [&a, &d, &observer, &joiner];
        for agent in agents {
            let voters = [id(&a), json!(former_b), id(&d)];
            let response = wait_for_response(agent, PEEK_DECISION_PATH, |response| {
                column(&response["voters"], "id") == voters
            });
            assert_eq!(column(&response["founders"], "name"), ["a", "b", "c"]);
            wait_for_response(agent, "/v1/quorum", |quorum| quorum["status"] == "quorate");
        }
        assert_eq!(
            await_decision(&joiner, "join")["cluster_id"],
            stored("established", "a")["cluster"]["id"]
        );
        wait_for_response(&a, &format!("/v1/rtt?to={former_e}"), |rtt| {
            rtt["to"]["id"] == id(&observer)
        });

        let complete = |agent: &AgentProcess, index: &str, voters: &[&str]| {
            let mut words = vec![
                "bootstrap".to_owned(),
                "complete".to_owned(),
                agent.http_flag(),
            ];
            words.push(format!("--config-index={index}"));
            words.extend(voters.iter().map(|voter| format!("--voter={voter}")));
            let ended = run(words);
            assert_eq!(ended.code, 0, "{}", ended.stderr);
        };
        complete(&a, "7", &["1", "peer=10.0.0.2:2380", &former_d]);
        assert_eq!(
            a.get(PEEK_DECISION_PATH).json()["reasons"],
            json!([]),
            "the same list with the same index"
        );
        complete(
            &d,
            "8",
            &[&former_a, &former_d, id(&joiner).as_str().unwrap()],
        );
        for agent in agents {
            wait_for_response(agent, PEEK_DECISION_PATH, |response| {
                column(&response["voters"], "id") == [id(&a), id(&d), id(&joiner)]
            });
        }

        assert_eq!(run(["forget", &a.http_flag(), "--yes", &former_b]).code, 0);
        let alive = a.send(
            &format!("DELETE /v1/members/{former_d} HTTP/1.1\r\nHost: localhost\r\n"),
            "",
        );
        assert!(
            alive.problem().1.starts_with("d is alive"),
            "{}",
            alive.body
        );
        let adopted = run([
            "bootstrap",
            "adopt",
            &a.http_flag(),
            "--yes",
            "--voter",
            &former_a,
            "--voter",
            &former_d,
        ]);
        assert_eq!(adopted.code, 0, "{}", adopted.stderr);
        wait_for_response(&d, PEEK_DECISION_PATH, |response| {
            column(&response["voters"], "id").len() == 2
        });
    }
}

#[test]
fn empty_report_keeps_migrated_voters() {
    let agent = FixtureHosts::new().start("established", "d", EXPECT_THREE);
    let before = await_decision(&agent, "resume");
    let report = json!({"cluster_id": before["cluster_id"], "config_index": 1, "voters": []});
    let after = agent
        .put("/v1/bootstrap/established", &report.to_string())
        .json();
    assert_eq!(
        (&after["voters"], &after["config_index"]),
        (&before["voters"], &json!(7))
    );
}

#[test]
fn restored_backup_is_migrated_again_and_rejoins() {
    let hosts = FixtureHosts::new();
    let [a, mut b] = ["a", "b"].map(|node| hosts.start("established", node, EXPECT_THREE));
    wait_for_response(&a, PEEK_DECISION_PATH, |response| {
        response["voters"][1]["id"] == id(&b)
    });
    let first = id(&b);
    b.kill();
    fs::rename(b.dir.0.join(BACKUP), b.dir.0.join("state/node.json")).unwrap();
    b.restart();
    assert_ne!(id(&b), first);
    for agent in [&a, &b] {
        wait_for_response(agent, PEEK_DECISION_PATH, |response| {
            response["voters"][1]["id"] == id(&b) && response["decision"] == "resume"
        });
        wait_for_response(agent, "/v1/quorum", |quorum| quorum["status"] == "quorate");
    }
}

#[test]
fn migrated_conflict_is_cleared_by_resolve_or_retract() {
    let kept = stored("conflict", "a")["cluster"]["id"].take();
    for remedy in [
        &["resolve", "--keep", kept.as_str().unwrap(), "--yes"][..],
        &["retract"],
    ] {
        let agent = FixtureHosts::new().start("conflict", "a", EXPECT_THREE);
        await_decision(&agent, "conflict");
        let ended = run([&["bootstrap"], remedy, &[&agent.http_flag()]].concat());
        assert_eq!(ended.code, 0, "{}", ended.stderr);
        assert_eq!(await_decision(&agent, "bootstrap")["cluster_id"], kept);
    }
}

#[test]
fn override_accepts_former_ids_and_migrated_override_reaches_new_hosts() {
    let hosts = FixtureHosts::new();
    let (a, joiner) = (
        hosts.start("override", "a", EXPECT_THREE),
        hosts.start("", "b", EXPECT_THREE),
    );
    assert_eq!(
        column(&await_decision(&joiner, "join")["founders"], "id"),
        [id(&a)]
    );
    let request = json!({"founders": [former_id("override", "a")], "i_will_lose_data": true});
    let response = a
        .post("/v1/bootstrap/override", &request.to_string())
        .json();
    assert_eq!(response["complete"], true, "{response}");
}
