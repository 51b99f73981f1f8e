//! Checks the `Host` and `Origin` headers, so that a web page cannot reach the API through the user's browser. The
//! `Host` check stops DNS rebinding, and the `Origin` check stops cross-origin requests.

use std::net::IpAddr;

use axum::{
    extract::Request,
    http::{
        StatusCode, Version,
        header::{HOST, ORIGIN},
        uri::Authority,
    },
};

use super::token_check::PROBE_PATHS;
use crate::http::{listener::ApiConnectionInfo, response::problem::Problem};

/// Accepts a request only if its host is an allowed name for this agent and it is same-origin or has no `Origin`.
/// Requests over a Unix socket always pass, because browsers cannot open one.
pub(crate) fn check(
    request: &Request,
    info: ApiConnectionInfo,
    allowed: &[String],
) -> Result<(), Problem> {
    let Some(local) = info.local else {
        return Ok(());
    };

    // Exempt the health probes, because load balancers send arbitrary host names.
    if PROBE_PATHS.contains(&request.uri().path()) {
        return Ok(());
    }

    require_allowed_host(request, local, allowed)
}

fn require_allowed_host(
    request: &Request,
    local: IpAddr,
    allowed: &[String],
) -> Result<(), Problem> {
    let header = |name| {
        request
            .headers()
            .get(name)
            .and_then(|value| value.to_str().ok())
    };
    let authority = request.uri().authority();
    let origin = header(ORIGIN);

    // Allow HTTP/1.0 without `Host`, as in a load balancer's health check. Browsers never send such a request.
    let names_host = request.headers().contains_key(HOST) || authority.is_some();
    if request.version() == Version::HTTP_10 && !names_host && origin.is_none() {
        return Ok(());
    }

    let requested = match authority {
        Some(authority) => authority.as_str(),
        None => header(HOST).unwrap_or(""),
    };
    if !is_allowed_host(requested, local, allowed) {
        let detail = format!(
            "host {requested:?} is not allowed: connect to localhost or {local}, \
             or start the agent with --http-allow-host and that name"
        );
        return Err(Problem::new(StatusCode::MISDIRECTED_REQUEST, detail));
    }

    let Some(origin) = origin else {
        return Ok(());
    };
    let is_same_origin = origin
        .split_once("://")
        .is_some_and(|(_scheme, host)| host == requested);
    if !is_same_origin {
        let detail =
            format!("cross-origin requests from {origin} are not allowed: use the command line");
        return Err(Problem::new(StatusCode::FORBIDDEN, detail));
    }
    Ok(())
}

/// Returns true if the host in `requested` is a loopback name, the connection's local address, or an allowed name.
/// Ports are ignored, because port forwarding changes them.
fn is_allowed_host(requested: &str, local: IpAddr, allowed: &[String]) -> bool {
    let Ok(authority) = requested.parse::<Authority>() else {
        return false;
    };
    let host = authority.host().trim_end_matches('.').to_lowercase();
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    match bare.parse::<IpAddr>() {
        Ok(ip) => {
            ip.is_loopback() || ip.to_canonical() == local.to_canonical() || allowed.contains(&host)
        }
        Err(_) => host == "localhost" || host.ends_with(".localhost") || allowed.contains(&host),
    }
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderName;

    use super::*;

    #[test]
    fn only_http_1_0_without_origin_may_omit_host_header() {
        let local = "10.0.0.5".parse().unwrap();
        let accepts = |version, headers: &[(HeaderName, &str)]| {
            let request = headers.iter().fold(
                Request::get("/livez").version(version),
                |request, (name, value)| request.header(name, *value),
            );
            require_allowed_host(
                &request.body(axum::body::Body::empty()).unwrap(),
                local,
                &[],
            )
            .is_ok()
        };

        assert!(accepts(Version::HTTP_10, &[]));
        assert!(!accepts(Version::HTTP_11, &[]));
        assert!(!accepts(Version::HTTP_10, &[(HOST, "evil.example")]));
        assert!(!accepts(
            Version::HTTP_10,
            &[(ORIGIN, "http://evil.example")]
        ));
    }

    #[test]
    fn accepts_only_loopback_local_and_allowed_hosts() {
        let local = "10.0.0.5".parse().unwrap();
        let allowed = ["node-1.example.com".to_owned(), "192.0.2.1".to_owned()];

        for ours in [
            "localhost",
            "localhost:7947",
            "LOCALHOST.",
            "agent.localhost",
            "127.0.0.1:1",
            "127.9.9.9",
            "[::1]:7947",
            "10.0.0.5:7947",
            "[::ffff:10.0.0.5]",
            "node-1.example.com:80",
            "192.0.2.1",
        ] {
            assert!(is_allowed_host(ours, local, &allowed), "{ours}");
        }

        for foreign in [
            "",
            "evil.example",
            "localhost.evil.example",
            "10.0.0.6",
            "node-1",
            "a b",
            "[::2]",
        ] {
            assert!(!is_allowed_host(foreign, local, &allowed), "{foreign}");
        }
    }
}
