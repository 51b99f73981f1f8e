//! Identifies the HTTP proxy, if any, that the environment configures for an AWS service.

use aws_smithy_http_client::Builder;
use aws_smithy_runtime_api::client::http::SharedHttpClient;
use http::Uri;
use hyper_util::client::proxy::matcher::Matcher;

use crate::environment::env_var;

/// The proxy environment variables for each URL scheme, in order of precedence.
const VARIABLES: [(&str, [&str; 4]); 2] = [
    (
        "https",
        ["https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY"],
    ),
    (
        "http",
        ["http_proxy", "HTTP_PROXY", "all_proxy", "ALL_PROXY"],
    ),
];

/// Describes the proxy used for `url` and the variable that sets it, omitting any user name and password.
pub(crate) fn describe_proxy(url: &str) -> Option<String> {
    let url: Uri = url.parse().ok()?;
    // These are the same rules that the SDK's own client uses.
    let proxy = Matcher::from_env().intercept(&url)?;
    let authority = proxy.uri().authority()?.as_str();
    let host = authority.rsplit('@').next()?;

    let (_, names) = VARIABLES
        .iter()
        .find(|(scheme, _)| url.scheme_str() == Some(scheme))?;
    let name = names
        .iter()
        .find(|name| env_var(name).is_some_and(|value| value.contains(host)))?;
    Some(format!("the proxy {host} of {name}"))
}

/// Returns an HTTP client that bypasses any proxy, for the host-local services: instance metadata and container
/// credentials. A proxy could otherwise see the role's keys, or reply with its own.
pub(crate) fn client_without_proxy() -> SharedHttpClient {
    Builder::new().build_http()
}
