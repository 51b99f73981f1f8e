//! Tests that the fix of each problem without a server works. Each test provokes the problem with real agents, does what
//! `status` prints, and sees the problem end. Every such problem must have a row in the table.

use std::{collections::BTreeSet, net::TcpListener};

use serde_json::Value;

use crate::{
    api::bootstrap::{agent_slots, bootstrap_without_polling, seeds, wait_until},
    cli::remedies::errors::all_test_names,
    support::{
        cluster::{addrs, start},
        process::{AgentProcess, TestDir, run},
    },
};

/// The files of the rules that find the problems of agents, services and the agents' own voters.
const SOURCES: [&str; 5] = [
    "agent_voters.rs",
    "host_problems.rs",
    "seat_data.rs",
    "service_problems.rs",
    "trust_problems.rs",
];

/// The code of each problem in those files, with the test in which its fix ends it.
const TESTS: [(&str, &str); 22] = [
    (
        "BelowTarget",
        "test_interrupted_replacement_is_finished_by_hand",
    ),
    (
        "CopiesMissing",
        "joining_server_is_no_copy_until_its_directory_has_data",
    ),
    (
        "DataRefused",
        "data_of_another_cluster_is_refused_until_it_is_moved_aside",
    ),
    (
        "NoCopy",
        "loss_of_all_data_is_a_failure_until_an_operator_creates_again",
    ),
    (
        "CreatorMissing",
        "status_gives_the_command_when_the_creator_is_lost",
    ),
    (
        "EndpointFailing",
        "endpoint_failing_ends_once_the_service_answers",
    ),
    (
        "EndpointUnavailable",
        "endpoint_unavailable_ends_once_a_host_is_back",
    ),
    ("GossipBlocked", "status_is_true_among_random_faults"),
    ("HostDraining", "host_draining_ends_with_the_drain"),
    (
        "HostUnlisted",
        "host_unlisted_ends_once_the_platform_lists_the_host",
    ),
    ("KeyPending", "key_is_added_by_a_rolling_restart"),
    (
        "MemberFailed",
        "member_failed_ends_with_the_printed_command_despite_a_namesake",
    ),
    (
        "MemberUnlisted",
        "member_unlisted_is_shown_until_the_member_is_trusted",
    ),
    (
        "MemberUnreachable",
        "member_unreachable_ends_with_the_right_address",
    ),
    (
        "MemberUnrelated",
        "member_unrelated_ends_with_a_common_seed",
    ),
    ("MemberUnresponsive", "status_is_true_among_random_faults"),
    ("NoContact", "status_without_servers_reports_failed_members"),
    (
        "NonVoterDown",
        "non_voter_down_ends_once_its_server_responds",
    ),
    (
        "QuorumLost",
        "quorum_lost_ends_with_new_hosts_and_the_printed_command",
    ),
    (
        "ServerDown",
        "vote_of_a_host_that_leaves_for_good_passes_on_without_any_flag",
    ),
    (
        "VoterListConflict",
        "second_list_is_a_conflict_until_the_providers_list_its_voters",
    ),
    (
        "VoterListRestarted",
        "crashed_founders_are_replaced_by_one_command_that_keeps_the_cluster",
    ),
];

#[test]
fn every_problem_without_a_server_has_a_row_and_a_test() {
    let mut codes = BTreeSet::new();
    for file in SOURCES {
        let path = format!("{}/src/rules/status/{file}", env!("CARGO_MANIFEST_DIR"));
        let text = std::fs::read_to_string(path).unwrap();
        for after in text.split("Code::").skip(1) {
            let name = after.split(|char: char| !char.is_alphabetic()).next();
            codes.extend(name.filter(|name| *name != "named").map(str::to_owned));
        }
    }

    assert_eq!(codes, TESTS.map(|(code, _)| code.to_owned()).into());

    let tests = all_test_names();
    for (code, test) in TESTS {
        assert!(tests.contains(test), "{code}: no test {test}");
    }
}

/// A container has come back at another address, without its state. Its name is therefore ambiguous.
#[test]
fn member_failed_ends_with_the_printed_command_despite_a_namesake() {
    let (addrs, _) = addrs(3);
    let flags = ["--join", &addrs[0], "--profile", "local"];
    let watcher = start("watcher", &addrs[0], &flags[2..]);
    let mut old = start("web", &addrs[1], &flags);
    let _new = start("web", &addrs[2], &flags);
    wait_until(&watcher, "/v1/status", |status| status["agents_alive"] == 3);

    old.kill();
    let fix = await_fix(&watcher, "member_failed", &format!("web at {}", addrs[1]));
    assert!(!fix.contains("start the agent"), "{fix}");
    run_printed_command(&watcher, "member_failed", "forget");

    await_no_problem(&watcher);
}

#[test]
fn member_unrelated_ends_with_a_common_seed() {
    let (addrs, all) = addrs(4);
    let [ours, theirs] = [&addrs[..2], &addrs[2..]].map(|group| group.join(","));
    let watcher = start("logs-1", &addrs[0], &["--join", &ours]);
    let _second = start("logs-2", &addrs[1], &["--join", &ours]);
    let mut third = start("metrics-1", &addrs[2], &["--join", &theirs]);
    let _fourth = start("metrics-2", &addrs[3], &["--join", &theirs]);

    assert_eq!(run(["join", &addrs[2], &watcher.http_flag()]).code, 0);
    await_fix(&watcher, "member_unrelated", "a common seed");

    third.kill();
    let flags = [
        "--node-name",
        "metrics-1",
        "--bind",
        &addrs[2],
        "--join",
        &all,
    ];
    let _third = AgentProcess::launch(third.dir.clone(), &flags);

    wait_until(&watcher, "/v1/status", |status| {
        status["agents_alive"] == 4 && !status.to_string().contains("member_unrelated")
    });
}

#[test]
fn member_unreachable_ends_with_the_right_address() {
    let (addrs, _) = addrs(3);
    let watcher = start("watcher", &addrs[0], &[]);
    let flags = [
        "--node-name",
        "web",
        "--bind",
        &addrs[1],
        "--join",
        &addrs[0],
    ];
    let wrong_flags = [&flags[..], &["--advertise", &addrs[2]]].concat();
    let mut web = AgentProcess::launch(TestDir::new(), &wrong_flags);
    await_fix(
        &watcher,
        "member_unreachable",
        "with an --advertise address",
    );

    web.kill();
    let _web = AgentProcess::launch(web.dir.clone(), &flags);

    await_end(&watcher, "member_unreachable");
}

#[test]
fn endpoint_failing_ends_once_the_service_answers() {
    let (addrs, _) = addrs(2);
    let watcher = start("watcher", &addrs[0], &[]);
    let _web = start_web("web", &addrs[1], &addrs[0]);
    await_fix(
        &watcher,
        "endpoint_failing",
        "make the service on web answer",
    );

    let _service = listen(&addrs[1]);

    await_no_problem(&watcher);
}

/// The failing check has degraded the cluster, so the loss of the host must too. The voters stay up.
#[test]
fn endpoint_unavailable_ends_once_a_host_is_back() {
    let slots = agent_slots(3);
    let (voters, _) = bootstrap_without_polling(&slots);
    let (addrs, _) = addrs(1);
    let mut web = start_web("web", &addrs[0], &slots[0].gossip);
    await_fix(&voters[0], "endpoint_failing", "");

    web.kill();
    await_fix(&voters[0], "endpoint_unavailable", "bring back web");
    assert_eq!(voters[0].get("/v1/status").json()["health"], "degraded");

    let _service = listen(&addrs[0]);
    web.restart();

    await_no_problem(&voters[0]);
}

#[test]
fn service_whose_last_host_has_left_is_unavailable_until_it_is_forgotten() {
    let (addrs, _) = addrs(2);
    let watcher = start("watcher", &addrs[0], &[]);
    let service = listen(&addrs[1]);
    let mut web = start_web("web", &addrs[1], &addrs[0]);
    wait_until(&watcher, "/v1/status", |status| status["agents_alive"] == 2);

    web.signal("TERM");
    web.wait_for_exit();
    drop(service);

    await_fix(&watcher, "endpoint_unavailable", "bring back web");
    run_printed_command(&watcher, "endpoint_unavailable", "forget");
    await_end(&watcher, "endpoint_unavailable");
}

#[test]
fn host_draining_ends_with_the_drain() {
    let agent = AgentProcess::start(&["--endpoint", "web=:1"]);
    let drained = run(["drain", &agent.http_flag()]);
    assert_eq!(drained.code, 0, "{drained:?}");
    await_fix(&agent, "host_draining", "`chronik-agent drain --cancel`");

    assert_eq!(run(["drain", "--cancel", &agent.http_flag()]).code, 0);

    await_no_problem(&agent);
}

#[test]
fn service_that_is_drained_everywhere_degrades_the_cluster() {
    let (addrs, _) = addrs(2);
    let flags = ["--join", &addrs[0], "--endpoint", "web=:1"];
    let hosts = [start("a", &addrs[0], &flags), start("b", &addrs[1], &flags)];
    wait_until(&hosts[0], "/v1/status", |status| {
        status["agents_alive"] == 2
    });

    assert_eq!(run(["drain", &hosts[0].http_flag()]).code, 0);
    await_fix(&hosts[1], "host_draining", "");
    assert_eq!(hosts[1].get("/v1/status").json()["health"], "healthy");

    assert_eq!(run(["drain", &hosts[1].http_flag()]).code, 0);
    await_fix(&hosts[1], "endpoint_unavailable", "drain --cancel` on a, b");
    assert_eq!(hosts[1].get("/v1/status").json()["health"], "degraded");

    assert_eq!(run(["drain", "--cancel", &hosts[0].http_flag()]).code, 0);
    await_end(&hosts[1], "endpoint_unavailable");
}

/// The list of servers is repeated until the handler succeeds.
#[test]
fn handler_failing_ends_with_its_next_successful_run() {
    let (addrs, _) = addrs(2);
    let other = start("other", &addrs[0], &[]);
    let handler = "servers-changed=ls DIR/secret-name";
    let flags = ["--join", &addrs[0], "--role", "observer", "--on", handler];
    let proxy = start("proxy", &addrs[1], &flags);

    await_fix(&proxy, "handler_failing", "this agent's log");
    await_fix(&other, "handler_failing", "`chronik-agent status` on proxy");
    for agent in [&proxy, &other] {
        let status = agent.get("/v1/status").json();
        assert_eq!(status["health"], "degraded");
        assert!(!status.to_string().contains("secret-name"), "{status}");
        let sample = "chronik_agent_problems{code=\"handler_failing\"} 1\n";
        assert!(agent.get("/metrics").body.contains(sample));
    }

    proxy.dir.file("secret-name", "");
    await_no_problem(&proxy);
    await_no_problem(&other);
}

#[test]
fn handler_of_single_events_fails_until_one_succeeds() {
    let agent = AgentProcess::start(&["--on", "user=test $CHRONIK_USER_EVENT = good"]);

    assert_eq!(run(["event", "bad", &agent.http_flag()]).code, 0);
    await_fix(&agent, "handler_failing", "next successful run");

    assert_eq!(run(["event", "good", &agent.http_flag()]).code, 0);
    await_no_problem(&agent);
}

/// Without a data directory, `exec` makes no other report.
#[test]
fn error_of_exec_ends_with_the_next_start() {
    let slots = agent_slots(3);
    let (voters, _) = bootstrap_without_polling(&slots);
    let exec = |argument| run(["exec", &voters[0].http_flag(), "--", "true", argument]).code;

    assert_ne!(exec("{{ cluster_idd }}"), 0);
    await_fix(&voters[1], "start_refused", "correct the error");
    let status = voters[1].get("/v1/status").json();
    assert_eq!(status["health"], "degraded");
    assert_eq!(status["failures_tolerated"], 1, "every agent is alive");

    assert_eq!(exec("{{ cluster_id }}"), 0);
    await_end(&voters[1], "start_refused");
}

#[test]
fn new_host_without_bootstrap_expect_is_named() {
    let slots = agent_slots(4);
    let (mut voters, _) = bootstrap_without_polling(&slots[..3]);
    voters[2].kill();

    let _new = slots[3].start(&["--join", &slots[0].gossip]);

    let step = "is that host, restart its agent with --bootstrap-expect 3";
    await_fix(&voters[0], "voter_failed", step);
}

#[test]
fn each_failed_member_has_its_command_and_none_counts_for_a_wait() {
    let (addrs, _) = addrs(3);
    let flags = ["--join", &addrs[0], "--profile", "local"];
    let watcher = start("watcher", &addrs[0], &flags[2..]);
    let mut others = [
        start("a 1", &addrs[1], &flags),
        start("b", &addrs[2], &flags),
    ];
    let wait = |count| run(["wait", "--for", count, "--timeout=5s", &watcher.http_flag()]).code;
    wait_until(&watcher, "/v1/status", |status| status["agents_alive"] == 3);
    assert_eq!(wait("members=3"), 0);

    others.iter_mut().for_each(AgentProcess::kill);

    await_fix(&watcher, "member_failed", "`chronik-agent forget 'a 1'`");
    await_fix(&watcher, "member_failed", "`chronik-agent forget b`");
    assert_eq!(wait("members=2"), 3, "it times out");
}

/// The command would be refused while no host waits, so it is not shown until then.
#[test]
fn voter_failed_ends_with_a_new_host_and_the_printed_command() {
    let slots = agent_slots(4);
    let (mut agents, _) = bootstrap_without_polling(&slots[..3]);

    agents[2].kill();
    let fix = await_fix(&agents[0], "voter_failed", "start a new host");
    assert!(!fix.contains("voters replace"), "{fix}");

    let _new = slots[3].start_server(&seeds(&slots[..2]));
    run_printed_command(&agents[0], "voter_failed", "voters replace");
    run_printed_command(&agents[0], "member_failed", "forget");

    await_no_problem(&agents[0]);
}

#[test]
fn unreachable_host_is_given_no_seat() {
    let slots = agent_slots(3);
    let (mut agents, _) = bootstrap_without_polling(&slots);
    let (addrs, _) = addrs(2);
    let flags = [
        ["--advertise", &addrs[1]],
        ["--join", &slots[0].gossip],
        ["--bootstrap-expect", "3"],
    ];
    let _unreachable = start("new", &addrs[0], flags.as_flattened());
    await_fix(&agents[0], "member_unreachable", "--advertise");

    let lost = agents[2].get("/v1/info").json()["id"].clone();
    agents[2].kill();
    await_fix(&agents[0], "voter_failed", "start a new host");

    let at = agents[0].http_flag();
    let output = run(["voters", "replace", lost.as_str().unwrap(), "--yes", &at]);
    assert!(
        output.stderr.contains("new cannot be reached"),
        "{output:?}"
    );
}

#[test]
fn wrong_key_is_the_first_problem_of_a_lone_agent() {
    let (addrs, _) = addrs(2);
    let dir = TestDir::new();
    let key = dir.private_file("key", &run(["keygen"]).stdout);
    let key_flags = ["--encrypt-key-file", &key];

    let mut lone = start("lone", &addrs[0], &["--bootstrap-expect", "3"]);
    let other_flags = [&key_flags[..], &["--join", &addrs[0]]].concat();
    let _other = start("other", &addrs[1], &other_flags);
    await_fix(&lone, "gossip_key", "the same --encrypt-key-file");
    let status = lone.get("/v1/status").json();
    assert_eq!(status["problems"][0]["code"], "gossip_key");

    lone.kill();
    let lone_flags = [&key_flags[..], &["--join", &addrs[1]]].concat();
    let lone = start("lone", &addrs[0], &lone_flags);

    await_no_problem(&lone);
}

#[test]
fn quorum_lost_ends_with_new_hosts_and_the_printed_command() {
    let slots = agent_slots(5);
    let (mut agents, _) = bootstrap_without_polling(&slots[..3]);
    agents[1].kill();
    agents[2].kill();
    let _new = [3, 4].map(|at| slots[at].start_server(&slots[0].gossip));

    run_printed_command(&agents[0], "quorum_lost", "voters renew");

    wait_until(&agents[0], "/v1/status", |status| {
        status["health"] == "healthy"
    });
}

#[test]
fn renamed_voter_has_its_new_name_in_every_command() {
    let slots = agent_slots(3);
    let (mut agents, _) = bootstrap_without_polling(&slots);

    agents[2].kill();
    let flags = [
        "--node-name",
        "renamed",
        "--bind",
        &slots[2].gossip,
        "--bootstrap-expect",
        "3",
    ];
    let flags = [
        &flags[..],
        &["--profile", "local", "--join", &slots[0].gossip],
    ]
    .concat();
    let _renamed = AgentProcess::launch(slots[2].dir.clone(), &flags);
    wait_until(&agents[0], "/v1/members", |members| {
        members.to_string().contains("renamed")
    });

    for command in ["members", "status", "voters"] {
        let output = run([command, &agents[0].http_flag()]);
        assert!(
            output.stdout.contains("\nrenamed") || output.stdout.starts_with("renamed"),
            "{output:?}"
        );
    }
}

#[test]
fn reachability_fails_until_a_seed_responds() {
    let (addrs, seeds) = addrs(2);
    let first = start("a", &addrs[0], &["--join", &seeds]);
    await_fix(&first, "no_contact", "start the agents there");

    let alone = run(["reachability", &first.http_flag()]);
    assert_eq!(alone.code, 1, "{alone:?}");
    assert!(alone.stdout.contains(&addrs[1]), "{alone:?}");

    let _second = start("b", &addrs[1], &["--join", &seeds]);
    await_no_problem(&first);

    let joined = run(["reachability", &first.http_flag()]);
    assert!(!joined.stdout.contains("reaches no other"), "{joined:?}");
}

/// Starts an agent whose checked service should listen on port 8080 of its address.
fn start_web(name: &str, addr: &str, seed: &str) -> AgentProcess {
    let flags = [
        "--join",
        seed,
        "--endpoint",
        "web=:8080",
        "--endpoint-check",
        "web=tcp",
    ];
    start(name, addr, &flags)
}

/// Starts that service.
fn listen(addr: &str) -> TcpListener {
    TcpListener::bind((addr, 8080)).unwrap()
}

fn problem<'a>(status: &'a Value, code: &str) -> Option<&'a Value> {
    let mut problems = status["problems"].as_array()?.iter();
    problems.find(|problem| problem["code"] == code)
}

/// Waits until the problem with this code has a fix that contains `text`, and returns that fix.
#[track_caller]
fn await_fix(agent: &AgentProcess, code: &str, text: &str) -> String {
    let fix = |status: &Value| Some(problem(status, code)?["fix"].as_str()?.to_owned());
    let status = wait_until(agent, "/v1/status", |status| {
        fix(status).is_some_and(|fix| fix.contains(text))
    });
    fix(&status).unwrap()
}

/// Waits until the fix of a problem has the command that starts with `verb`, and runs it once, as it is printed.
#[track_caller]
fn run_printed_command(agent: &AgentProcess, code: &str, verb: &str) {
    let fix = await_fix(agent, code, &format!("`chronik-agent {verb}"));
    let (_, after) = fix.split_once("`chronik-agent ").unwrap();
    let (command, _) = after.split_once('`').unwrap();

    let at = agent.http_flag();
    let output = run(command.split(' ').chain(["--yes", &at]));
    assert_eq!(output.code, 0, "{command}: {output:?}");
}

#[track_caller]
fn await_end(agent: &AgentProcess, code: &str) {
    wait_until(agent, "/v1/status", |status| {
        problem(status, code).is_none()
    });
}

#[track_caller]
fn await_no_problem(agent: &AgentProcess) {
    wait_until(agent, "/v1/status", |status| {
        status["health"] == "healthy" && status["problems"] == Value::Array(Vec::new())
    });
}
