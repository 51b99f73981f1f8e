//! Receives the providers' results, at a pace that leaves the event loop time for its other work.
//!
//! Each result makes the event loop rescan the seeds of all providers. If many providers list thousands of addresses,
//! the next result arrives before that has finished, and the loop would hardly get to dial any of them.

use std::time::{Duration, Instant};

use tokio::sync::mpsc;

use crate::retry_join::Update;

/// A rescan that takes less than this causes no pause. That covers lists of several hundred addresses.
const NEGLIGIBLE_RESCAN: Duration = Duration::from_millis(10);
/// A pause is this many times as long as the rescan before it, so that rescans take a fifth of the time.
const PAUSE_FACTOR: u32 = 4;
/// The longest pause. A rescan also seems long if the process was suspended during it.
const MAX_PAUSE: Duration = Duration::from_secs(5);

/// The queue of the providers' results.
#[derive(Debug)]
pub(super) struct ProviderUpdates {
    queue: mpsc::Receiver<Update>,
    paused_until: Option<Instant>,
}

impl ProviderUpdates {
    pub(super) fn new(queue: mpsc::Receiver<Update>) -> Self {
        Self {
            queue,
            paused_until: None,
        }
    }

    /// Waits for the end of any pause, and then for the next result. No result is lost if the wait is cancelled.
    pub(super) async fn recv(&mut self) -> Option<Update> {
        if let Some(end) = self.paused_until {
            tokio::time::sleep_until(end.into()).await;
            self.paused_until = None;
        }
        self.queue.recv().await
    }

    /// Returns the next queued result, or `None` if there is none or a pause lasts beyond `now`.
    pub(super) fn try_recv(&mut self, now: Instant) -> Option<Update> {
        if self.paused_until.is_some_and(|end| now < end) {
            return None;
        }
        self.queue.try_recv().ok()
    }

    /// Starts a pause if the rescan that has just ended was long.
    pub(super) fn record_rescan(&mut self, took: Duration, ended: Instant) {
        if took > NEGLIGIBLE_RESCAN {
            self.paused_until = Some(ended + MAX_PAUSE.min(took * PAUSE_FACTOR));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::{os::clock::now, snapshot::ProviderReport};

    /// Returns a queue that holds one result, after a rescan of the given length.
    fn one_result_queued_after_rescan(took: Duration, ended: Instant) -> ProviderUpdates {
        let report = ProviderReport {
            provider: "static",
            spec: String::new(),
            addrs: Vec::new(),
            instances: BTreeMap::new(),
            answered: None,
            took: None,
            warnings: Vec::new(),
            error: None,
            failures: 0,
            polls: 1,
            next: None,
        };
        let (sender, queue) = mpsc::channel(1);
        let sent = sender.try_send(Update {
            position: 0,
            report,
        });
        assert!(sent.is_ok());

        let mut updates = ProviderUpdates::new(queue);
        updates.record_rescan(took, ended);
        updates
    }

    #[test]
    fn pause_follows_only_a_long_rescan_and_is_limited() {
        let ended = now();
        let millis = Duration::from_millis;

        // After a short rescan of the seeds, the queued result is available at once.
        assert!(
            one_result_queued_after_rescan(millis(10), ended)
                .try_recv(ended)
                .is_some()
        );

        // A longer one causes a pause of four times its length, up to 5 s.
        for (took, pause) in [(100, 400), (60_000, 5_000)] {
            let mut updates = one_result_queued_after_rescan(millis(took), ended);

            let just_before = updates.try_recv(ended + millis(pause - 1));
            assert!(just_before.is_none(), "rescan of {took} ms");

            let at_the_end = updates.try_recv(ended + millis(pause));
            assert!(at_the_end.is_some(), "rescan of {took} ms");
        }
    }

    /// One result is queued, and the pause is four times as long as the rescan before it.
    #[tokio::test]
    async fn waiting_result_arrives_after_the_pause() {
        let ended = now();
        let mut updates = one_result_queued_after_rescan(Duration::from_millis(11), ended);

        assert!(updates.recv().await.is_some());
        assert!(now() >= ended + Duration::from_millis(44));
    }
}
