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
    let line = |event: &str| {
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
    let (down, _) = poll_until(TIMEOUT, || line("provider-failed"));
    assert!(
        down.contains("provider static has failed 3 times in a row")
            && down.contains("seed.invalid")
    );
    assert!(
        down.contains("fix the cause") && down.contains("immediately on SIGHUP"),
        "{down}"
    );
    fs::write(hosts, "127.0.0.1 localhost seed.invalid\n").unwrap();
    // The unit's ExecReload.
    agent.signal("HUP");
    let (back, _) = poll_until(Duration::from_secs(5), || line("provider-back"));
    assert!(
        back.contains("provider static answers again after "),
        "{back}"
    );
}
