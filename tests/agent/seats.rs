//! Tests the route and the commands with which a server gets its seat and its peers.

use std::{thread, time::Duration};

use serde_json::{Value, json};

use crate::support::{
    cluster::{addrs, start},
    process::{AgentProcess, CliOutput, TestDir, run},
    wait::poll_until,
};

const TIMEOUT: Duration = Duration::from_secs(30);
const HAS_DATA: &str = r#"{"has_state":true}"#;

#[test]
fn first_host_that_asks_creates_the_cluster_until_it_reports_data() {
    let [first, second, third] = &start_founders();

    let answers = [second, first, third, second].map(peers_of);
    assert_eq!(
        answers.each_ref().map(|answer| answer["create"].clone()),
        [true, false, false, true]
    );
    for answer in &answers {
        let seat = usize::try_from(answer["seat"].as_u64().unwrap()).unwrap();
        assert_eq!(answer["peers"], answers[0]["peers"]);
        assert_eq!(answer["peers"][seat - 1]["ordinal"], answer["ordinal"]);
    }

    assert_eq!(second.put("/v1/server", HAS_DATA).status(), 200);
    assert_eq!(peers_of(second)["create"], false);
    for agent in [first, second, third] {
        wait_until_healthy(agent);
    }
}

#[test]
fn servers_stay_listed_after_a_report_of_data_and_follow_the_seats() {
    let [first, second, third] = &start_founders();
    let wait_for_servers = |agent: &AgentProcess, has_spare: bool| {
        poll_until(TIMEOUT, || {
            let response = agent.get("/v1/servers");
            let count = response.json()["servers"].as_array().map(Vec::len);
            let is_expected = count == Some(3) && response.body.contains("spare") == has_spare;
            is_expected.then_some(()).ok_or(response.body)
        });
    };
    assert_eq!(peers_of(first)["create"], true);

    assert_eq!(first.put("/v1/server", HAS_DATA).status(), 200);
    let spare = &start_spare(first);
    for agent in [first, second, third, spare] {
        wait_for_servers(agent, false);
    }

    assert_succeeds(second, "leave --for-good");
    for agent in [first, third, spare] {
        wait_for_servers(agent, true);
    }
}

#[test]
fn plain_list_has_the_callers_port_and_chooses_no_creator() {
    let founders = start_founders();
    let [first, second, _third] = &founders;
    let mut by_seat = founders.each_ref();
    by_seat.sort_by_key(|agent| look_at_peers(agent)["seat"].as_u64());
    let peers = by_seat.map(|agent| {
        let myself = agent.get("/v1/self").json();
        myself["addr"].as_str().unwrap().replace(":7946", ":9000")
    });

    let response = first.get("/v1/peers?port=9000");

    assert_eq!(response.body, peers.join(",") + "\n");
    assert_eq!(peers_of(second)["create"], true);
}

#[test]
fn bad_query_names_the_value_and_the_fix() {
    let agent = AgentProcess::start(&[]);

    for (query, expected) in [
        ("port=0", "`port=0` is not a port: give your server's"),
        ("port=s3", "`port=s3` is not a port: give your server's"),
        ("prot=9000", "did you mean `port`?"),
        ("index=1", "repeat the request instead"),
    ] {
        let (status, detail) = agent.get(&format!("/v1/peers?{query}")).problem();
        assert_eq!(status, 400);
        assert!(detail.contains(expected), "{detail}");
    }
}

#[test]
fn request_fails_with_the_reason_until_the_cluster_has_formed() {
    let agent = AgentProcess::start(&["--bootstrap-expect", "3"]);

    let response = agent.get("/v1/peers");

    assert_eq!(response.header("retry-after"), "1");
    let (status, detail) = response.problem();
    assert_eq!(status, 503);
    assert!(detail.contains("1 of 3"), "{detail}");
}

#[test]
fn successor_inherits_the_seat_and_exec_waits_for_that() {
    let [first, second, _third] = &start_founders();
    let seat = look_at_peers(second)["seat"].clone();
    let spare = start_spare(first);
    poll_until(TIMEOUT, || {
        let (_, detail) = spare.get("/v1/peers").problem();
        let has_reason = detail.contains("holds none of the 3 seats");
        has_reason.then_some(()).ok_or(detail)
    });
    assert_eq!(spare.get("/v1/health?for=vote").status(), 503);

    let http = spare.http_flag();
    let template = "{{ seat }} {{ ordinal }} {{ me.ordinal }} {{ peers[seat - 1].name }}";
    let server = thread::spawn(move || run(["exec", &http, "--", "echo", template]));
    assert_succeeds(second, "leave --for-good");

    assert_eq!(server.join().unwrap().stdout, format!("{seat} 4 4 spare\n"));
    for agent in [first, &spare] {
        assert_succeeds(agent, "wait --for vote --timeout 30s");
        assert_succeeds(agent, "health --for vote");
        assert_eq!(agent.get("/v1/health?for=vote").status(), 200);
    }
}

#[test]
fn exec_tells_one_server_to_create_the_cluster_and_only_once() {
    let founders = start_founders();
    let dirs = [(); 3].map(|()| TestDir::new());
    let start_server = |host: usize| {
        let dir = dirs[host].0.display().to_string();
        let http = founders[host].http_flag();
        let script = format!("touch {dir}/data; echo {{{{ create | tojson }}}}");
        run(["exec", &http, "--attest", &dir, "--", "sh", "-c", &script]).stdout
    };

    let outputs = [0, 1, 2, 0].map(start_server);

    assert_eq!(outputs, ["true\n", "false\n", "false\n", "false\n"]);
}

#[test]
fn exec_keeps_the_ordinal_of_data_that_outlives_its_agent() {
    let [first, _second, mut old_agent] = start_founders();
    let dir = TestDir::new();
    let start_server = |agent: &AgentProcess| {
        let dir = dir.0.display().to_string();
        let script = format!("touch {dir}/data; echo {{{{ ordinal }}}}");
        let http = agent.http_flag();
        run([
            "exec",
            &http,
            "--attest",
            &dir,
            "--timeout",
            "30s",
            "--",
            "sh",
            "-c",
            &script,
        ])
    };
    let ordinal = start_server(&old_agent).stdout;
    assert_eq!(start_server(&old_agent).stdout, ordinal);

    let [addr, seed] = [&old_agent, &first].map(|agent| {
        let myself = agent.get("/v1/self").json();
        myself["addr"].as_str().unwrap().to_owned()
    });
    old_agent.signal("TERM");
    old_agent.wait_for_exit();
    let flags = ["--bootstrap-expect", "3", "--retry-join", &seed];
    let new_agent = start("host-2", &addr, &flags);

    let restarted = start_server(&new_agent);
    assert_eq!((restarted.code, restarted.stdout), (0, ordinal));
}

#[test]
fn exec_needs_a_data_directory_to_create_the_cluster() {
    let agent = AgentProcess::start(&["--bootstrap-expect", "1"]);

    let output = run(["exec", &agent.http_flag(), "--", "echo", "{{ create }}"]);

    assert_ne!(output.code, 0);
    assert!(output.stderr.contains("--attest DIR"), "{output:?}");
}

/// Commands for earlier releases define such variables themselves, and start on any host.
#[test]
fn exec_waits_for_no_seat_if_the_user_defines_the_variable() {
    let [first, _second, _third] = &start_founders();
    let spare = start_spare(first);

    let output = run_cli_on(&spare, "exec --set ordinal=7 -- echo {{ordinal}}");

    assert_eq!(output.stdout, "7\n");
}

#[test]
fn status_gives_the_command_when_the_creator_is_lost() {
    let [mut creator, second, third] = start_founders();
    assert_eq!(peers_of(&creator)["create"], true);
    assert_eq!(peers_of(&second)["create"], false);

    creator.kill();
    poll_until(TIMEOUT, || {
        let status = run_cli_on(&third, "status").stdout;
        let has_advice = status.contains("`chronik-agent bootstrap create`");
        has_advice.then_some(()).ok_or(status)
    });
    assert_succeeds(&third, "bootstrap create --yes");

    assert_eq!(peers_of(&third)["create"], true);
    let status = run_cli_on(&third, "status").stdout;
    assert!(!status.contains("bootstrap create"), "{status}");
}

#[test]
fn failed_creation_is_repeated_only_on_an_operators_word() {
    let agent = AgentProcess::start(&["--bootstrap-expect", "1"]);
    assert_eq!(peers_of(&agent)["create"], true);
    assert_eq!(agent.put("/v1/server", HAS_DATA).status(), 200);

    let refused = run_cli_on(&agent, "bootstrap create --yes");
    assert!(refused.stderr.contains("has reported data"), "{refused:?}");
    assert_eq!(peers_of(&agent)["create"], false);

    assert_succeeds(&agent, "bootstrap create --yes --i-will-lose-data");
    assert_eq!(peers_of(&agent)["create"], true);
    assert_eq!(agent.put("/v1/server", HAS_DATA).status(), 200);
    assert_eq!(peers_of(&agent)["create"], false);
}

/// The agent has lost its state, and has not met the others yet.
#[test]
fn report_of_data_must_be_repeated_until_the_agent_knows_a_cluster() {
    let agent = AgentProcess::start(&["--bootstrap-expect", "3"]);

    let (status, detail) = agent.put("/v1/server", HAS_DATA).problem();

    assert_eq!(status, 503);
    assert!(detail.contains("knows no cluster yet"), "{detail}");
}

#[test]
fn report_with_an_empty_server_id_is_refused() {
    let agent = AgentProcess::start(&["--bootstrap-expect", "1"]);
    let report = json!({"server_id": "", "has_state": true});

    assert_eq!(agent.put("/v1/server", &report.to_string()).status(), 400);
}

fn start_founders() -> [AgentProcess; 3] {
    let (binds, seeds) = addrs(3);
    let flags = ["--bootstrap-expect", "3", "--retry-join", &seeds];
    let founders = [0, 1, 2].map(|at| start(&format!("host-{at}"), &binds[at], &flags));

    for founder in &founders {
        wait_until_healthy(founder);
    }
    founders
}

fn start_spare(seed: &AgentProcess) -> AgentProcess {
    let (binds, _) = addrs(1);
    let myself = seed.get("/v1/self").json();
    let seed = myself["addr"].as_str().unwrap();

    let flags = ["--bootstrap-expect", "3", "--retry-join", seed];
    start("spare", &binds[0], &flags)
}

fn wait_until_healthy(agent: &AgentProcess) {
    poll_until(TIMEOUT, || {
        let status = run_cli_on(agent, "status");
        (status.code == 0).then_some(()).ok_or(status.stdout)
    });
}

fn peers_of(agent: &AgentProcess) -> Value {
    get_when_available(agent, "/v1/peers")
}

fn look_at_peers(agent: &AgentProcess) -> Value {
    get_when_available(agent, "/v1/peers?look=true")
}

fn get_when_available(agent: &AgentProcess, path: &str) -> Value {
    let (answer, _) = poll_until(TIMEOUT, || {
        let response = agent.get(path);
        match response.status() {
            200 => Ok(response.json()),
            _ => Err(response.problem().1),
        }
    });
    answer
}

fn run_cli_on(agent: &AgentProcess, line: &str) -> CliOutput {
    let http = agent.http_flag();
    let mut words = Vec::from_iter(line.split(' '));
    let end_of_flags = words.iter().position(|word| *word == "--");

    words.insert(end_of_flags.unwrap_or(words.len()), &http);
    run(words)
}

#[track_caller]
fn assert_succeeds(agent: &AgentProcess, line: &str) {
    let output = run_cli_on(agent, line);
    assert_eq!(output.code, 0, "{line}: {output:?}");
}
