//! Writes beside the server's data without letting a hung or failing disk hold up the launcher.

use std::{
    io::{self, Write as _},
    time::Duration,
};

use tokio::{task::spawn_blocking, time::timeout};

/// Waits at most `limit` for `change`, which records `what`. A failure only warns.
pub(super) async fn record(
    what: &str,
    limit: Duration,
    change: impl FnOnce() -> io::Result<()> + Send + 'static,
) {
    if let Ok(Ok(Err(error))) = timeout(limit, spawn_blocking(change)).await {
        writeln!(
            io::stderr(),
            "chronik-agent: warning: cannot record {what}: {error}"
        )
        .ok();
    }
}
