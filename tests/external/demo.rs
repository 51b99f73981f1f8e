//! Tests the demo with a real server for each agent.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    process::{Child, Command, Stdio},
};

use super::require_commands;
use crate::support::{
    process::{STEP_TIMEOUT, TestDir, agent_command},
    wait::poll_until,
};

#[test]
#[ignore = "needs etcd: tests/run --all"]
fn demo_starts_and_stops_real_etcd() {
    let dir = TestDir::new();
    let demo = start_demo(&dir);

    assert_ctrl_c_leaves_nothing(demo, &dir);
}

#[test]
#[ignore = "needs etcd: tests/run --all"]
fn demo_kills_servers_that_do_not_stop() {
    let dir = TestDir::new();
    let demo = start_demo(&dir);

    for server in servers_using(&dir) {
        send_signal("-STOP", &server.pid);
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
    send_signal("-INT", &demo.id().to_string());

    assert_eq!(demo.wait().unwrap().code(), Some(0));
    assert_eq!(programs_using(dir), [], "these are still running");
    assert_eq!(
        fs::read_dir(&dir.0).unwrap().count(),
        0,
        "state and logs must be removed"
    );
}

fn send_signal(signal: &str, pid: &str) {
    let status = Command::new("kill").args([signal, pid]).status().unwrap();
    assert!(status.success());
}

#[derive(Debug, PartialEq)]
struct Program {
    name: String,
    pid: String,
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
        let arguments = fs::read_to_string(process.path().join("cmdline")).ok()?;
        let name = fs::read_to_string(process.path().join("comm")).ok()?;
        arguments.contains(&prefix).then(|| Program {
            name: name.trim().to_owned(),
            pid: process.file_name().to_string_lossy().into_owned(),
        })
    };

    let processes = fs::read_dir("/proc").unwrap().flatten();
    processes.filter_map(program_if_using).collect()
}
