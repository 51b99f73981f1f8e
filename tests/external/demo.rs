//! Tests the demo with a real server for each agent.

use std::{
    io::{BufRead as _, BufReader},
    process::{Command, Stdio},
};

use super::require_commands;
use crate::support::process::{TestDir, agent_command};

#[test]
#[ignore = "needs etcd: tests/run --all"]
fn demo_starts_and_stops_real_etcd() {
    require_commands(&[("etcd", "etcd-server")]);
    let dir = TestDir::new();

    let mut demo = agent_command();
    let demo = demo
        .args(["demo", "--server", "etcd"])
        .env("TMPDIR", &dir.0)
        .stdout(Stdio::piped());
    let mut demo = demo.spawn().unwrap();
    let mut lines = BufReader::new(demo.stdout.take().unwrap())
        .lines()
        .map_while(Result::ok);
    // The demo prints this status once its etcd servers run and have elected a leader.
    assert!(lines.any(|line| line.ends_with("quorum yes, 3 of 3; server up (leader)")));

    // Ctrl-C ends the demo.
    let pid = demo.id().to_string();
    let interrupted = Command::new("kill").args(["-INT", &pid]).status().unwrap();
    assert!(interrupted.success());

    assert_eq!(demo.wait().unwrap().code(), Some(0));
    assert_eq!(
        std::fs::read_dir(&dir.0).unwrap().count(),
        0,
        "state and logs must be removed"
    );
}
