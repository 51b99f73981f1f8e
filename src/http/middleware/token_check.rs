//! Checks the API bearer token, if one is configured. Writes require it on every listener. On listeners that other
//! hosts can reach, reads require it too, except for the health probes, which reveal nothing sensitive.

use axum::{
    extract::Request,
    http::{
        HeaderValue, Method, StatusCode,
        header::{AUTHORIZATION, WWW_AUTHENTICATE},
    },
    response::{IntoResponse, Response},
};

use crate::{
    api::maintenance::FLEET_LOCK_PATHS,
    http::{listener::ListenerExposure, response::problem::Problem},
    storage::api_token::Token,
};

/// The health probe paths, which an orchestrator calls without a token.
pub(crate) const PROBE_PATHS: [&str; 2] = ["/livez", "/readyz"];

/// Returns a 401 response if the request requires the token and lacks it, and `None` otherwise.
pub(crate) fn reject_if_unauthorized(
    request: &Request,
    exposure: ListenerExposure,
    token: Option<&Token>,
) -> Option<Response> {
    if !needs_token(request, exposure) || has_token(request, token, exposure) {
        return None;
    }
    let detail = "this request needs the token in the agent's --http-token-file: send `Authorization: Bearer TOKEN`, \
                  or run the command as a user who can read that file, with --http-token-file FILE";
    let mut refused = if FLEET_LOCK_PATHS.contains(&request.uri().path()) {
        let detail = "this request needs the output of `chronik-agent maintenance token` as the password in the URL";
        Problem::new(StatusCode::UNAUTHORIZED, detail)
            .for_fleet_lock("unauthorized")
            .into_response()
    } else {
        Problem::new(StatusCode::UNAUTHORIZED, detail).into_response()
    };
    let challenge = HeaderValue::from_static("Bearer realm=\"chronik-agent\"");
    refused.headers_mut().insert(WWW_AUTHENTICATE, challenge);
    Some(refused)
}

fn needs_token(request: &Request, exposure: ListenerExposure) -> bool {
    let reads = matches!(*request.method(), Method::GET | Method::HEAD);
    !reads
        || (exposure == ListenerExposure::Exposed && !PROBE_PATHS.contains(&request.uri().path()))
}

/// Returns true if the request carries the token. If no token is configured, all local clients are authorised;
/// configuration validation rejects an exposed address without a token.
fn has_token(request: &Request, token: Option<&Token>, exposure: ListenerExposure) -> bool {
    let Some(token) = token else {
        return exposure == ListenerExposure::Local;
    };
    let mut given = request.headers().get_all(AUTHORIZATION).iter();
    if !FLEET_LOCK_PATHS.contains(&request.uri().path()) {
        return given.any(|given| token.matches_header(given.as_bytes()));
    }
    // A FleetLock client takes only a URL, which can have a password.
    given.any(|given| {
        token.allows_turns(
            basic_to_bearer(given.as_bytes())
                .as_deref()
                .unwrap_or(given.as_bytes()),
        )
    })
}

fn basic_to_bearer(header: &[u8]) -> Option<Vec<u8>> {
    let login = data_encoding::BASE64
        .decode(header.strip_prefix(b"Basic ")?)
        .ok()?;
    Some([b"Bearer ", login.splitn(2, |byte| *byte == b':').nth(1)?].concat())
}
