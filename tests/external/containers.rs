//! Tests the agent in the namespaces of a container: as PID 1, and in a network that dies.

use std::{fs, process::Command, time::Duration};

use super::{require_commands, require_root};
use crate::support::{
    process::{AgentProcess, STEP_TIMEOUT, TestDir, run, send_signal},
    wait::poll_until,
};

const AS_PID_1: [&str; 4] = ["unshare", "--pid", "--fork", "--kill-child"];
const OWN_NETWORK: [&str; 5] = [
    "unshare",
    "--net",
    "sh",
    "-c",
    "ip link set lo up && ip link add eth0 up type veth peer name peer0 && \
     ip address add 192.0.2.1/24 dev eth0 && exec \"$0\" \"$@\"",
];

#[test]
#[ignore = "needs root: tests/run --all"]
fn pid_1_reaps_orphans_and_leaves_each_handler_its_exit_status() {
    const EVENTS: usize = 10;
    require_root();
    require_commands(&[("unshare", "util-linux"), ("pgrep", "procps")]);
    let handler = "user:deploy=(sleep 0.1; echo >>DIR/jobs) >/dev/null 2>&1 & exit 7";
    let flags = ["--bind", "127.0.0.1:0", "--on", handler];
    let mut agent = AgentProcess::launch_wrapped(&AS_PID_1, TestDir::new(), &flags);
    let pid = children(agent.pid())[0];

    for _ in 0..EVENTS {
        assert_eq!(run(["event", "deploy", &agent.http_flag()]).code, 0);
    }

    poll_until(STEP_TIMEOUT, || {
        let jobs = fs::read(agent.dir.0.join("jobs")).unwrap_or_default().len();
        match children(pid) {
            left if left.is_empty() && jobs == EVENTS => Ok(()),
            left => Err(format!("{jobs} jobs have run, and {left:?} are left")),
        }
    });
    send_signal(pid, "TERM");
    assert_eq!(agent.wait_for_exit(), 0);
    let log = agent.log();
    assert_eq!(log.matches("exit status: 7").count(), EVENTS, "{log}");
}

#[test]
#[ignore = "needs root: tests/run --all"]
fn agent_exits_only_if_its_last_interface_is_deleted() {
    require_root();
    require_commands(&[("nsenter", "util-linux"), ("ip", "iproute2")]);
    let start_then = |bind, change: &str| {
        let agent = AgentProcess::launch_wrapped(&OWN_NETWORK, TestDir::new(), &["--bind", bind]);
        let enter = format!("nsenter --target {} --net", agent.pid());
        // Once it responds, the agent is watching its interfaces.
        let script = format!(
            "{enter} {} health {} && {enter} ip {change}",
            env!("CARGO_BIN_EXE_chronik-agent"),
            agent.http_flag()
        );
        let status = Command::new("sh").args(["-c", &script]).status().unwrap();
        assert!(status.success(), "{script}");
        agent
    };
    let mut survivors = [
        start_then("0.0.0.0:7946", "link set eth0 down"),
        start_then("192.0.2.1:7946", "address flush dev eth0"),
        start_then("127.0.0.1:7946", "link delete eth0"),
    ];

    let mut stranded = start_then("0.0.0.0:7946", "link delete eth0");

    poll_until(Duration::from_secs(60), || match stranded.log() {
        log if log.contains("its last network interface was deleted") => Ok(()),
        log => Err(log),
    });
    assert_eq!(stranded.wait_for_exit(), 1);
    for agent in &mut survivors {
        agent.signal("TERM");
        assert_eq!(agent.wait_for_exit(), 0);
    }
}

/// Returns the ids of a process's children, including zombies.
fn children(parent: u32) -> Vec<u32> {
    let mut pgrep = Command::new("pgrep");
    let output = pgrep.args(["-P", &parent.to_string()]).output().unwrap();
    let ids = String::from_utf8(output.stdout).unwrap();
    ids.lines().map(|id| id.parse().unwrap()).collect()
}
