//! Tests that every command and route follows the current voters of a cluster without a server.

use std::time::Duration;

use serde_json::Value;

use crate::support::{
    cluster::{addrs, all_list_members, loopback, start, start_trio},
    process::{AgentProcess, CliOutput, TestDir, run},
    wait::poll_until,
};

const TIMEOUT: Duration = Duration::from_secs(30);
const FOUNDERS: [&str; 3] = ["a", "b", "c"];
const SUCCESSORS: [&str; 3] = ["x", "y", "z"];

/// The founders `a`, `b` and `c` have stopped, and handed their votes to the successors `x`, `y` and `z`.
/// The routes and commands that read the voter list must all show that.
#[test]
fn routes_and_commands_show_the_voters_after_a_handover() {
    let (founders, successors) = hand_votes_over_and_stop_founders(&[]);
    let [mut founder_a, ..] = founders;
    let [successor_x, _y, _z] = successors;

    assert_eq!(
        sorted_names(&bootstrap_response(&successor_x)["voters"]),
        SUCCESSORS
    );
    assert_eq!(
        bootstrap_response(&successor_x)["decision"],
        "join",
        "a voter that is not a founder joins"
    );
    assert_eq!(
        sorted_names(&successor_x.get("/v1/voters").json()["members"]),
        SUCCESSORS
    );
    assert_eq!(successor_x.get("/readyz?for=vote").status(), 200);
    for line in ["wait --for vote", "health --for vote", "voters"] {
        assert_succeeds(&successor_x, line);
    }

    // Founder `a` returns without a vote.
    founder_a.restart();
    assert_eq!(bootstrap_response(&founder_a)["decision"], "join");
    assert_eq!(run_cli_on(&founder_a, "health --for vote").code, 1);

    // It gets one back when successor `x` leaves for good.
    wait_for_voters(&founder_a, SUCCESSORS);
    let ready_to_take_a_vote = ["a", "x", "y", "z"];
    wait_for_ready_hosts(&successor_x, ready_to_take_a_vote.len());
    assert_succeeds(&successor_x, "leave --for-good");
    wait_for_voters(&founder_a, ["a", "y", "z"]);
}

/// The founders have stopped and handed their votes over. With a gossip key, one `forget` applies to every agent.
#[test]
fn cluster_continues_after_all_founders_are_forgotten() {
    let dir = TestDir::new();
    let (_, successors) =
        hand_votes_over_and_stop_founders(&["--encrypt-key-file", &dir.gossip_key_file()]);
    let [successor, ..] = &successors;
    let cluster_id = bootstrap_response(successor)["cluster_id"].clone();

    for founder in FOUNDERS {
        assert_succeeds(successor, &format!("forget {founder} --yes"));
    }

    let only_successors = SUCCESSORS.map(|name| (name, "alive"));
    poll_until(TIMEOUT, || all_list_members(&successors, &only_successors));
    assert_eq!(bootstrap_response(successor)["cluster_id"], cluster_id);
}

/// The founders of a cluster without servers have handed their votes over. Empty servers on the successors can
/// bootstrap only after the override that `status` advises.
#[test]
fn servers_that_are_added_later_bootstrap_as_status_says() {
    let (_, successors) = hand_votes_over_and_stop_founders(&[]);
    let report_empty_servers = || {
        for (agent, name) in successors.iter().zip(SUCCESSORS) {
            let report = format!(r#"{{"server_id":"{name}","has_state":false}}"#);
            assert_eq!(agent.put("/v1/server", &report).status(), 200, "on {name}");
        }
    };

    // An empty server must wait, because the hosts that were to bootstrap are no longer the voters.
    let first_answer = successors[0].put("/v1/server", r#"{"server_id":"x","has_state":false}"#);
    assert_eq!(
        first_answer.json()["reasons"][0]["cause"],
        "founders_replaced"
    );

    report_empty_servers();
    let advised_override = override_command_in_status(&successors[0]);
    for agent in &successors {
        // The override stays pending until the last agent has accepted it.
        run_cli_on(agent, &format!("{advised_override} --yes"));
    }

    for agent in &successors {
        // The reports are heartbeats, which a waiting server keeps sending.
        poll_until(TIMEOUT, || {
            report_empty_servers();
            let answer = bootstrap_response(agent);
            if answer["decision"] == "bootstrap" {
                Ok(())
            } else {
                Err(answer.to_string())
            }
        });
        assert_eq!(
            sorted_names(&bootstrap_response(agent)["founders"]),
            SUCCESSORS,
            "on {}",
            agent.http
        );
    }
}

/// Three voters run without a spare, so the quorum survives one departure, but not two.
#[test]
fn leave_for_good_warns_only_if_it_ends_the_quorum() {
    let [_remaining, second, mut first] = start_founders(&[]);

    let harmless = run_cli_on(&first, "leave --for-good");
    assert_eq!(harmless.stderr, "");
    assert_eq!(first.wait_for_exit(), 0);
    wait_for_status(&second, "2 of 3 voters");

    let harmful = run_cli_on(&second, "leave --for-good");
    assert_eq!(
        harmful.stderr,
        "warning: this ends the quorum, unless a waiting host takes the vote: check the status on another host\n"
    );
    assert_eq!(harmful.code, 0);
}

/// An agent that hears from nobody goes on listing the voters for a while, because it may be cut off itself.
#[test]
fn new_list_names_no_silent_voter() {
    let founders = start_founders(&[]);
    let spare = start_spare("x", &founders[0], &[]);

    for founder in &founders {
        founder.signal("STOP");
    }

    wait_for_status(&spare, "most voters are out of reach");
    renew_voters(&spare);
    wait_for_voters(&spare, ["x"]);
}

/// All founders crash before they can hand their votes over. The cluster has no server, so the advice in `status` must
/// not warn of data loss.
#[test]
fn crashed_founders_are_replaced_by_one_command_that_keeps_the_cluster() {
    let mut founders = start_founders(&[]);
    let successors = SUCCESSORS.map(|name| start_spare(name, &founders[0], &[]));
    let cluster_id = bootstrap_response(&founders[0])["cluster_id"].clone();

    let too_early = run_cli_on(&successors[0], "voters renew --yes");
    assert!(too_early.stdout.contains("Nothing was changed"));

    founders.iter_mut().for_each(AgentProcess::kill);

    let status = wait_for_status(&successors[0], "`chronik-agent voters renew`");
    for server_advice in ["writes", "snapshot", "--i-will-lose-data", "systemctl"] {
        assert!(
            !status.contains(server_advice),
            "{server_advice:?} is in {status}"
        );
    }

    // One host is enough, and more do no harm.
    renew_voters(&successors[0]);
    renew_voters(&successors[2]);

    for agent in &successors {
        wait_for_voters(agent, SUCCESSORS);
        assert_eq!(bootstrap_response(agent)["cluster_id"], cluster_id);
        assert_eq!(bootstrap_response(agent)["decision"], "join");
    }
}

/// The voters are `a`, `b` and `c`, with `--replace-voters`. The spare takes the vote of the stopped `a` only when
/// maintenance ends.
#[test]
fn voter_keeps_its_vote_during_maintenance() {
    let [mut stopped, other, _c] = start_founders(&[]);
    let spare = start_spare("x", &other, &[]);
    assert_succeeds(&other, "maintenance on --for 1h");
    for agent in [&stopped, &spare] {
        wait_for_status(agent, "maintenance mode is on until");
    }

    stopped.signal("TERM");
    stopped.wait_for_exit();
    // `a` is still a voter. The advice must not mention a flag that is already set, or data: there is no server.
    let status = wait_for_status(&other, "voter a is unavailable");
    assert!(!status.contains("--replace-voters"), "{status}");
    assert!(!status.contains("holds data"), "{status}");
    // The spare's wait for a vote times out.
    assert_ne!(run_cli_on(&spare, "wait --for vote --timeout 2s").code, 0);

    assert_succeeds(&other, "maintenance off");
    wait_for_voters(&other, ["b", "c", "x"]);
}

/// The container returns with the same name and address, but an empty state directory and thus a new node id.
#[test]
fn agent_that_restarts_without_its_state_is_no_problem() {
    let (addrs, seeds) = addrs(3);
    let flags = ["--join", &seeds];
    let watcher = start("watcher", &addrs[0], &flags);
    let _bystander = start("bystander", &addrs[1], &flags);
    let container = start("container", &addrs[2], &flags);
    assert_succeeds(&watcher, "wait --for members=3");

    drop(container);
    wait_for_status(&watcher, "1 agent failed");

    // `start` uses a new directory. The old node id never returns, but must no longer count as a failed agent.
    let _restarted = start("container", &addrs[2], &flags);
    wait_for_status(&watcher, "HEALTHY");
}

#[test]
fn vote_of_a_host_that_leaves_for_good_passes_on_without_any_flag() {
    let [a, _b, leaver] = start_trio(&[]);
    wait_for_voters(&leaver, FOUNDERS);
    wait_for_voters(&a, FOUNDERS);
    assert_eq!(a.get("/v1/quorum").json()["voter_source"], "agents");
    let status = wait_for_status(&a, "The agents' quorum survives 1 failure.");
    assert!(
        status.contains("nothing but the agents is checked"),
        "{status}"
    );

    assert_succeeds(&leaver, "leave --for-good");
    let status = wait_for_status(&a, "it has left permanently");
    assert!(!status.contains("systemctl"), "{status}");

    let refused = run_cli_on(&a, "leave --for-good");
    assert_eq!(refused.code, 1, "{refused:?}");
    assert!(
        refused.stderr.contains("would end the quorum"),
        "{refused:?}"
    );

    let successor = start_beside("x", &a, &["--bootstrap-expect=3"]);
    wait_for_voters(&successor, ["a", "b", "x"]);
    assert_eq!(
        sorted_names(&bootstrap_response(&successor)["voters"]),
        ["a", "b", "x"]
    );
}

#[test]
fn status_names_the_settings_that_keep_the_voters_as_they_are() {
    let [a, _b, leaver] = start_trio(&["--replace-failed=never"]);
    wait_for_voters(&leaver, FOUNDERS);
    let spare = start_beside("x", &a, &["--bootstrap-expect=5"]);

    assert_succeeds(&leaver, "leave --for-good");

    let status = wait_for_status(&spare, "although --replace-failed is never on");
    assert!(
        status.contains("--bootstrap-expect is 5, but the cluster has 3 voters"),
        "{status}"
    );
    assert!(status.contains("set the same value on a, b"), "{status}");
    assert_succeeds(&spare, "voters replace c --yes");
    wait_for_voters(&spare, ["a", "b", "x"]);
}

#[test]
fn server_that_reports_its_data_leaves_the_voters_to_the_agents_until_it_lists_them() {
    let [a, _b, stopped] = start_founders(&[]);
    let spare = start_spare("x", &a, &[]);
    let cluster_id = bootstrap_response(&a)["cluster_id"].clone();
    let data = format!(r#"{{"server_id":"a","has_state":true,"cluster_id":{cluster_id}}}"#);
    assert_eq!(a.put("/v1/server", &data).status(), 200);

    stopped.signal("TERM");
    wait_for_voters(&spare, ["a", "b", "x"]);

    wait_for_voters(&a, ["a", "b", "x"]);
    assert_eq!(
        sorted_names(&bootstrap_response(&a)["voters"]),
        ["a", "b", "x"]
    );

    let list = format!(
        r#"{{"cluster_id":{cluster_id},"voters":[{{"ordinal":1}},{{"ordinal":2}},{{"ordinal":3}}]}}"#
    );
    assert_eq!(a.put("/v1/bootstrap/established", &list).status(), 200);
    wait_for_status(&spare, "--replace-voters has no effect");
    let quorum = spare.get("/v1/quorum").json();
    assert_eq!(quorum["voter_source"], "server");
    assert_eq!(sorted_names(&quorum["voter_list"]), FOUNDERS);
}

#[test]
fn two_of_three_voters_cannot_leave_for_good_together() {
    let founders = start_trio(&[]);
    for founder in &founders {
        wait_for_voters(founder, FOUNDERS);
    }

    let flags = [founders[0].http_flag(), founders[1].http_flag()];
    let leaves = flags.map(|at| std::thread::spawn(move || run(["leave", "--for-good", &at])));
    let results = leaves.map(|leave| leave.join().unwrap());

    let is_refusal = |result: &CliOutput| result.stderr.contains("would end the quorum");
    assert!(results.iter().any(is_refusal), "{results:?}");
}

#[test]
fn settings_without_effect_cause_a_warning() {
    let flags = ["--voters=5", "--replace-voters", "--replace-failed=never"];

    let log = start("a", &loopback().to_string(), &flags).log();

    assert!(log.contains("has no effect without --server"), "{log}");
    assert!(
        log.contains("does not delay or stop --replace-voters"),
        "{log}"
    );
}

/// The spare has waited longer, but has no data.
#[test]
fn vote_follows_the_data_of_a_successor_that_has_lost_its_agent_state() {
    let expect = ["--bootstrap-expect=3"];
    let [a, _b, leaver] = start_trio(&[]);
    wait_for_voters(&leaver, FOUNDERS);
    assert_succeeds(&leaver, "leave --for-good");
    let mut old_agent = start_beside("x", &a, &expect);
    wait_for_voters(&old_agent, ["a", "b", "x"]);

    let cluster_id = bootstrap_response(&a)["cluster_id"].clone();
    let data =
        format!(r#"{{"server_id":"s","has_state":true,"once":true,"cluster_id":{cluster_id}}}"#);
    poll_until(TIMEOUT, || {
        let answer = old_agent.put("/v1/server", &data).json();
        (answer["decision"] == "join")
            .then_some(())
            .ok_or(answer.to_string())
    });
    let spare = start_beside("spare", &a, &expect);
    wait_for_voters(&spare, ["a", "b", "x"]);
    old_agent.kill();

    let new_agent = start_beside("y", &a, &expect);
    assert_eq!(new_agent.put("/v1/server", &data).status(), 200);

    wait_for_voters(&a, ["a", "b", "y"]);
    let id = new_agent.get("/v1/self").json()["id"].clone();
    poll_until(TIMEOUT, || {
        let log = new_agent.log();
        let mut agreements = log
            .lines()
            .filter(|line| line.contains("agreed on a new list"));
        let is_agreed = agreements.any(|line| line.contains(id.as_str().unwrap()));
        is_agreed.then_some(()).ok_or(log)
    });
}

fn start_founders(flags: &[&str]) -> [AgentProcess; 3] {
    let founders = start_trio(&[flags, &["--replace-voters"]].concat());
    for founder in &founders {
        wait_for_voters(founder, FOUNDERS);
    }
    founders
}

fn start_spare(name: &str, seed: &AgentProcess, flags: &[&str]) -> AgentProcess {
    let common = ["--bootstrap-expect=3", "--replace-voters"];

    let agent = start_beside(name, seed, &[flags, &common].concat());
    wait_for_voters(&agent, FOUNDERS);
    agent
}

fn start_beside(name: &str, seed: &AgentProcess, flags: &[&str]) -> AgentProcess {
    let seed = seed.get("/v1/self").json();
    let join = ["--join", seed["addr"].as_str().unwrap()];
    start(name, &loopback().to_string(), &[flags, &join].concat())
}

/// Starts three successors, and stops all founders at once. Returns the founders and the successors.
fn hand_votes_over_and_stop_founders(flags: &[&str]) -> ([AgentProcess; 3], [AgentProcess; 3]) {
    let mut founders = start_founders(flags);
    let successors = SUCCESSORS.map(|name| start_spare(name, &founders[0], flags));
    for founder in &founders {
        wait_for_ready_hosts(founder, 6);
    }

    for founder in &founders {
        founder.signal("TERM");
    }
    for founder in &mut founders {
        assert_eq!(founder.wait_for_exit(), 0);
    }

    for successor in &successors {
        wait_for_voters(successor, SUCCESSORS);
    }
    (founders, successors)
}

/// Runs `voters renew`, which an agent refuses in its first seconds.
fn renew_voters(agent: &AgentProcess) {
    poll_until(TIMEOUT, || {
        let output = run_cli_on(agent, "voters renew --yes");
        (output.code == 0).then_some(()).ok_or(output.stderr)
    });
}

/// Waits until `status` advises an override, and returns that command's arguments.
fn override_command_in_status(agent: &AgentProcess) -> String {
    let status = wait_for_status(agent, "bootstrap override");
    let mut commands = status
        .split('`')
        .filter_map(|text| text.strip_prefix("chronik-agent "));
    let advised = commands.find(|line| line.contains("override")).unwrap();

    advised.to_owned()
}

fn run_cli_on(agent: &AgentProcess, line: &str) -> CliOutput {
    run(line.split(' ').chain([agent.http_flag().as_str()]))
}

#[track_caller]
fn assert_succeeds(agent: &AgentProcess, line: &str) {
    let output = run_cli_on(agent, line);
    assert_eq!(output.code, 0, "{line}: {output:?}");
}

fn bootstrap_response(agent: &AgentProcess) -> Value {
    agent.get("/v1/bootstrap").json()
}

fn sorted_names(list: &Value) -> Vec<&str> {
    let entries = list.as_array().unwrap().iter();
    let mut names: Vec<_> = entries
        .map(|entry| entry["name"].as_str().unwrap())
        .collect();
    names.sort_unstable();
    names
}

#[track_caller]
fn wait_for_voters<const N: usize>(agent: &AgentProcess, expected: [&str; N]) {
    poll_until(TIMEOUT, || {
        let quorum = agent.get("/v1/quorum").json();
        let is_whole =
            quorum["voters_alive"] == N && sorted_names(&quorum["voter_list"]) == expected;
        is_whole.then_some(()).ok_or(quorum.to_string())
    });
}

/// Waits until `agent` knows that `count` hosts would take a vote.
#[track_caller]
fn wait_for_ready_hosts(agent: &AgentProcess, count: usize) {
    poll_until(TIMEOUT, || {
        let ready = agent
            .get("/v1/members?status=alive&tag=chronik.successor=ready")
            .json();
        (sorted_names(&ready["members"]).len() == count)
            .then_some(())
            .ok_or(ready.to_string())
    });
}

#[track_caller]
fn wait_for_status(agent: &AgentProcess, text: &str) -> String {
    let (status, _) = poll_until(TIMEOUT, || {
        let status = run_cli_on(agent, "status").stdout;
        if status.contains(text) {
            Ok(status)
        } else {
            Err(status)
        }
    });
    status
}
