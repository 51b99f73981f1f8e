//! Coalesces the announcements of this node's own record.
//!
//! A starting server changes its tags and its digest of the bootstrap state many times within seconds, and every member
//! verifies and forwards each version that it hears of. The node's own view is always current. Only the rumour waits.

use std::time::{Duration, Instant};

use crate::membership::{BootstrapSummary, Metadata};

/// Minimum time between an announcement and that of a minor change.
const INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(crate) struct AnnouncementPacer {
    announced_at: Option<Instant>,
    is_waiting: bool,
}

impl AnnouncementPacer {
    /// Returns the time until which the change from `before` to `after` waits, or `None` to announce it now. A change
    /// after a quiet period never waits, and neither does one to the endpoints or to the bootstrap summary (apart from
    /// its digest). Any change to tags alone may wait, even to those on which agents act.
    pub(crate) fn delay(
        &mut self,
        before: &Metadata,
        after: &Metadata,
        now: Instant,
    ) -> Option<Instant> {
        // A change is minor if it leaves the endpoints and the bootstrap summary alone, apart from the latter's digest.
        let summary_with_old_digest = BootstrapSummary {
            replicated_state: before.bootstrap.replicated_state,
            ..after.bootstrap
        };
        let is_minor =
            summary_with_old_digest == before.bootstrap && after.endpoints == before.endpoints;

        let due = self.announced_at.map(|at| at + INTERVAL);
        self.is_waiting = is_minor && due.is_some_and(|due| now < due);
        if self.is_waiting {
            return due;
        }

        self.announced_at = Some(now);
        None
    }

    /// Returns true if a change is waiting, which the caller must then announce.
    pub(crate) fn take_waiting(&mut self, now: Instant) -> bool {
        if !self.is_waiting {
            return false;
        }

        self.is_waiting = false;
        self.announced_at = Some(now);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::fixture::{peer, start};

    /// A change to this node's metadata is minor if it affects only tags or the `replicated_state` digest. `delay` returns the
    /// time until which its announcement waits.
    #[test]
    fn only_minor_changes_in_quick_succession_wait() {
        const AT_ONCE: Option<Instant> = None;
        let now = start();
        let before = Metadata::placeholder(peer(1).id);
        let with = |bootstrap| Metadata {
            bootstrap,
            ..before.clone()
        };
        let minor = with(BootstrapSummary {
            replicated_state: Some(1),
            ..before.bootstrap
        });
        let major = with(BootstrapSummary {
            server_up: Some(false),
            ..before.bootstrap
        });
        let mut pacer = AnnouncementPacer::default();

        // The first minor change is announced at once, and the second waits. A major change never waits.
        assert_eq!(pacer.delay(&before, &minor, now), AT_ONCE);
        assert_eq!(pacer.delay(&before, &minor, now), Some(now + INTERVAL));
        assert_eq!(pacer.delay(&before, &major, now), AT_ONCE);
        let is_still_waiting = pacer.take_waiting(now);
        assert!(!is_still_waiting, "it was announced with the major change");

        // A waiting change is released after the interval. After another quiet interval, the next need not wait.
        assert_eq!(pacer.delay(&before, &minor, now), Some(now + INTERVAL));
        let is_released = pacer.take_waiting(now + INTERVAL);
        assert!(is_released);
        assert_eq!(pacer.delay(&before, &minor, now + 2 * INTERVAL), AT_ONCE);
    }
}
