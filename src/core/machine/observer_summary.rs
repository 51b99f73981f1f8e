//! Limits how often an observer changes its gossiped bootstrap summary.
//!
//! Every member verifies and forwards each change to any member's metadata. If all observers announced each change in
//! the replicated state, one server's report would cost work that is quadratic in the cluster's size. An observer that
//! merely follows the servers therefore announces nothing new, and pulls the state from them by itself.

use std::time::{Duration, Instant};

use crate::membership::{BootstrapSummary, Membership};

/// Time after which an observer announces a state that no live server has, so that other members can pull it.
const DIVERGENCE_TIMEOUT: Duration = Duration::from_secs(10);

/// The timer that holds back an observer's announcements.
#[derive(Debug, Default)]
pub(super) struct ObserverSummary {
    /// The time at which this observer announces its state, unless a live server announces the same one first.
    announce_at: Option<Instant>,
    /// True if the last call to [`Self::select`] withheld the actual summary.
    is_holding_back: bool,
}

impl ObserverSummary {
    /// Returns true if the timer has expired, so that [`Self::select`] must be called again.
    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.is_holding_back && self.announce_at.is_some_and(|at| at <= now)
    }

    /// Returns the summary to announce, given the `actual` one and the one that is `announced` now. Nothing is held back
    /// unless a live server announces the same cluster: an observer may be the only evidence that a cluster exists.
    ///
    /// While it holds back, the observer repeats the cluster details that it announced before, and announces no state
    /// digest (`knowledge`). It stops holding back if it has announced a different cluster, or if no live server has
    /// had the same state for `DIVERGENCE_TIMEOUT`.
    pub(super) fn select(
        &mut self,
        (actual, announced): (BootstrapSummary, BootstrapSummary),
        membership: &Membership,
        now: Instant,
    ) -> BootstrapSummary {
        let servers = || membership.active_servers().map(|server| server.founding);
        let is_cluster_announced = actual.cluster_id.is_some()
            && servers().any(|server| server.cluster_id == actual.cluster_id);
        let has_diverged =
            is_cluster_announced && !servers().any(|server| server.knowledge == actual.knowledge);

        if has_diverged {
            self.announce_at.get_or_insert(now + DIVERGENCE_TIMEOUT);
        } else {
            self.announce_at = None;
        }

        let has_timed_out = self.announce_at.is_some_and(|at| at <= now);
        let announces_other_cluster =
            announced.cluster_id.is_some() && announced.cluster_id != actual.cluster_id;
        self.is_holding_back = is_cluster_announced && !announces_other_cluster && !has_timed_out;
        if !self.is_holding_back {
            return actual;
        }

        BootstrapSummary {
            cluster_id: announced.cluster_id,
            config_index: announced.config_index,
            established: announced.established,
            knowledge: None,
            ..actual
        }
    }
}
