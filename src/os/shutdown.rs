//! Detects that systemd is about to shut the host down. The commands that ask for that return before it happens.

use std::{path::Path, process::Stdio, time::Duration};

use tokio::process::Command;

const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns true after a command such as `shutdown -r +5`.
pub(crate) fn is_scheduled() -> bool {
    Path::new("/run/systemd/shutdown/scheduled").exists()
}

/// Returns true if a shutdown is scheduled, is delayed by an inhibitor, or has begun.
pub(crate) async fn is_pending() -> bool {
    let login = [
        "org.freedesktop.login1",
        "/org/freedesktop/login1",
        "org.freedesktop.login1.Manager",
    ];
    // The checks follow the order of the stages, so that a shutdown cannot pass between two of them.
    Path::new("/run/systemd/system").exists()
        && (is_scheduled()
            || prints(
                Command::new("busctl")
                    .arg("get-property")
                    .args(login)
                    .arg("PreparingForShutdown"),
                "b true",
            )
            .await
            || prints(
                Command::new("systemctl").arg("is-system-running"),
                "stopping",
            )
            .await)
}

async fn prints(command: &mut Command, expected: &str) -> bool {
    let output = tokio::time::timeout(
        QUERY_TIMEOUT,
        command.stdin(Stdio::null()).kill_on_drop(true).output(),
    );
    matches!(output.await, Ok(Ok(output)) if output.stdout.trim_ascii() == expected.as_bytes())
}
