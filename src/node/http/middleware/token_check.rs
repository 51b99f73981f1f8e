//! Checks the API bearer token, if one is configured. Writes require it on every listener. On listeners that other
//! hosts can reach, reads require it too, except for the health probes, whatever their query, and for a browser's request
//! for the status page, which holds no data and asks for the token itself.

use axum::{
    extract::Request,
    http::{
        HeaderValue, Method, StatusCode,
        header::{ACCEPT, AUTHORIZATION, WWW_AUTHENTICATE},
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

/// The status page, and the path that redirects to it.
const PAGE_PATHS: [&str; 2] = ["/ui", "/"];

/// Returns a 401 response if the request requires the token and lacks it, and `None` otherwise.
pub(crate) fn reject_if_unauthorized(
    request: &Request,
    exposure: ListenerExposure,
    token: Option<&Token>,
) -> Option<Response> {
    if !needs_token(request, exposure) || has_token(request, token, exposure) {
        return None;
    }

    // A FleetLock client, an OS updater that asks to reboot, takes only a URL and reads errors in its own format.
    let problem = if FLEET_LOCK_PATHS.contains(&request.uri().path()) {
        let detail = "this request needs the output of `chronik-agent maintenance token` \
                      as the password in the URL";
        Problem::new(StatusCode::UNAUTHORIZED, detail).for_fleet_lock("unauthorized")
    } else {
        let detail = "this request needs the token in the agent's --http-token-file: \
                      send `Authorization: Bearer TOKEN`, or run the command as a user \
                      who can read that file, with --http-token-file FILE";
        Problem::new(StatusCode::UNAUTHORIZED, detail)
    };

    let mut refused = problem.into_response();
    let challenge = HeaderValue::from_static("Bearer realm=\"chronik-agent\"");
    refused.headers_mut().insert(WWW_AUTHENTICATE, challenge);
    Some(refused)
}

fn needs_token(request: &Request, exposure: ListenerExposure) -> bool {
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
    if !is_read {
        return true;
    }

    let is_probe = PROBE_PATHS.contains(&request.uri().path());
    exposure == ListenerExposure::Exposed && !is_probe && !is_browser_opening_page(request)
}

fn is_browser_opening_page(request: &Request) -> bool {
    let accepted = request
        .headers()
        .get(ACCEPT)
        .and_then(|value| value.to_str().ok());
    PAGE_PATHS.contains(&request.uri().path())
        && accepted.is_some_and(|types| types.contains("text/html"))
}

/// Returns true if the request carries the token. If no token is configured, local clients pass on to `user_check`;
/// configuration validation rejects an exposed address without a token.
fn has_token(request: &Request, token: Option<&Token>, exposure: ListenerExposure) -> bool {
    let Some(token) = token else {
        return exposure == ListenerExposure::Local;
    };

    let mut headers = request.headers().get_all(AUTHORIZATION).iter();
    if !FLEET_LOCK_PATHS.contains(&request.uri().path()) {
        return headers.any(|header| token.matches_header(header.as_bytes()));
    }

    // A FleetLock client takes only a URL, which can have a password.
    headers.any(|header| {
        let converted = basic_to_bearer(header.as_bytes());
        // This accepts the token itself, or the password that `maintenance token` derives from it.
        token.allows_turns(converted.as_deref().unwrap_or(header.as_bytes()))
    })
}

/// Converts a `Basic` authorization header to a `Bearer` header with the password as its token.
fn basic_to_bearer(header: &[u8]) -> Option<Vec<u8>> {
    let encoded = header.strip_prefix(b"Basic ")?;
    let login = data_encoding::BASE64.decode(encoded).ok()?;
    let password = login.splitn(2, |byte| *byte == b':').nth(1)?;
    Some([b"Bearer ", password].concat())
}
