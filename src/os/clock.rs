//! The clocks, for code outside the sans-IO core.

use std::time::{Instant, SystemTime};

#[expect(
    clippy::disallowed_methods,
    reason = "the shell reads the clock, and passes the time to the core"
)]
/// Reads the monotonic clock.
pub fn now() -> Instant {
    Instant::now()
}

#[expect(
    clippy::disallowed_methods,
    reason = "the shell reads the clock, and passes the time to the core"
)]
/// Reads the wall clock.
pub fn wall_time() -> SystemTime {
    SystemTime::now()
}
