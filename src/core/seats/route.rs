//! Infers from the requests which route the local server follows, `/v1/peers` or `/v1/bootstrap`.
//!
//! A person's read looks like a server's request, except that a server repeats it. None of this is a safeguard: the rules that
//! keep the two routes from making two clusters are in `creator`.

use std::time::{Duration, Instant};

/// Time for which a server counts as asking for its peers after a request.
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
    /// The number of requests for the peers.
    requests: u8,
    /// Set while the last of them is recent.
    pub(super) asks_until: Option<Instant>,
    /// The first request for the decision since then.
    decision_asked_at: Option<Instant>,
}

impl Route {
    /// Returns true if a report has shown that the server starts from its seat.
    pub(crate) fn uses_seat(self) -> bool {
        self.has_launcher || self.is_unnamed
    }

    /// Returns true if more than a single read has asked for the peers.
    pub(crate) fn has_server(self) -> bool {
        self.uses_seat() || self.requests > 1
    }

    pub(crate) fn is_asking(self, now: Instant) -> bool {
        self.asks_until.is_some_and(|until| now < until)
    }

    pub(super) fn note_seat_request(&mut self, now: Instant) {
        self.requests = self.requests.saturating_add(1);
        self.asks_until = Some(now + REQUEST_TIME);
        self.decision_asked_at = None;
    }

    /// Notes a request for the decision. Returns true if it shows that the server does not ask for its peers.
    pub(super) fn note_decision_request(&mut self, now: Instant) -> bool {
        let first = *self.decision_asked_at.get_or_insert(now);
        !self.is_asking(now) || now >= first + DECISION_DELAY
    }
}
