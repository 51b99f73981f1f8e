//! Sends authenticated GET requests, retries them, follows pages, and turns failures into messages that name the fix.

use std::{collections::BTreeSet, time::Duration};

use reqwest::{Client, ClientBuilder, StatusCode, Url, redirect};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::retry_after::{self, Pauses};
use crate::{error_chain::format_error_chain, secret::Secret, seeds::FailureKind, spec::REDACTED};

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
        .timeout(REQUEST_TIMEOUT)
        .redirect(redirect::Policy::none())
        .user_agent("chronik-agent");

    builder.build().map_err(|error| {
        let cause = format_error_chain(&error);
        format!(
            "cannot set up HTTPS ({cause}): install the system's CA certificates, or set \
             SSL_CERT_FILE"
        )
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
        for (key, value) in parameters {
            url = with_parameter(&url, key, value);
        }
        url
    }

    /// Reads all pages of a list. One failed page fails the list, because a partial list would lose seeds.
    pub(super) async fn pages<T: Page>(&self, url: Url) -> Result<Vec<T>, ApiError> {
        for _ in 0..LIST_ATTEMPTS {
            let pages = self.follow_pages::<T>(url.clone()).await?;
            // A deletion can move another machine to a page that was already read.
            let has_shrunk = !pages.iter().filter_map(Page::total).is_sorted();
            if !has_shrunk {
                return Ok(pages);
            }
        }

        let message = format!(
            "the list from {} keeps shrinking between pages, so it is read again later",
            self.name
        );
        Err(ApiError::new(FailureKind::Unavailable, message))
    }

    /// Reads the page at `url`, and then each page that the previous one links to. A cycle of links fails in the same
    /// way as too many pages.
    async fn follow_pages<T: Page>(&self, mut url: Url) -> Result<Vec<T>, ApiError> {
        let mut pages = Vec::new();
        let mut visited = BTreeSet::new();
        while pages.len() < MAX_PAGES && !visited.contains(&url) {
            visited.insert(url.clone());
            let page: T = match self.json(url.clone()).await {
                Ok(page) => page,
                Err(mut error) => {
                    // Only the first page's status says whether the list exists.
                    if !pages.is_empty() {
                        error.status = None;
                    }
                    return Err(error);
                }
            };

            let next = page.next(&url).filter(|next| !next.is_empty());
            pages.push(page);
            let Some(next) = next else { return Ok(pages) };

            // The token must not be sent to another host.
            url = match Url::parse(&next) {
                Ok(next) if next.origin() == self.base.origin() => next,
                _ => return Err(self.invalid("it links to a next page at another origin")),
            };
        }
        Err(self.invalid("it has too many pages"))
    }

    pub(super) async fn json<T: DeserializeOwned>(&self, url: Url) -> Result<T, ApiError> {
        serde_json::from_slice(&self.get(url).await?)
            .map_err(|error| self.invalid(&error.to_string()))
    }

    /// Returns the body of a successful response. Retries after a transient failure.
    pub(super) async fn get(&self, url: Url) -> Result<Vec<u8>, ApiError> {
        // While a delay that the server has asked for is still running, no request is sent to this path.
        if let Some(cause) = self.pauses.cause(url.path()) {
            return Err(ApiError::new(FailureKind::Throttled, cause));
        }

        let mut backoffs = RETRY_DELAYS.into_iter();
        loop {
            let error = match self.get_once(url.clone()).await {
                Ok(body) => return Ok(body),
                Err(error) => error,
            };
            // An error without a delay is not retried within this poll.
            let Some(min_delay) = error.retry_after else {
                return Err(error);
            };

            // Later polls must observe the delay too, if this one gives up.
            self.pauses.start(url.path(), min_delay, &error.message);
            if min_delay > MAX_RETRY_DELAY {
                return Err(error);
            }
            let Some(backoff) = backoffs.next() else {
                return Err(error);
            };
            tokio::time::sleep(backoff.max(min_delay)).await;
        }
    }

    /// Sends one request with the token, and returns the body if the status is 200 and the size is within the limit.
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

        if response.status() != StatusCode::OK {
            let requested_delay = retry_after::parse(response.headers());
            return Err(self.error_response(response.status(), requested_delay, &body));
        }
        Ok(body)
    }

    /// Creates the error for a request that got no complete response.
    fn unreachable(&self, error: reqwest::Error) -> ApiError {
        let name = self.name;
        if error.is_builder() {
            let message =
                format!("the token for {name} contains a line break or another invalid character");
            return ApiError::new(FailureKind::Rejected, message);
        }

        let is_timeout = error.is_timeout();
        let cause = format_error_chain(&error.without_url());
        let is_certificate_error = cause.contains("certificate");
        let fix = if cause.contains("CaUsedAsEndEntity") {
            "its certificate is marked as a CA, so give it one with CA:FALSE"
        } else if is_certificate_error {
            "add its CA to the system's certificates, or set SSL_CERT_FILE"
        } else {
            "check the route to it, and HTTPS_PROXY"
        };
        let origin = self.base.origin().ascii_serialization();
        let message = format!("{name} at {origin} cannot be reached ({cause}): {fix}");

        // `None` rules out a retry within this poll. Zero allows one after the usual backoff.
        let retry_after = if is_timeout || is_certificate_error {
            None
        } else {
            Some(Duration::ZERO)
        };
        ApiError {
            retry_after,
            ..ApiError::new(FailureKind::Unavailable, message)
        }
    }

    fn invalid(&self, problem: &str) -> ApiError {
        let name = self.name;
        let problem = self.quote(problem);
        let message = format!(
            "the response from {name} is invalid ({problem}): check the endpoint and any proxy"
        );
        ApiError::new(FailureKind::Unavailable, message)
    }

    /// Creates the error for a response whose status is not 200. `requested_delay` is from its `Retry-After`.
    fn error_response(
        &self,
        status: StatusCode,
        requested_delay: Option<Duration>,
        bytes: &[u8],
    ) -> ApiError {
        let body: Value = serde_json::from_slice(bytes).unwrap_or_default();
        let (kind, problem) = self.classify(status, &body);

        // Each cloud has its own place for the error message.
        let json_detail = ["/error/message", "/message", "/errors/0/reason"]
            .into_iter()
            .find_map(|pointer| body.pointer(pointer)?.as_str());
        let detail = match json_detail {
            Some(detail) => self.quote(detail),
            None => self.quote(&String::from_utf8_lossy(bytes)),
        };
        let message = format!(
            "{} {problem} (HTTP {}: {detail})",
            self.name,
            status.as_u16()
        );

        let retry_after = if kind == FailureKind::Throttled {
            // Without a stated delay, another attempt would only use up more of the quota.
            requested_delay
        } else {
            match status.as_u16() {
                503 => Some(requested_delay.unwrap_or_default()),
                500 | 502 | 504 => Some(Duration::ZERO),
                _ => None,
            }
        };

        ApiError {
            kind,
            message,
            status: Some(status),
            body,
            retry_after,
        }
    }

    /// Returns the category of an error response, and a description that follows the API's name.
    fn classify(&self, status: StatusCode, body: &Value) -> (FailureKind, String) {
        // GCE throttles with 403, and the reason `rateLimitExceeded` or `userRateLimitExceeded`.
        let reason = body
            .pointer("/error/errors/0/reason")
            .and_then(Value::as_str);
        let is_rate_limit = reason.is_some_and(|reason| reason.ends_with("ateLimitExceeded"));
        if status == StatusCode::TOO_MANY_REQUESTS || is_rate_limit {
            let problem = "is throttling requests, so the agent polls less often";
            return (FailureKind::Throttled, problem.to_owned());
        }

        let mut details = body["error"]["details"].as_array().into_iter().flatten();
        let lacks_scope =
            details.any(|detail| detail["reason"] == "ACCESS_TOKEN_SCOPE_INSUFFICIENT");
        let permission = self.permission;
        let problem = match status.as_u16() {
            401 => format!("rejected the credentials: use valid ones with {permission}"),
            403 if lacks_scope => {
                "denied access: give the machine the access scope compute.readonly or \
                 cloud-platform"
                    .to_owned()
            }
            403 => format!("denied access: grant {permission}"),
            300..400 => "sent a redirect: use the final URL in the spec".to_owned(),
            400..500 => "refused the request: check the names in the spec".to_owned(),
            _ => return (FailureKind::Unavailable, "failed".to_owned()),
        };
        (FailureKind::Rejected, problem)
    }

    /// Prepares text from the server for a message. A server or proxy may echo the token.
    pub(super) fn quote(&self, text: &str) -> String {
        let masked = match &self.token {
            Some(token) => text.replace(token.expose(), REDACTED),
            None => text.to_owned(),
        };
        masked.chars().take(MAX_QUOTED_CHARS).collect()
    }
}
