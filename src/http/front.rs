//! The front of the API: the checks before each route, and the counts behind it. They are plain calls in one function, because
//! each layer of a router clones and boxes all the layers below it for every request.

use std::time::Instant;

use axum::{
    Router,
    body::Body,
    response::{IntoResponse as _, Response},
};
use hyper::{Request, service::Service as _};
use hyper_util::service::TowerToHyperService;

use super::{host_check, listener::Arrival, routes, state::Api, token_check, untaken};

/// The only way to the routes.
pub(super) struct Front {
    api: Api,
    routes: TowerToHyperService<Router>,
}

impl Front {
    pub(super) fn new(api: Api) -> Self {
        Self { routes: TowerToHyperService::new(routes::router(api.clone())), api }
    }

    /// Answers a request or refuses it, and counts either.
    pub(super) async fn answer(&self, request: Request<Body>, arrival: Arrival) -> Response {
        let waits = request.uri().query().is_some_and(|query| query.contains("index="));
        let began = (!waits).then(now);
        let response = if let Some(refusal) = self.refusal(&request, arrival) {
            refusal
        } else {
            let Ok(response) = self.routes.call(request).await;
            untaken::count(response, &self.api.shared.untaken)
        };
        self.api.shared.requests.count(response.status(), began.map(|began| began.elapsed()));
        response
    }

    fn refusal(&self, request: &Request<Body>, arrival: Arrival) -> Option<Response> {
        let configuration = self.api.shared.configuration.now();
        match host_check::check(request, arrival, &configuration.config.http_allow_hosts) {
            Err(problem) => Some(problem.into_response()),
            Ok(()) => token_check::refusal(request, arrival.reach, configuration.token.as_ref()),
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "how long an answer takes is no matter of the core")]
fn now() -> Instant {
    Instant::now()
}
