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
    awaiting::within,
    founding_api::{established, places},
    running::{Agent, Dir, program},
};

const BOUND: Duration = Duration::from_secs(30);

/// The lines of an agent's log with this event.
fn lines(agent: &Agent, event: &str) -> Vec<String> {
    let mark = format!(" event=\"{event}\"");
    agent.log().lines().filter(|line| line.contains(&mark)).map(str::to_owned).collect()
}

/// Waits for a log line with this event, asserts that there is only one, and returns it.
#[track_caller]
fn line(agent: &Agent, event: &str) -> String {
    let (lines, _) = within(BOUND, || match lines(agent, event) {
        lines if lines.is_empty() => Err(format!("no {event}:\n{}", agent.log())),
        lines => Ok(lines),
    });
    assert_eq!(lines.len(), 1, "{lines:?}");
    lines[0].clone()
}

/// Returns the hosts named in the log line's suggested fix.
fn hosts(line: &str) -> Vec<&str> {
    let remedies = [
        ("run `systemctl start chronik-agent` on ", ", and start the server there"),
        ("restore this host's network connection to ", " event="),
    ];
    let named =
        remedies.iter().find_map(|(before, after)| Some(line.split_once(before)?.1.split_once(after)?.0));
    named.unwrap().split(", ").collect()
}

#[test]
fn a_lost_majority_is_one_line_and_ends_by_what_it_says() {
    let places = places(3);
    let (mut agents, _) = established(&places);
    let (watcher, others) = agents.split_first_mut().unwrap();
    others[0].kill();
    let missing = line(watcher, "voter-failed");
    assert!(missing.contains(" WARN ") && missing.contains("voter unavailable: node-2; 2 of 3"), "{missing}");
    assert_eq!(hosts(&missing), ["node-2"]);
    others[0].restart();
    within(BOUND, || {
        let quorum = watcher.get("/v1/quorum").json();
        (quorum["voters_alive"] == 3).then_some(()).ok_or_else(|| quorum.to_string())
    });
    others.iter_mut().for_each(Agent::kill);
    let lost = line(watcher, "quorum-lost");
    // An agent that cannot reach any peer cannot tell whether they have failed or it is cut off.
    let said =
        ["quorum is lost without node-2, node-3: 1 of 3", "this agent has no contact with node-2, node-3"];
    assert!(lost.contains("ERROR") && said.iter().any(|said| lost.contains(said)), "{lost}");
    assert!(lost.contains(" since=\"20") && lost.contains(" voters=3 voters_alive=1"), "{lost}");
    assert!(lines(watcher, "member-failed").len() <= 1, "no line a member: {}", watcher.log());
    for host in hosts(&lost) {
        let number: usize = host.strip_prefix("node-").unwrap().parse().unwrap();
        others[number - 2].restart();
    }
    assert!(line(watcher, "quorum-back").contains("quorum is back after "));
}

#[test]
fn json_has_names_that_stay_and_numbers_as_numbers() {
    let mut agent = Agent::start(&["--log-format", "json", "--http", "127.0.0.1:0"]);
    agent.signal("TERM");
    assert_eq!(agent.wait_for_end(), 0);
    let log = agent.log();
    let lines: Vec<Value> = log.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let started = lines.iter().find(|line| line["message"] == "started").unwrap();
    assert!(started["epoch"].is_u64() && started["name"] == "box", "{started}");
    assert_eq!(started["version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(lines.last().unwrap()["message"], "stopped");
    assert!(lines.iter().all(|line| line["level"].is_string() && line["timestamp"].is_string()));
}

#[test]
fn commands_are_given_each_event_of_their_kind_and_end_with_the_agent() {
    let dir = Dir::new();
    let [events, pid] = ["events", "pid"].map(|name| dir.0.join(name));
    let keeps = format!("decision=cat >> {}", events.display());
    let hangs = format!("decision=echo $$ > {}; sleep 1000", pid.display());
    let mut agent = Agent::start(
        &[
            ["--bootstrap-expect", "1", "--on", &keeps, "--on", &hangs],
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
    let (event, _) = within(BOUND, || {
        let text = fs::read_to_string(&events).unwrap_or_default();
        let first = text.lines().next().ok_or("no event")?;
        serde_json::from_str::<Value>(first).map_err(|error| error.to_string())
    });
    assert_eq!((&event["event"], &event["level"]), (&"decision".into(), &"info".into()), "{event}");
    assert!(
        event["text"].as_str().unwrap().starts_with("the decision for the local server is `bootstrap`"),
        "{event}"
    );
    let failed = "the command of --on decision=echo … failed: exit status: 3: no such pager";
    within(BOUND, || if agent.log().contains(failed) { Ok(()) } else { Err(agent.log()) });

    // When piped, each event is one line of JSON.
    let mut monitor = program();
    monitor.args(["monitor", "--since", "1h", &agent.at()]).stdout(Stdio::piped());
    let mut monitor = monitor.spawn().unwrap();
    let mut line = String::new();
    BufReader::new(monitor.stdout.take().unwrap()).read_line(&mut line).unwrap();
    monitor.kill().unwrap();
    monitor.wait().unwrap();
    assert_eq!(serde_json::from_str::<Value>(&line).unwrap(), event);

    let pid = fs::read_to_string(&pid).unwrap();
    agent.signal("TERM");
    assert_eq!(agent.wait_for_end(), 0);
    let place = Path::new("/proc").join(pid.trim());
    within(BOUND, || if place.exists() { Err("it still runs".to_owned()) } else { Ok(()) });
}
