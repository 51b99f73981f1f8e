//! Tests wall clock jumps of a day back and a year forward under a running agent. The agent uses the monotonic clock,
//! so no member is declared failed, no vote is lost, and timestamps in responses stay consistent with its start time.

use std::{fs, time::Duration};

use jiff::Timestamp;

use crate::support::{
    cluster::{addrs, all_list_members, ever_logged_status, start},
    process::{AgentProcess, STEP_TIMEOUT, TestDir},
    wait::{now, poll_until},
};

const ALL_ALIVE: [(&str, &str); 3] = [("a", "alive"), ("b", "alive"), ("c", "alive")];
const OBSERVATION_TIME: Duration = Duration::from_secs(3);

/// Returns the path of libfaketime, which shifts one process's wall clock by an offset read from a file and leaves the
/// monotonic clock alone.
fn libfaketime() -> String {
    let places = fs::read_dir("/usr/lib")
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let mut found = places
        .map(|place| place.join("faketime/libfaketimeMT.so.1"))
        .filter(|path| path.exists());
    found
        .next()
        .expect("libfaketime is missing: install faketime, or use tests/run --all")
        .display()
        .to_string()
}

fn set_clock(agent: &AgentProcess, shift: &str) {
    // Renamed into place, because the library may read it at any moment.
    agent.dir.file("clock.new", shift);
    fs::rename(agent.dir.0.join("clock.new"), agent.dir.0.join("clock")).unwrap();
}

/// Hours by which the agent's wall clock is ahead, by the last line of its log.
fn last_log_line_hours_ahead(agent: &AgentProcess) -> i64 {
    let log = agent.log();
    let last = log
        .lines()
        .rev()
        .find_map(|line| line.split(' ').next()?.parse::<Timestamp>().ok())
        .unwrap();
    hours_off(last)
}

fn hours_off(time: Timestamp) -> i64 {
    (time.as_second() - real_now().as_second()) / 3600
}

fn real_now() -> Timestamp {
    std::time::SystemTime::UNIX_EPOCH
        .elapsed()
        .map(|since| Timestamp::from_second(i64::try_from(since.as_secs()).unwrap()).unwrap())
        .unwrap()
}

/// Asserts that every time in the answers is less than an hour off, and that no age is absurd.
fn assert_api_shows_real_time(agent: &AgentProcess) {
    for path in [
        "/v1/self",
        "/v1/members",
        "/v1/discovery",
        "/v1/info",
        "/v1/quorum",
    ] {
        let body = agent.get(path).body;
        for text in body.split('"') {
            if let Ok(time) = text.parse::<Timestamp>() {
                assert_eq!(hours_off(time), 0, "{path}: {body}");
            }
        }
    }
    let members = agent.get("/v1/members").json();
    for member in members["members"].as_array().unwrap() {
        let age = member["last_heard_s"].as_f64().unwrap_or(0.0);
        assert!((0.0..60.0).contains(&age), "{members}");
    }
}

fn reported_start_hours_ahead(agent: &AgentProcess) -> i64 {
    hours_off(
        agent.get("/v1/self").json()["started"]
            .as_str()
            .unwrap()
            .parse()
            .unwrap(),
    )
}

fn epoch(agent: &AgentProcess) -> u64 {
    agent.get("/v1/self").json()["epoch"].as_u64().unwrap()
}

/// The wall clock of agent `c` jumps a day back, and later a year ahead. A running agent derives its times from the
/// monotonic clock, so only its log shows the jump. Offsets are truncated to whole hours, and may be off by one.
#[test]
#[ignore = "needs faketime: tests/run --all"]
fn wall_clock_jumps_change_neither_membership_nor_decision() {
    let (addrs, seeds) = addrs(3);
    let flags = ["--join", &seeds, "--bootstrap-expect", "3"];
    let steady = start("a", &addrs[0], &flags);
    let mut leaver = start("b", &addrs[1], &flags);
    let mut shifted = start_with_settable_clock("c", &addrs[2], &flags);
    let (cluster, _) = poll_until(Duration::from_secs(20), || decided_cluster_id(&shifted));
    let id = shifted.get("/v1/self").json()["id"].clone();

    let hours_per_year = 24 * 365;
    for (shift, hours) in [("-1d", -24), ("+1y", hours_per_year)] {
        // While the agent runs, a jump changes neither the member list nor the times in its responses.
        set_clock(&shifted, shift);
        let begin = now();
        while begin.elapsed() < OBSERVATION_TIME {
            all_list_members([&steady, &leaver, &shifted], &ALL_ALIVE).unwrap();
            assert_api_shows_real_time(&shifted);
        }

        // A peer leaves only to make the agent log a line, whose timestamp proves that its wall clock did jump.
        leaver.signal("TERM");
        assert_eq!(leaver.wait_for_exit(), 0);
        poll_until(STEP_TIMEOUT, || {
            all_list_members([&shifted], &[("a", "alive"), ("b", "left"), ("c", "alive")])
        });
        assert!(
            (last_log_line_hours_ahead(&shifted) - hours).abs() <= 1,
            "the agent did not see the jump: {} h",
            last_log_line_hours_ahead(&shifted)
        );
        leaver.restart();
        poll_until(Duration::from_secs(10), || {
            all_list_members([&steady, &leaver, &shifted], &ALL_ALIVE)
        });
        assert_eq!(
            reported_start_hours_ahead(&shifted),
            0,
            "the start time must not change: {shift}"
        );

        // A restarted agent trusts the wall clock, but its epoch, which orders its starts, still increases.
        let epoch_before_restart = epoch(&shifted);
        shifted.kill();
        shifted.restart();
        assert!(
            (last_log_line_hours_ahead(&shifted) - hours).abs() <= 1,
            "the clock was not shifted: {} h",
            last_log_line_hours_ahead(&shifted)
        );
        assert!(
            (reported_start_hours_ahead(&shifted) - hours).abs() <= 1,
            "{shift}"
        );
        assert!(
            epoch(&shifted) > epoch_before_restart,
            "the epoch went back: {shift}"
        );
        assert_eq!(shifted.get("/v1/self").json()["id"], id, "{shift}");
        assert_eq!(
            decided_cluster_id(&shifted),
            Ok(cluster.clone()),
            "the decision is lost: {shift}"
        );
        poll_until(Duration::from_secs(10), || {
            all_list_members([&steady, &leaver, &shifted], &ALL_ALIVE)
        });

        // It also rejoins after a restart with the correct time.
        set_clock(&shifted, "+0");
        shifted.kill();
        shifted.restart();
        poll_until(Duration::from_secs(10), || {
            all_list_members([&steady, &leaver, &shifted], &ALL_ALIVE)
        });
        assert_api_shows_real_time(&shifted);
    }

    // The peers kept the decision, and nobody ever declared one of them failed.
    for (name, peer) in [("a", &steady), ("b", &leaver)] {
        assert_eq!(decided_cluster_id(peer), Ok(cluster.clone()), "{name}");
        // Status changes are logged at all, so the absence of failures below is meaningful.
        assert!(peer.log().contains("name=c "), "{name} never logged c");
    }
    for agent in [&steady, &leaver, &shifted] {
        for name in ["a", "b"] {
            assert!(
                !ever_logged_status(agent, name, "failed"),
                "{name}: {}",
                agent.log()
            );
        }
    }
}

#[test]
#[ignore = "needs faketime: tests/run --all"]
fn voter_that_started_400_days_ahead_returns_once_its_clock_is_right() {
    let timeout = Duration::from_secs(60);
    let (addrs, seeds) = addrs(2);
    let flags = ["--join", &seeds, "--bootstrap-expect", "2"];
    let peer = start("peer", &addrs[0], &flags);
    let mut host = start_with_settable_clock("host", &addrs[1], &flags);
    poll_until(timeout, || decided_cluster_id(&host));

    host.kill();
    poll_until(timeout, || {
        all_list_members([&peer], &[("host", "failed"), ("peer", "alive")])
    });

    // It restarts with a wrong clock, and both agents warn about that.
    set_clock(&host, "+400d");
    host.restart();
    for agent in [&peer, &host] {
        poll_until(timeout, || {
            let log = agent.log();
            log.contains("check the clocks").then_some(()).ok_or(log)
        });
    }

    // It restarts with the right clock. A quorum needs both voters, so it shows that the peer has accepted the host
    // again.
    host.kill();
    set_clock(&host, "+0");
    host.restart();

    poll_until(timeout, || {
        let quorum = peer.get("/v1/quorum").json();
        let has_quorum = quorum["has_quorum"] == true;
        has_quorum.then_some(()).ok_or(quorum.to_string())
    });
}

fn start_with_settable_clock(name: &str, addr: &str, flags: &[&str]) -> AgentProcess {
    let preload = format!("LD_PRELOAD={}", libfaketime());
    let wrapper = [
        "env",
        &preload,
        "FAKETIME_TIMESTAMP_FILE=DIR/clock",
        "FAKETIME_NO_CACHE=1",
        "FAKETIME_DONT_FAKE_MONOTONIC=1",
        "DONT_FAKE_MONOTONIC=1",
    ];
    let dir = TestDir::new();
    dir.file("clock", "+0");
    let own = ["--node-name", name, "--bind", addr];
    AgentProcess::launch_wrapped(&wrapper, dir, &[&own, flags].concat())
}

fn decided_cluster_id(agent: &AgentProcess) -> Result<String, String> {
    let response = agent.get("/v1/bootstrap").json();
    match (
        response["decision"].as_str(),
        response["cluster_id"].as_str(),
    ) {
        (Some("bootstrap"), Some(id)) => Ok(id.to_owned()),
        _ => Err(response.to_string()),
    }
}
