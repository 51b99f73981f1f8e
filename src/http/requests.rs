//! Requests as they are counted for `GET /metrics`.

use std::time::Duration;

use axum::http::StatusCode;
use prometheus_client::{
    metrics::{counter::Counter, family::Family, histogram::Histogram},
    registry::Registry,
};

/// Seconds up to which answers are told apart: one from memory takes a tenth of a millisecond, and a client gives up after seconds.
const BOUNDS: [f64; 9] = [0.0003, 0.001, 0.003, 0.01, 0.03, 0.1, 0.3, 1.0, 3.0];

/// Answers by their status.
type ByStatus = Family<[(&'static str, u16); 1], Counter>;

/// The counters, which all requests share.
#[derive(Debug)]
pub(super) struct Requests {
    answers: ByStatus,
    seconds: Histogram,
}

impl Requests {
    pub(super) fn new() -> Self {
        Self { answers: Family::default(), seconds: Histogram::new(BOUNDS) }
    }

    /// Shows the counters in a registry, which ends each sentence.
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register("http_requests", "Answers of this API, by status", self.answers.clone());
        let help = "Time to an answer, but for requests that wait for a change";
        registry.register("http_request_seconds", help, self.seconds.clone());
    }

    /// Counts an answer, and the time that it took unless it waited for a change.
    pub(super) fn count(&self, status: StatusCode, took: Option<Duration>) {
        self.answers.get_or_create(&[("code", status.as_u16())]).inc();
        if let Some(took) = took {
            self.seconds.observe(took.as_secs_f64());
        }
    }
}
