//! Runs the API's middleware: host, token and user checks before each route, and accounting after it. These are plain
//! function calls, because each router layer would clone and box all inner layers on every request.

pub(crate) mod host_check;
mod permission;
pub(crate) mod request_metrics;
pub(crate) mod token_check;
mod user_check;

use axum::{
    Router,
    body::Body,
    response::{IntoResponse as _, Response},
};
use chronik_os::clock::now;
use hyper::{Method, Request, StatusCode, service::Service as _};
use hyper_util::service::TowerToHyperService;
use tokio::sync::Semaphore;

use self::{
    permission::{Change, Deployment, Refusal},
    user_check::UserCheck,
};
use super::{
    endpoints::{clone, local_server},
    listener::{ApiConnectionInfo, ApiPeer, ListenerExposure},
    request::query::is_long_poll,
    response::{problem::Problem, unread_memory_budget},
    routes,
    state::Api,
};
use crate::api::maintenance::FLEET_LOCK_PATHS;

/// The entry point for all requests, which wraps the router in the access checks and accounting.
pub(super) struct ApiMiddleware {
    api: Api,
    routes: TowerToHyperService<Router>,
    /// Limits the long polls on the `--metrics` listener, so that half of all remain for the local server.
    public_polls: Semaphore,
    users: UserCheck,
}

/// The result of the host and token checks.
enum Access {
    Granted,
    Refused(Response),
    /// The request is a change, and the agent has no token.
    DependsOnUser(Change),
    /// The same for a read that counts as the server's request.
    CountsForServer,
}

impl ApiMiddleware {
    pub(super) fn new(api: Api) -> Self {
        let public_polls = Semaphore::new(api.shared.limits.long_polls.div_ceil(2));
        let state_dir = api.shared.configuration.now().config.state_dir.clone();
        Self {
            routes: TowerToHyperService::new(routes::router(api.clone())),
            api,
            public_polls,
            users: UserCheck::load(state_dir),
        }
    }

    /// Checks and routes a request, and records the response in the metrics even if the request is rejected.
    pub(super) async fn handle_request(
        &self,
        request: Request<Body>,
        info: ApiConnectionInfo,
    ) -> Response {
        // A long poll is counted without its latency, which is mostly deliberate waiting.
        let began = if is_long_poll(request.uri()) {
            None
        } else {
            Some(now())
        };

        // The `--metrics` listener checks neither host nor token. It serves only a few read-only paths.
        let response = if info.exposure == ListenerExposure::MetricsOnly {
            self.route_public(request).await.into_response()
        } else {
            match self.check_access(&request, info) {
                Access::Refused(response) => response,
                Access::Granted => self.route_unless_copied(request).await,
                Access::DependsOnUser(change) => {
                    Box::pin(self.route_for_user(request, info.peer, change)).await
                }
                Access::CountsForServer => {
                    Box::pin(self.route_start_request(request, info.peer)).await
                }
            }
        };

        let latency = began.map(|began| began.elapsed());
        self.api.shared.requests.record(response.status(), latency);
        response
    }

    /// Routes a change if the client's user may make it, and remembers the user of the server's first report.
    async fn route_for_user(
        &self,
        request: Request<Body>,
        peer: ApiPeer,
        change: Change,
    ) -> Response {
        let caller = self.users.identify(peer).await;
        if let Err(refusal) = self.users.check(caller, change).await {
            let problem = self.users.explain(refusal, request.uri().path());
            let repeated = local_server::answer_if_repeated(&self.api, request).await;
            return repeated.unwrap_or_else(|| problem.into_response());
        }

        // A report that must wait gets status 503, but is recorded.
        let response = self.route_unless_copied(request).await;
        let has_data = self.api.handle.snapshot().founding.own_data.is_some();
        if !response.status().is_client_error()
            && let Some(uid) = caller.as_server_user(change, has_data)
        {
            self.users.remember(uid).await;
        }
        response
    }

    /// Routes a read of the decision or the peers, which only looks if its user may not report for the server.
    async fn route_start_request(&self, mut request: Request<Body>, peer: ApiPeer) -> Response {
        let caller = self.users.identify(peer).await;
        if let Err(Refusal::NotServerUser { .. }) = self.users.check(caller, Change::Report).await {
            request.extensions_mut().insert(local_server::OtherUser);
        }
        self.route_unless_copied(request).await
    }

    /// While the agent's state may be a copy, paths below `/v1/bootstrap/` and `/v1/voters/` get 409.
    async fn route_unless_copied(&self, request: Request<Body>) -> Response {
        match clone::refusal(&self.api, &request) {
            Some(problem) => problem.into_response(),
            None => self.route(request).await,
        }
    }

    async fn route(&self, request: Request<Body>) -> Response {
        let Ok(response) = self.routes.call(request).await;
        unread_memory_budget::charge_quota(response, &self.api.shared.unread_quota)
    }

    /// Routes a request to the `--metrics` listener, whose clients are not authenticated.
    async fn route_public(&self, request: Request<Body>) -> Result<Response, Problem> {
        let unavailable = |detail| Problem::new(StatusCode::SERVICE_UNAVAILABLE, detail);

        match request.uri().path() {
            "/metrics" | "/livez" | "/readyz" => Ok(self.route(request).await),
            "/v1/servers" | "/v1/servers/prometheus" => {
                if !is_long_poll(request.uri()) {
                    return Ok(self.route(request).await);
                }

                // These long polls have a limit of their own, so that unauthenticated clients cannot take every permit.
                let Ok(_permit) = self.public_polls.try_acquire() else {
                    return Err(unavailable("too many requests are waiting for a change"));
                };
                Ok(self.route(request).await)
            }
            "/v1/health" => {
                let response = self.route(request).await;
                if response.status() == StatusCode::SERVICE_UNAVAILABLE {
                    // Withhold the reasons, which can quote the server's errors and the output of hooks.
                    let detail = "the check failed; the same path on the agent's API says why";
                    return Err(unavailable(detail));
                }
                Ok(response)
            }
            _ => {
                let detail = "this address serves only /metrics, /livez, /readyz, /v1/health and /v1/servers";
                Err(Problem::new(StatusCode::NOT_FOUND, detail))
            }
        }
    }

    fn check_access(&self, request: &Request<Body>, info: ApiConnectionInfo) -> Access {
        let configuration = self.api.shared.configuration.now();
        let allowed_hosts = &configuration.config.http_allow_hosts;
        if let Err(problem) = host_check::check(request, info, allowed_hosts) {
            return Access::Refused(problem.into_response());
        }

        // FleetLock is the protocol with which an OS updater asks to reboot. The lock is this host's turn to stop its
        // server, so a client on another host would take the wrong turn.
        let is_fleet_lock = FLEET_LOCK_PATHS.contains(&request.uri().path());
        let is_over_network = info
            .local
            .is_some_and(|ip| !ip.to_canonical().is_loopback());
        if is_fleet_lock && is_over_network {
            let detail = "the lock is for the agent's own host, \
                          so each client must call its local agent on loopback";
            let problem = Problem::new(StatusCode::FORBIDDEN, detail);
            return Access::Refused(problem.for_fleet_lock("invalid_request").into_response());
        }

        let token = configuration.token.as_ref();
        if let Some(refusal) = token_check::reject_if_unauthorized(request, info.exposure, token) {
            return Access::Refused(refusal);
        }

        // A token replaces the check of the user, so that a proxy which runs as root cannot lend its rights.
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
        let is_start_request = matches!(request.uri().path(), "/v1/peers" | "/v1/bootstrap")
            && !request
                .uri()
                .query()
                .is_some_and(|query| query.contains("look=true"));
        if is_read && is_start_request && self.users.knows_server_user() && token.is_none() {
            return Access::CountsForServer;
        }
        if is_read || token.is_some() {
            return Access::Granted;
        }

        let deployment = Deployment {
            has_driver: configuration.config.server.is_some(),
            has_statefulset: configuration.config.statefulset.is_some(),
        };
        Access::DependsOnUser(Change::of(
            request.method(),
            request.uri().path(),
            deployment,
        ))
    }
}
