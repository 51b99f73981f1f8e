//! Passes the providers' results to the state machine.

use std::time::Instant;

use super::EventLoop;
use crate::retry_join::SeedUpdate;

impl EventLoop {
    /// Stores the provider update `first`, and all that are queued behind it.
    pub(super) fn handle_provider_updates(&mut self, first: SeedUpdate, now: Instant) {
        // `update` returns true if the update carries a new poll, and not just another change of status.
        let mut has_polled = self.sources.providers.update(first);
        while let Some(update) = self.inputs.provider_updates.try_recv(now) {
            has_polled |= self.sources.providers.update(update);
        }

        // Applying results rescans all seeds and starts a round of dials, so do it once for all providers.
        if has_polled {
            // A long rescan pauses the queue of updates, so that the loop has time for its other work.
            let before_rescan = now.elapsed();
            self.apply_provider_results(now);
            let after_rescan = now.elapsed();

            self.inputs
                .provider_updates
                .record_rescan(after_rescan - before_rescan, now + after_rescan);
        }
    }

    /// Passes the providers' current seeds, zone and region to the state machine.
    pub(super) fn apply_provider_results(&mut self, now: Instant) {
        self.sources
            .providers
            .announce_location(&mut self.machine, now);
        // The first join must not offer an address that a container bridge may hide.
        if self.announcer.bridge_watch.is_some() && self.leaving.deadline.is_none() {
            self.announcer
                .apply(&mut self.machine, &mut self.sources, now);
        }

        let providers = self.sources.channels.seeds.borrow();
        self.machine.set_providers(&providers, now);
    }
}
