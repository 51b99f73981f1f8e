//! Limits on wall-clock time, throughput, CPU and memory. They depend on the machine's load, so only `tests/run --nightly limits`
//! enforces them. It runs the tests of every file that uses this module, one at a time.

use std::time::Duration;

use crate::support::environment;

/// How long a test waits for a condition if limits are not enforced.
const UNTIMED_WAIT: Duration = Duration::from_secs(30);

/// Returns true if `TEST_LIMITS` is set.
pub(crate) fn enforced() -> bool {
    environment::text("TEST_LIMITS").is_some()
}

/// Asserts that a measurement is within its limit, if limits are enforced.
#[track_caller]
pub(crate) fn check(is_within_limit: bool, measured: &str) {
    assert!(is_within_limit || !enforced(), "limit exceeded: {measured}");
}

/// Returns the timeout for a condition that must always be met, and on an idle machine within `limit`.
pub(crate) fn timeout(limit: Duration) -> Duration {
    if enforced() {
        limit
    } else {
        limit.max(UNTIMED_WAIT)
    }
}
