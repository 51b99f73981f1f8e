//! Tests `provider=exec` with real commands, including ones that fail, hang or print endlessly.

use std::time::Duration;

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
    assert_eq!(lines.addrs.len(), 2, "{lines:?}");
    assert_eq!(lines.stderr_lines.len(), 0, "{lines:?}");

    // The spec's port replaces the one in the output.
    let json = run_exec_provider("echo \"[\\\"10.0.0.1:22\\\"]\"", "port=7946");
    assert_eq!(json.code, 0);
    assert_eq!(json.addrs, ["10.0.0.1:7946"]);

    let nobody = run_exec_provider("echo []", "");
    assert_eq!(
        nobody.code, EXIT_NO_ADDRESSES,
        "a list that is empty on purpose"
    );
    assert_eq!(
        nobody.stderr_lines.len(),
        0,
        "a list that is empty on purpose"
    );
}

#[test]
fn command_failure_reports_last_stderr_line() {
    for (command, line) in [
        (
            "echo token AKIAIOSFODNN7EXAMPLE expired >&2; exit 3",
            "the command failed (exit status: 3): token <redacted> expired",
        ),
        // A pipeline has the exit status of its last command. An earlier failure yields empty output, which must not
        // count as an empty list.
        ("false | cat", "the command's output lists no address"),
        ("yes", "the command printed more than 4 MiB and was killed"),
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
fn credentials_are_masked_in_warnings_and_before_truncation() {
    let warned = run_exec_provider("echo 10.0.0.1 aws_secret_access_key=wJalr", "");
    let warning = "warning: line 1: `aws_secret_access_key=<redacted>` is not a valid host name";
    assert!(warned.stderr_lines[0].starts_with(warning), "{warned:?}");

    // The key id straddles the 200th character, at which the line is cut.
    let padding = "x".repeat(189);
    let command = format!("echo {padding} AKIAIOSFODNN7EXAMPLE >&2; exit 3");
    let failed = run_exec_provider(&command, "");
    let error = format!("error: exec: the command failed (exit status: 3): {padding} <redacted>");
    assert_eq!(failed.stderr_lines, [error]);
}

#[test]
fn hanging_command_is_killed() {
    let output = run_exec_provider("sleep 85 & echo 10.0.0.1; sleep 85", "");

    let line = "error: exec: the command or one of its child processes did not finish within 10s and was killed";
    assert_eq!(output.code, EXIT_POLL_FAILED);
    assert_eq!(output.stderr_lines, [line]);
    assert!(output.elapsed < Duration::from_secs(20));
}

#[test]
fn exec_polls_share_a_cluster_wide_rate_limit() {
    let default_port = 1;
    let spec = Spec::parse("provider=exec command=true").unwrap();

    let cadence = spec.connect(default_port).unwrap().cadence();

    // With `rationed: true`, the provider declares that all agents share one rate limit. `floor` is the minimum poll
    // interval, and `settled` the interval once the agent has found its peers.
    let wanted = Cadence {
        floor: Duration::from_secs(15),
        settled: Duration::from_secs(60),
        rationed: true,
    };
    assert_eq!(cadence, wanted);
}
