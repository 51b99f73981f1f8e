//! Tests the demo with a real server for each agent.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    process::{Child, Stdio},
};

use super::require_commands;
use crate::support::{
    process::{STEP_TIMEOUT, TestDir, agent_command, lock_demo_ports, send_signal},
    wait::poll_until,
};

#[test]
#[ignore = "needs etcd: tests/run --all"]
fn demo_starts_and_stops_real_etcd() {
    let _ports = lock_demo_ports();
    let dir = TestDir::new();
    let demo = start_demo(&dir);

    assert_ctrl_c_leaves_nothing(demo, &dir);
}

#[test]
#[ignore = "needs etcd: tests/run --all"]
fn demo_kills_servers_that_do_not_stop() {
    let _ports = lock_demo_ports();
    let dir = TestDir::new();
    let demo = start_demo(&dir);

    for server in servers_using(&dir) {
        send_signal(server.pid, "STOP");
    }

    assert_ctrl_c_leaves_nothing(demo, &dir);
}

/// Starts the demo with its files below `dir`, and waits until its three etcd servers have elected a leader.
fn start_demo(dir: &TestDir) -> Child {
    require_commands(&[("etcd", "etcd-server")]);

    let mut demo = agent_command();
    let demo = demo
        .args(["demo", "--server", "etcd"])
        .env("TMPDIR", &dir.0)
        .stdout(Stdio::piped());
    let mut demo = demo.spawn().unwrap();

    let mut lines = BufReader::new(demo.stdout.as_mut().unwrap())
        .lines()
        .map_while(Result::ok);
    assert!(lines.any(|line| line.ends_with("quorum yes, 3 of 3; server up (leader)")));

    poll_until(STEP_TIMEOUT, || {
        let servers = servers_using(dir);
        (servers.len() == 3)
            .then_some(())
            .ok_or_else(|| format!("{servers:?}"))
    });
    demo
}

fn assert_ctrl_c_leaves_nothing(mut demo: Child, dir: &TestDir) {
    send_signal(demo.id(), "INT");

    assert_eq!(demo.wait().unwrap().code(), Some(0));
    assert_eq!(programs_using(dir), [], "these are still running");
    assert_eq!(
        fs::read_dir(&dir.0).unwrap().count(),
        0,
        "state and logs must be removed"
    );
}

#[derive(Debug, PartialEq)]
struct Program {
    name: String,
    pid: u32,
}

fn servers_using(dir: &TestDir) -> Vec<Program> {
    let mut programs = programs_using(dir);
    programs.retain(|program| program.name == "etcd");
    programs
}

/// Returns each running process that has a path below `dir` among its arguments.
fn programs_using(dir: &TestDir) -> Vec<Program> {
    let prefix = format!("{}/", dir.0.display());
    let program_if_using = |process: fs::DirEntry| {
        let pid = process.file_name().to_str()?.parse().ok()?;
        let arguments = fs::read_to_string(process.path().join("cmdline")).ok()?;
        let name = fs::read_to_string(process.path().join("comm")).ok()?;
        arguments.contains(&prefix).then(|| Program {
            name: name.trim().to_owned(),
            pid,
        })
    };

    let processes = fs::read_dir("/proc").unwrap().flatten();
    processes.filter_map(program_if_using).collect()
}
