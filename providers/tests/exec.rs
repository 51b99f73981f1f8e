//! Tests `provider=exec` with real commands, including ones that fail, hang or print endlessly.

use std::{fs, time::Duration};

use chronik_providers::{Cadence, Spec};

use crate::example_process::{EXIT_NO_ADDRESSES, EXIT_POLL_FAILED, ONE_POLL, Output, discover};

fn run_exec_provider(command: &str, keys: &str) -> Output {
    let path = std::env::var_os("PATH").unwrap().into_string().unwrap();
    discover(
        &format!("provider=exec command='{command}' {keys}"),
        ONE_POLL,
        &[("PATH", &path)],
    )
}

#[test]
fn parses_addresses_from_command_output() {
    let lines = run_exec_provider("printf \"10.0.0.1\\n10.0.0.2:1\\n\"", "");
    assert_eq!(lines.code, 0, "{lines:?}");
    assert_eq!(lines.addrs, ["10.0.0.1:7946", "10.0.0.2:1"], "{lines:?}");
    assert_eq!(lines.stderr_lines.len(), 0, "{lines:?}");

    // The spec's port replaces the one in the output.
    let json = run_exec_provider("echo \"[\\\"10.0.0.1:22\\\"]\"", "port=7946");
    assert_eq!(json.code, 0);
    assert_eq!(json.addrs, ["10.0.0.1:7946"]);

    let empty_list = run_exec_provider("echo []", "");
    assert_eq!(
        empty_list.code, EXIT_NO_ADDRESSES,
        "a list that is empty on purpose"
    );
    assert_eq!(
        empty_list.stderr_lines.len(),
        0,
        "a list that is empty on purpose"
    );
}

#[test]
fn failed_silent_or_endless_command_fails_the_poll_with_its_cause() {
    for (command, line) in [
        (
            "echo token AKIAIOSFODNN7EXAMPLE expired >&2; exit 3",
            "the command failed: exit status: 3: token <redacted> expired",
        ),
        // A pipeline has the exit status of its last command. An earlier failure yields empty output, which must not
        // count as an empty list.
        ("false | cat", "the command's output lists no address"),
        (
            "yes",
            "the command failed: it wrote more than 4194304 bytes, and was killed",
        ),
    ] {
        let output = run_exec_provider(command, "");

        assert_eq!(output.code, EXIT_POLL_FAILED, "{command}");
        assert_eq!(
            output.stderr_lines,
            vec![format!("error: exec: {line}")],
            "{command}"
        );
    }
}

#[test]
fn credentials_are_masked_in_warnings() {
    let warned = run_exec_provider("echo 10.0.0.1 aws_secret_access_key=wJalr", "");

    let warning = "warning: line 1: `aws_secret_access_key=<redacted>` is not a valid host name";
    assert!(warned.stderr_lines[0].starts_with(warning), "{warned:?}");
}

/// The key id straddles the length at which the line is cut. Cutting first would leave a part of it unmasked.
#[test]
fn credentials_are_masked_before_truncation() {
    let max_line_length = 200;
    let padding = "x".repeat(max_line_length - " <redacted>".len());
    let command = format!("echo {padding} AKIAIOSFODNN7EXAMPLE >&2; exit 3");

    let failed = run_exec_provider(&command, "");

    let error = format!("error: exec: the command failed: exit status: 3: {padding} <redacted>");
    assert_eq!(failed.stderr_lines, [error]);
}

#[tokio::test]
async fn hanging_command_is_killed() {
    // The fraction of a second identifies this test's processes.
    let sleep = format!("sleep 85.{}", std::process::id());

    let output = run_exec_provider(&format!("{sleep} & echo 10.0.0.1; {sleep}"), "");

    let line = "error: exec: the command failed: it timed out after 10 s, and was killed";
    assert_eq!(output.code, EXIT_POLL_FAILED);
    assert_eq!(output.stderr_lines, [line]);
    assert!(output.elapsed < Duration::from_secs(20));

    // A killed process exits only when it is next scheduled.
    let all_exited = async {
        while is_running(&sleep) {
            tokio::task::yield_now().await;
        }
    };
    let waited = tokio::time::timeout(Duration::from_secs(30), all_exited).await;
    assert!(waited.is_ok(), "`{sleep}` is still running");
}

/// Returns true if a process has exactly this command line.
fn is_running(command: &str) -> bool {
    let wanted = command.replace(' ', "\0") + "\0";
    let entries = fs::read_dir("/proc").unwrap().map_while(Result::ok);
    let mut lines = entries.filter_map(|entry| fs::read(entry.path().join("cmdline")).ok());
    lines.any(|line| line == wanted.as_bytes())
}

#[test]
fn exec_declares_its_poll_intervals_and_a_shared_quota() {
    let default_port = 1;
    let spec = Spec::parse("provider=exec command=true").unwrap();

    let cadence = spec.connect(default_port).unwrap().cadence();

    let minimum_interval = Duration::from_secs(15);
    let interval_after_joining = Duration::from_secs(60);
    let agents_share_one_quota = true;
    assert_eq!(
        cadence,
        Cadence {
            floor: minimum_interval,
            settled: interval_after_joining,
            rationed: agents_share_one_quota
        }
    );
}
