//! Tests `status` in each phase of a cluster's life, and the summary that `wait` prints on a terminal.

use std::process::Command;

use serde_json::{Value, json};

use crate::{
    api::bootstrap::{agent_slots, establish_cluster, start_alone, wait_until},
    support::{
        cluster::{addrs, start},
        process::{AgentProcess, CliOutput, TestDir, run},
    },
};

/// Exit codes of `status`.
const EXIT_NO_QUORUM: i32 = 2;
const EXIT_DEGRADED: i32 = 5;

/// Waits until the agent reports this health and these problem codes, and returns the command's result.
#[track_caller]
fn await_health_and_problems(agent: &AgentProcess, health: &str, codes: &[&str]) -> CliOutput {
    let found = |status: &Value| -> Value {
        status["problems"]
            .as_array()
            .unwrap()
            .iter()
            .map(|problem| problem["code"].clone())
            .collect()
    };
    wait_until(agent, "/v1/status", |status| {
        status["health"] == health && found(status) == json!(codes)
    });
    run(["status", &agent.http_flag()])
}

#[test]
fn status_follows_a_cluster_from_healthy_to_unavailable() {
    const WATCHER: usize = 0;
    const NODE_2: usize = 1;
    const NODE_3: usize = 2;

    let slots = agent_slots(3);
    let (mut agents, _) = establish_cluster(&slots);

    let healthy = await_health_and_problems(&agents[WATCHER], "healthy", &[]);
    let summary = "HEALTHY: 3 of 3 voters are alive. The agents' quorum survives 1 failure.\nThis view is partial: ";
    assert_eq!(healthy.code, 0, "{healthy:?}");
    assert!(healthy.stdout.starts_with(summary), "{healthy:?}");

    agents[NODE_3].kill();

    let degraded = await_health_and_problems(&agents[WATCHER], "degraded", &["voter_failed"]);
    let fix = "start the agent on node-3";
    assert_eq!(degraded.code, EXIT_DEGRADED, "{degraded:?}");
    assert!(degraded.stdout.contains(fix), "{degraded:?}");
    let json = run(["status", "--format", "json", &agents[WATCHER].http_flag()]);
    let body: Value = serde_json::from_str(&json.stdout).unwrap();
    assert_eq!(json.code, EXIT_DEGRADED);
    assert_eq!(body["failures_tolerated"], json!(0));

    agents[NODE_2].kill();

    wait_until(&agents[WATCHER], "/v1/status", |status| {
        status["voters"][NODE_2]["available"] == false
    });
    let lost = run(["status", &agents[WATCHER].http_flag()]);
    assert_eq!(lost.code, EXIT_NO_QUORUM, "{lost:?}");
    assert!(lost.stdout.contains("node-2, node-3"), "{lost:?}");
    assert_eq!(
        run(["status", &agents[NODE_2].http_flag()]).code,
        1,
        "that agent is unreachable"
    );
}

/// An agent that expects three servers but has no seeds advises setting some.
#[test]
fn status_shows_what_a_bootstrap_waits_for() {
    let slots = agent_slots(3);
    let agent = slots[0].start(&["--bootstrap-expect", "3"]);

    let forming = run(["status", &agent.http_flag()]);

    assert_eq!(forming.code, EXIT_NO_QUORUM, "{forming:?}");
    assert!(forming.stdout.starts_with("FORMING: "), "{forming:?}");
    assert!(forming.stdout.contains("set --retry-join"), "{forming:?}");
}

/// The newcomer's gossip key differs from that of its seed.
#[test]
fn status_names_the_seeds_and_the_key_of_a_host_that_cannot_join() {
    let (addrs, _) = addrs(2);
    let dir = TestDir::new();
    let [theirs, ours] = ["a", "b"].map(|name| dir.private_file(name, &run(["keygen"]).stdout));
    let _seed = start("a", &addrs[0], &["--encrypt-key-file", &theirs]);

    let newcomer = start(
        "b",
        &addrs[1],
        &[
            "--encrypt-key-file",
            &ours,
            "--join",
            &addrs[0],
            "--bootstrap-expect",
            "3",
        ],
    );

    for text in [
        &format!("no seed is responding: {}", addrs[0]),
        "secrets of another cluster",
    ] {
        wait_until(&newcomer, "/v1/status", |status| {
            status["problems"].to_string().contains(text)
        });
    }
    assert!(
        run(["join", &addrs[0], &newcomer.http_flag()])
            .stdout
            .contains("wrong key")
    );
}

#[test]
fn status_names_a_copied_advertise_address() {
    let (addrs, _) = addrs(3);
    let _seed = start("a", &addrs[0], &[]);
    let owner = start("b", &addrs[1], &["--join", &addrs[0]]);
    await_health_and_problems(&owner, "healthy", &[]);

    let copy = start(
        "c",
        &addrs[2],
        &["--join", &addrs[0], "--advertise", &addrs[1]],
    );

    let expected = format!("c and b both advertise {}", addrs[1]);
    wait_until(&copy, "/v1/status", |status| {
        status["problems"].to_string().contains(&expected)
    });
}

#[test]
fn status_without_servers_reports_failed_members() {
    let (addrs, seeds) = addrs(2);
    let flags = ["--join", &seeds, "--profile", "local"];

    // The first agent is degraded until its other seed answers.
    let first = start("a", &addrs[0], &flags);
    assert_eq!(
        await_health_and_problems(&first, "degraded", &["no_contact"]).code,
        EXIT_DEGRADED
    );

    let mut second = start("b", &addrs[1], &flags);
    assert_eq!(await_health_and_problems(&first, "healthy", &[]).code, 0);

    second.kill();
    assert!(
        await_health_and_problems(&first, "degraded", &["member_failed"])
            .stdout
            .contains("`chronik-agent forget b`")
    );

    assert_eq!(run(["forget", "b", "--yes", &first.http_flag()]).code, 0);
    wait_until(&first, "/v1/status", |status| {
        !status["problems"].to_string().contains("member_failed")
    });
}

/// Returns the agent's log, and the output of the commands that describe its state.
fn log_and_command_output(agent: &AgentProcess) -> String {
    let at = agent.http_flag();
    let mut text = agent.log();
    for command in [
        "status",
        "bootstrap",
        "health --for vote",
        "health --for leader",
        "wait --for established --timeout 100ms",
    ] {
        let ended = run(command.split(' ').chain([at.as_str()]));
        text += &ended.stdout;
        text += &ended.stderr;
    }

    text
}

/// Agents that are used only for discovery must not mention servers, writes or data in their log or their
/// commands, whether the cluster is forming, healthy, degraded or without quorum.
#[test]
fn agents_without_a_server_never_speak_of_one() {
    let assert_no_server_terms = |text: String| {
        // An underscore does not split, because codes such as `too_few_servers` are allowed.
        let is_separator = |letter: char| !letter.is_alphabetic() && letter != '_';
        for term in text.to_lowercase().split(is_separator) {
            assert!(
                !["server", "servers", "writes", "data"].contains(&term),
                "{term}: {text}"
            );
        }
    };
    let (addrs, seeds) = addrs(3);
    let flags = ["--join", &seeds, "--bootstrap-expect", "3"];

    let first = start("a", &addrs[0], &flags);
    assert_no_server_terms(log_and_command_output(&first));

    let mut second = start("b", &addrs[1], &flags);
    let mut third = start("c", &addrs[2], &flags);
    let healthy = await_health_and_problems(&first, "healthy", &[]);
    // "This view is partial" would refer to servers that the agent cannot query.
    assert!(!healthy.stdout.contains("partial"), "{healthy:?}");
    assert_no_server_terms(log_and_command_output(&first));

    third.kill();
    await_health_and_problems(&first, "degraded", &["voter_failed"]);
    assert_no_server_terms(log_and_command_output(&first));

    second.kill();
    wait_until(&first, "/v1/notices", |notices| {
        notices.to_string().contains("quorum-lost")
    });
    assert_no_server_terms(log_and_command_output(&first));
}

/// An agent refuses an override once its server has started. `wait --for vote` only reads the bootstrap decision, so it
/// must not count as such a start.
#[test]
fn override_is_still_allowed_after_waiting_for_a_vote() {
    let agent = AgentProcess::start(&["--bootstrap-expect", "1"]);
    let http_flag = agent.http_flag();
    let myself = agent.get("/v1/self").json();
    let id = myself["id"].as_str().unwrap();
    // The agent bootstraps alone. No server runs.
    await_health_and_problems(&agent, "healthy", &[]);

    // Only the requests of this command matter, not its result.
    run(["wait", "--for", "vote", "--timeout", "1s", &http_flag]);
    let ended = run([
        "bootstrap",
        "override",
        "--yes",
        "--founders",
        id,
        &http_flag,
    ]);

    assert_eq!(ended.code, 0, "{ended:?}");
}

/// Nothing listens on the `web` endpoint. A host without a check counts as working.
#[test]
fn failing_check_shows_on_other_agents_and_degrades_until_one_host_works() {
    let (addrs, _) = addrs(3);
    let watcher = start("watcher", &addrs[0], &[]);
    let unchecked = ["--join", &addrs[0], "--endpoint", "web=:1"];
    let checked = [&unchecked[..], &["--endpoint-check", "web=tcp"]].concat();

    let _broken = start("broken", &addrs[1], &checked);

    let degraded = await_health_and_problems(&watcher, "degraded", &["endpoint_failing"]);
    assert!(
        degraded
            .stdout
            .contains("web fails its check on broken (connection refused)"),
        "{degraded:?}"
    );
    let members = run(["members", &watcher.http_flag()]);
    assert!(members.stdout.contains("\tweb failing\n"), "{members:?}");

    let _working = start("working", &addrs[2], &unchecked);

    // The problem is still listed, but one working host makes the cluster healthy.
    await_health_and_problems(&watcher, "healthy", &["endpoint_failing"]);
}

#[test]
fn status_reports_a_failing_provider() {
    let agent = AgentProcess::start(&["--retry-join", "provider=file path=/nonexistent/seeds"]);

    let failing = await_health_and_problems(&agent, "degraded", &["provider_failed"]);

    assert_eq!(failing.code, EXIT_DEGRADED, "{failing:?}");
    assert!(failing.stdout.contains("file (failing)"), "{failing:?}");
}

/// Two single-node clusters meet. `status` offers a command to keep either, and running one ends the conflict.
#[test]
fn status_names_both_clusters_of_a_split_brain() {
    let slots = agent_slots(2);
    let mut agents = [0, 1].map(|at| slots[at].start(&["--bootstrap-expect", "1"]));
    let ids = agents.each_ref().map(|agent| {
        let status = wait_until(agent, "/v1/status", |status| {
            status["cluster_id"].is_string()
        });
        status["cluster_id"].as_str().unwrap().to_owned()
    });

    // A `join` is refused. The clusters are one deployment only if each has the other among its seeds.
    let refused = run(["join", &agents[0].http_flag(), &slots[1].gossip]);
    assert_eq!(refused.code, 1, "{refused:?}");
    assert!(
        refused.stdout.contains("clusters never merge"),
        "{refused:?}"
    );
    for (at, other) in [(0, 1), (1, 0)] {
        agents[at].kill();
        agents[at] = slots[at].start(&["--join", &slots[other].gossip]);
    }

    let is_split = |status: &Value| status["problems"].to_string().contains("two_clusters");
    wait_until(&agents[0], "/v1/status", is_split);
    let split = run(["status", &agents[0].http_flag()]);
    assert_ne!(split.code, 0);
    for id in &ids {
        assert!(
            split
                .stdout
                .contains(&format!("`chronik-agent bootstrap resolve --keep {id}`")),
            "{id}: {split:?}"
        );
    }

    assert_eq!(
        run([
            "bootstrap",
            "resolve",
            "--keep",
            &ids[0],
            "--yes",
            &agents[0].http_flag()
        ])
        .code,
        0
    );

    wait_until(&agents[0], "/v1/status", |status| !is_split(status));
}

/// No agent has a driver (`--server`) with which to query a server. The server of node-3 reports data to its own agent,
/// and then none. Every agent must show the loss and give the same advice.
#[test]
fn an_agent_without_a_driver_learns_of_data_loss_from_the_voter() {
    const WATCHER: usize = 0;
    const NODE_3: usize = 2;

    let slots = agent_slots(3);
    let (agents, _) = establish_cluster(&slots);
    let report = |has_state| {
        let report = json!({"server_id": "s3", "has_state": has_state, "once": true});
        assert_eq!(
            agents[NODE_3]
                .put("/v1/server", &report.to_string())
                .status(),
            200
        );
    };
    let report_data = || report(true);
    let report_no_data = || report(false);

    report_data();
    report_no_data();

    for agent in &agents {
        let status = wait_until(agent, "/v1/status", |status| {
            // The loss shows only while the server waits to start, so it repeats its report, as `exec` does.
            report_no_data();
            status["voters"][NODE_3]["server"] == "data_lost"
        });

        let fix = status["problems"][0]["fix"].as_str().unwrap();
        let (safest, last_resort) = fix.split_once("; otherwise ").unwrap();
        assert_eq!(
            safest,
            "if the data of node-3 still exists, mount it or correct its path, and restart the server"
        );
        assert_eq!(last_resort, "replace the member with the server's own tool");
    }

    // The data is mounted again.
    report_data();
    await_health_and_problems(&agents[WATCHER], "healthy", &[]);
}

#[test]
fn wait_prints_a_summary_only_on_a_terminal() {
    let agent = start_alone(&[]);
    assert_eq!(
        run(["wait", "--for", "bootstrap", &agent.http_flag()]).code,
        0
    );
    assert_eq!(run(["bootstrap", "complete", &agent.http_flag()]).code, 0);

    // `script` runs the command on a pseudo-terminal.
    let on_terminal = |flags: &str| {
        let line = format!(
            "'{}' wait --for vote {} {flags}",
            env!("CARGO_BIN_EXE_chronik-agent"),
            agent.http_flag()
        );
        CliOutput::from(
            Command::new("script")
                .args(["-qec", &line, "/dev/null"])
                .output()
                .unwrap(),
        )
        .stdout
    };

    let summary = on_terminal("");
    assert!(
        summary.starts_with("The local server is a voter"),
        "{summary}"
    );
    assert_eq!(summary.lines().count(), 1, "{summary}");

    // On request, or in a pipe, the output is JSON.
    for json in [
        on_terminal("--format json"),
        run(["wait", "--for", "vote", &agent.http_flag()]).stdout,
    ] {
        assert_eq!(
            serde_json::from_str::<Value>(&json).unwrap()["me"]["voter"],
            true,
            "{json}"
        );
    }
}
