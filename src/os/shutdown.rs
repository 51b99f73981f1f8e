//! Detects that systemd is about to shut the host down. The commands that ask for that return before it happens.

use std::{path::Path, process::Stdio, time::Duration};

use tokio::process::Command;

const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns true after a command such as `shutdown -r +5`.
pub fn is_scheduled() -> bool {
    Path::new("/run/systemd/shutdown/scheduled").exists()
}

/// Returns true if a shutdown is scheduled, is delayed by an inhibitor, or has begun.
pub async fn is_pending() -> bool {
    let has_systemd = Path::new("/run/systemd/system").exists();
    if !has_systemd {
        return false;
    }

    // The checks follow the order of the stages, so that a shutdown cannot pass between two of them.
    is_scheduled() || is_delayed_by_inhibitor().await || has_begun().await
}

async fn is_delayed_by_inhibitor() -> bool {
    let mut query = Command::new("busctl");
    query.args([
        "get-property",
        "org.freedesktop.login1",
        "/org/freedesktop/login1",
        "org.freedesktop.login1.Manager",
        "PreparingForShutdown",
    ]);
    prints(&mut query, "b true").await
}

async fn has_begun() -> bool {
    let mut query = Command::new("systemctl");
    query.arg("is-system-running");
    prints(&mut query, "stopping").await
}

/// Runs `command`, and returns true if it prints `expected` in time.
async fn prints(command: &mut Command, expected: &str) -> bool {
    let output = tokio::time::timeout(
        QUERY_TIMEOUT,
        command.stdin(Stdio::null()).kill_on_drop(true).output(),
    );
    matches!(output.await, Ok(Ok(output)) if output.stdout.trim_ascii() == expected.as_bytes())
}
