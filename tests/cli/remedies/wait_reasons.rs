//! Tests that the suggested fix for each wait reason works. Each test provokes the reason with real agents, applies the
//! fix from the message itself, and checks that the reason clears. Every reason must have a row in the table.

use std::{collections::BTreeSet, fs, time::Duration};

use chronik_core::bootstrap::Reason;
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
        process::{AgentProcess, run},
        wait::poll_until,
    },
};

const EXIT_TIMED_OUT: i32 = 3;

/// How a wait reason is resolved, and which test shows it.
enum ReasonResolution {
    /// Resolved by its suggested fix; tested in this file by the test whose name starts with the reason code.
    FixTestedHere,
    /// Resolved by its suggested fix; tested by the named test.
    FixTestedBy(&'static str),
    /// Resolves automatically: the message says that there is nothing to do.
    Automatic,
    /// Resolved by starting, connecting or configuring what the message names, as every bootstrap test does.
    Start,
}

fn resolution_by_reason_code() -> Vec<(&'static str, ReasonResolution)> {
    use ReasonResolution::{Automatic, FixTestedBy, FixTestedHere, Start};
    vec![
        ("expect_not_set", Start),
        ("observer", Start),
        (
            "join_only",
            FixTestedBy("joins_only_pinned_cluster_and_wrong_pin_can_be_corrected"),
        ),
        ("not_named", Start),
        ("too_few_servers", Start),
        (
            "expect_mismatch",
            FixTestedBy("differing_bootstrap_expect_waits_and_names_the_node"),
        ),
        ("too_many_servers", FixTestedHere),
        ("unheard_seeds", FixTestedHere),
        ("settling", Automatic),
        ("agreeing", Automatic),
        (
            "learning",
            FixTestedBy("unlisted_voters_hold_a_bootstrap_until_they_are_listed"),
        ),
        ("alone", Start),
        ("no_seeds", Start),
        ("fault", FixTestedHere),
        ("old_record", FixTestedHere),
        (
            "server_state_lost",
            FixTestedBy("failed_first_start_is_retried_once_all_servers_are_empty"),
        ),
        ("founder_moved", FixTestedHere),
        ("server_unknown", FixTestedHere),
        ("server_holds_data", FixTestedHere),
        ("claim_unconfirmed", FixTestedHere),
        ("server_disagrees", FixTestedHere),
        ("removed_voter", FixTestedHere),
        (
            "voter_to_replace",
            FixTestedBy("test_cluster_repairs_itself_and_grows"),
        ),
        (
            "voter_down",
            FixTestedBy("test_suggested_commands_repair_the_cluster"),
        ),
        ("enough_voters", Automatic),
        (
            "not_admitted",
            FixTestedBy("test_keyless_cluster_admits_on_request"),
        ),
        (
            "another_server",
            FixTestedBy("second_server_on_same_agent_must_wait"),
        ),
        (
            "server_id_taken",
            FixTestedBy("new_agent_with_data_of_voter_replaces_its_dead_agent"),
        ),
        ("voters_differ", FixTestedHere),
        ("members_differ", FixTestedHere),
        (
            "operators_disagree",
            FixTestedBy("concurrent_directives_conflict_until_later_one_supersedes_both"),
        ),
        ("cluster_given_up", FixTestedHere),
        ("override_pending", FixTestedHere),
        ("server_state_old", FixTestedHere),
        ("saving", Automatic),
        ("key_was_copied", FixTestedHere),
        ("record_rolled_back", FixTestedHere),
        (
            "duplicate_id",
            FixTestedBy("remaining_duplicate_continues_after_other_stops"),
        ),
        ("two_clusters", FixTestedHere),
    ]
}

/// This file's table must say how each of the agent's reasons to wait is resolved. A reason with a fix needs a test,
/// either named in its row or called `CODE_ends_…`. One that resolves automatically must advise doing nothing.
#[test]
fn every_reason_has_table_row_and_test() {
    let product_codes: BTreeSet<&str> = Reason::TABLE.iter().map(|entry| entry.code).collect();
    let resolutions = resolution_by_reason_code();

    let codes_with_row: BTreeSet<&str> = resolutions.iter().map(|(code, _)| *code).collect();
    assert_eq!(codes_with_row, product_codes);

    let tests = all_test_names();
    for (code, resolution) in resolutions {
        match resolution {
            ReasonResolution::FixTestedBy(test) => {
                assert!(tests.contains(test), "{code}: no test {test}")
            }
            ReasonResolution::FixTestedHere => {
                let name = format!("{code}_ends_");
                assert!(
                    tests.iter().any(|test| test.starts_with(&name)),
                    "no test name starts with {name}"
                );
            }
            ReasonResolution::Automatic => {
                let mut entries = Reason::TABLE.iter().filter(|entry| entry.code == code);
                assert!(
                    entries.any(|entry| entry.remedy.starts_with("nothing to do")),
                    "{code}"
                );
            }
            // The fix is to start or configure what the message names, as every bootstrap test does.
            ReasonResolution::Start => {}
        }
    }
}

/// Waits until the agent reports the given reason, and returns its message.
#[track_caller]
fn await_reason_message(agent: &AgentProcess, code: &str) -> String {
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

/// Runs the first command quoted in a message.
#[track_caller]
fn run_suggested_command(agent: &AgentProcess, message: &str) {
    run_suggested_subcommand(agent, "", message);
}

/// Runs the subcommand `name` as a message quotes it.
#[track_caller]
fn run_suggested_subcommand(agent: &AgentProcess, name: &str, message: &str) {
    let (_, command) = message
        .split_once(&format!("`chronik-agent {name}"))
        .unwrap_or_else(|| panic!("no command {name} in {message}"));
    let (command, _) = command.split_once('`').unwrap();
    assert_command_succeeds(agent, &format!("{name}{command}"));
}

/// Runs a command against an agent, with `--yes`.
#[track_caller]
fn assert_command_succeeds(agent: &AgentProcess, command: &str) {
    let arguments: Vec<&str> = command.split(' ').collect();
    let at = agent.http_flag();
    let ended = run([arguments.as_slice(), &[&at, "--yes"]].concat());
    assert_eq!(
        ended.code, 0,
        "{arguments:?}: {}{}",
        ended.stdout, ended.stderr
    );
}

fn report_empty_server(agent: &AgentProcess, id: &str) -> Value {
    report_server(agent, id, None)
}

fn report_server_with_data(agent: &AgentProcess, id: &str, cluster: &Value) -> Value {
    report_server(agent, id, Some(cluster))
}

fn report_server(agent: &AgentProcess, id: &str, cluster: Option<&Value>) -> Value {
    let report = json!({"server_id": id, "has_state": cluster.is_some(), "cluster_id": cluster, "once": true});
    agent.put("/v1/server", &report.to_string()).json()
}

fn report_voters(
    agent: &AgentProcess,
    cluster: &Value,
    index: u32,
    ordinals: &[u32],
) -> (u16, Value) {
    let voters: Vec<Value> = ordinals
        .iter()
        .map(|ordinal| json!({"ordinal": ordinal}))
        .collect();
    let body = json!({"cluster_id": cluster, "config_index": index, "voters": voters});
    let response = agent.put("/v1/bootstrap/established", &body.to_string());
    (response.status(), response.json())
}

/// Three of six seeds never answer. With `--bootstrap-expect 3`, they could form a second cluster, so the three live
/// agents wait until an operator declares them gone.
#[test]
fn too_many_servers_ends_once_the_dead_are_vouched_for() {
    let slots = agent_slots(6);
    let all_seeds = seeds(&slots);
    let agents: Vec<AgentProcess> = slots[..3]
        .iter()
        .map(|slot| slot.start_server(&all_seeds))
        .collect();

    for agent in &agents {
        let message = await_reason_message(agent, "too_many_servers");
        let dead: Vec<&str> = slots[3..].iter().map(|slot| slot.gossip.as_str()).collect();
        for addr in &dead {
            assert!(
                message.contains(&format!("{addr} (silent for ")),
                "{addr}: {message}"
            );
        }
        // The message also says where the addresses came from: `--join` is the first discovery provider.
        let source = "listed by provider static, number 1 of `chronik-agent discovery`), which never answered";
        assert!(message.contains(source), "{message}");

        assert!(
            message.contains("`chronik-agent bootstrap vouch --gone ADDR|ID`"),
            "{message}"
        );
        assert_command_succeeds(agent, &format!("bootstrap vouch --gone {}", dead.join(",")));
    }

    for agent in &agents {
        await_decision(agent, "bootstrap");
    }
}

/// Agents wait indefinitely for every seed, and the fourth is down. They bootstrap once
/// the suggested `bootstrap vouch` has declared it gone on each of them.
#[test]
fn unheard_seeds_ends_once_the_dead_are_vouched_for() {
    let slots = agent_slots(4);
    let all_seeds = seeds(&slots);
    let flags = ["--bootstrap-expect", "3", "--join", &all_seeds];
    let agents: Vec<AgentProcess> = slots[..3].iter().map(|slot| slot.start(&flags)).collect();
    let dead = slots[3].gossip.as_str();

    for agent in &agents {
        let only_dead_host = format!("no answer from {dead} (");
        let others_have_answered =
            |answer: &Value| answer["reasons"].to_string().contains(&only_dead_host);
        wait_until(agent, PEEK_DECISION_PATH, others_have_answered);
        let message = await_reason_message(agent, "unheard_seeds");
        let source_of_address = "listed by provider static, number 1 of `chronik-agent discovery`";
        assert!(message.contains(source_of_address), "{message}");

        assert!(
            message.contains("`chronik-agent bootstrap vouch --gone ADDR`"),
            "{message}"
        );
        assert_command_succeeds(agent, &format!("bootstrap vouch --gone {dead}"));

        // The agent lists the declaration, with the agent at which it was made.
        let agent_id = agent.get("/v1/self").json()["id"].clone();
        let answer = agent.get(PEEK_DECISION_PATH).json();
        assert_eq!(answer["vouched"][0]["gone"], dead, "{answer}");
        assert_eq!(answer["vouched"][0]["said_at"], agent_id, "{answer}");
    }

    for agent in &agents {
        await_decision(agent, "bootstrap");
    }

    // The declaration is dropped if the host returns after all.
    let _back = slots[3].start(&["--join-only", "--join", &all_seeds]);
    wait_until(&agents[0], PEEK_DECISION_PATH, |answer| {
        answer["vouched"].is_null()
    });
}

/// A corrupt state file makes the agent wait with the reason `fault`. After the suggested reset, it can
/// bootstrap.
#[test]
fn fault_ends_by_a_reset() {
    let slot = &agent_slots(1)[0];
    // A first start creates the state directory.
    drop(slot.start(&["--join-only"]));
    fs::write(slot.dir.0.join("state/node.json"), "torn").unwrap();
    let agent = slot.start(&["--bootstrap-expect", "1"]);

    run_suggested_command(&agent, &await_reason_message(&agent, "fault"));

    // A new start reads the state from disk, which shows that the corrupt file is gone.
    drop(agent);
    let again = slot.start(&["--bootstrap-expect", "1"]);
    await_decision(&again, "bootstrap");
}

/// A state file in format 2, which predates node keys, contains a vote (`promised`). The agent waits with the reason
/// `old_record`, and can bootstrap after the suggested reset.
#[test]
fn old_record_ends_by_a_reset() {
    let slot = &agent_slots(1)[0];
    // A first start creates the state directory.
    drop(slot.start(&["--join-only"]));
    let id = "0191b3a0-0000-7000-8000-000000000001";
    let json =
        json!({"epoch": 7, "founding": {"node_id": id, "promised": {"round": 3, "node": id}}})
            .to_string();
    let checksum: String = Sha256::digest(&json)
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    let record = format!("chronik-agent record 2 sha256 {checksum}\n{json}\n");
    fs::write(slot.dir.0.join("state/node.json"), record).unwrap();
    let agent = slot.start(&["--bootstrap-expect", "1"]);

    let advice = await_reason_message(&agent, "old_record");
    run_suggested_subcommand(&agent, "bootstrap reset", &advice);

    // A new start reads the state from disk, which shows that the old file is gone.
    drop(agent);
    let again = slot.start(&["--bootstrap-expect", "1"]);
    await_decision(&again, "bootstrap");
}

/// Creates a state directory for an agent that has made a Paxos promise.
fn create_state_of_agent_that_has_voted(slot: &AgentSlot) {
    drop(slot.start(&["--bootstrap-expect", "3"]));
    let path = slot.dir.0.join("state/node.json");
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
fn run_suggested_reset(agent: &AgentProcess, message: &str) {
    let me = agent.get("/v1/self").json()["id"]
        .as_str()
        .unwrap()
        .to_owned();
    run_suggested_subcommand(agent, "bootstrap reset", message);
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

/// The state file of an agent that has voted is copied to a second host, and with it the key that signs its votes. The
/// copy may have voted differently, so the original waits and refuses an override until it is reset, even once the
/// copy is gone.
#[test]
fn key_was_copied_ends_by_a_reset() {
    const ORIGINAL: usize = 0;
    const COPY: usize = 1;

    let slots = agent_slots(4);
    let seeds_without_copy = format!("{},{}", slots[ORIGINAL].gossip, seeds(&slots[2..]));
    let flags = ["--bootstrap-expect", "3", "--join", &seeds_without_copy];
    create_state_of_agent_that_has_voted(&slots[ORIGINAL]);
    fs::create_dir(slots[COPY].dir.0.join("state")).unwrap();
    fs::copy(
        slots[ORIGINAL].dir.0.join("state/node.json"),
        slots[COPY].dir.0.join("state/node.json"),
    )
    .unwrap();

    let original = slots[ORIGINAL].start(&flags);
    let mut copy = slots[COPY].start(&flags);
    await_reason_message(&copy, "duplicate_id");
    await_reason_message(&original, "key_was_copied");

    // The decision is `conflict` until the original notices that the copy is gone.
    copy.kill();
    wait_until(&original, PEEK_DECISION_PATH, |answer| {
        answer["decision"] == "wait"
    });
    // Two more servers start. The three would be enough to bootstrap if the original still voted.
    let others = [slots[2].start(&flags), slots[3].start(&flags)];
    wait_until(&original, "/v1/members", |answer| {
        let members = answer["members"].as_array().unwrap();
        members
            .iter()
            .filter(|member| member["status"] == "alive")
            .count()
            == 3
    });

    let original_id = original.get("/v1/self").json()["id"]
        .as_str()
        .unwrap()
        .to_owned();
    let refused = run([
        "bootstrap",
        "override",
        &original.http_flag(),
        "--founders",
        &original_id,
        "--yes",
    ]);
    assert!(
        refused
            .stderr
            .contains("state directory was copied or rolled back"),
        "{refused:?}"
    );

    let advice = await_reason_message(&original, "key_was_copied");
    run_suggested_reset(&original, &advice);

    assert_bootstrap_together(&[&original, &others[0], &others[1]]);
}

/// An agent's state file is restored from a backup, which shows because a peer remembers a later start. The agent may
/// have forgotten a vote, so it takes part in the bootstrap only after the suggested reset.
#[test]
fn record_rolled_back_ends_by_a_reset() {
    const RESTORED: usize = 0;

    let slots = agent_slots(3);
    let all_seeds = seeds(&slots);
    let flags = ["--bootstrap-expect", "3", "--join", &all_seeds];
    // Back up the state of an agent that has voted, and let a peer see its next start.
    create_state_of_agent_that_has_voted(&slots[RESTORED]);
    let path = slots[RESTORED].dir.0.join("state/node.json");
    let backup = fs::read(&path).unwrap();
    let witness = slots[1].start(&flags);
    let agent = slots[RESTORED].start(&flags);
    wait_until(&witness, "/v1/members", |answer| {
        answer["members"].as_array().unwrap().len() == 2
    });

    drop(agent);
    fs::write(&path, backup).unwrap();
    let agent = slots[RESTORED].start(&flags);
    let advice = await_reason_message(&agent, "record_rolled_back");

    // A third server makes up the expected number.
    let third = slots[2].start(&flags);
    run_suggested_reset(&agent, &advice);

    assert_bootstrap_together(&[&agent, &witness, &third]);
}

/// The founders agree on a cluster, and restart with another Raft port before any server has run. The suggested
/// override bootstraps a new cluster with the new port.
#[test]
fn founder_moved_ends_by_an_override() {
    let slots = agent_slots(3);
    let all_seeds = seeds(&slots);
    let start = |slot: &AgentSlot, port: &str| {
        slot.start(&[
            "--bootstrap-expect",
            "3",
            "--join",
            &all_seeds,
            "--endpoint",
            &format!("raft=:{port}"),
        ])
    };
    let agents: Vec<AgentProcess> = slots.iter().map(|slot| start(slot, "5001")).collect();
    for agent in &agents {
        await_decision(agent, "bootstrap");
    }
    let before = await_decision(&agents[2], "bootstrap");

    drop(agents);
    let agents: Vec<AgentProcess> = slots.iter().map(|slot| start(slot, "5002")).collect();
    // An agent checks for a moved founder only when its empty server asks to start.
    for (at, agent) in agents.iter().enumerate() {
        report_empty_server(agent, &format!("s{at}"));
    }

    let moved: Vec<String> = agents
        .iter()
        .map(|agent| await_reason_message(agent, "founder_moved"))
        .collect();
    // The override names all three founders, so wait until they have met again.
    wait_until(&agents[0], "/v1/members", |answer| {
        let members = answer["members"].as_array().unwrap();
        members
            .iter()
            .filter(|member| member["status"] == "alive")
            .count()
            == 3
    });

    // Every agent's message gives the command, and without a gossip key it must be run on each.
    for (agent, message) in agents.iter().zip(&moved) {
        run_suggested_command(agent, message);
    }

    for (at, agent) in agents.iter().enumerate() {
        report_empty_server(agent, &format!("s{at}"));
        let after = await_decision(agent, "bootstrap");
        assert_ne!(after["cluster_id"], before["cluster_id"], "agent {at}");
        assert!(after["founders"].to_string().contains(":5002"), "{after}");
    }
}

/// An override needs the consent of every founder that it names, so it stays pending while node-3 is down. The
/// suggested override leaves node-3 out, which can then only join.
#[test]
fn override_pending_ends_by_an_override_of_those_that_live() {
    const OPERATOR: usize = 0;
    const SURVIVOR: usize = 1;
    const NODE_3: usize = 2;

    let slots = agent_slots(3);
    let (mut agents, before) = bootstrap_with_key(&slots);
    let ids: Vec<String> = (0..3)
        .map(|at| before["founders"][at]["id"].as_str().unwrap().to_owned())
        .collect();

    agents[NODE_3].kill();
    let founders = ids.join(",");
    let ended = run([
        "bootstrap",
        "override",
        &agents[OPERATOR].http_flag(),
        "--founders",
        &founders,
        "--yes",
    ]);

    assert_eq!(ended.code, EXIT_TIMED_OUT, "{ended:?}");
    assert!(
        ended.stderr.contains("node-3 has not answered"),
        "{ended:?}"
    );
    let text = await_reason_message(&agents[OPERATOR], "override_pending");
    await_reason_message(&agents[SURVIVOR], "override_pending");
    assert!(text.contains("node-3 has not answered"), "{text}");

    // The suggested override names only the two live founders.
    run_suggested_command(&agents[OPERATOR], &text);

    for agent in [&agents[OPERATOR], &agents[SURVIVOR]] {
        let answer = await_decision(agent, "bootstrap");
        assert_eq!(answer["founders"].as_array().unwrap().len(), 2, "{answer}");
    }

    agents[NODE_3].restart();
    await_decision(&agents[NODE_3], "join");
}

/// A server's directory is restored from a backup of an earlier start, so `exec` does not start it. After the advised
/// steps, it joins as a new member.
#[test]
fn server_state_old_ends_with_an_empty_directory_and_a_new_server() {
    const REPORTER: usize = 0;
    const RESTORED: usize = 1;

    let slots = agent_slots(3);
    let (agents, _) = bootstrap_without_polling(&slots);
    let data = agents[RESTORED].dir.0.join("data");
    let backup = agents[RESTORED].dir.0.join("backup");
    let wal = data.join("wal").display().to_string();
    let exec = |command: &str| {
        let dir = data.display().to_string();
        run([
            "exec",
            &agents[RESTORED].http_flag(),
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

    // The server starts and writes data, and the cluster is established. `exec` counts each start in the directory.
    assert_eq!(exec(&format!("echo 1 > {wal}")).code, 0);
    assert_eq!(
        run(["bootstrap", "complete", &agents[REPORTER].http_flag()]).code,
        0
    );
    for agent in &agents {
        await_decision(agent, "resume");
    }

    // Take a backup, start the server once more, and restore the backup.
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
    assert_eq!(waits.code, EXIT_TIMED_OUT, "{waits:?}");
    assert!(waits.stderr.contains("from a backup"), "{waits:?}");
    let text = await_reason_message(&agents[RESTORED], "server_state_old");
    assert!(text.contains("move its data directory aside"), "{text}");

    // Follow the advice: move the data aside and run `bootstrap reset`, which gives the agent a new node id.
    fs::rename(&data, data.with_extension("old")).unwrap();
    run_suggested_command(&agents[RESTORED], &text);

    let at = agents[RESTORED].http_flag();
    poll_until(Duration::from_secs(30), || {
        // The agent is briefly unavailable after the reset.
        let shown = run(["bootstrap", &at, "--format", "json"]);
        if shown.stdout.contains(r#""decision":"join""#) {
            Ok(())
        } else {
            Err(shown.stdout + &shown.stderr)
        }
    });
    assert_eq!(exec("true").code, 0, "the server must join as a new member");
}

/// The cluster's only server is restored from a backup, so no newer data exists. Deleting its start counter, as the
/// message advises, lets it start with the old data.
#[test]
fn server_state_old_ends_where_the_count_is_deleted() {
    let slots = agent_slots(1);
    let agent = slots[0].start(&["--bootstrap-expect", "1"]);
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

    // Roll the start counter back by one start, as a restore would. `exec` then waits until its timeout.
    let starts = data.join(".chronik-server-starts");
    let before = fs::read(&starts).unwrap();
    assert_eq!(exec().code, 0);
    fs::write(&starts, before).unwrap();
    assert_eq!(exec().code, EXIT_TIMED_OUT);

    // Delete the file that the message names.
    let text = await_reason_message(&agent, "server_state_old");
    let file = text
        .split(' ')
        .find(|token| token.starts_with(".chronik-"))
        .unwrap();
    fs::remove_file(data.join(file)).unwrap();

    assert_eq!(exec().code, 0);
    assert_eq!(
        exec().code,
        0,
        "the start counter must continue after the deletion"
    );
}

/// The agent says that it knows nothing of its server until the server's first report.
#[test]
fn server_unknown_ends_once_it_is_attested() {
    let slots = agent_slots(3);
    let (agents, _) = bootstrap_without_polling(&slots);
    let agent = &agents[0];
    assert!(await_reason_message(agent, "server_unknown").contains("PUT /v1/server"));

    let answer = report_empty_server(agent, "s1");

    assert_eq!(answer["reasons"], json!([]));
}

/// New agents find servers that already have data, so they must not bootstrap. The suggested command adopts the
/// existing cluster.
#[test]
fn server_holds_data_ends_by_adopting_its_cluster() {
    let slots = agent_slots(3);
    let all_seeds = seeds(&slots);
    let agents: Vec<AgentProcess> = slots
        .iter()
        .map(|slot| slot.start_server(&all_seeds))
        .collect();
    let with_data = json!({"server_id": "old", "has_state": true, "once": true}).to_string();
    for agent in &agents {
        let response = agent.put("/v1/server", &with_data);
        assert_eq!(response.status(), 200, "{}", agent.http);
    }
    wait_until(&agents[0], "/v1/members", |answer| {
        answer["members"].as_array().unwrap().len() == 3
    });

    let message = await_reason_message(&agents[0], "server_holds_data");
    run_suggested_command(&agents[0], &message);

    for agent in &agents {
        await_decision(agent, "resume");
    }
}

/// One agent claims that a cluster exists, so three new servers decide to join it. That agent dies before
/// anyone confirms the claim. After the suggested reset, the three bootstrap.
#[test]
fn claim_unconfirmed_ends_by_giving_the_cluster_up() {
    let slots = agent_slots(4);
    let all_seeds = seeds(&slots[..3]);
    let mut reporter = slots[3].start(&["--join-only", "--join", &all_seeds]);
    let claimed_cluster = json!("11111111-2222-3333-4444-555555555555");
    report_server_with_data(&reporter, "server-4", &claimed_cluster);
    let agents: Vec<AgentProcess> = slots[..3]
        .iter()
        .map(|slot| slot.start_server(&all_seeds))
        .collect();
    for agent in &agents {
        await_decision(agent, "join");
    }

    reporter.kill();
    for agent in &agents {
        run_suggested_subcommand(
            agent,
            "bootstrap reset",
            &await_reason_message(agent, "claim_unconfirmed"),
        );
    }

    for agent in &agents {
        await_decision(agent, "bootstrap");
    }
}

/// node-4 claims that a cluster exists, so three new servers decide to join it. It dies before anyone confirms the
/// claim. Once it is forgotten, the three bootstrap. With a gossip key, one `forget` applies to all of them.
#[test]
fn claim_unconfirmed_ends_by_forgetting_who_made_it() {
    let slots = agent_slots(4);
    let all_seeds = seeds(&slots[..3]);
    let key = slots[0].dir.gossip_key_file();
    let key_flags = ["--encrypt-key-file", key.as_str()];
    let mut reporter =
        slots[3].start(&[&["--join-only", "--join", &all_seeds][..], &key_flags].concat());
    let claimed_cluster = json!("11111111-2222-3333-4444-555555555555");
    report_server_with_data(&reporter, "server-4", &claimed_cluster);
    let reporter_id = reporter.get("/v1/self").json()["id"].take();
    let start = |slot: &AgentSlot| {
        slot.start(
            &[
                &["--bootstrap-expect", "3", "--join", &all_seeds][..],
                &key_flags,
            ]
            .concat(),
        )
    };
    let agents: Vec<AgentProcess> = slots[..3].iter().map(start).collect();
    for agent in &agents {
        await_decision(agent, "join");
    }

    reporter.kill();
    let text = await_reason_message(&agents[0], "claim_unconfirmed");
    let name_or_id = text.split(' ').next().unwrap().to_owned();
    // The message begins with the reporter's name, or its id if it failed before its metadata arrived.
    assert!(
        name_or_id == "node-4" || reporter_id == name_or_id,
        "{text}"
    );

    assert!(text.contains("`chronik-agent forget NODE`"), "{text}");
    assert_command_succeeds(&agents[0], &format!("forget {name_or_id}"));
    for agent in &agents {
        await_decision(agent, "bootstrap");
    }

    // A forgotten agent can still return.
    reporter.restart();
    for agent in &agents {
        let is_back = |answer: &Value| answer["members"].to_string().contains("node-4");
        wait_until(agent, "/v1/members", is_back);
    }
}

/// A server reports the id of another cluster. Its agent rejects that, and says so until the server reports the
/// right id.
#[test]
fn server_disagrees_ends_with_the_right_report() {
    const BYSTANDER: usize = 0;
    const REPORTER: usize = 1;

    let slots = agent_slots(3);
    let (agents, answer) = establish_cluster(&slots);

    let other_cluster = json!("11111111-2222-3333-4444-555555555555");
    let config_index = 9;
    let (status, problem) = report_voters(&agents[REPORTER], &other_cluster, config_index, &[1]);

    assert_eq!(status, 409);
    assert!(
        problem["detail"]
            .as_str()
            .unwrap()
            .contains("use the cluster id "),
        "{problem}"
    );
    assert!(
        await_reason_message(&agents[REPORTER], "server_disagrees")
            .contains("correct the cluster id")
    );

    // The right report has the real cluster id and the ordinals of all three voters.
    let config_index = 1;
    assert_eq!(
        report_voters(
            &agents[REPORTER],
            &answer["cluster_id"],
            config_index,
            &[1, 2, 3]
        )
        .0,
        200
    );

    assert_eq!(
        await_decision(&agents[REPORTER], "resume")["reasons"],
        json!([])
    );
    assert_eq!(
        await_decision(&agents[BYSTANDER], "resume")["reasons"],
        json!([]),
        "the wrong report must not spread"
    );
}

/// etcd lists two members, but an operator on node-2 adopts a wrong list of one with a higher index. The reason
/// `members_differ` ends when that report is retracted, and etcd's list then applies.
#[test]
fn members_differ_ends_with_the_wrong_report() {
    const ETCD_INDEX: u32 = 7;

    let slots = agent_slots(2);
    let all_seeds = seeds(&slots);
    let stub = EtcdStub::start();
    let node_1_addr = peer(&slots[0]);
    let node_2_addr = peer(&slots[1]);
    stub.set_members(ETCD_INDEX, &[&node_1_addr, &node_2_addr]);
    let etcd_agent = slots[0].start(&["--join", &all_seeds, "--server", &stub.flag()]);
    let publisher = slots[1].start(&["--join", &all_seeds, "--endpoint", "peer=:2380"]);

    let higher_index = 1000;
    let wrong_voter_list = [node_2_addr];
    adopt(&publisher, higher_index, &wrong_voter_list);

    let message = await_reason_message(&etcd_agent, "members_differ");
    assert!(
        message.contains("only in the server's list: node-1; only in the agent's list: none"),
        "{message}"
    );
    assert!(
        message.ends_with("`chronik-agent bootstrap retract` on the node that published it"),
        "{message}"
    );

    assert_eq!(
        run(["bootstrap", "retract", &publisher.http_flag()]).code,
        0
    );

    let answer = wait_until(&etcd_agent, PEEK_DECISION_PATH, |answer| {
        answer["reasons"] == json!([])
    });
    assert_eq!(answer["config_index"], json!(ETCD_INDEX));
    assert_eq!(answer["voters"].as_array().map(Vec::len), Some(2));
}

/// A voter that was removed still has its data, so it waits. With an empty directory, it may join again.
#[test]
fn removed_voter_ends_with_an_empty_directory() {
    const REMOVED_ORDINAL: u32 = 2;
    const REMAINING_ORDINALS: [u32; 2] = [1, 3];

    let slots = agent_slots(3);
    let (agents, answer) = establish_cluster(&slots);
    let cluster = &answer["cluster_id"];
    let removed = agents
        .iter()
        .find(|agent| await_decision(agent, "resume")["me"]["ordinal"] == REMOVED_ORDINAL)
        .unwrap();
    report_server_with_data(removed, "s2", cluster);
    let other = agents
        .iter()
        .find(|agent| agent.http != removed.http)
        .unwrap();

    let newer_config_index = 5;
    let (status, _) = report_voters(other, cluster, newer_config_index, &REMAINING_ORDINALS);
    assert_eq!(status, 200);

    assert!(
        await_reason_message(removed, "removed_voter").contains("move its data directory aside")
    );

    report_empty_server(removed, "s2-new");

    await_decision(removed, "join");
}

/// Two servers report different voters, by ordinal, at the same index. Until they agree, every agent gives the reason
/// `voters_differ` and reports no quorum, because it cannot tell whose majority counts.
#[test]
fn voters_differ_ends_with_the_next_report() {
    let slots = agent_slots(3);
    let (agents, answer) = establish_cluster(&slots);
    let cluster = &answer["cluster_id"];
    let config_index = 4;
    let reporter = &agents[0];
    let dissenter = &agents[2];

    report_voters(reporter, cluster, config_index, &[1, 2]);
    report_voters(dissenter, cluster, config_index, &[2, 3]);

    for agent in &agents {
        await_reason_message(agent, "voters_differ");
        wait_until(agent, "/v1/quorum", |quorum| quorum["has_quorum"] == false);
    }

    report_voters(dissenter, cluster, config_index, &[1, 2]);

    for agent in &agents {
        wait_until(agent, PEEK_DECISION_PATH, |answer| {
            !answer["reasons"].to_string().contains("voters_differ")
        });
        wait_until(agent, "/v1/quorum", |quorum| quorum["has_quorum"] == true);
    }
}

/// Two clusters that have met, and an agent that belongs to neither.
struct SplitBrain {
    first_cluster: Vec<AgentProcess>,
    first_cluster_id: String,
    second_cluster: Vec<AgentProcess>,
    outsider: AgentProcess,
}

/// Starts two three-node clusters, and one agent that belongs to neither. With a gossip key, an operator command on one
/// agent reaches all.
fn start_two_clusters_and_outsider() -> SplitBrain {
    let slots = agent_slots(7);
    let key = slots[0].dir.gossip_key_file();
    let start = |slot: &AgentSlot, flags: &[&str], seeds: &str| {
        slot.start(&[flags, &["--join", seeds, "--encrypt-key-file", &key]].concat())
    };
    let expect = ["--bootstrap-expect", "3"];
    let halves = [&slots[..3], &slots[3..6]];
    let mut agents: Vec<AgentProcess> = halves
        .iter()
        .flat_map(|half| half.iter().map(|slot| start(slot, &expect, &seeds(half))))
        .collect();
    let first_decision = await_decision(&agents[0], "bootstrap");
    for agent in &agents {
        await_decision(agent, "bootstrap");
    }
    // Fetch the decisions as the servers would, so that each agent commits to its own cluster.
    for agent in &agents {
        assert_eq!(agent.get("/v1/bootstrap").status(), 200);
    }
    // A voter of each cluster now has the other among its seeds.
    let all = seeds(&slots[..6]);
    for at in [0, 3] {
        agents[at].kill();
        agents[at] = start(&slots[at], &expect, &all);
    }
    let outsider = start(&slots[6], &["--join-only"], &all);

    let second_cluster = agents.split_off(3);
    SplitBrain {
        first_cluster: agents,
        first_cluster_id: first_decision["cluster_id"].as_str().unwrap().to_owned(),
        second_cluster,
        outsider,
    }
}

/// An agent that belongs to neither of two clusters logs the conflict. The suggested command keeps the first
/// cluster, which the outsider then joins.
#[test]
fn two_clusters_ends_by_resolving_them() {
    let split = start_two_clusters_and_outsider();
    let kept = split.first_cluster_id.as_str();

    let message = await_reason_message(&split.outsider, "two_clusters");
    await_decision(&split.outsider, "conflict");
    assert!(split.outsider.log().contains(&format!(
        "ERROR chronik_agent::notice: {message} event=\"conflict\""
    )));

    assert!(
        message.contains("`chronik-agent bootstrap resolve --keep ID`"),
        "{message}"
    );
    assert_command_succeeds(&split.outsider, &format!("bootstrap resolve --keep {kept}"));

    assert_eq!(await_decision(&split.outsider, "join")["cluster_id"], kept);
    let is_settled = |answer: &Value| !answer["reasons"].to_string().contains("two_clusters");
    for agent in &split.first_cluster {
        wait_until(agent, PEEK_DECISION_PATH, is_settled);
    }
}

/// An operator keeps one of two clusters. A server of the other may join the kept one once its directory is
/// empty.
#[test]
fn cluster_given_up_ends_with_an_empty_directory() {
    let split = start_two_clusters_and_outsider();
    let kept = split.first_cluster_id.as_str();
    let abandoned = &split.second_cluster[0];
    let conflict = await_reason_message(&split.outsider, "two_clusters");

    // The agents share a gossip key, so a command on one applies to all.
    assert!(
        conflict.contains("`chronik-agent bootstrap resolve --keep ID`"),
        "{conflict}"
    );
    assert_command_succeeds(&split.outsider, &format!("bootstrap resolve --keep {kept}"));

    let given_up = await_reason_message(abandoned, "cluster_given_up");
    assert!(
        given_up.contains("move its data directory aside"),
        "{given_up}"
    );

    report_empty_server(abandoned, "new-server");

    assert_eq!(await_decision(abandoned, "join")["cluster_id"], kept);
}
