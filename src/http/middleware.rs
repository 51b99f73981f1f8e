//! Runs the API's middleware: host and token checks before each route, and accounting after it. These are plain
//! function calls, because each router layer would clone and box all inner layers on every request.

pub(crate) mod host_check;
pub(crate) mod request_metrics;
pub(crate) mod token_check;

use axum::{
    Router,
    body::Body,
    response::{IntoResponse as _, Response},
};
use hyper::{Request, StatusCode, service::Service as _};
use hyper_util::service::TowerToHyperService;
use tokio::sync::Semaphore;

use super::{
    endpoints::clone,
    listener::{ApiConnectionInfo, ListenerExposure},
    response::{problem::Problem, unread_memory_budget},
    routes,
    state::Api,
};
use crate::{api::maintenance::FLEET_LOCK_PATHS, os::clock::now};

/// The entry point for all requests, which wraps the router in the access checks and accounting.
pub(super) struct ApiMiddleware {
    api: Api,
    routes: TowerToHyperService<Router>,
    /// Limits the long polls on the `--metrics` listener, so that half of all remain for the local server.
    public_polls: Semaphore,
}

impl ApiMiddleware {
    pub(super) fn new(api: Api) -> Self {
        let public_polls = Semaphore::new(api.shared.limits.long_polls.div_ceil(2));
        Self {
            routes: TowerToHyperService::new(routes::router(api.clone())),
            api,
            public_polls,
        }
    }

    /// Checks and routes a request, and records the response in the metrics even if the request is rejected.
    pub(super) async fn handle_request(
        &self,
        request: Request<Body>,
        info: ApiConnectionInfo,
    ) -> Response {
        let is_long_poll = request
            .uri()
            .query()
            .is_some_and(|query| query.contains("index="));
        let began = (!is_long_poll).then(now);
        let response = if info.exposure == ListenerExposure::MetricsOnly {
            self.route_public(request).await.into_response()
        } else if let Some(refusal) = self.check_access(&request, info) {
            refusal
        } else if let Some(problem) = clone::refusal(&self.api, &request) {
            problem.into_response()
        } else {
            self.route(request).await
        };
        self.api
            .shared
            .requests
            .record(response.status(), began.map(|began| began.elapsed()));
        response
    }

    async fn route(&self, request: Request<Body>) -> Response {
        let Ok(response) = self.routes.call(request).await;
        unread_memory_budget::charge_quota(response, &self.api.shared.unread_quota)
    }

    /// Routes a request to the `--metrics` listener, whose clients are not authenticated.
    async fn route_public(&self, request: Request<Body>) -> Result<Response, Problem> {
        let unavailable = |detail| Problem::new(StatusCode::SERVICE_UNAVAILABLE, detail);
        match request.uri().path() {
            "/metrics" | "/livez" => Ok(self.route(request).await),
            "/v1/servers" | "/v1/servers/prometheus" => {
                let mut query =
                    form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes());
                let permit = query
                    .any(|(key, _)| key == "index")
                    .then(|| self.public_polls.try_acquire());
                let _permit = permit
                    .transpose()
                    .map_err(|_| unavailable("too many requests are waiting for a change"))?;
                Ok(self.route(request).await)
            }
            // The reasons can quote the server's errors and the output of hooks.
            "/v1/health" => Some(self.route(request).await)
                .filter(|response| response.status() != StatusCode::SERVICE_UNAVAILABLE)
                .ok_or_else(|| {
                    unavailable("the check failed; the same path on the agent's API says why")
                }),
            _ => {
                let detail =
                    "this address serves only /metrics, /livez, /v1/health and /v1/servers";
                Err(Problem::new(StatusCode::NOT_FOUND, detail))
            }
        }
    }

    fn check_access(&self, request: &Request<Body>, info: ApiConnectionInfo) -> Option<Response> {
        let configuration = self.api.shared.configuration.now();
        match host_check::check(request, info, &configuration.config.http_allow_hosts) {
            Err(problem) => Some(problem.into_response()),
            Ok(())
                if FLEET_LOCK_PATHS.contains(&request.uri().path())
                    && info
                        .local
                        .is_some_and(|ip| !ip.to_canonical().is_loopback()) =>
            {
                let detail = "the lock is for the agent's own host, so each client must call its local agent on loopback";
                Some(
                    Problem::new(StatusCode::FORBIDDEN, detail)
                        .for_fleet_lock("invalid_request")
                        .into_response(),
                )
            }
            Ok(()) => token_check::reject_if_unauthorized(
                request,
                info.exposure,
                configuration.token.as_ref(),
            ),
        }
    }
}
