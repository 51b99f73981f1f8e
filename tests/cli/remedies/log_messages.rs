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
fn await_single_log_line(agent: &AgentProcess, event: &str) -> String {
    let (lines, _) = poll_until(TIMEOUT, || match log_lines(agent, event) {
        lines if lines.is_empty() => Err(format!("no {event}:\n{}", agent.log())),
        lines => Ok(lines),
    });
    assert_eq!(lines.len(), 1, "{lines:?}");
    lines[0].clone()
}

/// Returns the hosts named in the log line's suggested fix.
fn hosts_in_fix(line: &str) -> Vec<&str> {
    let remedies = [
        (
            "run `systemctl start chronik-agent` on ",
            ", and start the server there",
        ),
        ("restore this host's network connection to ", " event="),
    ];
    let named = remedies
        .iter()
        .find_map(|(before, after)| Some(line.split_once(before)?.1.split_once(after)?.0));
    named.unwrap().split(", ").collect()
}

/// node-1 watches the two other voters fail. `await_single_log_line` asserts that its log has the event exactly once.
#[test]
fn quorum_loss_is_logged_once_and_suggested_fix_works() {
    let slots = agent_slots(3);
    let (mut agents, _) = establish_cluster(&slots);
    let (watcher, others) = agents.split_first_mut().unwrap();

    // The loss of one voter is a warning.
    let node_2 = &mut others[0];
    node_2.kill();

    let missing = await_single_log_line(watcher, "voter-failed");
    assert!(missing.contains(" WARN "), "{missing}");
    assert!(
        missing.contains("voter unavailable: node-2; 2 of 3"),
        "{missing}"
    );
    assert_eq!(hosts_in_fix(&missing), ["node-2"]);

    node_2.restart();
    poll_until(TIMEOUT, || {
        let quorum = watcher.get("/v1/quorum").json();
        (quorum["voters_alive"] == 3)
            .then_some(())
            .ok_or_else(|| quorum.to_string())
    });

    // The loss of both is an error.
    others.iter_mut().for_each(AgentProcess::kill);

    let lost = await_single_log_line(watcher, "quorum-lost");
    // An agent that cannot reach any peer cannot tell whether they have failed or it is cut off.
    let message = [
        "quorum is lost without node-2, node-3: 1 of 3",
        "this agent has no contact with node-2, node-3",
    ];
    assert!(lost.contains("ERROR"), "{lost}");
    assert!(
        message.iter().any(|message| lost.contains(message)),
        "{lost}"
    );
    assert!(lost.contains(" since=\"20"), "{lost}");
    assert!(lost.contains(" voters=3 voters_alive=1"), "{lost}");
    assert!(
        log_lines(watcher, "member-failed").len() <= 1,
        "expected no separate line for each member: {}",
        watcher.log()
    );

    // Restart the hosts that the message names. `others` begins with node-2.
    for host in hosts_in_fix(&lost) {
        let number: usize = host.strip_prefix("node-").unwrap().parse().unwrap();
        others[number - 2].restart();
    }

    assert!(await_single_log_line(watcher, "quorum-back").contains("quorum is back after "));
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

/// Three hooks run on the bootstrap decision: one records the event, one hangs and one fails, which is logged. The
/// `quorum-lost` hook only has to be accepted.
#[test]
fn event_hooks_receive_matching_events_and_exit_with_agent() {
    let dir = TestDir::new();
    let [events, pid] = ["events", "pid"].map(|name| dir.0.join(name));
    let records = format!("decision=cat >> {}", events.display());
    let hangs = format!("decision=echo $$ > {}; sleep 1000", pid.display());
    let mut agent = AgentProcess::start(
        &[
            ["--bootstrap-expect", "1", "--on", &records, "--on", &hangs],
            [
                "--on",
                "decision=echo no such pager >&2; exit 3",
                "--on",
                "quorum-lost=false",
                "--profile",
                "local",
            ],
        ]
        .concat(),
    );

    let (event, _) = poll_until(TIMEOUT, || {
        let text = fs::read_to_string(&events).unwrap_or_default();
        let first = text.lines().next().ok_or("no event")?;
        serde_json::from_str::<Value>(first).map_err(|error| error.to_string())
    });
    assert_eq!(event["event"], "decision", "{event}");
    assert_eq!(event["level"], "info", "{event}");
    assert!(
        event["text"]
            .as_str()
            .unwrap()
            .starts_with("the bootstrap decision for this host is `bootstrap`"),
        "{event}"
    );

    let failed = "the command of --on decision=echo … failed: exit status: 3: no such pager";
    poll_until(TIMEOUT, || {
        if agent.log().contains(failed) {
            Ok(())
        } else {
            Err(agent.log())
        }
    });

    // `monitor` prints the same event that the hook received, as one line of JSON.
    let mut monitor = agent_command();
    monitor
        .args(["monitor", "--since", "1h", &agent.http_flag()])
        .stdout(Stdio::piped());
    let mut monitor = monitor.spawn().unwrap();
    let mut line = String::new();
    BufReader::new(monitor.stdout.take().unwrap())
        .read_line(&mut line)
        .unwrap();
    monitor.kill().unwrap();
    monitor.wait().unwrap();
    assert_eq!(serde_json::from_str::<Value>(&line).unwrap(), event);

    // The hanging hook ends with the agent.
    let pid = fs::read_to_string(&pid).unwrap();
    agent.signal("TERM");
    assert_eq!(agent.wait_for_exit(), 0);

    let hook_process = Path::new("/proc").join(pid.trim());
    poll_until(TIMEOUT, || {
        if hook_process.exists() {
            Err("the hook is still running".to_owned())
        } else {
            Ok(())
        }
    });
}
