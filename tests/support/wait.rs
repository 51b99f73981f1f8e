//! Polls for a condition with a timeout, and reads the real clock. This is the only place where test threads sleep.

use std::{
    thread,
    time::{Duration, Instant},
};

/// Polling interval, well below any duration that a test measures.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Polls `check` until it succeeds, and returns its result and the elapsed time.
///
/// # Panics
/// Panics with the last error if `check` does not succeed within `timeout`.
#[track_caller]
pub(crate) fn poll_until<T>(
    timeout: Duration,
    mut check: impl FnMut() -> Result<T, String>,
) -> (T, Duration) {
    let begin = now();
    loop {
        match check() {
            Ok(found) => return (found, begin.elapsed()),
            Err(missing) if begin.elapsed() > timeout => {
                panic!("not within {timeout:?}: {missing}")
            }
            #[expect(
                clippy::disallowed_methods,
                reason = "pause between polls of another process"
            )]
            Err(_) => thread::sleep(POLL_INTERVAL),
        }
    }
}

/// Returns the real time, for timing real processes and as an arbitrary start time for simulations.
#[expect(
    clippy::disallowed_methods,
    reason = "the agents under test use the real clock"
)]
pub(crate) fn now() -> Instant {
    Instant::now()
}
