//! Infers from the requests which route the local server follows, `/v1/peers` or `/v1/bootstrap`.
//!
//! A person's read looks like a server's request, so the latest evidence wins, and none of it is a safeguard. The rules that
//! keep the two routes from making two clusters are in `creator`.

use std::time::{Duration, Instant};

/// Time for which a request for the peers keeps the decision from being `bootstrap`.
const REQUEST_TIME: Duration = Duration::from_mins(1);
/// Time after which a repeated request for the decision shows that the server does not use its seat. A server that does
/// asks for its peers every second while it waits.
const DECISION_DELAY: Duration = Duration::from_secs(5);

/// What the requests to this run of the agent show.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Route {
    /// True if a launcher has asked for the peers.
    pub(crate) has_launcher: bool,
    /// True if the server reports without an id, as only one does that ignores the decision.
    pub(crate) is_unnamed: bool,
    /// Set while the server counts as asking for its peers.
    pub(super) asks_until: Option<Instant>,
    /// The first request for the decision since the last one for the peers.
    decision_asked_at: Option<Instant>,
}

impl Route {
    /// Returns true if a report has shown that the server starts from its seat.
    pub(crate) fn uses_seat(self) -> bool {
        self.has_launcher || self.is_unnamed
    }

    pub(crate) fn is_asking(self, now: Instant) -> bool {
        self.asks_until.is_some_and(|until| now < until)
    }

    pub(super) fn note_seat_request(&mut self, now: Instant) {
        self.asks_until = Some(now + REQUEST_TIME);
        self.decision_asked_at = None;
    }

    /// Forgets the seat unless the server is asking for it, so that a `bootstrap` which is now given out counts.
    pub(super) fn note_decision_request(&mut self, now: Instant) {
        let first = *self.decision_asked_at.get_or_insert(now);
        if !self.is_asking(now) || now >= first + DECISION_DELAY {
            *self = Self::default();
        }
    }
}
