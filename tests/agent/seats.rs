//! Tests the route and the commands with which a server gets its seat and its peers.

use std::{net::TcpListener, process::Command, thread, time::Duration};

use serde_json::{Value, json};

use crate::support::{
    cluster::{addrs, start},
    process::{AgentProcess, CliOutput, TestDir, run},
    wait::poll_until,
};

const TIMEOUT: Duration = Duration::from_secs(30);
const HAS_DATA: &str = r#"{"has_state":true}"#;

#[test]
fn lowest_seat_creates_the_cluster_until_it_reports_data() {
    let founders = start_founders();

    let answers = ask_together(&founders);
    assert_eq!(
        answers.each_ref().map(|answer| answer["create"].clone()),
        [true, false, false]
    );
    for (seat, answer) in answers.iter().enumerate() {
        assert_eq!(answer["peers"], answers[0]["peers"]);
        assert_eq!(answer["peers"][seat]["ordinal"], answer["ordinal"]);
    }
    assert_eq!(peers_of(&founders[0])["create"], true);

    for agent in &founders {
        assert_eq!(agent.put("/v1/server", HAS_DATA).status(), 200);
        assert_eq!(peers_of(agent)["create"], false);
    }
    for agent in &founders {
        wait_until_healthy(agent);
    }
}

#[test]
fn reads_do_not_keep_the_command_from_creating_and_both_routes_agree() {
    let founders = start_founders();
    let decision_of = |agent: &AgentProcess| agent.get("/v1/bootstrap").json()["decision"].clone();
    for agent in &founders {
        poll_until(TIMEOUT, || match decision_of(agent) {
            decision if decision == "bootstrap" => Ok(()),
            decision => Err(decision.to_string()),
        });
    }

    let second = &founders[1];
    let empty = r#"{"has_state":false}"#;
    assert_eq!(second.post("/v1/peers", empty).status(), 503);
    let waiting = second.get("/v1/bootstrap").json();
    assert_eq!(waiting["decision"], "wait");
    assert_eq!(waiting["reasons"][0]["cause"], "seat");
    assert_succeeds(second, "wait --for vote --timeout 5s");

    let _dirs = start_cluster(founders.each_ref());
    assert_eq!(
        founders.each_ref().map(decision_of),
        ["resume", "join", "join"]
    );
}

#[test]
fn command_waits_for_every_seat_and_status_names_the_silent_one() {
    let [first, second, third] = &start_founders();
    let dir = TestDir::new();
    let silent = third.get("/v1/self").json()["name"]
        .as_str()
        .unwrap()
        .to_owned();

    let output = run_cli_on(
        first,
        &format!("peers --data-dir {} --timeout 2s", dir.0.display()),
    );

    assert_eq!(output.code, 3);
    assert!(output.stderr.contains(&silent), "{output:?}");
    first.get("/v1/peers");
    wait_for_status(second, &silent, "has not asked for its peers");
}

#[test]
fn data_keeps_its_seat_on_another_host_and_a_copy_is_refused() {
    let [first, second, mut third] = start_founders();
    let dirs = create_cluster([&first, &second, &third]);
    let spare = start_spare(&first);

    let refused = run_cli_on(&spare, &peers_command(&dirs[2]));
    assert_eq!(refused.code, 1);
    assert!(
        refused.stderr.contains("is a copy of member 3"),
        "{refused:?}"
    );
    drop(spare);

    third.kill();
    let answer = take_seat(&start_spare(&first), &dirs[2]);
    assert_eq!(
        (&answer["seat"], &answer["ordinal"]),
        (&json!(3), &json!(3))
    );
}

#[test]
fn server_that_has_lost_its_disk_joins_as_a_new_member() {
    let founders = start_founders();
    let [dir, ..] = &create_cluster(founders.each_ref());
    wipe(dir);

    let answer = take_seat(&founders[0], dir);

    assert_eq!(
        (&answer["seat"], &answer["ordinal"], &answer["create"]),
        (&json!(1), &json!(4), &json!(false))
    );
    wait_for_status(&founders[0], "DEGRADED", "2 of 3 present");
    dir.file("data", "");
    wait_until_healthy(&founders[0]);
}

#[test]
fn another_directory_does_not_cost_the_data_its_seat() {
    let founders = start_founders();
    let [dir, ..] = &create_cluster(founders.each_ref());
    let [empty, unrelated] = [TestDir::new(), TestDir::new()];
    unrelated.file("notes", "");

    for wrong in [empty, unrelated] {
        let exec = format!(
            "exec --attest {} -- echo {{{{ordinal}}}}",
            wrong.0.display()
        );
        for command in [peers_command(&wrong), exec] {
            let refused = run_cli_on(&founders[0], &command);
            assert_eq!((refused.code, refused.stdout.as_str()), (1, ""));
            assert!(refused.stderr.contains("data was in"), "{refused:?}");
        }
    }

    wait_for_status(&founders[1], "2 of 3 present", "mount its volume");

    assert_eq!(take_seat(&founders[0], dir)["ordinal"], 1);
    wait_until_healthy(&founders[1]);
}

#[test]
fn refused_request_for_a_turn_leaves_no_mark() {
    let (founders, _server) = start_checked_founders();
    let [first, second, third] = &founders;
    let _dirs = create_cluster([first, second, third]);
    wait_for_health(first, "caught-up", 200);
    assert_succeeds(first, "drain");

    for command in ["drain", "maintenance run --wait 5s -- true"] {
        let refused = run_cli_on(second, command);
        assert!(refused.stderr.contains("it is the turn of"), "{refused:?}");
    }
    assert_succeeds(first, "drain --cancel");

    // A leftover request would get its mark as soon as the first of these has ended.
    for _ in 0..2 {
        assert_succeeds(third, "maintenance run --wait 20s -- true");
    }
}

/// A check counts as failing only after two attempts.
#[test]
fn servers_that_have_just_stopped_do_not_count_as_copies() {
    for command in [
        "leave --for-good",
        "health --for caught-up",
        "wait --for replicated --timeout 5s",
        "drain",
    ] {
        let (founders, server) = start_checked_founders();
        let _dirs = create_cluster(founders.each_ref());
        wait_for_health(&founders[0], "caught-up", 200);

        drop(server);
        let refused = run_cli_on(&founders[0], command);

        assert_ne!(refused.code, 0, "{command}: {refused:?}");
        assert!(
            refused.stderr.contains("an endpoint check of"),
            "{refused:?}"
        );
    }
}

#[test]
fn servers_that_stop_during_the_drain_hold_the_turn_back() {
    let (founders, server) = start_checked_founders();
    let [first, ..] = &founders;
    let _dirs = create_cluster(founders.each_ref());
    wait_for_health(first, "caught-up", 200);
    let http = first.http_flag();
    let drain = thread::spawn(move || run(["drain", &http]));

    poll_until(TIMEOUT, || {
        let status = first.get("/v1/status").body;
        status.contains("host_draining").then_some(()).ok_or(status)
    });
    drop(server);

    let refused = drain.join().unwrap();
    assert!(refused.stderr.contains("is not drained"), "{refused:?}");
}

#[test]
fn repeated_drain_checks_the_other_copies_again() {
    let (founders, server) = start_checked_founders();
    let [first, ..] = &founders;
    let _dirs = create_cluster(founders.each_ref());
    wait_for_health(first, "caught-up", 200);
    assert_succeeds(first, "drain");
    assert_succeeds(first, "drain");

    drop(server);
    let refused = run_cli_on(first, "drain");

    assert!(
        refused.stderr.contains("do not stop its server"),
        "{refused:?}"
    );
}

#[test]
fn repeated_acquire_checks_the_other_copies_again_and_keeps_the_turn() {
    let (founders, server) = start_checked_founders();
    let [first, ..] = &founders;
    let _dirs = create_cluster(founders.each_ref());
    wait_for_health(first, "caught-up", 200);
    assert_succeeds(first, "maintenance acquire");
    assert_succeeds(first, "maintenance acquire");

    drop(server);
    let refused = run_cli_on(first, "maintenance acquire --wait 1s");

    assert!(refused.stderr.contains("may now depend"), "{refused:?}");
    assert_eq!(first.get("/v1/maintenance/turn").json()["state"], "granted");
}

#[test]
fn turn_of_a_spare_ends_although_its_server_cannot_start() {
    let (founders, _server) = start_checked_founders();
    let _dirs = create_cluster(founders.each_ref());
    let check = [
        "--endpoint=data=127.0.0.1:1",
        "--endpoint-check=data=tcp copy=true",
    ];
    let spare = start_spare_with(&founders[0], &check);
    wait_for_health(&spare, "caught-up", 200);

    assert_succeeds(&spare, "maintenance run --wait 20s --timeout 20s -- true");
}

#[test]
fn drain_of_another_turn_is_not_cancelled() {
    let (founders, _server) = start_checked_founders();
    let [first, ..] = &founders;
    let _dirs = create_cluster(founders.each_ref());
    wait_for_health(first, "caught-up", 200);
    assert_succeeds(first, "maintenance acquire");

    let refused = run_cli_on(first, "drain --cancel");

    assert!(
        refused.stderr.contains("maintenance release"),
        "{refused:?}"
    );
    assert_succeeds(first, "maintenance release");
    assert_succeeds(first, "drain --cancel");
}

#[test]
fn stopped_host_is_not_replaced_on_copies_that_have_just_stopped() {
    let (mut founders, server) = start_checked_founders();
    let _dirs = create_cluster(founders.each_ref());
    wait_for_health(&founders[0], "caught-up", 200);
    let _spare = start_spare(&founders[0]);
    let name = founders[2].get("/v1/self").json()["name"].clone();
    founders[2].kill();
    wait_for_status(&founders[0], "DEGRADED", "voters replace");

    drop(server);
    let command = format!(
        "voters replace {} --yes --timeout 10s",
        name.as_str().unwrap()
    );
    let refused = run_cli_on(&founders[0], &command);

    assert_ne!(refused.code, 0, "{refused:?}");
    assert!(refused.stderr.contains("copy of the data"), "{refused:?}");
}

#[test]
fn joining_server_is_no_copy_until_its_directory_has_data() {
    let founders = start_founders();
    let [first, second, third] = &founders;
    let dirs = start_cluster([first, second, third]);

    let refused = run_cli_on(first, "leave --for-good");
    assert!(refused.stderr.contains("the last copy"), "{refused:?}");
    dirs[1].file("data", "");
    wait_for_status(first, "DEGRADED", "has not reported data");

    dirs[2].file("data", "");
    wait_until_healthy(first);
}

#[test]
fn joining_server_keeps_its_ordinal_only_while_it_has_written_nothing() {
    let founders = start_founders();
    let [_, dir, _] = &start_cluster(founders.each_ref());
    assert_eq!(take_seat(&founders[1], dir)["ordinal"], 2);

    wipe(dir);

    assert_eq!(take_seat(&founders[1], dir)["ordinal"], 4);
}

#[test]
fn process_that_awaits_the_data_keeps_no_descriptor_of_its_caller() {
    let founders = start_founders();
    let [_, dir, _] = &start_cluster(founders.each_ref());
    let agent = env!("CARGO_BIN_EXE_chronik-agent");
    let http = founders[1].http_flag();
    let script = format!("{agent} {} {http} 9>&1", peers_command(dir));
    let mut shell = Command::new("sh");
    shell.args(["-c", &script]);

    // This returns once no process has the pipe open.
    let caller = thread::spawn(move || shell.output().unwrap());

    poll_until(TIMEOUT, || {
        caller.is_finished().then_some(()).ok_or_else(String::new)
    });
    let ended = caller.join().unwrap();
    assert!(ended.status.success(), "{ended:?}");
}

#[test]
fn exec_reports_a_joining_server_only_once_it_has_data() {
    let (founders, _server) = start_checked_founders();
    let [first, _, third] = &founders;
    let [_, _, dir] = &create_cluster(founders.each_ref());
    wipe(dir);
    let signals = TestDir::new();
    let [path, signal] = [dir, &signals].map(|dir| dir.0.display().to_string());
    let script = format!(
        "echo {{{{ ordinal }}}}; touch {signal}/running; while [ -e {signal}/running ]; do sleep 0.1; done"
    );
    let http = third.http_flag();
    let server =
        thread::spawn(move || run(["exec", &http, "--attest", &path, "--", "sh", "-c", &script]));
    let running = signals.0.join("running");
    poll_until(TIMEOUT, || {
        running.exists().then_some(()).ok_or_else(String::new)
    });

    assert_eq!(look_at_peers(third)["peers"][2]["has_data"], false);
    wait_for_health(first, "caught-up", 503);
    dir.file("data", "");
    wait_for_health(first, "caught-up", 200);

    std::fs::remove_file(running).unwrap();
    assert_eq!(server.join().unwrap().stdout, "4\n");
}

#[test]
fn host_goes_only_while_most_copies_stay() {
    let (founders, _server) = start_checked_founders();
    let [first, second, third] = &founders;
    let dirs = start_cluster([first, second, third]);
    let spare = start_spare(first);
    dirs[1].file("data", "");
    wait_for_status(first, "DEGRADED", "2 of 3 complete");

    for command in [
        "leave --for-good",
        "drain",
        "maintenance run --wait 2s -- true",
        "health --for replicated",
        "wait --for caught-up --timeout 2s",
    ] {
        let refused = run_cli_on(first, command);
        assert_ne!(refused.code, 0, "{command}");
        assert!(
            refused.stderr.contains("has not reported data"),
            "{refused:?}"
        );
    }
    assert_eq!(spare.get("/v1/health?for=caught-up").status(), 503);
    assert_eq!(third.get("/v1/health?for=vote").status(), 503);
    assert_eq!(first.get("/v1/health?for=vote").status(), 200);

    dirs[2].file("data", "");
    wait_for_health(&spare, "caught-up", 200);
    assert_succeeds(first, "wait --for caught-up");
    assert_succeeds(second, "leave --for-good");
}

#[test]
fn host_with_data_stays_while_no_check_shows_a_copy() {
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("--endpoint=data={}", server.local_addr().unwrap());

    for flags in [&[][..], &[&endpoint, "--endpoint-check=data=tcp"]] {
        let founders = start_founders_with(flags);
        let [first, second, third] = &founders;
        let _dirs = create_cluster([first, second, third]);
        let _spare = start_spare(first);
        wait_for_status(first, "HEALTHY", "3 of 3 present, 0 checked as complete");

        for agent in [second, first] {
            for command in ["leave --for-good", "health --for caught-up"] {
                let refused = run_cli_on(agent, command);
                assert!(refused.stderr.contains("the option `copy`"), "{refused:?}");
            }
        }
        assert_succeeds(first, "maintenance run --wait 20s -- true");
    }
}

#[test]
fn copy_counts_only_while_its_file_exists() {
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let markers = TestDir::new();
    markers.file("complete", "");
    let marker = markers.0.join("complete");
    let endpoint = format!("--endpoint=data={}", server.local_addr().unwrap());
    let check = format!("--endpoint-check=data=tcp copy={}", marker.display());
    let founders = start_founders_with(&[&endpoint, &check]);
    let [first, second, third] = &founders;
    let _dirs = create_cluster([first, second, third]);
    wait_for_health(first, "caught-up", 200);

    std::fs::remove_file(marker).unwrap();

    wait_for_status(first, "0 of 3 complete", "no complete copy");
    assert_ne!(run_cli_on(first, "leave --for-good").code, 0);
}

#[test]
fn creator_goes_once_the_checks_of_the_other_copies_pass() {
    let (founders, _server) = start_checked_founders();
    let [first, second, third] = &founders;
    let _dirs = create_cluster([first, second, third]);
    let _spare = start_spare(first);
    assert_succeeds(first, "wait --for caught-up");

    assert_succeeds(first, "leave --for-good");
}

#[test]
fn drained_server_keeps_the_turn_until_the_drain_is_cancelled() {
    let (founders, _server) = start_checked_founders();
    let [first, second, third] = &founders;
    let _dirs = create_cluster([first, second, third]);
    wait_for_health(first, "caught-up", 200);

    assert_succeeds(first, "drain");
    for command in ["maintenance acquire --wait 1s", "maintenance release"] {
        let refused = run_cli_on(first, command);
        assert_ne!(refused.code, 0, "{command}");
        assert!(refused.stderr.contains("drain --cancel"), "{refused:?}");
    }
    for command in ["drain", "leave --for-good", "maintenance acquire --wait 1s"] {
        assert_ne!(run_cli_on(second, command).code, 0, "{command}");
    }
    wait_for_health(third, "caught-up", 503);

    assert_succeeds(first, "drain --cancel");
    assert_succeeds(second, "maintenance acquire --wait 30s");
}

#[test]
fn vote_fails_without_a_quorum() {
    let [first, mut second, mut third] = start_founders();
    wait_for_health(&first, "vote", 200);

    second.kill();
    third.kill();

    wait_for_health(&first, "vote", 503);
}

/// The handler fails at first. The oldest member runs it.
#[test]
fn move_of_a_seat_runs_the_handler_on_one_host_until_it_succeeds() {
    let dir = TestDir::new();
    let path = dir.0.display();
    let handler = format!(
        "--on=voters-changed=mkdir {path}/failed-once && exit 1; \
         echo \"$CHRONIK_SELF_NAME $CHRONIK_PEERS $(cat)\" >>{path}/runs"
    );
    let [first, second, _third] = &start_founders_with(&[&handler]);
    let _spare = start_spare(first);

    assert_succeeds(second, "leave --for-good");

    let (runs, _) = poll_until(TIMEOUT, || {
        std::fs::read_to_string(dir.0.join("runs")).map_err(|error| error.to_string())
    });
    let answer = look_at_peers(first);
    let peers = answer["peers"].as_array().unwrap();
    let hosts = Vec::from_iter(peers.iter().map(|peer| peer["host"].as_str().unwrap()));
    let [name, addresses, event] = runs.splitn(3, ' ').collect::<Vec<_>>()[..] else {
        panic!("{runs}");
    };
    assert_eq!(name, peers[0]["name"]);
    assert_eq!(addresses, hosts.join(","));
    assert_eq!(
        serde_json::from_str::<Value>(event).unwrap()["peers"][1]["ordinal"],
        4
    );
}

/// The server exits by itself once it has been started with the successor's ordinal.
#[test]
fn exec_restarts_its_server_in_a_turn_when_the_seats_change_its_command() {
    let (founders, _server) = start_checked_founders();
    let [first, second, third] = &founders;
    let dirs = create_cluster([first, second, third]);
    let spare = start_spare(first);
    let dir = dirs[0].0.display().to_string();
    let script = format!(
        "echo {{{{ peers[1].ordinal }}}} | tee {dir}/data; [ {{{{ peers[1].ordinal }}}} = 4 ] || exec sleep 100"
    );
    let http = first.http_flag();
    let server =
        thread::spawn(move || run(["exec", &http, "--attest", &dir, "--", "sh", "-c", &script]));
    poll_until(TIMEOUT, || {
        let text = std::fs::read_to_string(dirs[0].0.join("data")).unwrap();
        (text == "2\n").then_some(()).ok_or(text)
    });

    assert_succeeds(second, "leave --for-good");
    poll_until(TIMEOUT, || {
        let turn = first.get("/v1/maintenance/turn");
        turn.body
            .contains("has not reported data")
            .then_some(())
            .ok_or(turn.body)
    });
    let successors_dir = TestDir::new();
    take_seat(&spare, &successors_dir);
    successors_dir.file("data", "");

    assert_eq!(server.join().unwrap().stdout, "2\n4\n");
}

#[test]
fn last_copy_is_replaced_only_with_consent() {
    let [mut first, second, third] = start_founders();
    let _dirs = start_cluster([&first, &second, &third]);
    let name = first.get("/v1/self").json()["name"]
        .as_str()
        .unwrap()
        .to_owned();
    let _spare = start_spare(&second);
    first.kill();
    wait_for_status(&second, "DEGRADED", "the last copy");

    let refused = run_cli_on(
        &second,
        &format!("voters replace {name} --yes --timeout 2s"),
    );

    assert!(
        refused.stderr.contains("add --i-will-lose-data"),
        "{refused:?}"
    );
    assert_succeeds(
        &second,
        &format!("voters replace {name} --yes --i-will-lose-data"),
    );
}

#[test]
fn creator_is_told_again_while_its_server_has_written_nothing() {
    let agent = AgentProcess::start(&["--bootstrap-expect", "1"]);
    let dir = TestDir::new();

    let before = [(); 2].map(|()| take_seat(&agent, &dir)["create"].clone());
    dir.file("data", "");

    assert_eq!(before, [true, true]);
    assert_eq!(take_seat(&agent, &dir)["create"], false);
}

#[test]
fn loss_of_all_data_is_a_failure_until_an_operator_creates_again() {
    let agent = AgentProcess::start(&["--bootstrap-expect", "1"]);
    let [dir] = create_cluster([&agent]);
    std::fs::remove_file(dir.0.join("data")).unwrap();

    let waited = run_cli_on(&agent, &format!("{} --timeout 2s", peers_command(&dir)));
    assert_eq!(waited.code, 3, "{waited:?}");
    wait_for_status(&agent, "UNAVAILABLE", "`chronik-agent bootstrap create`");

    assert_succeeds(&agent, "bootstrap create --yes");
    assert_eq!(take_seat(&agent, &dir)["create"], true);
    wait_until_healthy(&agent);
}

#[test]
fn data_of_another_cluster_is_refused_until_it_is_moved_aside() {
    let [agent, other] = [(); 2].map(|()| AgentProcess::start(&["--bootstrap-expect", "1"]));
    let [dir] = create_cluster([&other]);

    for command in [
        peers_command(&dir),
        format!("exec --attest {} -- echo {{{{ordinal}}}}", dir.0.display()),
    ] {
        let refused = run_cli_on(&agent, &command);
        assert_eq!((refused.code, refused.stdout.as_str()), (1, ""));
        assert!(refused.stderr.contains("belongs to cluster"), "{refused:?}");
    }
    wait_for_status(&agent, "DEGRADED", "belongs to another cluster");

    assert_eq!(take_seat(&agent, &TestDir::new())["create"], true);
    wait_until_healthy(&agent);
}

/// All agents are new, and the servers make the two plain calls of 0.9.0.
#[test]
fn data_from_before_the_agents_gets_no_seat_by_a_plain_request() {
    let [first, second, empty] = &start_founders();

    for agent in [first, second] {
        assert_eq!(agent.put("/v1/server", HAS_DATA).status(), 200);
        let (status, detail) = agent.get("/v1/peers").problem();
        assert_eq!(status, 503);
        assert!(detail.contains("before it first got its peers"), "{detail}");
    }
    let answer = empty.get("/v1/peers");
    assert!(answer.status() == 503 || answer.json()["create"] == false);
    wait_for_status(first, "belongs to another cluster", "own-server.md");

    let dir = TestDir::new();
    dir.file("data", "");
    assert_eq!(take_seat(first, &dir)["create"], false);
}

/// A mistyped directory would stay empty, so that the creator would create the cluster at each start.
#[test]
fn command_refuses_a_data_directory_that_does_not_exist() {
    let dir = TestDir::new();
    let mistyped = dir.0.join("my-sever");
    let agent = AgentProcess::start(&[]);

    let output = run_cli_on(&agent, &format!("peers --data-dir {}", mistyped.display()));

    assert_eq!(output.code, 64, "{output:?}");
    assert!(
        output.stderr.contains("my-sever is not a directory"),
        "{output:?}"
    );
    assert!(!mistyped.exists());
}

#[test]
fn half_an_identity_is_a_bad_request() {
    let agent = AgentProcess::start(&["--bootstrap-expect", "1"]);

    let (status, detail) = agent
        .post("/v1/peers", r#"{"has_state":true,"ordinal":1}"#)
        .problem();

    assert_eq!(status, 400);
    assert!(detail.contains("send both or neither"), "{detail}");
}

#[test]
fn servers_stay_listed_after_a_report_of_data_and_follow_the_seats() {
    let founders = start_founders();
    let [first, second, third] = &founders;
    let wait_for_servers = |agent: &AgentProcess, has_spare: bool| {
        poll_until(TIMEOUT, || {
            let response = agent.get("/v1/servers");
            let count = response.json()["servers"].as_array().map(Vec::len);
            let is_expected = count == Some(3) && response.body.contains("spare") == has_spare;
            is_expected.then_some(()).ok_or(response.body)
        });
    };
    assert_eq!(ask_together(&founders)[0]["create"], true);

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
fn plain_list_has_the_callers_port_and_does_not_speak_for_the_seat() {
    let founders = start_founders();
    let [first, second, third] = &founders;
    let peers = founders.each_ref().map(|agent| {
        let myself = agent.get("/v1/self").json();
        myself["addr"].as_str().unwrap().replace(":7946", ":9000")
    });

    let response = first.get("/v1/peers?port=9000");

    assert_eq!(response.body, peers.join(",") + "\n");
    assert_eq!(
        [second, third].map(|agent| agent.get("/v1/peers").status()),
        [503; 2]
    );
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
        thread::spawn(move || {
            run(["exec", &http, "--attest", &dir, "--", "sh", "-c", &script]).stdout
        })
    };

    let outputs = [0, 1, 2]
        .map(start_server)
        .map(|server| server.join().unwrap());

    assert_eq!(outputs, ["true\n", "false\n", "false\n"]);
    assert_eq!(start_server(0).join().unwrap(), "false\n");
}

#[test]
fn exec_keeps_the_ordinal_of_data_that_outlives_its_agent() {
    let [first, second, mut old_agent] = start_founders();
    let [_, _, dir] = create_cluster([&first, &second, &old_agent]);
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
    let new_agent = start("renamed", &addr, &flags);

    let restarted = start_server(&new_agent);
    assert_eq!((restarted.code, restarted.stdout), (0, ordinal));
}

#[test]
fn running_server_keeps_its_seat_when_its_agent_loses_its_state() {
    let [first, second, mut old_agent] = start_founders();
    let [_, _, dir] = create_cluster([&first, &second, &old_agent]);
    let [addr, seed] = [&old_agent, &first].map(|agent| {
        let myself = agent.get("/v1/self").json();
        myself["addr"].as_str().unwrap().to_owned()
    });
    let http = format!("--http={}", addr.replace(":7946", ":7947"));
    let flags = ["--bootstrap-expect", "3", "--retry-join", &seed, &http];
    old_agent.kill();
    let mut old_agent = start("first-agent", &addr, &flags);

    let path = dir.0.display().to_string();
    let script = format!(
        "echo {{{{ ordinal }}}} | tee {path}/running; while [ -e {path}/running ]; do sleep 0.1; done"
    );
    let line = ["exec", &http, "--attest", &path, "--", "sh", "-c", &script].map(str::to_owned);
    let server = thread::spawn(move || run(line.iter().map(String::as_str)));
    let running = dir.0.join("running");
    poll_until(TIMEOUT, || {
        running.exists().then_some(()).ok_or_else(String::new)
    });

    old_agent.kill();
    let new_agent = start("second-agent", &addr, &flags);

    poll_until(TIMEOUT, || {
        let response = new_agent.get("/v1/peers?look=true");
        let has_seat =
            response.status() == 200 && response.json()["peers"][2]["name"] == "second-agent";
        has_seat.then_some(()).ok_or(response.body)
    });
    assert_eq!(look_at_peers(&new_agent)["ordinal"], 3);
    std::fs::remove_file(running).unwrap();
    assert_eq!(server.join().unwrap().stdout, "3\n");
}

/// A person may have made the request, beside an empty disk.
#[test]
fn seat_that_is_inherited_by_a_plain_request_is_no_copy_until_the_server_reports() {
    let [first, second, mut old_agent] = start_founders();
    let _dirs = create_cluster([&first, &second, &old_agent]);
    let myself = old_agent.get("/v1/self").json();
    let [name, addr] = ["name", "addr"].map(|field| myself[field].as_str().unwrap());
    let seed = first.get("/v1/self").json();
    let seed = seed["addr"].as_str().unwrap();

    old_agent.kill();
    let new_agent = start(
        name,
        addr,
        &["--bootstrap-expect", "3", "--retry-join", seed],
    );
    assert_eq!(peers_of(&new_agent)["ordinal"], 3);

    wait_for_status(&first, "3 of 3 voters are alive", "2 of 3 present");
    let refused = run_cli_on(&first, "leave --for-good");
    assert!(
        refused.stderr.contains("has not reported data"),
        "{refused:?}"
    );

    assert_eq!(new_agent.put("/v1/server", HAS_DATA).status(), 200);
    wait_for_status(&first, "HEALTHY", "3 of 3 present");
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
    let founders = start_founders();
    assert_eq!(ask_together(&founders)[0]["create"], true);
    let [mut creator, _second, third] = founders;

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

/// Returns three agents in the order of their seats.
fn start_founders() -> [AgentProcess; 3] {
    start_founders_with(&[])
}

/// Their checks pass for as long as the listener exists.
fn start_checked_founders() -> ([AgentProcess; 3], TcpListener) {
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("--endpoint=data={}", server.local_addr().unwrap());
    let founders = start_founders_with(&[&endpoint, "--endpoint-check=data=tcp copy=true"]);
    (founders, server)
}

fn start_founders_with(more: &[&str]) -> [AgentProcess; 3] {
    let (binds, seeds) = addrs(3);
    let flags = [&["--bootstrap-expect", "3", "--retry-join", &seeds], more].concat();
    let mut founders = [0, 1, 2].map(|at| start(&format!("host-{at}"), &binds[at], &flags));

    for founder in &founders {
        wait_until_healthy(founder);
    }
    founders.sort_by_cached_key(|agent| look_at_peers(agent)["seat"].as_u64());
    founders
}

/// Repeats the plain request on all hosts until each has an answer.
fn ask_together(agents: &[AgentProcess; 3]) -> [Value; 3] {
    let (answers, _) = poll_until(TIMEOUT, || {
        let responses = agents.each_ref().map(|agent| agent.get("/v1/peers"));
        match responses.iter().find(|response| response.status() != 200) {
            Some(refused) => Err(refused.body.clone()),
            None => Ok(responses.map(|response| response.json())),
        }
    });
    answers
}

/// Returns the directories of servers that have all written data, once their seats are full.
fn create_cluster<const N: usize>(agents: [&AgentProcess; N]) -> [TestDir; N] {
    let dirs = start_cluster(agents);
    for dir in &dirs {
        dir.file("data", "");
    }
    for agent in agents {
        wait_until_healthy(agent);
    }
    dirs
}

/// Runs `peers` on all hosts together, and returns their directories. Only the creator's, the first, has data.
fn start_cluster<const N: usize>(agents: [&AgentProcess; N]) -> [TestDir; N] {
    let dirs = [(); N].map(|()| TestDir::new());
    let commands = Vec::from_iter(agents.iter().zip(&dirs).map(|(agent, dir)| {
        let line = format!("{} --timeout 30s {}", peers_command(dir), agent.http_flag());
        thread::spawn(move || run(line.split(' ')))
    }));

    for command in commands {
        let output = command.join().unwrap();
        assert_eq!(output.code, 0, "{output:?}");
    }
    dirs[0].file("data", "");
    dirs
}

fn wipe(dir: &TestDir) {
    std::fs::remove_dir_all(&dir.0).unwrap();
    std::fs::create_dir(&dir.0).unwrap();
}

fn peers_command(dir: &TestDir) -> String {
    format!("peers --data-dir {}", dir.0.display())
}

#[track_caller]
fn take_seat(agent: &AgentProcess, dir: &TestDir) -> Value {
    let output = run_cli_on(agent, &format!("{} --timeout 30s", peers_command(dir)));
    assert_eq!(output.code, 0, "{output:?}");
    serde_json::from_str(&output.stdout).unwrap()
}

fn wait_for_status(agent: &AgentProcess, one: &str, other: &str) {
    poll_until(TIMEOUT, || {
        let status = run_cli_on(agent, "status").stdout;
        let status = Vec::from_iter(status.split_whitespace()).join(" ");
        let has_both = status.contains(one) && status.contains(other);
        has_both.then_some(()).ok_or(status)
    });
}

#[track_caller]
fn wait_for_health(agent: &AgentProcess, condition: &str, status: u16) {
    poll_until(TIMEOUT, || {
        let response = agent.get(&format!("/v1/health?for={condition}"));
        (response.status() == status)
            .then_some(())
            .ok_or(response.body)
    });
}

fn start_spare(seed: &AgentProcess) -> AgentProcess {
    start_spare_with(seed, &[])
}

fn start_spare_with(seed: &AgentProcess, more: &[&str]) -> AgentProcess {
    let (binds, _) = addrs(1);
    let myself = seed.get("/v1/self").json();
    let seed = myself["addr"].as_str().unwrap();

    let flags = [&["--bootstrap-expect", "3", "--retry-join", seed], more].concat();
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
