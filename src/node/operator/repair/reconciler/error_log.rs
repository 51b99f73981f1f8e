//! Logs problems with the local server, without repeats and at a limited rate.

use std::time::{Duration, Instant};

/// Minimum interval between warnings.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The state for deduplicating and rate-limiting warnings about the local server.
#[derive(Debug)]
pub(super) struct ServerErrorLog {
    server: String,
    /// The last logged problem, until it is resolved.
    last_problem: Option<String>,
    last_logged: Option<Instant>,
}

impl ServerErrorLog {
    pub(super) fn new(server: String) -> Self {
        Self {
            server,
            last_problem: None,
            last_logged: None,
        }
    }

    /// Logs a warning, unless it repeats the last one or another was logged recently. If `should_warn` is false, the
    /// problem is expected and is logged at debug level instead.
    pub(super) fn record(&mut self, problem: &str, should_warn: bool, now: Instant) {
        if !should_warn {
            tracing::debug!(server = %self.server, "{problem}");
        } else if self.is_due(problem, now) {
            tracing::warn!(server = %self.server, "{problem}");
        }
    }

    /// Returns true if `problem` should be logged now, and if so records it as logged.
    fn is_due(&mut self, problem: &str, now: Instant) -> bool {
        let is_repeat = self.last_problem.as_deref() == Some(problem);
        let is_soon = self.last_logged.is_some_and(|at| now < at + LOG_INTERVAL);
        if is_repeat || is_soon {
            return false;
        }

        self.last_problem = Some(problem.to_owned());
        self.last_logged = Some(now);
        true
    }

    /// Logs that the server has recovered, if a problem was logged earlier.
    pub(super) fn record_recovery(&mut self, now: Instant) {
        if self.last_problem.take().is_some() {
            self.last_logged = Some(now);
            tracing::info!(server = %self.server, "the server is healthy again");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_are_deduplicated_and_limited_to_one_per_minute() {
        #[expect(
            clippy::disallowed_methods,
            reason = "tests need an arbitrary start time"
        )]
        let now = Instant::now();
        let mut log = ServerErrorLog::new("etcd".to_owned());
        assert!(log.is_due("a", now));
        assert!(
            !log.is_due("a", now + 2 * LOG_INTERVAL),
            "a repeated problem is not logged again"
        );
        assert!(log.is_due("b", now + 2 * LOG_INTERVAL));
        assert!(
            !log.is_due("a", now + 2 * LOG_INTERVAL),
            "another warning was just logged"
        );
        log.record_recovery(now + 3 * LOG_INTERVAL);
        assert!(
            !log.is_due("b", now + 3 * LOG_INTERVAL),
            "a recovery also starts the interval"
        );
        assert!(log.is_due("b", now + 4 * LOG_INTERVAL));
    }
}
