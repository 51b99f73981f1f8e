//! Receives the providers' results, at a pace that leaves the event loop time for its other work.
//!
//! Each result makes the event loop rescan the seeds of all providers. If many providers list thousands of addresses,
//! the next result arrives before that has finished, and the loop would hardly get to dial any of them.

use std::time::{Duration, Instant};

use tokio::sync::mpsc;

use crate::retry_join::SeedUpdate;

/// A rescan that takes less than this causes no pause. That covers lists of several hundred addresses.
const NEGLIGIBLE_RESCAN: Duration = Duration::from_millis(10);
/// A pause is this many times as long as the rescan before it, so that rescans take a fifth of the time.
const PAUSE_FACTOR: u32 = 4;
/// The longest pause. A rescan also seems long if the process was suspended during it.
const MAX_PAUSE: Duration = Duration::from_secs(5);

/// The queue of the providers' results.
#[derive(Debug)]
pub(crate) struct ProviderUpdates {
    queue: mpsc::Receiver<SeedUpdate>,
    paused_until: Option<Instant>,
}

impl ProviderUpdates {
    pub(crate) fn new(queue: mpsc::Receiver<SeedUpdate>) -> Self {
        Self {
            queue,
            paused_until: None,
        }
    }

    /// Waits for the end of any pause, and then for the next result. No result is lost if the wait is cancelled.
    pub(crate) async fn recv(&mut self) -> Option<SeedUpdate> {
        if let Some(end) = self.paused_until {
            tokio::time::sleep_until(end.into()).await;
            self.paused_until = None;
        }
        self.queue.recv().await
    }

    /// Returns the next queued result, or `None` if there is none or a pause lasts beyond `now`.
    pub(crate) fn try_recv(&mut self, now: Instant) -> Option<SeedUpdate> {
        if self.paused_until.is_some_and(|end| now < end) {
            return None;
        }
        self.queue.try_recv().ok()
    }

    /// Starts a pause if the rescan that has just ended was long.
    pub(crate) fn record_rescan(&mut self, took: Duration, ended: Instant) {
        if took > NEGLIGIBLE_RESCAN {
            self.paused_until = Some(ended + MAX_PAUSE.min(took * PAUSE_FACTOR));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use chronik_core::discovery::{ProviderSeeds, ProviderTraits};
    use chronik_os::clock::now;

    use super::*;
    use crate::snapshot::ProviderReport;

    fn queue_with_one_result() -> ProviderUpdates {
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
        let sent = sender.try_send(SeedUpdate {
            position: 0,
            seeds: ProviderSeeds::new("static", String::new(), ProviderTraits::default()).into(),
            report,
        });
        assert!(sent.is_ok());

        ProviderUpdates::new(queue)
    }

    /// Providers' results are held back only after a rescan that takes over 10 ms.
    #[test]
    fn short_rescan_of_the_seeds_does_not_delay_the_next_result() {
        let mut updates = queue_with_one_result();
        let rescan_time = Duration::from_millis(10);
        let rescan_end = now();

        updates.record_rescan(rescan_time, rescan_end);

        let result_without_waiting = updates.try_recv(rescan_end);
        assert!(result_without_waiting.is_some());
    }

    /// After a slow rescan of the seeds, providers' results are held back so that the event loop can do other work.
    #[test]
    fn pause_is_four_times_as_long_as_the_rescan_up_to_five_seconds() {
        let rescan_end = now();
        let millis = Duration::from_millis;

        for (rescan_ms, pause_ms) in [(100, 4 * 100), (60_000, 5_000)] {
            let mut updates = queue_with_one_result();

            updates.record_rescan(millis(rescan_ms), rescan_end);

            let during_pause = updates.try_recv(rescan_end + millis(pause_ms - 1));
            assert!(during_pause.is_none(), "rescan of {rescan_ms} ms");
            let after_pause = updates.try_recv(rescan_end + millis(pause_ms));
            assert!(after_pause.is_some(), "rescan of {rescan_ms} ms");
        }
    }

    /// If a rescan of the seeds takes over 10 ms, providers' results are held back for four times as long.
    #[tokio::test]
    async fn waiting_result_arrives_after_the_pause() {
        let mut updates = queue_with_one_result();
        let rescan_time = Duration::from_millis(11);
        let rescan_end = now();
        updates.record_rescan(rescan_time, rescan_end);

        let result = updates.recv().await;
        let received_at = now();

        assert!(result.is_some());
        assert!(received_at >= rescan_end + 4 * rescan_time);
    }
}
