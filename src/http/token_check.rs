//! The check of the token, if the agent has one: changes need it on every address. On an address that other hosts reach,
//! everything needs it but the probes, which tell nothing that is worth hiding.

use axum::{
    extract::Request,
    http::{
        HeaderValue, Method, StatusCode,
        header::{AUTHORIZATION, WWW_AUTHENTICATE},
    },
    response::{IntoResponse, Response},
};

use super::{listener::Reach, problem::Problem};
use crate::token::Token;

/// Paths for an orchestrator's probes, which bring no token.
pub(super) const PROBES: [&str; 2] = ["/livez", "/readyz"];

/// The answer to a request that needs the token and does not bring it; `None` for all others.
pub(super) fn refusal(request: &Request, reach: Reach, token: Option<&Token>) -> Option<Response> {
    if !needs_token(request, reach) || has_token(request, token, reach) {
        return None;
    }
    let detail = "this needs the token of the agent's --http-token-file: send `Authorization: Bearer TOKEN`, or give \
                  the command --http-token-file FILE";
    let mut refused = Problem::new(StatusCode::UNAUTHORIZED, detail).into_response();
    let how = HeaderValue::from_static("Bearer realm=\"chronik-agent\"");
    refused.headers_mut().insert(WWW_AUTHENTICATE, how);
    Some(refused)
}

fn needs_token(request: &Request, reach: Reach) -> bool {
    let reads = matches!(*request.method(), Method::GET | Method::HEAD);
    !reads || (reach == Reach::Exposed && !PROBES.contains(&request.uri().path()))
}

/// True if the request brings the token. Without a token clients on this host may do everything; the configuration
/// refuses an exposed address without one.
fn has_token(request: &Request, token: Option<&Token>, reach: Reach) -> bool {
    let Some(token) = token else { return reach == Reach::Local };
    let mut given = request.headers().get_all(AUTHORIZATION).iter();
    given.any(|given| token.is_in(given.as_bytes()))
}
