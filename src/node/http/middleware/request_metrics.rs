//! Collects the API's request counts and latencies for `GET /metrics`.

use std::time::Duration;

use axum::http::StatusCode;
use prometheus_client::{
    metrics::{counter::Counter, family::Family, histogram::Histogram},
    registry::Registry,
};

/// The latency histogram's bucket bounds, in seconds. A response from memory takes 0.1 ms, and clients give up after a
/// few seconds.
const LATENCY_BUCKETS: [f64; 9] = [0.0003, 0.001, 0.003, 0.01, 0.03, 0.1, 0.3, 1.0, 3.0];

/// Response counters, labelled by HTTP status code.
type StatusCodeCounters = Family<[(&'static str, u16); 1], Counter>;

/// The API's request metrics, shared by all connections.
#[derive(Debug)]
pub(crate) struct ApiRequestMetrics {
    responses: StatusCodeCounters,
    latency: Histogram,
}

impl ApiRequestMetrics {
    pub(crate) fn new() -> Self {
        Self {
            responses: Family::default(),
            latency: Histogram::new(LATENCY_BUCKETS),
        }
    }

    /// Registers the request metrics. The registry appends a full stop to each help text.
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register(
            "http_requests",
            "HTTP API responses, by status",
            self.responses.clone(),
        );
        let help = "HTTP API response time, excluding long polls";
        registry.register("http_request_seconds", help, self.latency.clone());
    }

    /// Counts a response and records its latency. `took` is `None` for a long poll.
    pub(crate) fn record(&self, status: StatusCode, took: Option<Duration>) {
        self.responses
            .get_or_create(&[("code", status.as_u16())])
            .inc();
        if let Some(took) = took {
            self.latency.observe(took.as_secs_f64());
        }
    }
}
