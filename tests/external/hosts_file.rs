//! Tests the log message for a provider that keeps failing on an unknown host name, and its recovery once the agent's
//! private `/etc/hosts` lists the name.

use std::{fs, time::Duration};

use super::{require_commands, require_root};
use crate::support::{
    process::{AgentProcess, TestDir},
    wait::poll_until,
};

const PRIVATE_HOSTS_FILE: [&str; 5] = [
    "unshare",
    "--mount",
    "sh",
    "-c",
    "mount --bind DIR/hosts /etc/hosts && exec \"$0\" \"$@\"",
];
const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
#[ignore = "needs root: tests/run --all"]
fn failing_provider_is_logged_once_and_suggested_fix_works() {
    require_root();
    require_commands(&[("unshare", "util-linux")]);

    let dir = TestDir::new();
    let hosts = dir.file("hosts", "127.0.0.1 localhost\n");
    let flags = [
        "--bind",
        "127.0.0.1:0",
        "--node-name",
        "a",
        "--retry-join",
        "seed.invalid",
    ];
    let agent = AgentProcess::launch_wrapped(&PRIVATE_HOSTS_FILE, dir, &flags);

    // Succeeds only if the event has been logged exactly once.
    let only_line_of = |event: &str| {
        let mark = format!(" event=\"{event}\"");
        let lines: Vec<String> = agent
            .log()
            .lines()
            .filter(|line| line.contains(&mark))
            .map(str::to_owned)
            .collect();
        if lines.len() == 1 {
            Ok(lines[0].clone())
        } else {
            Err(format!("{event}: {}", agent.log()))
        }
    };

    // The agent's hosts file lacks the seed's name.
    let (down, _) = poll_until(TIMEOUT, || only_line_of("provider-failed"));
    for part in [
        "provider static has failed 3 times in a row",
        "seed.invalid",
        "fix the cause",
        "immediately on SIGHUP",
    ] {
        assert!(down.contains(part), "{part}: {down}");
    }

    // Follow that advice. SIGHUP is also what the systemd unit sends on a reload.
    fs::write(hosts, "127.0.0.1 localhost seed.invalid\n").unwrap();
    agent.signal("HUP");

    let (back, _) = poll_until(Duration::from_secs(5), || only_line_of("provider-back"));
    assert!(
        back.contains("provider static answers again after "),
        "{back}"
    );
}
