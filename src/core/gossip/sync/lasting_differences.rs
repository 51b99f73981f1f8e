//! Limits how often a peer is told of a difference that syncs do not resolve.
//!
//! An agent that lists a departed member would otherwise keep syncing with a peer that has dropped it.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    time::{Duration, Instant},
};

use crate::gossip::encoding::tcp_messages::EntryHash;

/// Limit on the remembered differences. One that is evicted counts as new again.
const MAX_DIFFERENCES: usize = 256;

/// The differences that were recently reported, by caller.
#[derive(Debug, Default)]
pub(crate) struct LastingDifferences {
    reported: BTreeMap<(IpAddr, EntryHash), Reports>,
}

#[derive(Debug, Clone, Copy)]
struct Reports {
    first: Instant,
    last: Instant,
}

impl LastingDifferences {
    /// Returns true if `difference`, the XOR of two digests, is to be reported to `caller` now. A new one always is.
    /// For the same one, the interval doubles up to `max_interval`.
    pub(crate) fn try_report(
        &mut self,
        caller: IpAddr,
        difference: EntryHash,
        max_interval: Duration,
        now: Instant,
    ) -> bool {
        let Some(reports) = self.reported.get_mut(&(caller, difference)) else {
            self.make_room();
            let reports = Reports {
                first: now,
                last: now,
            };
            self.reported.insert((caller, difference), reports);
            return true;
        };

        let interval = max_interval.min(reports.last - reports.first);
        let is_due = now >= reports.last + interval;
        if is_due {
            reports.last = now;
        }
        is_due
    }

    fn make_room(&mut self) {
        if self.reported.len() < MAX_DIFFERENCES {
            return;
        }

        let oldest = self.reported.iter().min_by_key(|(_, reports)| reports.last);
        if let Some((&key, _)) = oldest {
            self.reported.remove(&key);
        }
    }
}
