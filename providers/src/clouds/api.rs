//! Sends authenticated GET requests, retries them, follows pages, and turns failures into messages that name the fix.

use std::{collections::BTreeSet, time::Duration};

use reqwest::{Client, ClientBuilder, StatusCode, Url, redirect};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::retry_after::{self, Pauses};
use crate::{
    discover::FailureKind, error_chain::format_error_chain, secret::Secret, spec::REDACTED,
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The delays before the second and the third attempt of a request, unless the server asks for longer ones.
const RETRY_DELAYS: [Duration; 2] = [Duration::from_millis(200), Duration::from_millis(800)];
/// The longest delay within a poll, which may take 30 s in all.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(5);
/// Number of times that a list is read if it keeps shrinking between pages.
const LIST_ATTEMPTS: usize = 3;
/// Size limit of a response. A full page of machines has a few megabytes.
const MAX_RESPONSE_BYTES: usize = 32 << 20;
/// Limit on the pages of one list. It exceeds what the largest cluster needs.
const MAX_PAGES: usize = 400;
/// Number of characters of an error response that a message quotes.
const MAX_QUOTED_CHARS: usize = 300;

/// A failed request.
#[derive(Debug)]
pub(super) struct ApiError {
    pub(super) kind: FailureKind,
    /// What failed and how to fix it. It contains no token.
    pub(super) message: String,
    /// The status of the response, if there was one.
    pub(super) status: Option<StatusCode>,
    /// The body of the response, or null if it is not JSON.
    pub(super) body: Value,
    /// The minimum delay before another attempt; `None` if the request should be left to the next poll.
    retry_after: Option<Duration>,
}

impl ApiError {
    pub(super) fn new(kind: FailureKind, message: String) -> Self {
        Self {
            kind,
            message,
            status: None,
            body: Value::Null,
            retry_after: None,
        }
    }
}

/// Returns a client that uses the proxy from the environment.
pub(super) fn client() -> Result<Client, String> {
    build(Client::builder())
}

/// Returns a client for a metadata service. It bypasses any proxy, which would otherwise see the tokens.
pub(super) fn client_without_proxy() -> Result<Client, String> {
    build(Client::builder().no_proxy())
}

fn build(builder: ClientBuilder) -> Result<Client, String> {
    let builder = builder
        .connect_timeout(CONNECT_TIMEOUT)
        .timeout(REQUEST_TIMEOUT);
    builder.redirect(redirect::Policy::none()).user_agent("chronik-agent").build().map_err(|error| {
        let cause = format_error_chain(&error);
        format!("cannot set up HTTPS ({cause}): install the system's CA certificates, or set SSL_CERT_FILE")
    })
}

/// One page of a list.
pub(super) trait Page: DeserializeOwned {
    /// Returns the URL of the page after this one, which was read from `current`.
    fn next(&self, current: &Url) -> Option<String>;

    /// Returns the length of the whole list, if the API selects pages by position.
    fn total(&self) -> Option<u64> {
        None
    }
}

/// Returns `url` with the query parameter `key` set to `value`.
pub(super) fn with_parameter(url: &Url, key: &str, value: &str) -> Url {
    let mut changed = url.clone();
    let others = url.query_pairs().filter(|(name, _)| name != key);
    changed
        .query_pairs_mut()
        .clear()
        .extend_pairs(others)
        .append_pair(key, value);
    changed
}

/// An API, with the token for one poll.
#[derive(Debug, Clone)]
pub(super) struct Api {
    pub(super) client: Client,
    /// The API's name in messages.
    pub(super) name: &'static str,
    /// The permission that the requests need.
    pub(super) permission: &'static str,
    pub(super) base: Url,
    pub(super) token: Option<Secret>,
    /// A header to send with each request.
    pub(super) header: Option<(&'static str, String)>,
    pub(super) pauses: Pauses,
}

impl Api {
    /// Returns the URL of a resource. Each segment and parameter is escaped.
    pub(super) fn url(&self, segments: &[&str], parameters: &[(&str, &str)]) -> Url {
        let mut url = self.base.clone();
        if let Ok(mut path) = url.path_segments_mut() {
            path.pop_if_empty().extend(segments);
        }
        parameters
            .iter()
            .fold(url, |url, (key, value)| with_parameter(&url, key, value))
    }

    /// Reads all pages of a list. One failed page fails the list, because a partial list would lose seeds.
    pub(super) async fn pages<T: Page>(&self, url: Url) -> Result<Vec<T>, ApiError> {
        for _ in 0..LIST_ATTEMPTS {
            let pages = self.follow_pages::<T>(url.clone()).await?;
            // A deletion can move another machine to a page that was already read.
            if pages.iter().filter_map(Page::total).is_sorted() {
                return Ok(pages);
            }
        }
        let message = format!(
            "the list from {} keeps shrinking between pages, so it is read again later",
            self.name
        );
        Err(ApiError::new(FailureKind::Unavailable, message))
    }

    async fn follow_pages<T: Page>(&self, mut url: Url) -> Result<Vec<T>, ApiError> {
        let (mut pages, mut seen) = (Vec::new(), BTreeSet::new());
        while pages.len() < MAX_PAGES && seen.insert(url.clone()) {
            // Only the first page's status says whether the list exists.
            let page: T = self.json(url.clone()).await.map_err(|error| ApiError {
                status: error.status.filter(|_| pages.is_empty()),
                ..error
            })?;
            let next = page.next(&url).filter(|next| !next.is_empty());
            pages.push(page);
            let Some(next) = next else { return Ok(pages) };
            // The token must not be sent to another host.
            let next = Url::parse(&next)
                .ok()
                .filter(|next| next.origin() == self.base.origin());
            url = next.ok_or_else(|| self.invalid("it links to a next page at another origin"))?;
        }
        Err(self.invalid("it has too many pages"))
    }

    pub(super) async fn json<T: DeserializeOwned>(&self, url: Url) -> Result<T, ApiError> {
        serde_json::from_slice(&self.get(url).await?)
            .map_err(|error| self.invalid(&error.to_string()))
    }

    /// Returns the body of a successful response. Retries after a transient failure.
    pub(super) async fn get(&self, url: Url) -> Result<Vec<u8>, ApiError> {
        if let Some(cause) = self.pauses.cause(url.path()) {
            return Err(ApiError::new(FailureKind::Throttled, cause));
        }
        let mut delays = RETRY_DELAYS.into_iter();
        loop {
            let result = self.get_once(url.clone()).await;
            let Err(ApiError {
                retry_after: Some(asked),
                message,
                ..
            }) = &result
            else {
                return result;
            };
            self.pauses.start(url.path(), *asked, message);
            let Some(delay) = delays.next().filter(|_| *asked <= MAX_RETRY_DELAY) else {
                return result;
            };
            tokio::time::sleep(delay.max(*asked)).await;
        }
    }

    async fn get_once(&self, url: Url) -> Result<Vec<u8>, ApiError> {
        let mut request = self.client.get(url);
        if let Some(token) = &self.token {
            request = request.bearer_auth(token.expose());
        }
        if let Some((name, value)) = &self.header {
            request = request.header(*name, value);
        }
        let mut response = request
            .send()
            .await
            .map_err(|error| self.unreachable(error))?;
        let mut body = Vec::new();
        while let Some(chunk) = response
            .chunk()
            .await
            .map_err(|error| self.unreachable(error))?
        {
            if body.len() + chunk.len() > MAX_RESPONSE_BYTES {
                return Err(self.invalid("it is larger than 32 MiB"));
            }
            body.extend_from_slice(&chunk);
        }
        if response.status() == StatusCode::OK {
            Ok(body)
        } else {
            Err(self.refusal(
                response.status(),
                retry_after::parse(response.headers()),
                &body,
            ))
        }
    }

    fn unreachable(&self, error: reqwest::Error) -> ApiError {
        let (name, origin) = (self.name, self.base.origin().ascii_serialization());
        if error.is_builder() {
            let message =
                format!("the token for {name} contains a line break or another invalid character");
            return ApiError::new(FailureKind::Rejected, message);
        }
        let is_timeout = error.is_timeout();
        let cause = format_error_chain(&error.without_url());
        let retry_after = (!is_timeout && !cause.contains("certificate")).then_some(Duration::ZERO);
        let fix = if cause.contains("CaUsedAsEndEntity") {
            "its certificate is marked as a CA, so give it one with CA:FALSE"
        } else if cause.contains("certificate") {
            "add its CA to the system's certificates, or set SSL_CERT_FILE"
        } else {
            "check the route to it, and HTTPS_PROXY"
        };
        let message = format!("{name} at {origin} cannot be reached ({cause}): {fix}");
        ApiError {
            retry_after,
            ..ApiError::new(FailureKind::Unavailable, message)
        }
    }

    fn invalid(&self, problem: &str) -> ApiError {
        let (name, problem) = (self.name, self.quote(problem));
        let message = format!(
            "the response from {name} is invalid ({problem}): check the endpoint and any proxy"
        );
        ApiError::new(FailureKind::Unavailable, message)
    }

    fn refusal(&self, status: StatusCode, asked_delay: Option<Duration>, bytes: &[u8]) -> ApiError {
        let Self {
            name, permission, ..
        } = self;
        let body: Value = serde_json::from_slice(bytes).unwrap_or_default();
        let text = |pointer| body.pointer(pointer).and_then(Value::as_str);
        let detail = ["/error/message", "/message", "/errors/0/reason"]
            .into_iter()
            .find_map(text);
        let detail = self.quote(&detail.map_or_else(|| String::from_utf8_lossy(bytes), Into::into));
        // GCE throttles with 403.
        let is_rate_limit =
            text("/error/errors/0/reason").is_some_and(|it| it.ends_with("ateLimitExceeded"));
        let mut details = body["error"]["details"].as_array().into_iter().flatten();
        let lacks_scope = details.any(|it| it["reason"] == "ACCESS_TOKEN_SCOPE_INSUFFICIENT");
        let (kind, problem) = match status.as_u16() {
            code if code == 429 || is_rate_limit => (
                FailureKind::Throttled,
                "is throttling requests, so the agent polls less often".to_owned(),
            ),
            401 => (
                FailureKind::Rejected,
                format!("rejected the credentials: use valid ones with {permission}"),
            ),
            403 if lacks_scope => {
                let problem = "denied access: give the machine the access scope compute.readonly or cloud-platform";
                (FailureKind::Rejected, problem.to_owned())
            }
            403 => (
                FailureKind::Rejected,
                format!("denied access: grant {permission}"),
            ),
            300..400 => (
                FailureKind::Rejected,
                "sent a redirect: use the final URL in the spec".to_owned(),
            ),
            400..500 => (
                FailureKind::Rejected,
                "refused the request: check the names in the spec".to_owned(),
            ),
            _ => (FailureKind::Unavailable, "failed".to_owned()),
        };
        let message = format!("{name} {problem} (HTTP {}: {detail})", status.as_u16());
        let retry_after = match status.as_u16() {
            // Without a stated delay, another attempt would only use up more of the quota.
            _ if kind == FailureKind::Throttled => asked_delay,
            503 => Some(asked_delay.unwrap_or_default()),
            500 | 502 | 504 => Some(Duration::ZERO),
            _ => None,
        };
        ApiError {
            kind,
            message,
            status: Some(status),
            body,
            retry_after,
        }
    }

    /// Prepares text from the server for a message. A server or proxy may echo the token.
    pub(super) fn quote(&self, text: &str) -> String {
        let masked = self.token.iter().fold(text.to_owned(), |text, token| {
            text.replace(token.expose(), REDACTED)
        });
        masked.chars().take(MAX_QUOTED_CHARS).collect()
    }
}
