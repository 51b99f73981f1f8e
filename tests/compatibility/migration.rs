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
const BOOTSTRAP_EXPECT_3: &[&str] = &["--bootstrap-expect", "3"];
const OBSERVER: &[&str] = &["--role", "observer"];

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

fn legacy_state(case: &str, node: &str) -> Value {
    state_in(&fixture(case, node).join("node.json"))
}

fn former_id(case: &str, node: &str) -> String {
    legacy_state(case, node)["node_id"]
        .as_str()
        .unwrap()
        .to_owned()
}

/// A directory with a copy of a fixture.
fn legacy_state_dir(case: &str, node: &str) -> TestDir {
    let dir = TestDir::new();
    fs::create_dir(dir.0.join("state")).unwrap();

    for file in fs::read_dir(fixture(case, node)).into_iter().flatten() {
        let file = file.unwrap();
        fs::copy(file.path(), dir.0.join("state").join(file.file_name())).unwrap();
    }
    dir
}

/// Hosts `a` to `f`, with the endpoints that they have in the fixtures.
struct LegacyHosts {
    addrs: Vec<String>,
}

impl LegacyHosts {
    fn new() -> Self {
        Self { addrs: addrs(6).0 }
    }

    fn start_from_legacy_record(&self, case: &str, node: &str, flags: &[&str]) -> AgentProcess {
        self.start_in(legacy_state_dir(case, node), node, flags)
    }

    fn start_without_state(&self, node: &str, flags: &[&str]) -> AgentProcess {
        let dir = TestDir::new();
        fs::create_dir(dir.0.join("state")).unwrap();
        self.start_in(dir, node, flags)
    }

    fn start_in(&self, dir: TestDir, node: &str, flags: &[&str]) -> AgentProcess {
        let index = "abcdef".find(node).unwrap();
        let endpoint = format!("peer=10.0.0.{}:2380", index + 1);
        let seeds = self.addrs[..3].join(",");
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

fn current_id(agent: &AgentProcess) -> Value {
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
fn decision_after_server_report(agent: &AgentProcess, server_id: &str, has_state: bool) -> String {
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

fn field_of_each(list: &Value, field: &str) -> Vec<Value> {
    list.as_array()
        .into_iter()
        .flatten()
        .map(|entry| entry[field].clone())
        .collect()
}

/// Each case is a state directory in the legacy format, named after the stage that its node had reached. An agent that
/// starts on it must keep its Paxos votes, and reach the decision for that stage with the same cluster and members.
#[test]
fn every_legacy_record_keeps_votes_cluster_and_decision() {
    for (case, node, decision) in [
        // The ballot has no outcome yet, and the agent runs alone.
        ("blank", "a", "wait"),
        ("promised", "a", "wait"),
        ("accepted", "a", "wait"),
        // The founders are chosen, but their cluster does not run yet.
        ("decided", "b", "bootstrap"),
        ("launched", "c", "bootstrap"),
        // The voters are `a`, `b` and `d`. `c` was removed, and `e` is an observer.
        ("established", "a", "resume"),
        ("established", "c", "join"),
        ("established", "d", "resume"),
        ("established", "e", "join"),
        // An operator named the founder, or adopted a running cluster.
        ("override", "a", "bootstrap"),
        ("adopted", "a", "resume"),
        // The server reported another cluster than the decided one.
        ("conflict", "a", "conflict"),
    ] {
        let label = format!("{case}/{node}");
        let legacy = legacy_state(case, node);
        let is_observer = node == "e";
        let flags = if is_observer {
            OBSERVER
        } else {
            BOOTSTRAP_EXPECT_3
        };

        // The first start migrates the record and gives the node a new id, which survives a restart.
        let mut agent = LegacyHosts::new().start_from_legacy_record(case, node, flags);
        let new_id = current_id(&agent);
        agent.kill();
        agent.restart();
        let myself = agent.get("/v1/self").json();
        assert_eq!(myself["id"], new_id, "{label}");
        assert_eq!(myself["former_id"], legacy["node_id"], "{label}");

        // The old record is backed up, and the new one has its votes.
        let backup = fs::read(agent.dir.0.join(BACKUP)).unwrap();
        assert_eq!(
            backup,
            fs::read(fixture(case, node).join("node.json")).unwrap(),
            "{label}"
        );
        let migrated = state_in(&agent.dir.0.join("state/node.json"));
        assert_eq!(migrated["promised"], legacy["promised"], "{label}");
        assert_eq!(migrated["accepted"], legacy["accepted"], "{label}");

        // The decision names the same clusters as the old record. A `wait` names none.
        let response = await_decision(&agent, decision);
        let legacy_cluster = &legacy["cluster"];
        if decision == "conflict" {
            let cluster_reported_by_server = &legacy["rival"];
            assert_eq!(
                response["clusters"],
                json!([legacy_cluster["id"], cluster_reported_by_server]),
                "{label}"
            );
        } else if decision != "wait" {
            assert_eq!(response["cluster_id"], legacy_cluster["id"], "{label}");
            for field in ["established", "config_index"] {
                assert_eq!(response[field], legacy_cluster[field], "{label}: {field}");
            }
            for field in ["name", "addr", "endpoints"] {
                assert_eq!(
                    field_of_each(&response["founders"], field),
                    field_of_each(&legacy_cluster["founding"]["founders"], field),
                    "{label}: {field}"
                );
            }

            // In the voter list, only this node's own id has changed.
            let mut expected_ids = field_of_each(&legacy_cluster["voters"], "id");
            for voter_id in &mut expected_ids {
                if *voter_id == legacy["node_id"] {
                    voter_id.clone_from(&new_id);
                }
            }
            assert_eq!(
                field_of_each(&response["voters"], "id"),
                expected_ids,
                "{label}"
            );
            assert_eq!(
                field_of_each(&response["voters"], "ordinal"),
                field_of_each(&legacy_cluster["voters"], "ordinal"),
                "{label}"
            );
        }
    }
}

/// etcd derives its cluster id from its initial token, so an agent that chose the token can recognise foreign data.
/// A migrated cluster may have used any token, so the agent must accept whichever id its etcd reports.
#[test]
fn etcd_initialised_with_other_token_is_not_treated_as_foreign() {
    let hosts = LegacyHosts::new();
    // No etcd runs. The request below reports in its place.
    let unused_addr = hosts.addrs.last().unwrap();
    let server = format!("--server=etcd=http://{unused_addr}:2379");
    let agent =
        hosts.start_from_legacy_record("established", "a", &["--bootstrap-expect=3", &server]);

    let arbitrary_etcd_cluster_id = "1234abcd";
    let request = json!({"server_id": "etcd-a", "has_state": true, "once": true, "group": arbitrary_etcd_cluster_id});
    let response = agent.put("/v1/server", &request.to_string()).json();

    assert_eq!(response["decision"], "resume", "{response}");
    assert!(
        !field_of_each(&response["reasons"], "code").contains(&json!("server_disagrees")),
        "{response}"
    );
}

#[test]
fn check_accepts_legacy_record_without_modifying_it() {
    let dir = legacy_state_dir("established", "d");
    let state = dir.0.join("state");

    let ended = run([
        "--check",
        "--bind=127.0.0.1:0",
        "--http=127.0.0.1:0",
        "--state-dir",
        state.to_str().unwrap(),
    ]);

    assert_eq!(ended.code, 0, "{}", ended.stderr);
    assert_eq!(fs::read_dir(&state).unwrap().count(), 2, "no file is added");
    for file in ["node.json", "peers.json"] {
        assert_eq!(
            fs::read(state.join(file)).unwrap(),
            fs::read(fixture("established", "d").join(file)).unwrap(),
            "{file}"
        );
    }
}

#[test]
fn interrupted_migration_is_retried() {
    let dir = legacy_state_dir("established", "a");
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

    assert_ne!(ended.code, 0, "{ended:?}");
    assert!(
        ended.stderr.contains("node.json: cannot write it"),
        "{ended:?}"
    );
    for file in ["state/node.json", BACKUP] {
        assert_eq!(
            fs::read_to_string(dir.0.join(file)).unwrap(),
            original,
            "{file}"
        );
    }

    // The next start succeeds, even with the half-written temporary file that a crash would leave.
    fs::remove_dir(&obstacle).unwrap();
    fs::write(&obstacle, "chronik-agent keyed rec").unwrap();
    let agent = LegacyHosts::new().start_in(dir, "a", BOOTSTRAP_EXPECT_3);
    await_decision(&agent, "resume");
}

/// If the legacy record shows that the server was launched, or votes in a running cluster, an empty server has lost
/// its data and must wait.
#[test]
fn migrated_server_starts_only_with_its_data() {
    const HAS_DATA: bool = true;
    const EMPTY: bool = false;
    const DATA_LOST: &str = "wait server_state_lost";

    // The ids under which the legacy records know the server of `a`.
    let unlaunched_id = "s1";
    let launched_id = legacy_state("launched", "a")["claim"]["server_id"].take();
    let launched_id = launched_id.as_str().unwrap();

    // Each case names the stage at which a node's legacy record was saved.
    for (case, node, server_id, has_state, expected) in [
        // No server has been launched, so an empty one has lost nothing.
        ("decided", "a", "new", EMPTY, "bootstrap"),
        ("override", "a", unlaunched_id, EMPTY, "bootstrap"),
        // The server was launched, but the bootstrap is not complete.
        ("launched", "a", launched_id, HAS_DATA, "bootstrap"),
        ("launched", "a", launched_id, EMPTY, DATA_LOST),
        // The cluster runs. `a` founded it, and `d` became a voter later.
        ("established", "a", launched_id, HAS_DATA, "resume"),
        ("established", "a", launched_id, EMPTY, DATA_LOST),
        ("established", "d", "d", HAS_DATA, "resume"),
        ("established", "d", "d", EMPTY, DATA_LOST),
    ] {
        let agent = LegacyHosts::new().start_from_legacy_record(case, node, BOOTSTRAP_EXPECT_3);

        let decision_and_reasons = decision_after_server_report(&agent, server_id, has_state);

        assert_eq!(
            decision_and_reasons, expected,
            "{case}/{node}, has data: {has_state}"
        );
    }
}

/// Before the upgrade, one founder had accepted an initial configuration without learning the outcome. The migrated
/// agents must complete that bootstrap instead of starting another.
#[test]
fn accepted_config_completes_with_same_cluster_id() {
    let accepted = legacy_state("accepted", "a")["accepted"]["founding"].take();
    assert_eq!(
        field_of_each(&accepted["founders"], "name"),
        ["a", "b", "c"]
    );

    // The `blank` records of `b` and `c` hold no vote.
    let hosts = LegacyHosts::new();
    let a = hosts.start_from_legacy_record("accepted", "a", BOOTSTRAP_EXPECT_3);
    let b = hosts.start_from_legacy_record("blank", "b", BOOTSTRAP_EXPECT_3);
    let c = hosts.start_from_legacy_record("blank", "c", BOOTSTRAP_EXPECT_3);

    for (ordinal, agent) in [(1, &a), (2, &b), (3, &c)] {
        let response = await_decision(agent, "bootstrap");
        assert_eq!(response["cluster_id"], accepted["id"], "founder {ordinal}");
        assert_eq!(response["me"]["ordinal"], ordinal);
    }
}

/// Migration gives each node a new id, but a `--founders` list with the old ids keeps working.
#[test]
fn founders_can_be_named_by_former_ids() {
    let before_any_vote = "blank";
    let hosts = LegacyHosts::new();
    let nodes = ["a", "b", "c"];
    let flags = [
        "--founders",
        &nodes.map(|node| former_id(before_any_vote, node)).join(","),
    ];

    // With two of three founders upgraded, the reason for waiting names the third.
    let mut agents = vec![
        hosts.start_from_legacy_record(before_any_vote, "a", &flags),
        hosts.start_from_legacy_record(before_any_vote, "b", &flags),
    ];
    let c_is_missing = format!(
        "match no upgraded agent, or more than one ({})",
        former_id(before_any_vote, "c")
    );
    wait_for_response(&agents[0], PEEK_DECISION_PATH, |response| {
        response["reasons"].to_string().contains(&c_is_missing)
    });

    // Once it is upgraded too, all agree on the founders, under their new ids.
    agents.push(hosts.start_from_legacy_record(before_any_vote, "c", &flags));
    let founders = field_of_each(&await_decision(&agents[0], "bootstrap")["founders"], "id");
    for (node, agent) in nodes.iter().zip(&agents) {
        assert_eq!(
            field_of_each(&await_decision(agent, "bootstrap")["founders"], "id"),
            founders,
            "{node}"
        );
        assert!(founders.contains(&current_id(agent)), "{node}");
    }
}

/// The legacy records show three launched servers whose cluster was never established. If all of them report an empty
/// data directory, there is nothing to lose, and the bootstrap may begin again.
#[test]
fn launched_founders_restart_once_all_are_empty() {
    const EMPTY: bool = false;
    let hosts = LegacyHosts::new();
    let agents = ["a", "b", "c"]
        .map(|node| hosts.start_from_legacy_record("launched", node, BOOTSTRAP_EXPECT_3));

    // The other two servers have not reported yet, and may still have data.
    let alone = decision_after_server_report(&agents[0], "emptied", EMPTY);
    assert!(alone.starts_with("wait"), "{alone}");

    // A server counts as empty only while it repeats its report, as `exec` does.
    let mut got_bootstrap = [false; 3];
    poll_until(TIMEOUT, || {
        for (host, agent) in agents.iter().enumerate() {
            if decision_after_server_report(agent, "emptied", EMPTY) == "bootstrap" {
                got_bootstrap[host] = true;
            }
        }
        if got_bootstrap == [true; 3] {
            Ok(())
        } else {
            Err(format!("got `bootstrap`: {got_bootstrap:?}"))
        }
    });
}

/// In the legacy records, `a`, `b` and `c` founded the cluster, and the voters at index 7 are `a`, `b` and `d`. Voter
/// `b` never returns. The story runs without and with a gossip key.
#[test]
fn cluster_regains_quorum_without_one_voter_and_accepts_former_ids() {
    let keys = TestDir::new();
    let key = keys.gossip_key_file();

    for key_flags in [vec![], vec!["--encrypt-key-file", key.as_str()]] {
        let flags = [BOOTSTRAP_EXPECT_3, key_flags.as_slice()].concat();
        let hosts = LegacyHosts::new();
        let [former_a, former_b, former_d, former_observer] =
            ["a", "b", "d", "e"].map(|it| former_id("established", it));
        let [a, d] =
            ["a", "d"].map(|node| hosts.start_from_legacy_record("established", node, &flags));
        let observer = hosts.start_from_legacy_record(
            "established",
            "e",
            &[OBSERVER, key_flags.as_slice()].concat(),
        );
        let joiner = hosts.start_without_state("f", &flags);

        // Everyone learns the new ids of the two migrated voters, which are a quorum. `b` keeps its former id.
        let agents = [&a, &d, &observer, &joiner];
        for agent in agents {
            let voters = [current_id(&a), json!(former_b), current_id(&d)];
            let response = wait_for_response(agent, PEEK_DECISION_PATH, |response| {
                field_of_each(&response["voters"], "id") == voters
            });
            assert_eq!(
                field_of_each(&response["founders"], "name"),
                ["a", "b", "c"]
            );
            wait_for_response(agent, "/v1/quorum", |quorum| quorum["status"] == "quorate");
        }
        assert_eq!(
            await_decision(&joiner, "join")["cluster_id"],
            legacy_state("established", "a")["cluster"]["id"]
        );

        // `/v1/rtt` resolves a former id to the current one.
        wait_for_response(&a, &format!("/v1/rtt?to={former_observer}"), |rtt| {
            rtt["to"]["id"] == current_id(&observer)
        });

        // `bootstrap complete` takes a voter's ordinal, endpoint or former id.
        let report_voters_at_index = |agent: &AgentProcess, index: u64, voters: &[&str]| {
            let mut arguments = vec![
                "bootstrap".to_owned(),
                "complete".to_owned(),
                agent.http_flag(),
            ];
            arguments.push(format!("--config-index={index}"));
            arguments.extend(voters.iter().map(|voter| format!("--voter={voter}")));
            let ended = run(arguments);
            assert_eq!(ended.code, 0, "{}", ended.stderr);
        };
        let ordinal_of_a = "1";
        let endpoint_of_b = "peer=10.0.0.2:2380";
        let migrated_index = 7;
        let unchanged_voters = [ordinal_of_a, endpoint_of_b, former_d.as_str()];
        report_voters_at_index(&a, migrated_index, &unchanged_voters);
        assert_eq!(
            a.get(PEEK_DECISION_PATH).json()["reasons"],
            json!([]),
            "any other voters at index 7 would cause `voters_differ`"
        );

        // The joiner replaces `b` at the next index.
        report_voters_at_index(
            &d,
            migrated_index + 1,
            &[&former_a, &former_d, current_id(&joiner).as_str().unwrap()],
        );
        for agent in agents {
            wait_for_response(agent, PEEK_DECISION_PATH, |response| {
                field_of_each(&response["voters"], "id")
                    == [current_id(&a), current_id(&d), current_id(&joiner)]
            });
        }

        // A member can be forgotten by its former id, unless it is alive.
        assert_eq!(run(["forget", &a.http_flag(), "--yes", &former_b]).code, 0);
        let refused = a.send(
            &format!("DELETE /v1/members/{former_d} HTTP/1.1\r\nHost: localhost\r\n"),
            "",
        );
        let (_, detail) = refused.problem();
        assert!(detail.starts_with("d is alive"), "{detail}");

        // `bootstrap adopt` takes former ids too.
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
            field_of_each(&response["voters"], "id").len() == 2
        });
    }
}

#[test]
fn empty_report_keeps_migrated_voters() {
    const MIGRATED_INDEX: u64 = 7;

    let agent = LegacyHosts::new().start_from_legacy_record("established", "d", BOOTSTRAP_EXPECT_3);
    let before = await_decision(&agent, "resume");
    assert_eq!(before["config_index"], MIGRATED_INDEX);
    assert_eq!(before["voters"].as_array().unwrap().len(), 3);

    // The server reports its cluster as established, but lists no voters. That replaces neither the list nor its index.
    let report = json!({"cluster_id": before["cluster_id"], "config_index": 1, "voters": []});
    let after = agent
        .put("/v1/bootstrap/established", &report.to_string())
        .json();

    assert_eq!(after["voters"], before["voters"]);
    assert_eq!(after["config_index"], MIGRATED_INDEX);
}

#[test]
fn restored_backup_is_migrated_again_and_rejoins() {
    // The place of `b` in the voter list of the legacy records.
    const RESTORED: usize = 1;

    let hosts = LegacyHosts::new();
    let [peer, mut restored] = ["a", "b"]
        .map(|node| hosts.start_from_legacy_record("established", node, BOOTSTRAP_EXPECT_3));
    wait_for_response(&peer, PEEK_DECISION_PATH, |response| {
        response["voters"][RESTORED]["id"] == current_id(&restored)
    });
    let first_id = current_id(&restored);

    // The operator puts back the legacy record that the migration had saved.
    restored.kill();
    fs::rename(
        restored.dir.0.join(BACKUP),
        restored.dir.0.join("state/node.json"),
    )
    .unwrap();
    restored.restart();

    // The second migration gives the node another id, which takes the same place in the voter list.
    assert_ne!(current_id(&restored), first_id);
    for agent in [&peer, &restored] {
        wait_for_response(agent, PEEK_DECISION_PATH, |response| {
            response["voters"][RESTORED]["id"] == current_id(&restored)
                && response["decision"] == "resume"
        });
        wait_for_response(agent, "/v1/quorum", |quorum| quorum["status"] == "quorate");
    }
}

/// In the legacy record, the agent had decided on one cluster, and its server then reported another. `resolve` keeps
/// the first cluster and `retract` withdraws the report, so either restores the original `bootstrap` decision.
#[test]
fn migrated_conflict_is_cleared_by_resolve_or_retract() {
    let kept = legacy_state("conflict", "a")["cluster"]["id"].take();
    for remedy in [
        &["resolve", "--keep", kept.as_str().unwrap(), "--yes"][..],
        &["retract"],
    ] {
        let agent =
            LegacyHosts::new().start_from_legacy_record("conflict", "a", BOOTSTRAP_EXPECT_3);
        await_decision(&agent, "conflict");

        let ended = run([&["bootstrap"], remedy, &[&agent.http_flag()]].concat());

        assert_eq!(ended.code, 0, "{remedy:?}: {}", ended.stderr);
        assert_eq!(
            await_decision(&agent, "bootstrap")["cluster_id"],
            kept,
            "{remedy:?}"
        );
    }
}

/// In the legacy record, `bootstrap override` had made `a` the only founder.
#[test]
fn migrated_override_reaches_new_hosts() {
    let hosts = LegacyHosts::new();
    let founder = hosts.start_from_legacy_record("override", "a", BOOTSTRAP_EXPECT_3);

    let joiner = hosts.start_without_state("b", BOOTSTRAP_EXPECT_3);
    // The new host has no record of its own, so it can know the sole founder only from the migrated override.
    assert_eq!(
        field_of_each(&await_decision(&joiner, "join")["founders"], "id"),
        [current_id(&founder)]
    );
}

/// Migration gives `a`, the only founder, a new node id. An override that names it by its former id is `complete`,
/// which means that every named founder has accepted it.
#[test]
fn override_accepts_former_ids() {
    let hosts = LegacyHosts::new();
    let founder = hosts.start_from_legacy_record("override", "a", BOOTSTRAP_EXPECT_3);
    let other_member = hosts.start_without_state("b", BOOTSTRAP_EXPECT_3);
    await_decision(&other_member, "join");
    let id_before_migration = former_id("override", "a");
    assert_ne!(current_id(&founder), id_before_migration);

    let request = json!({"founders": [id_before_migration], "i_will_lose_data": true});
    let response = founder
        .post("/v1/bootstrap/override", &request.to_string())
        .json();

    assert_eq!(response["complete"], true, "{response}");
}
