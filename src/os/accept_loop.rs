//! Helps accept loops evict idle connections and handle accept errors, such as running out of file descriptors. Each
//! error is followed by a pause to avoid a busy loop, and at most one is logged per minute.

use std::{
    collections::VecDeque,
    io,
    time::{Duration, Instant},
};

use tokio::sync::oneshot;

use crate::clock::now;

/// Pause after an accept error, because an immediate retry would fail too.
const ACCEPT_ERROR_DELAY: Duration = Duration::from_millis(100);
/// Minimum interval between log messages. Errors in between are only counted.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The connections that may be evicted to make room for new ones, oldest first.
#[derive(Debug, Default)]
pub struct EvictionQueue(VecDeque<oneshot::Sender<()>>);

impl EvictionQueue {
    /// Registers a connection and returns the receiver for its eviction signal. Dropping the receiver exempts it from
    /// eviction.
    pub fn register(&mut self) -> oneshot::Receiver<()> {
        self.drop_exempt();

        let (sender, evicted) = oneshot::channel();
        self.0.push_back(sender);
        evicted
    }

    /// Returns the number of connections that can still be evicted.
    pub fn count(&mut self) -> usize {
        self.drop_exempt();
        self.0.len()
    }

    /// Drops the entries of connections that have ended or are exempt, so that the queue does not grow with every
    /// connection that was ever accepted.
    fn drop_exempt(&mut self) {
        self.0.retain(|sender| !sender.is_closed());
    }

    /// Evicts the oldest connection that is still registered.
    pub fn evict_oldest(&mut self) {
        while let Some(oldest) = self.0.pop_front() {
            let is_evicted = oldest.send(()).is_ok();
            if is_evicted {
                return;
            }
        }
    }
}

/// The state for rate-limited logging of one accept loop's errors.
#[derive(Debug, Default)]
pub struct AcceptFailures {
    /// Time of the last log message.
    last_logged: Option<Instant>,
    /// Number of errors since the last log message.
    suppressed: u64,
}

impl AcceptFailures {
    /// Records an accept error and pauses. `what` names the kind of connection in the log.
    pub async fn pause(&mut self, what: &'static str, error: &io::Error) {
        if let Some(untold) = self.record(now()) {
            tracing::warn!(
                what, %error, untold,
                "cannot accept a connection; if too many files are open, \
                 raise the limit (ulimit -n, LimitNOFILE=)"
            );
        }
        tokio::time::sleep(ACCEPT_ERROR_DELAY).await;
    }

    /// Records an error. If a log message is due, returns the number of errors suppressed since the last one.
    fn record(&mut self, now: Instant) -> Option<u64> {
        let has_logged_recently = self
            .last_logged
            .is_some_and(|logged| now.duration_since(logged) < LOG_INTERVAL);
        if has_logged_recently {
            self.suppressed += 1;
            return None;
        }

        self.last_logged = Some(now);
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ended_connections_do_not_accumulate() {
        let mut queue = EvictionQueue::default();
        let _open = queue.register();

        for _ in 0..1_000 {
            drop(queue.register());
        }

        // The open connection remains, and so does the last ended one, until the next is registered.
        assert_eq!(queue.0.len(), 2);
    }

    #[test]
    fn evicts_oldest_open_connection_first() {
        let mut queue = EvictionQueue::default();
        let [gone, mut oldest, mut next] = [(); 3].map(|()| queue.register());
        drop(gone);
        assert_eq!(queue.count(), 2);

        queue.evict_oldest();

        assert!(
            oldest.try_recv().is_ok(),
            "the oldest gets the close signal"
        );
        assert!(next.try_recv().is_err(), "the next stays open");
        assert_eq!(queue.count(), 1);
    }

    #[test]
    fn failures_are_logged_once_a_minute_with_suppressed_count() {
        let begin = now();
        let mut failures = AcceptFailures::default();
        // The loop retries after each failure, ten times a second.
        assert_eq!(ACCEPT_ERROR_DELAY, Duration::from_millis(100));
        let per_minute: u64 = 10 * 60;

        // `record` returns the number of suppressed failures if this one is to be logged.
        let mut logged = Vec::new();
        for failure in 0..=2 * per_minute {
            let elapsed = Duration::from_millis(failure * 60_000 / per_minute);
            if let Some(suppressed) = failures.record(begin + elapsed) {
                logged.push((elapsed.as_secs(), suppressed));
            }
        }

        assert_eq!(
            logged,
            [(0, 0), (60, per_minute - 1), (120, per_minute - 1)]
        );
    }
}
