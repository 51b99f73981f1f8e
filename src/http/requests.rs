//! Collects the API's request counts and latencies for `GET /metrics`.

use std::time::Duration;

use axum::http::StatusCode;
use prometheus_client::{
    metrics::{counter::Counter, family::Family, histogram::Histogram},
    registry::Registry,
};

/// The latency histogram's bucket bounds, in seconds. A response from memory takes 0.1 ms, and clients give up after a
/// few seconds.
const BOUNDS: [f64; 9] = [0.0003, 0.001, 0.003, 0.01, 0.03, 0.1, 0.3, 1.0, 3.0];

/// Response counters, labelled by HTTP status code.
type ByStatus = Family<[(&'static str, u16); 1], Counter>;

/// The API's request metrics, shared by all connections.
#[derive(Debug)]
pub(super) struct Requests {
    answers: ByStatus,
    seconds: Histogram,
}

impl Requests {
    pub(super) fn new() -> Self {
        Self { answers: Family::default(), seconds: Histogram::new(BOUNDS) }
    }

    /// Registers the request metrics. The registry appends a full stop to each help text.
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register("http_requests", "HTTP API responses, by status", self.answers.clone());
        let help = "HTTP API response time, excluding long polls";
        registry.register("http_request_seconds", help, self.seconds.clone());
    }

    /// Counts a response and records its latency. `took` is `None` for a long poll.
    pub(super) fn count(&self, status: StatusCode, took: Option<Duration>) {
        self.answers.get_or_create(&[("code", status.as_u16())]).inc();
        if let Some(took) = took {
            self.seconds.observe(took.as_secs_f64());
        }
    }
}
