//! Decides when an agent checks one of its own endpoints, and what the results mean.

use std::time::{Duration, Instant};

use crate::membership::check_results::CheckState;

/// The time from the start of one check to the start of the next. A frozen service thus fails within three intervals.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The same while an agent waits for a new result.
const RECHECK_INTERVAL: Duration = Duration::from_millis(200);
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of consecutive failures after which an endpoint counts as failing, so that one lost packet does not.
const FAILURE_THRESHOLD: u32 = 2;

/// The progress of one check. Its endpoint counts as failing until the first success.
#[derive(Debug, Default)]
pub struct OwnCheck {
    failures: u32,
}

impl OwnCheck {
    /// Returns the endpoint's state after a result, or `None` if that result decides nothing yet.
    pub fn handle_result(&mut self, has_passed: bool) -> Option<CheckState> {
        if has_passed {
            self.failures = 0;
            return Some(CheckState::Passing);
        }

        self.failures = self.failures.saturating_add(1);
        (self.failures >= FAILURE_THRESHOLD).then_some(CheckState::Failing)
    }

    /// Returns the time of the check that follows the one that began at `started`. `asked_at` is the time of the latest
    /// request for a new result.
    pub fn next_start(started: Instant, asked_at: Option<Instant>) -> Instant {
        if asked_at > Some(started) {
            started + RECHECK_INTERVAL
        } else {
            started + CHECK_INTERVAL
        }
    }
}
