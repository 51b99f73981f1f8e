//! Tests that the suggested fix for each wait reason works. Each test provokes the reason with real agents, applies the
//! fix from the message itself, and checks that the reason clears. Every reason must have a row in the table.

use std::{collections::BTreeSet, fs, time::Duration};

use chronik_agent::bootstrap::Reason;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::{
    agent::server_driver::{adopt, peer},
    api::bootstrap::{
        AgentSlot, PEEK_DECISION_PATH, agent_slots, bootstrap_with_key, bootstrap_without_polling,
        establish_cluster, seeds, wait_until,
    },
    cli::remedies::errors::all_test_names,
    support::{
        etcd_stub::EtcdStub,
        process::{AgentProcess, CliOutput, run},
        wait::poll_until,
    },
};

/// How a wait reason is resolved, and which test shows it.
enum ReasonResolution {
    /// Resolved by its suggested fix; tested in this file by the test whose name starts with the reason code.
    Remedy,
    /// Resolved by its suggested fix; tested by the named test.
    Elsewhere(&'static str),
    /// Resolves automatically: the message says that there is nothing to do.
    Automatic,
    /// Resolved by starting, connecting or configuring what the message names, as every bootstrap test does.
    Start,
}

fn rows() -> Vec<(&'static str, ReasonResolution)> {
    use ReasonResolution::{Automatic, Elsewhere, Remedy, Start};
    vec![
        ("expect_not_set", Start),
        ("observer", Start),
        (
            "join_only",
            Elsewhere("joins_only_pinned_cluster_and_wrong_pin_can_be_corrected"),
        ),
        ("not_named", Start),
        ("too_few_servers", Start),
        (
            "expect_mismatch",
            Elsewhere("differing_bootstrap_expect_waits_and_names_the_node"),
        ),
        ("too_many_servers", Remedy),
        ("unheard_seeds", Remedy),
        ("settling", Automatic),
        ("agreeing", Automatic),
        ("learning", Automatic),
        ("alone", Start),
        ("no_seeds", Start),
        ("fault", Remedy),
        ("old_record", Remedy),
        (
            "server_state_lost",
            Elsewhere("failed_first_start_is_retried_once_all_servers_are_empty"),
        ),
        ("founder_moved", Remedy),
        ("server_unknown", Remedy),
        ("server_holds_data", Remedy),
        ("claim_unconfirmed", Remedy),
        ("server_disagrees", Remedy),
        ("removed_voter", Remedy),
        (
            "voter_to_replace",
            Elsewhere("test_cluster_repairs_itself_and_grows"),
        ),
        (
            "voter_down",
            Elsewhere("test_suggested_commands_repair_the_cluster"),
        ),
        ("enough_voters", Automatic),
        (
            "not_admitted",
            Elsewhere("test_keyless_cluster_admits_on_request"),
        ),
        (
            "another_server",
            Elsewhere("second_server_on_same_agent_must_wait"),
        ),
        (
            "server_id_taken",
            Elsewhere("new_agent_with_data_of_voter_replaces_its_dead_agent"),
        ),
        ("voters_differ", Remedy),
        ("members_differ", Remedy),
        (
            "operators_disagree",
            Elsewhere("concurrent_directives_conflict_until_later_one_supersedes_both"),
        ),
        ("cluster_given_up", Remedy),
        ("override_pending", Remedy),
        ("server_state_old", Remedy),
        ("saving", Automatic),
        ("key_was_copied", Remedy),
        ("record_rolled_back", Remedy),
        (
            "duplicate_id",
            Elsewhere("remaining_duplicate_continues_after_other_stops"),
        ),
        ("two_clusters", Remedy),
    ]
}

#[test]
fn every_reason_has_table_row_and_test() {
    let known: BTreeSet<&str> = Reason::TABLE.iter().map(|entry| entry.code).collect();
    let rows = rows();
    assert_eq!(
        rows.iter().map(|(code, _)| *code).collect::<BTreeSet<_>>(),
        known
    );
    let tests = all_test_names();
    for (code, end) in rows {
        match end {
            ReasonResolution::Elsewhere(test) => {
                assert!(tests.contains(test), "{code}: no test {test}")
            }
            ReasonResolution::Remedy => {
                let name = format!("{code}_ends_");
                assert!(
                    tests.iter().any(|test| test.starts_with(&name)),
                    "no test name starts with {name}"
                );
            }
            ReasonResolution::Automatic => {
                let mut rows = Reason::TABLE.iter().filter(|entry| entry.code == code);
                assert!(
                    rows.any(|entry| entry.remedy.starts_with("nothing to do")) || code == "saving",
                    "{code}"
                );
            }
            ReasonResolution::Start => {}
        }
    }
}

/// Waits until the agent reports the given reason, and returns its message.
#[track_caller]
fn message(agent: &AgentProcess, code: &str) -> String {
    let reason = |answer: &Value| {
        let reasons = answer["reasons"].as_array().unwrap();
        reasons
            .iter()
            .find(|reason| reason["code"] == code)
            .cloned()
    };
    let answer = wait_until(agent, PEEK_DECISION_PATH, |answer| reason(answer).is_some());
    reason(&answer).unwrap()["message"]
        .as_str()
        .unwrap()
        .to_owned()
}

/// Waits until the agent reports the given decision.
#[track_caller]
fn await_decision(agent: &AgentProcess, decision: &str) -> Value {
    wait_until(agent, PEEK_DECISION_PATH, |answer| {
        answer["decision"] == decision
    })
}

/// Runs the first command quoted in a message, optionally substituting a value for a placeholder.
#[track_caller]
fn run_suggested_command(agent: &AgentProcess, message: &str, given: Option<(&str, &str)>) {
    run_named_command(agent, "", message, given);
}

/// Runs the command with the given name that is quoted in a message.
#[track_caller]
fn run_named_command(agent: &AgentProcess, name: &str, message: &str, given: Option<(&str, &str)>) {
    let (_, command) = message
        .split_once(&format!("`chronik-agent {name}"))
        .unwrap_or_else(|| panic!("no command {name} in {message}"));
    let (command, _) = command.split_once('`').unwrap();
    let command = format!("{name}{command}");
    let mut words: Vec<&str> = command.split(' ').collect();
    if let Some((place, value)) = given {
        words
            .iter_mut()
            .filter(|word| **word == place)
            .for_each(|word| *word = value);
    }
    let at = agent.http_flag();
    let ended = run([words.as_slice(), &[&at, "--yes"]].concat());
    assert_eq!(ended.code, 0, "{words:?}: {}{}", ended.stdout, ended.stderr);
}

fn attest(agent: &AgentProcess, id: &str, cluster: Option<&Value>) -> Value {
    let report = json!({"server_id": id, "has_state": cluster.is_some(), "cluster_id": cluster, "once": true});
    agent.put("/v1/server", &report.to_string()).json()
}

fn report(agent: &AgentProcess, cluster: &Value, index: u32, ordinals: &[u32]) -> (u16, Value) {
    let voters: Vec<Value> = ordinals
        .iter()
        .map(|ordinal| json!({"ordinal": ordinal}))
        .collect();
    let body = json!({"cluster_id": cluster, "config_index": index, "voters": voters});
    let response = agent.put("/v1/bootstrap/established", &body.to_string());
    (response.status(), response.json())
}

/// Three seed addresses of dead hosts that stay listed count as three servers too many.
#[test]
fn too_many_servers_ends_once_the_dead_are_vouched_for() {
    let places = agent_slots(6);
    let all = seeds(&places);
    let agents: Vec<AgentProcess> = places[..3]
        .iter()
        .map(|place| place.start_server(&all))
        .collect();
    for agent in &agents {
        let message = message(agent, "too_many_servers");
        let dead: Vec<&str> = places[3..]
            .iter()
            .map(|place| place.gossip.as_str())
            .collect();
        let named = |addr: &&str| {
            let by = "listed by provider static, number 1 of `chronik-agent discovery`), which never answered";
            message.contains(&format!("{addr} (silent for ")) && message.contains(by)
        };
        assert!(dead.iter().all(named), "{message}");
        run_named_command(
            agent,
            "bootstrap vouch",
            &message,
            Some(("ADDR|ID", dead[0])),
        );
    }
    agents
        .iter()
        .for_each(|agent| _ = await_decision(agent, "bootstrap"));
}

/// The seed gate is strict, and one host that the provider lists is permanently gone.
#[test]
fn unheard_seeds_ends_once_the_dead_are_vouched_for() {
    let places = agent_slots(4);
    let all = seeds(&places);
    let flags = [
        "--bootstrap-expect",
        "3",
        "--join",
        &all,
        "--seed-gate",
        "strict",
    ];
    let agents: Vec<AgentProcess> = places[..3]
        .iter()
        .map(|place| place.start(&flags))
        .collect();
    let dead = places[3].gossip.as_str();
    for agent in &agents {
        let alone = format!("no answer from {dead} (");
        let is_alone_silent = |answer: &Value| answer["reasons"].to_string().contains(&alone);
        wait_until(agent, PEEK_DECISION_PATH, is_alone_silent);
        let message = message(agent, "unheard_seeds");
        assert!(
            message.contains("listed by provider static, number 1 of `chronik-agent discovery`"),
            "{message}"
        );
        run_named_command(agent, "bootstrap vouch", &message, Some(("ADDR", dead)));
        let here = agent.get("/v1/self").json()["id"].clone();
        let shown = agent.get(PEEK_DECISION_PATH).json()["vouched"].clone();
        let word = &shown.as_array().unwrap()[0];
        assert_eq!(
            (&word["gone"], &word["said_at"]),
            (&json!(dead), &here),
            "the directive must be listed while it applies"
        );
    }
    agents
        .iter()
        .for_each(|agent| _ = await_decision(agent, "bootstrap"));
    let _back = places[3].start(&["--join-only", "--join", &all]);
    wait_until(&agents[0], PEEK_DECISION_PATH, |answer| {
        answer["vouched"].is_null()
    });
}

#[test]
fn fault_ends_by_a_reset() {
    let place = &agent_slots(1)[0];
    drop(place.start(&["--join-only"]));
    fs::write(place.dir.0.join("state/node.json"), "torn").unwrap();
    let agent = place.start(&["--bootstrap-expect", "1"]);
    run_suggested_command(&agent, &message(&agent, "fault"), None);
    drop(agent);
    let again = place.start(&["--bootstrap-expect", "1"]);
    await_decision(&again, "bootstrap");
}

/// The state file has the previous format and contains a vote.
#[test]
fn old_record_ends_by_a_reset() {
    let place = &agent_slots(1)[0];
    drop(place.start(&["--join-only"]));
    let id = "0191b3a0-0000-7000-8000-000000000001";
    let json =
        json!({"epoch": 7, "founding": {"node_id": id, "promised": {"round": 3, "node": id}}})
            .to_string();
    let sum: String = Sha256::digest(&json)
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    let record = format!("chronik-agent record 2 sha256 {sum}\n{json}\n");
    fs::write(place.dir.0.join("state/node.json"), record).unwrap();
    let agent = place.start(&["--bootstrap-expect", "1"]);
    run_named_command(
        &agent,
        "bootstrap reset",
        &message(&agent, "old_record"),
        None,
    );
    drop(agent);
    let again = place.start(&["--bootstrap-expect", "1"]);
    await_decision(&again, "bootstrap");
}

/// Creates a state directory for an agent that has made a Paxos promise.
fn create_state_with_promise(place: &AgentSlot) {
    drop(place.start(&["--bootstrap-expect", "3"]));
    let path = place.dir.0.join("state/node.json");
    let text = fs::read_to_string(&path).unwrap();
    let (head, json) = text.split_once('\n').unwrap();
    let (format, _) = head.rsplit_once(' ').unwrap();
    let mut record: Value = serde_json::from_str(json).unwrap();
    let node = "0191b3a0-0000-8000-8000-000000000001";
    record["founding"]["promised"] = json!({"round": 3, "node": node});
    let json = record.to_string();
    let sum: String = Sha256::digest(&json)
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    fs::write(path, format!("{format} {sum}\n{json}\n")).unwrap();
}

/// Checks that the given agents bootstrap one cluster together.
fn assert_bootstrap_together(agents: &[&AgentProcess]) {
    let founded: BTreeSet<String> = agents
        .iter()
        .map(|agent| await_decision(agent, "bootstrap")["cluster_id"].to_string())
        .collect();
    assert_eq!(founded.len(), 1);
}

/// Resets an agent as the message advises, and waits until it is back with a new node id.
fn reset_agent(agent: &AgentProcess, message: &str) {
    let me = agent.get("/v1/self").json()["id"]
        .as_str()
        .unwrap()
        .to_owned();
    run_named_command(agent, "bootstrap reset", message, None);
    poll_until(Duration::from_secs(10), || has_new_id(agent, &me));
}

/// Checks that the agent is running with a node id other than `former`.
pub(crate) fn has_new_id(agent: &AgentProcess, former: &str) -> Result<(), String> {
    let ended = run(["info", &agent.http_flag()]);
    if ended.code == 0 && !ended.stdout.contains(former) {
        Ok(())
    } else {
        Err(format!("{ended:?}"))
    }
}

/// The copy may have voted differently, even if it is now gone.
#[test]
fn key_was_copied_ends_by_a_reset() {
    let places = agent_slots(4);
    let all = seeds(&places);
    let flags = ["--bootstrap-expect", "3", "--join", &all];
    create_state_with_promise(&places[0]);
    fs::create_dir(places[1].dir.0.join("state")).unwrap();
    fs::copy(
        places[0].dir.0.join("state/node.json"),
        places[1].dir.0.join("state/node.json"),
    )
    .unwrap();
    let (agent, mut copy) = (places[0].start(&flags), places[1].start(&flags));
    message(&copy, "duplicate_id");
    message(&agent, "key_was_copied");
    copy.kill();
    wait_until(&agent, PEEK_DECISION_PATH, |answer| {
        answer["decision"] == "wait"
    });
    let others = [places[2].start(&flags), places[3].start(&flags)];
    // Three servers are alive, but one of them no longer votes.
    wait_until(&agent, "/v1/members", |answer| {
        let members = answer["members"].as_array().unwrap();
        members
            .iter()
            .filter(|member| member["status"] == "alive")
            .count()
            == 3
    });
    let me = agent.get("/v1/self").json()["id"]
        .as_str()
        .unwrap()
        .to_owned();
    let refused = run([
        "bootstrap",
        "override",
        &agent.http_flag(),
        "--founders",
        &me,
        "--yes",
    ]);
    assert!(
        refused
            .stderr
            .contains("state directory was copied or rolled back"),
        "{refused:?}"
    );
    reset_agent(&agent, &message(&agent, "key_was_copied"));
    assert_bootstrap_together(&[&agent, &others[0], &others[1]]);
}

/// Peers remember a later start than the restored state file records.
#[test]
fn record_rolled_back_ends_by_a_reset() {
    let places = agent_slots(3);
    let all = seeds(&places);
    let flags = ["--bootstrap-expect", "3", "--join", &all];
    create_state_with_promise(&places[0]);
    let path = places[0].dir.0.join("state/node.json");
    let backup = fs::read(&path).unwrap();
    let other = places[1].start(&flags);
    let agent = places[0].start(&flags);
    wait_until(&other, "/v1/members", |answer| {
        answer["members"].as_array().unwrap().len() == 2
    });
    drop(agent);
    fs::write(&path, backup).unwrap();
    let agent = places[0].start(&flags);
    let text = message(&agent, "record_rolled_back");
    let third = places[2].start(&flags);
    reset_agent(&agent, &text);
    assert_bootstrap_together(&[&agent, &other, &third]);
}

#[test]
fn founder_moved_ends_by_an_override() {
    let places = agent_slots(3);
    let all = seeds(&places);
    let start = |place: &AgentSlot, port: &str| {
        place.start(&[
            "--bootstrap-expect",
            "3",
            "--join",
            &all,
            "--endpoint",
            &format!("raft=:{port}"),
        ])
    };
    let agents: Vec<AgentProcess> = places.iter().map(|place| start(place, "5001")).collect();
    let before = agents
        .iter()
        .map(|agent| await_decision(agent, "bootstrap"))
        .next_back()
        .unwrap();
    drop(agents);
    let agents: Vec<AgentProcess> = places.iter().map(|place| start(place, "5002")).collect();
    agents
        .iter()
        .enumerate()
        .for_each(|(at, agent)| _ = attest(agent, &format!("s{at}"), None));
    let moved: Vec<String> = agents
        .iter()
        .map(|agent| message(agent, "founder_moved"))
        .collect();
    wait_until(&agents[0], "/v1/members", |answer| {
        let members = answer["members"].as_array().unwrap();
        members
            .iter()
            .filter(|member| member["status"] == "alive")
            .count()
            == 3
    });
    // Every agent's message gives the command, and without a gossip key it must be run on each.
    agents
        .iter()
        .zip(&moved)
        .for_each(|(agent, moved)| run_suggested_command(agent, moved, None));
    for (at, agent) in agents.iter().enumerate() {
        attest(agent, &format!("s{at}"), None);
        let after = await_decision(agent, "bootstrap");
        assert_ne!(after["cluster_id"], before["cluster_id"]);
        assert!(after["founders"].to_string().contains(":5002"), "{after}");
    }
}

/// One of the founders in an operator's override is permanently gone.
#[test]
fn override_pending_ends_by_an_override_of_those_that_live() {
    let places = agent_slots(3);
    let (mut agents, before) = bootstrap_with_key(&places);
    let ids: Vec<String> = (0..3)
        .map(|at| before["founders"][at]["id"].as_str().unwrap().to_owned())
        .collect();
    agents[2].kill();
    let all = ids.join(",");
    let ended = run([
        "bootstrap",
        "override",
        &agents[0].http_flag(),
        "--founders",
        &all,
        "--yes",
    ]);
    assert_eq!(ended.code, 3, "{ended:?}");
    assert!(
        ended.stderr.contains("node-3 has not answered"),
        "{ended:?}"
    );
    let text = message(&agents[0], "override_pending");
    message(&agents[1], "override_pending");
    assert!(text.contains("node-3 has not answered"), "{text}");
    run_suggested_command(&agents[0], &text, None);
    for agent in &agents[..2] {
        let answer = await_decision(agent, "bootstrap");
        assert_eq!(answer["founders"].as_array().unwrap().len(), 2);
    }
    agents[2].restart();
    await_decision(&agents[2], "join");
}

/// The server's directory is restored from a backup of an earlier start.
#[test]
fn server_state_old_ends_with_an_empty_directory_and_a_new_server() {
    let places = agent_slots(3);
    let (agents, _) = bootstrap_without_polling(&places);
    let data = agents[1].dir.0.join("data");
    let backup = agents[1].dir.0.join("backup");
    let wal = data.join("wal").display().to_string();
    let exec = |command: &str| {
        let dir = data.display().to_string();
        run([
            "exec",
            &agents[1].http_flag(),
            "--timeout",
            "10s",
            "--attest",
            &dir,
            "--",
            "sh",
            "-c",
            command,
        ])
    };
    assert_eq!(exec(&format!("echo 1 > {wal}")).code, 0);
    assert_eq!(
        run(["bootstrap", "complete", &agents[0].http_flag()]).code,
        0
    );
    agents
        .iter()
        .for_each(|agent| _ = await_decision(agent, "resume"));
    let copy = |from: &std::path::Path, to: &std::path::Path| {
        fs::create_dir(to).unwrap();
        for entry in fs::read_dir(from).unwrap() {
            let name = entry.unwrap().file_name();
            fs::copy(from.join(&name), to.join(&name)).unwrap();
        }
    };
    copy(&data, &backup);
    assert_eq!(
        exec(&format!("echo 2 >> {wal}")).code,
        0,
        "current data must not be treated as a backup"
    );
    fs::remove_dir_all(&data).unwrap();
    copy(&backup, &data);
    let waits = exec(&format!("echo 3 >> {wal}"));
    assert!(
        waits.code == 3 && waits.stderr.contains("from a backup"),
        "{waits:?}"
    );
    let text = message(&agents[1], "server_state_old");
    assert!(text.contains("move its data directory aside"), "{text}");
    fs::rename(&data, data.with_extension("old")).unwrap();
    run_suggested_command(&agents[1], &text, None);
    let at = agents[1].http_flag();
    poll_until(Duration::from_secs(30), || {
        // The agent is briefly unavailable.
        let CliOutput {
            stdout: out,
            stderr: error,
            ..
        } = run(["bootstrap", &at, "--format", "json"]);
        if out.contains(r#""decision":"join""#) {
            Ok(())
        } else {
            Err(out + &error)
        }
    });
    assert_eq!(exec("true").code, 0, "the server must join as a new member");
}

/// All servers were restored at once, so no newer data exists.
#[test]
fn server_state_old_ends_where_the_count_is_deleted() {
    let places = agent_slots(1);
    let agent = places[0].start(&["--bootstrap-expect", "1"]);
    await_decision(&agent, "bootstrap");
    let data = agent.dir.0.join("data");
    let dir = data.display().to_string();
    let exec = || {
        run([
            "exec",
            &agent.http_flag(),
            "--timeout",
            "5s",
            "--attest",
            &dir,
            "--",
            "sh",
            "-c",
            &format!("echo 1 >> {dir}/wal"),
        ])
    };
    assert_eq!(exec().code, 0);
    assert_eq!(run(["bootstrap", "complete", &agent.http_flag()]).code, 0);
    let starts = data.join(".chronik-server-starts");
    let before = fs::read(&starts).unwrap();
    assert_eq!(exec().code, 0);
    fs::write(&starts, before).unwrap();
    assert_eq!(exec().code, 3);
    let text = message(&agent, "server_state_old");
    let file = text
        .split(' ')
        .find(|word| word.starts_with(".chronik-"))
        .unwrap();
    fs::remove_file(data.join(file)).unwrap();
    assert_eq!(exec().code, 0);
    assert_eq!(
        exec().code,
        0,
        "the start counter must continue after the deletion"
    );
}

#[test]
fn server_unknown_ends_once_it_is_attested() {
    let places = agent_slots(3);
    let (agents, _) = bootstrap_without_polling(&places);
    assert!(message(&agents[0], "server_unknown").contains("PUT /v1/server"));
    assert_eq!(attest(&agents[0], "s1", None)["reasons"], json!([]));
}

#[test]
fn server_holds_data_ends_by_adopting_its_cluster() {
    let places = agent_slots(3);
    let all = seeds(&places);
    let agents: Vec<AgentProcess> = places
        .iter()
        .map(|place| place.start_server(&all))
        .collect();
    let with_data = json!({"server_id": "old", "has_state": true, "once": true}).to_string();
    agents
        .iter()
        .for_each(|agent| assert_eq!(agent.put("/v1/server", &with_data).status(), 200));
    wait_until(&agents[0], "/v1/members", |answer| {
        answer["members"].as_array().unwrap().len() == 3
    });
    run_suggested_command(&agents[0], &message(&agents[0], "server_holds_data"), None);
    agents
        .iter()
        .for_each(|agent| _ = await_decision(agent, "resume"));
}

#[test]
fn claim_unconfirmed_ends_by_giving_the_cluster_up() {
    let places = agent_slots(4);
    let all = seeds(&places[..3]);
    let mut reporter = places[3].start(&["--join-only", "--join", &all]);
    attest(
        &reporter,
        "s",
        Some(&json!("11111111-2222-3333-4444-555555555555")),
    );
    let agents: Vec<AgentProcess> = places[..3]
        .iter()
        .map(|place| place.start_server(&all))
        .collect();
    agents
        .iter()
        .for_each(|agent| _ = await_decision(agent, "join"));
    reporter.kill();
    for agent in &agents {
        run_named_command(
            agent,
            "bootstrap reset",
            &message(agent, "claim_unconfirmed"),
            None,
        );
    }
    agents
        .iter()
        .for_each(|agent| _ = await_decision(agent, "bootstrap"));
}

/// An agent that reported a cluster is permanently gone; the alternative fix is to forget that agent.
#[test]
fn claim_unconfirmed_ends_by_forgetting_who_made_it() {
    let places = agent_slots(4);
    let all = seeds(&places[..3]);
    let key = places[0].dir.gossip_key_file();
    let flags = ["--encrypt-key-file", key.as_str()];
    let mut reporter = places[3].start(&[&["--join-only", "--join", &all][..], &flags].concat());
    attest(
        &reporter,
        "s",
        Some(&json!("11111111-2222-3333-4444-555555555555")),
    );
    let start = |place: &AgentSlot| {
        place.start(&[&["--bootstrap-expect", "3", "--join", &all][..], &flags].concat())
    };
    let agents: Vec<AgentProcess> = places[..3].iter().map(start).collect();
    agents
        .iter()
        .for_each(|agent| _ = await_decision(agent, "join"));
    reporter.kill();
    let text = message(&agents[0], "claim_unconfirmed");
    let named = text.split(' ').next().unwrap().to_owned();
    // The message shows its id if it failed before its metadata arrived.
    assert!(named == "node-4" || named.len() == 36, "{text}");
    run_named_command(&agents[0], "forget", &text, Some(("NODE", &named)));
    agents
        .iter()
        .for_each(|agent| _ = await_decision(agent, "bootstrap"));
    reporter.restart();
    for agent in &agents {
        let is_back = |answer: &Value| answer["members"].to_string().contains("node-4");
        wait_until(agent, "/v1/members", is_back);
    }
}

#[test]
fn server_disagrees_ends_with_the_right_report() {
    let places = agent_slots(3);
    let (agents, answer) = establish_cluster(&places);
    let other = json!("11111111-2222-3333-4444-555555555555");
    let (status, problem) = report(&agents[1], &other, 9, &[1]);
    assert_eq!(status, 409);
    assert!(
        problem["detail"]
            .as_str()
            .unwrap()
            .contains("use the cluster id "),
        "{problem}"
    );
    assert!(message(&agents[1], "server_disagrees").contains("correct the cluster id"));
    assert_eq!(
        report(&agents[1], &answer["cluster_id"], 1, &[1, 2, 3]).0,
        200
    );
    assert_eq!(await_decision(&agents[1], "resume")["reasons"], json!([]));
    assert_eq!(
        await_decision(&agents[0], "resume")["reasons"],
        json!([]),
        "the wrong report must not spread"
    );
}

#[test]
fn members_differ_ends_with_the_wrong_report() {
    let places = agent_slots(2);
    let all = seeds(&places);
    let stub = EtcdStub::start();
    let peers = [peer(&places[0]), peer(&places[1])];
    stub.set_members(7, &[&peers[0], &peers[1]]);
    let asked = places[0].start(&["--join", &all, "--server", &stub.flag()]);
    let other = places[1].start(&["--join", &all, "--endpoint", "peer=:2380"]);
    adopt(&other, 1000, &peers[1..]);
    let message = message(&asked, "members_differ");
    assert!(
        message.contains("only in the server's list: node-1; only in the agent's list: none"),
        "{message}"
    );
    assert!(
        message.ends_with("`chronik-agent bootstrap retract` on the node that published it"),
        "{message}"
    );
    assert_eq!(run(["bootstrap", "retract", &other.http_flag()]).code, 0);
    let answer = wait_until(&asked, PEEK_DECISION_PATH, |answer| {
        answer["reasons"] == json!([])
    });
    assert_eq!(
        (
            &answer["config_index"],
            &answer["voters"].as_array().map(Vec::len)
        ),
        (&json!(7), &Some(2))
    );
}

#[test]
fn removed_voter_ends_with_an_empty_directory() {
    let places = agent_slots(3);
    let (agents, answer) = establish_cluster(&places);
    let cluster = &answer["cluster_id"];
    let removed = agents
        .iter()
        .find(|agent| await_decision(agent, "resume")["me"]["ordinal"] == 2)
        .unwrap();
    attest(removed, "s2", Some(cluster));
    let other = agents
        .iter()
        .find(|agent| agent.http != removed.http)
        .unwrap();
    assert_eq!(report(other, cluster, 5, &[1, 3]).0, 200);
    assert!(message(removed, "removed_voter").contains("move its data directory aside"));
    attest(removed, "s2-new", None);
    await_decision(removed, "join");
}

#[test]
fn voters_differ_ends_with_the_next_report() {
    let places = agent_slots(3);
    let (agents, answer) = establish_cluster(&places);
    let cluster = &answer["cluster_id"];
    report(&agents[0], cluster, 4, &[1, 2]);
    report(&agents[2], cluster, 4, &[2, 3]);
    let quorum = |met: bool| {
        for agent in &agents {
            wait_until(agent, "/v1/quorum", |answer| answer["has_quorum"] == met);
        }
    };
    quorum(false);
    report(&agents[2], cluster, 4, &[1, 2]);
    quorum(true);
}

/// Starts two three-node clusters, and one agent that belongs to neither. With a gossip key, an operator command on one
/// agent reaches all.
fn two_clusters() -> (Vec<AgentSlot>, Vec<AgentProcess>, [Value; 2]) {
    let places = agent_slots(7);
    let key = places[0].dir.gossip_key_file();
    let start = |place: &AgentSlot, flags: &[&str], seeds: &str| {
        place.start(&[flags, &["--join", seeds, "--encrypt-key-file", &key]].concat())
    };
    let expect = ["--bootstrap-expect", "3"];
    let halves = [&places[..3], &places[3..6]];
    let mut agents: Vec<AgentProcess> = halves
        .iter()
        .flat_map(|half| half.iter().map(|place| start(place, &expect, &seeds(half))))
        .collect();
    let clusters = [0, 3].map(|at| await_decision(&agents[at], "bootstrap")["cluster_id"].clone());
    agents
        .iter()
        .for_each(|agent| _ = await_decision(agent, "bootstrap"));
    // Fetch the decisions as the servers would, so that each agent commits to its own cluster.
    agents
        .iter()
        .for_each(|agent| assert_eq!(agent.get("/v1/bootstrap").status(), 200));
    let both = format!("{},{}", places[0].gossip, places[3].gossip);
    agents.push(start(&places[6], &["--join-only"], &both));
    poll_until(Duration::from_secs(10), || {
        let joined = run(["join", &agents[0].http_flag(), &places[3].gossip]);
        if joined.code == 0 {
            Ok(())
        } else {
            Err(joined.stdout)
        }
    });
    (places, agents, clusters)
}

#[test]
fn two_clusters_ends_by_resolving_them() {
    let (_places, agents, [kept, _]) = two_clusters();
    let message = message(&agents[6], "two_clusters");
    await_decision(&agents[6], "conflict");
    assert!(agents[6].log().contains(&format!(
        "ERROR chronik_agent::notice: {message} event=\"conflict\""
    )));
    run_suggested_command(&agents[6], &message, Some(("ID", kept.as_str().unwrap())));
    assert_eq!(await_decision(&agents[6], "join")["cluster_id"], kept);
    let is_settled = |answer: &Value| !answer["reasons"].to_string().contains("two_clusters");
    agents[..3]
        .iter()
        .for_each(|agent| _ = wait_until(agent, PEEK_DECISION_PATH, is_settled));
}

#[test]
fn cluster_given_up_ends_with_an_empty_directory() {
    let (_places, agents, [kept, _]) = two_clusters();
    let of_both = message(&agents[6], "two_clusters");
    run_suggested_command(&agents[6], &of_both, Some(("ID", kept.as_str().unwrap())));
    let given_up = message(&agents[3], "cluster_given_up");
    assert!(
        given_up.contains("move its data directory aside"),
        "{given_up}"
    );
    attest(&agents[3], "new", None);
    assert_eq!(await_decision(&agents[3], "join")["cluster_id"], kept);
}
