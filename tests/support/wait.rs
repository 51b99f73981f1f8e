//! Polls for a condition with a timeout, and reads the real clock. This is the only place where test threads sleep.

use std::{
    thread,
    time::{Duration, Instant},
};

/// Polling interval, well below any duration that a test measures.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Polls `look` until it succeeds, and returns its result and the elapsed time.
///
/// # Panics
/// Panics with the last error if `look` does not succeed within `timeout`.
#[track_caller]
pub(crate) fn poll_until<T>(timeout: Duration, mut look: impl FnMut() -> Result<T, String>) -> (T, Duration) {
    let begin = now();
    loop {
        match look() {
            Ok(found) => return (found, begin.elapsed()),
            Err(missing) if begin.elapsed() > timeout => panic!("not within {timeout:?}: {missing}"),
            #[expect(clippy::disallowed_methods, reason = "between two looks at a thing in another process")]
            Err(_) => thread::sleep(POLL_INTERVAL),
        }
    }
}

/// Returns the real time, for timing real processes and as an arbitrary start time for simulations.
#[expect(clippy::disallowed_methods, reason = "the agents under test run on it")]
pub(crate) fn now() -> Instant {
    Instant::now()
}
