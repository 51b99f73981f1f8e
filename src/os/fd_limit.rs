//! Manages the file descriptor limit. The default of 1,024 exists only for the sake of `select`, and a process may
//! raise it.

use std::{
    io,
    os::fd::{AsRawFd, OwnedFd},
};

use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::io::{Interest, unix::AsyncFd};

/// The file descriptor limit to request: more than all of the agent's queues and connections need together.
const TARGET_LIMIT: u64 = 16_384;

/// Raises the soft limit to `TARGET_LIMIT`, or to the hard limit if that is lower. Not for use in an embedded agent.
pub fn raise() {
    let mut limit = getrlimit(Resource::Nofile);
    let wanted = limit.maximum.unwrap_or(TARGET_LIMIT).min(TARGET_LIMIT);
    if limit.current.is_some_and(|current| current < wanted) {
        limit.current = Some(wanted);
        if let Err(error) = setrlimit(Resource::Nofile, limit) {
            tracing::debug!(%error, "cannot raise the file descriptor limit");
        }
    }
}

/// Returns the current soft limit on file descriptors.
pub fn soft_limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(TARGET_LIMIT)
}

/// Registers a file descriptor with the runtime, for read readiness only.
#[expect(
    deprecated,
    reason = "deprecated because a caller may close the descriptor early; \
              here `owner` is kept, and it stays open"
)]
pub fn register_readable<F: AsRawFd + Into<OwnedFd>>(owner: F) -> io::Result<AsyncFd<F>> {
    AsyncFd::with_interest(owner, Interest::READABLE)
}
