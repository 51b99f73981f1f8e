//! Runs the API's middleware: host and token checks before each route, and accounting after it. These are plain
//! function calls, because each router layer would clone and box all inner layers on every request.

pub(crate) mod host_check;
pub(crate) mod request_metrics;
pub(crate) mod token_check;

use std::time::Instant;

use axum::{
    Router,
    body::Body,
    response::{IntoResponse as _, Response},
};
use hyper::{Request, StatusCode, service::Service as _};
use hyper_util::service::TowerToHyperService;

use super::{
    endpoints::clone,
    listener::{ApiConnectionInfo, ListenerExposure},
    response::{problem::Problem, unread_memory_budget},
    routes,
    state::Api,
};

/// The entry point for all requests, which wraps the router in the access checks and accounting.
pub(super) struct ApiMiddleware {
    api: Api,
    routes: TowerToHyperService<Router>,
}

impl ApiMiddleware {
    pub(super) fn new(api: Api) -> Self {
        Self { routes: TowerToHyperService::new(routes::router(api.clone())), api }
    }

    /// Checks and routes a request, and records the response in the metrics even if the request is rejected.
    pub(super) async fn handle_request(&self, request: Request<Body>, info: ApiConnectionInfo) -> Response {
        let is_long_poll = request.uri().query().is_some_and(|query| query.contains("index="));
        let began = (!is_long_poll).then(now);
        let response = if let Some(refusal) = self.check_access(&request, info) {
            refusal
        } else if let Some(problem) = clone::refusal(&self.api, &request) {
            problem.into_response()
        } else {
            let Ok(response) = self.routes.call(request).await;
            unread_memory_budget::charge_quota(response, &self.api.shared.unread_quota)
        };
        self.api.shared.requests.record(response.status(), began.map(|began| began.elapsed()));
        response
    }

    fn check_access(&self, request: &Request<Body>, info: ApiConnectionInfo) -> Option<Response> {
        if info.exposure == ListenerExposure::MetricsOnly {
            let is_served = matches!(request.uri().path(), "/metrics" | "/livez");
            let detail = "this address serves only /metrics and /livez".to_owned();
            return (!is_served).then(|| Problem::new(StatusCode::NOT_FOUND, detail).into_response());
        }
        let configuration = self.api.shared.configuration.now();
        match host_check::check(request, info, &configuration.config.http_allow_hosts) {
            Err(problem) => Some(problem.into_response()),
            Ok(()) => {
                token_check::reject_if_unauthorized(request, info.exposure, configuration.token.as_ref())
            }
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "the HTTP layer is outside the sans-IO core")]
fn now() -> Instant {
    Instant::now()
}
