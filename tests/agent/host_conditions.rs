//! Tests awkward host conditions: unwritable logs, repeated stop signals and unreachable addresses.

use std::{
    fs::{File, OpenOptions},
    io::{PipeReader, PipeWriter, Read as _, pipe},
    process::{Child, Stdio},
    time::Duration,
};

use crate::support::{
    cluster::{addrs, all_list_members, loopback, start},
    limits,
    process::{AgentProcess, TestDir, agent_command},
    wait::poll_until,
};

const SECOND: Duration = Duration::from_secs(1);

/// Starts an agent that logs to `log`, and waits until its API socket exists.
fn agent_with(log: Stdio, dir: &TestDir, format: &str) -> Child {
    let (addr, socket) = (loopback().to_string(), dir.0.join("api"));
    let http = format!("unix:{}", socket.display());
    let state = dir.0.join("state").display().to_string();
    let flags = [
        "--bind",
        &addr,
        "--http",
        &http,
        "--state-dir",
        &state,
        "--log-format",
        format,
    ];
    let child = agent_command()
        .args(flags)
        .args(["--log-level", "debug"])
        .stderr(log)
        .spawn()
        .unwrap();
    poll_until(10 * SECOND, || {
        socket
            .exists()
            .then_some(())
            .ok_or_else(|| "no API yet".to_owned())
    });
    child
}

/// Asserts that the agent responds, and exits normally on a signal.
fn assert_responds_and_exits(mut agent: Child, dir: &TestDir) {
    let socket = dir.0.join("api").display().to_string();
    let answers = || {
        crate::support::process::request_over_unix(&socket, "GET /v1/self HTTP/1.1\r\nHost: x\r\n")
            .status()
    };
    (0..20).for_each(|_| assert_eq!(answers(), 200));
    rustix::process::kill_process(
        rustix::process::Pid::from_child(&agent),
        rustix::process::Signal::TERM,
    )
    .unwrap();
    let (status, _) = poll_until(limits::timeout(5 * SECOND), || {
        agent
            .try_wait()
            .unwrap()
            .ok_or_else(|| "the agent is still running".to_owned())
    });
    assert_eq!(status.code(), Some(0));
}

#[test]
fn agent_survives_unwritable_log() {
    for format in ["text", "json"] {
        let full = || -> Stdio {
            OpenOptions::new()
                .write(true)
                .open("/dev/full")
                .unwrap()
                .into()
        };
        let gone = || -> Stdio {
            let (reader, writer): (PipeReader, PipeWriter) = pipe().unwrap();
            drop(reader);
            writer.into()
        };
        for log in [full(), gone(), File::open("/dev/null").unwrap().into()] {
            let dir = TestDir::new();
            assert_responds_and_exits(agent_with(log, &dir, format), &dir);
        }
    }
}

/// A full pipe blocks the writer, as happens with a hung supervisor or a stopped terminal.
#[test]
fn agent_survives_full_log_pipe() {
    let (mut reader, writer) = pipe().unwrap();
    let dir = TestDir::new();
    rustix::pipe::fcntl_setpipe_size(&writer, 4096).unwrap();
    let agent = agent_with(writer.into(), &dir, "text");
    assert_responds_and_exits(agent, &dir);
    let mut log = String::new();
    reader.read_to_string(&mut log).unwrap();
    assert!(log.len() <= 4096, "the pipe was full");
}

#[test]
fn duplicate_stop_signal_counts_as_one() {
    let (peer, mine) = (loopback().to_string(), loopback().to_string());
    let peer_agent = start("peer", &peer, &[]);
    let mut agent = start("n", &mine, &["--join", &peer]);
    for (first, second) in [("TERM", "TERM"), ("INT", "TERM"), ("TERM", "INT")] {
        // The peer lists the agent first. Until the agent lists the peer too, it has nobody to notify.
        poll_until(10 * SECOND, || {
            all_list_members([&peer_agent, &agent], &[("peer", "alive"), ("n", "alive")])
        });
        agent.signal(first);
        agent.signal(second);
        assert_eq!(agent.wait_for_exit(), 0, "{}", agent.log());
        poll_until(limits::timeout(2 * SECOND), || {
            all_list_members([&peer_agent], &[("peer", "alive"), ("n", "left")])
        });
        agent.restart();
    }
}

/// An agent can send but is unreachable, as behind a bridge without `--advertise`, or a one-way firewall.
#[test]
fn unreachable_member_does_not_flap_and_is_logged_once() {
    let (addrs, seeds) = addrs(3);
    let nowhere = format!("{}:7946", loopback());
    let mute = start(
        "mute",
        &addrs[0],
        &["--join", &seeds, "--advertise", &nowhere],
    );
    let others = ["b", "c"].map(|name| {
        start(
            name,
            &addrs[usize::from(name == "c") + 1],
            &["--join", &seeds],
        )
    });
    let warnings = |agent: &AgentProcess| {
        let lines = agent.log();
        lines
            .lines()
            .filter(|line| line.contains("a member is sending messages") && line.contains(&nowhere))
            .count()
    };
    // An earlier suspicion may still be open.
    let is_settled = |agent: &AgentProcess| {
        let log = agent.log();
        let last = log.lines().rfind(|line| line.contains("name=mute "));
        warnings(agent) == 1 && last.is_some_and(|line| line.contains("status=alive"))
    };
    let settle = || {
        poll_until(20 * SECOND, || {
            others
                .iter()
                .all(is_settled)
                .then_some(())
                .ok_or_else(|| others[0].log())
        });
    };
    let sent = |agent: &AgentProcess| {
        agent.get("/v1/info").json()["counters"]["datagrams_out"]
            .as_u64()
            .unwrap()
    };
    settle();

    // Until its own warning, each agent suspected the member, and the other may still have to hear of that.
    for agent in &others {
        let enough = sent(agent) + 30;
        poll_until(30 * SECOND, || {
            (sent(agent) >= enough)
                .then_some(())
                .ok_or_else(|| agent.log())
        });
    }
    settle();

    let suspicions = |agent: &AgentProcess| agent.log().matches("name=mute ").count();
    let before = others
        .each_ref()
        .map(|agent| (sent(agent), suspicions(agent)));
    // Dozens of probes later nothing has changed.
    for (agent, (sent_before, lines)) in others.iter().zip(before) {
        poll_until(30 * SECOND, || match sent(agent) - sent_before {
            100.. => Ok(()),
            few => Err(format!("{few} datagrams")),
        });
        assert_eq!(
            (suspicions(agent), warnings(agent)),
            (lines, 1),
            "{}",
            agent.log()
        );
        let wanted = [("mute", "alive"), ("b", "alive"), ("c", "alive")];
        poll_until(limits::timeout(SECOND), || {
            all_list_members([agent], &wanted)
        });
    }
    let status = others[0].get("/v1/status").json();
    assert_eq!(
        (&status["health"], &status["problems"][0]["code"]),
        (&"degraded".into(), &"member_unreachable".into())
    );
    drop(mute);
}
