//! Tests actionable log messages: an operator who only follows the message's advice ends the outage.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    path::Path,
    process::Stdio,
    time::Duration,
};

use serde_json::Value;

use crate::{
    api::bootstrap::{agent_slots, establish_cluster},
    support::{
        process::{AgentProcess, TestDir, agent_command},
        wait::poll_until,
    },
};

const TIMEOUT: Duration = Duration::from_secs(30);

/// The lines of an agent's log with this event.
fn log_lines(agent: &AgentProcess, event: &str) -> Vec<String> {
    let mark = format!(" event=\"{event}\"");
    agent
        .log()
        .lines()
        .filter(|line| line.contains(&mark))
        .map(str::to_owned)
        .collect()
}

/// Waits for a log line with this event, asserts that there is only one, and returns it.
#[track_caller]
fn await_exactly_one_log_line(agent: &AgentProcess, event: &str) -> String {
    let (lines, _) = poll_until(TIMEOUT, || match log_lines(agent, event) {
        lines if lines.is_empty() => Err(format!("no {event}:\n{}", agent.log())),
        lines => Ok(lines),
    });
    assert_eq!(lines.len(), 1, "{lines:?}");
    lines[0].clone()
}

/// Returns the hosts named in the log line's suggested fix.
fn hosts_named_by_advice(line: &str) -> Vec<&str> {
    let remedies = [
        (
            "start or restart the agent on ",
            ", and start the server there",
        ),
        (
            "check the network and the firewall between this host and ",
            "; if an agent there is stopped",
        ),
        ("restore this host's network connection to ", " event="),
    ];
    let named = remedies
        .iter()
        .find_map(|(before, after)| Some(line.split_once(before)?.1.split_once(after)?.0));
    let named = named.unwrap_or_else(|| panic!("the advice names no host: {line}"));
    named.split(", ").collect()
}

/// Waits until a file has a complete line, and returns that line.
#[track_caller]
fn await_first_line(file: &str) -> String {
    let (line, _) = poll_until(TIMEOUT, || {
        let text = fs::read_to_string(file).unwrap();
        match text.split_once('\n') {
            Some((line, _)) => Ok(line.to_owned()),
            None => Err(format!("{file} has no complete line")),
        }
    });
    line
}

/// node-1 watches the two other voters fail. It logs each event on one line, whose advice names the hosts to bring
/// back. Restarting exactly those hosts restores quorum.
#[test]
fn quorum_loss_is_logged_once_and_suggested_fix_works() {
    let slots = agent_slots(3);
    let (mut agents, _) = establish_cluster(&slots);
    let (watcher, others) = agents.split_first_mut().unwrap();

    // The loss of one voter is a warning.
    let node_2 = &mut others[0];
    node_2.kill();

    let missing = await_exactly_one_log_line(watcher, "voter-failed");
    assert!(missing.contains(" WARN "), "{missing}");
    assert!(
        missing.contains("voter unavailable: node-2; 2 of 3"),
        "{missing}"
    );
    assert_eq!(hosts_named_by_advice(&missing), ["node-2"]);

    node_2.restart();
    poll_until(TIMEOUT, || {
        let quorum = watcher.get("/v1/quorum").json();
        (quorum["voters_alive"] == 3)
            .then_some(())
            .ok_or_else(|| quorum.to_string())
    });

    // The loss of both is an error.
    others.iter_mut().for_each(AgentProcess::kill);

    let lost = await_exactly_one_log_line(watcher, "quorum-lost");
    // An agent that cannot reach any peer cannot tell whether they have failed or it is cut off.
    let either_diagnosis = [
        "quorum is lost without node-2, node-3: 1 of 3",
        "this agent has no contact with node-2, node-3",
    ];
    assert!(lost.contains("ERROR"), "{lost}");
    assert!(
        either_diagnosis
            .iter()
            .any(|diagnosis| lost.contains(diagnosis)),
        "{lost}"
    );
    let start_of_timestamp = " since=\"20";
    assert!(lost.contains(start_of_timestamp), "{lost}");
    assert!(lost.contains(" voters=3 voters_alive=1"), "{lost}");
    let lines_about_single_members = log_lines(watcher, "member-failed");
    assert!(
        lines_about_single_members.len() < others.len(),
        "expected no separate line for each member: {}",
        watcher.log()
    );

    let hosts_to_restart = hosts_named_by_advice(&lost);
    for host in hosts_to_restart {
        match host {
            "node-2" => others[0].restart(),
            "node-3" => others[1].restart(),
            _ => panic!("{host} has not failed: {lost}"),
        }
    }

    let recovered = await_exactly_one_log_line(watcher, "quorum-back");
    assert!(recovered.contains("quorum is back after "), "{recovered}");
}

#[test]
fn json_log_has_stable_field_names_and_numeric_values() {
    let mut agent = AgentProcess::start(&["--log-format", "json", "--http", "127.0.0.1:0"]);

    agent.signal("TERM");
    assert_eq!(agent.wait_for_exit(), 0);

    let log = agent.log();
    let lines: Vec<Value> = log
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    let started = lines
        .iter()
        .find(|line| line["message"] == "started")
        .unwrap();
    assert!(started["epoch"].is_u64(), "{started}");
    assert_eq!(started["name"], "box", "{started}");
    assert_eq!(started["version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(lines.last().unwrap()["message"], "stopped");
    for line in &lines {
        assert!(line["level"].is_string(), "{line}");
        assert!(line["timestamp"].is_string(), "{line}");
    }
}

/// A sole server bootstraps at once, which is a `decision` event. A hook reads its events on standard input.
#[test]
fn event_hooks_receive_matching_events_and_exit_with_agent() {
    let dir = TestDir::new();
    let decisions_file = dir.file("decisions", "");
    let quorum_losses_file = dir.file("quorum-losses", "");
    let pid_file = dir.file("pid", "");

    let mut agent = AgentProcess::start(&[
        "--bootstrap-expect",
        "1",
        "--profile",
        "local",
        "--on",
        &format!("decision=echo $$ > {pid_file}; sleep 1000"),
        "--on",
        &format!("quorum-lost=cat >> {quorum_losses_file}"),
        "--on",
        &format!("decision=cat >> {decisions_file}"),
    ]);

    let event: Value = serde_json::from_str(&await_first_line(&decisions_file)).unwrap();
    assert_eq!(event["event"], "decision", "{event}");
    assert_eq!(event["level"], "info", "{event}");
    let text = event["text"].as_str().unwrap();
    assert!(
        text.starts_with("the bootstrap decision for this host is `bootstrap`"),
        "{event}"
    );
    let quorum_losses = fs::read_to_string(&quorum_losses_file).unwrap();
    assert_eq!(quorum_losses, "", "this hook does not match");
    let sleeping_hook = Path::new("/proc").join(await_first_line(&pid_file));
    assert!(sleeping_hook.exists());

    agent.signal("TERM");
    assert_eq!(agent.wait_for_exit(), 0);

    poll_until(TIMEOUT, || {
        if sleeping_hook.exists() {
            Err("the hook is still running".to_owned())
        } else {
            Ok(())
        }
    });
}

/// A sole server bootstraps at once, which runs the `decision` hook. The log omits the arguments of its command.
#[test]
fn failed_hook_is_logged_with_its_exit_status_and_error_output() {
    let hook = "decision=echo no such pager >&2; exit 3";

    let agent = AgentProcess::start(&[
        "--bootstrap-expect",
        "1",
        "--profile",
        "local",
        "--on",
        hook,
    ]);

    let expected = "the command of --on decision=echo … failed: exit status: 3: no such pager";
    poll_until(TIMEOUT, || {
        let log = agent.log();
        if log.contains(expected) {
            Ok(())
        } else {
            Err(log)
        }
    });
}

/// A sole server bootstraps at once, so its first event is a `decision`.
#[test]
fn monitor_prints_the_same_event_that_a_hook_receives() {
    let dir = TestDir::new();
    let hook_input = dir.file("events", "");
    let hook = format!("decision=cat >> {hook_input}");
    let agent = AgentProcess::start(&[
        "--bootstrap-expect",
        "1",
        "--profile",
        "local",
        "--on",
        &hook,
    ]);
    let received: Value = serde_json::from_str(&await_first_line(&hook_input)).unwrap();

    let mut monitor = agent_command()
        .args(["monitor", "--since", "1h", &agent.http_flag()])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut printed = String::new();
    BufReader::new(monitor.stdout.take().unwrap())
        .read_line(&mut printed)
        .unwrap();
    monitor.kill().unwrap();
    monitor.wait().unwrap();

    assert_eq!(serde_json::from_str::<Value>(&printed).unwrap(), received);
}
