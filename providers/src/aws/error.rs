//! Converts SDK errors, which span several lines and dump whole requests, into one-line messages.

use std::{
    borrow::Cow,
    error::Error,
    time::{Duration, SystemTime},
};

use aws_sdk_ec2::{
    error::{ProvideErrorMetadata, SdkError},
    operation::RequestId,
    primitives::{DateTime, DateTimeFormat},
};

use super::{proxy, spec::Service};
use crate::{
    discover::FailureKind, error_chain::format_error_chain, redact::mask, sanitize::one_line,
};

/// Maximum message length, in characters. An access denial includes about a thousand characters of encoded text that
/// only AWS can decode.
const MAX_CHARS: usize = 400;

/// Clock skew above which AWS may reject a signature. AWS allows 5 min; the margin covers the response's time in
/// transit.
const MAX_SKEW: Duration = Duration::from_secs(240);

/// The text with which the TLS library reports an untrusted certificate.
const BAD_CERTIFICATE: &str = "invalid peer certificate";

/// Details of the connection to an AWS service, used in error messages.
#[derive(Debug, Clone, Default)]
pub(crate) struct AwsEndpointInfo {
    /// URL of the service.
    pub(crate) url: String,
    /// Location of the CA bundle, to which a custom certificate would be added.
    pub(crate) bundle: String,
    /// The AWS service being called.
    pub(crate) service: Service,
}

/// A failed poll of AWS for seed addresses. The message begins with the failing component or with the problem.
#[derive(Debug)]
pub(crate) struct AwsPollError {
    /// The category of the failure, which tells the caller how to react.
    pub(crate) kind: FailureKind,
    /// A one-line description.
    pub(crate) message: String,
    /// Whether the AWS client can be reused after this failure.
    pub(crate) session: AwsSessionAction,
    /// True if the service was reached, but failed or did not answer, as EC2 does while a zone is disrupted.
    pub(crate) is_outage: bool,
}

/// What to do with the AWS client, which holds the region and credentials, after a failed poll.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AwsSessionAction {
    /// Reuse the client for the next poll.
    Keep,
    /// Create a new client on the next poll, resolving the region and credentials again.
    Renew,
}

impl AwsPollError {
    /// Creates a poll error after which the AWS client is reused.
    pub(crate) fn new(kind: FailureKind, message: &str) -> Self {
        // Mask before truncating, because a truncated credential would not be recognised.
        let mut message = mask(&one_line(message));
        if let Some((end, _)) = message.char_indices().nth(MAX_CHARS) {
            message.truncate(end);
            message.push('…');
        }
        Self {
            kind,
            message,
            session: AwsSessionAction::Keep,
            is_outage: false,
        }
    }

    /// Creates a failure from the SDK error of an API call.
    pub(crate) fn from_sdk_error<E: ProvideErrorMetadata + Error + 'static>(
        error: &SdkError<E>,
        endpoint: &AwsEndpointInfo,
    ) -> Self {
        use FailureKind::{Rejected, Unavailable};
        let (text, name) = (format_error_chain(error), endpoint.service.name());
        let unreachable = |why: &str| match proxy::describe_proxy(&endpoint.url) {
            Some(proxy) => (
                Unavailable,
                format!("{name} cannot be reached through {proxy}: check the proxy and NO_PROXY"),
            ),
            None => (Unavailable, format!("{name} cannot be reached: {why}")),
        };
        let (kind, message) = match error {
            SdkError::ServiceError(service) => {
                let raw = service.raw();
                let skew = raw.headers().get("date").and_then(Skew::from_date_header);
                return from_error_response(
                    service.err(),
                    (raw.status().as_u16(), error.request_id()),
                    skew,
                    endpoint.service,
                );
            }
            SdkError::TimeoutError(_) => (Unavailable, format!("no answer from {name} in time")),
            SdkError::DispatchFailure(e) if e.is_timeout() => {
                unreachable("is there a route to it (NAT gateway, VPC endpoint)?")
            }
            SdkError::DispatchFailure(e) if e.is_io() && text.contains(BAD_CERTIFICATE) => {
                let bundle = &endpoint.bundle;
                let message = format!(
                    "the certificate of {name} is not trusted: is there a CA bundle at {bundle}, or a proxy in between? \
                     Set AWS_CA_BUNDLE to use your own bundle"
                );
                (Unavailable, message)
            }
            SdkError::DispatchFailure(e) if e.is_io() => unreachable("check region and endpoint"),
            SdkError::DispatchFailure(e) if e.is_user() => {
                (Rejected, "the request cannot be made".to_owned())
            }
            SdkError::DispatchFailure(_) => (Unavailable, format!("the request to {name} failed")),
            SdkError::ResponseError(_) => (
                Unavailable,
                format!("the response from {name} was interrupted"),
            ),
            SdkError::ConstructionFailure(_) => (Rejected, "the request cannot be made".to_owned()),
            _ => (Unavailable, format!("the request to {name} failed")),
        };
        Self {
            is_outage: matches!(error, SdkError::TimeoutError(_)),
            ..Self::new(kind, &format!("{message} ({text})"))
        }
    }
}

/// The difference between this host's clock and AWS's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Skew {
    amount: Duration,
    /// True if this host's clock is behind AWS's.
    is_behind: bool,
}

impl Skew {
    /// Computes the clock skew from the `Date` header of a response.
    fn from_date_header(date: &str) -> Option<Self> {
        let theirs = DateTime::from_str(date, DateTimeFormat::HttpDate).ok()?;
        Some(Self::between(now(), SystemTime::try_from(theirs).ok()?))
    }

    fn between(ours: SystemTime, theirs: SystemTime) -> Self {
        match theirs.duration_since(ours) {
            Ok(by) => Self {
                amount: by,
                is_behind: true,
            },
            Err(e) => Self {
                amount: e.duration(),
                is_behind: false,
            },
        }
    }

    /// Returns an error message if the skew is large enough for the service to reject requests.
    fn error_message(self, service: Service) -> Option<String> {
        let minutes = self.amount.as_secs() / 60;
        let direction = if self.is_behind { "behind" } else { "ahead of" };
        (self.amount > MAX_SKEW).then(|| {
            format!(
                "this host's clock is {minutes} min {direction} {}'s: set it with NTP",
                service.name()
            )
        })
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "AWS compares its clock with this host's"
)]
fn now() -> SystemTime {
    SystemTime::now()
}

/// Creates a failure from an error response.
fn from_error_response<E: ProvideErrorMetadata + Error + 'static>(
    error: &E,
    (status, request_id): (u16, Option<&str>),
    skew: Option<Skew>,
    service: Service,
) -> AwsPollError {
    use FailureKind::{Rejected, Unavailable};
    let name = service.name();
    let Some(code) = error.code() else {
        let sentence =
            format!("the answer is not from {name}: is the endpoint wrong, or a proxy in between?");
        return AwsPollError::new(
            Unavailable,
            &format!("{sentence} (HTTP {status}: {})", format_error_chain(error)),
        );
    };
    let message = error.message().unwrap_or("no message");
    let (kind, session, sentence) = match classify_error_code(code, status, message, service) {
        // A rejection caused by clock skew rarely says so, but the response's `Date` header reveals it.
        AwsErrorClass {
            kind: Rejected,
            session,
            message: sentence,
        } if sentence.contains("credentials") => {
            let clock = skew.and_then(|skew| skew.error_message(service));
            (
                Rejected,
                session,
                clock.unwrap_or_else(|| sentence.into_owned()),
            )
        }
        AwsErrorClass {
            kind,
            session,
            message: sentence,
        } => (kind, session, sentence.into_owned()),
    };
    let id = request_id
        .map(|id| format!(", request {id}"))
        .unwrap_or_default();
    let text = format!("{sentence} ({code}: {message}, HTTP {status}{id})");
    AwsPollError {
        session,
        is_outage: kind == Unavailable,
        ..AwsPollError::new(kind, &text)
    }
}

/// The interpretation of an AWS error code.
struct AwsErrorClass {
    kind: FailureKind,
    session: AwsSessionAction,
    message: Cow<'static, str>,
}

fn classify_error_code(code: &str, status: u16, message: &str, service: Service) -> AwsErrorClass {
    use AwsSessionAction::{Keep, Renew};
    use FailureKind::{Rejected, Throttled, Unavailable};
    let is_clock_error = ["Signature expired", "not yet current"]
        .iter()
        .any(|words| message.contains(words));
    let (kind, session, text) = match code {
        "UnauthorizedOperation" | "AccessDenied" | "AccessDeniedException" => {
            let text = format!(
                "not allowed: the role or user needs the permission {}",
                service.permission()
            );
            return AwsErrorClass {
                kind: Rejected,
                session: Renew,
                message: text.into(),
            };
        }
        "ExpiredToken" | "ExpiredTokenException" | "RequestExpired" => (
            Rejected,
            Renew,
            "the credentials have expired, or this host's clock is wrong",
        ),
        "RequestInTheFuture" | "RequestTimeTooSkewed" => (
            Rejected,
            Renew,
            "this host's clock is wrong: set it with NTP",
        ),
        "SignatureDoesNotMatch" | "InvalidSignatureException" if is_clock_error => (
            Rejected,
            Renew,
            "this host's clock is wrong: set it with NTP",
        ),
        "AuthFailure" => {
            let text = "the credentials are wrong: check access key, secret and session token, and this host's clock";
            (Rejected, Renew, text)
        }
        "InvalidClientTokenId" | "SignatureDoesNotMatch" | "InvalidSignatureException" => (
            Rejected,
            Renew,
            "the credentials are wrong: check access key, secret and session token",
        ),
        "UnrecognizedClientException" | "IncompleteSignature" | "MissingAuthenticationToken" => (
            Rejected,
            Renew,
            "the credentials are wrong: check access key, secret and session token",
        ),
        "OptInRequired" => (
            Rejected,
            Keep,
            "this account may not use the region: enable it, or check region= in the spec",
        ),
        "RequestLimitExceeded" | "Throttling" | "ThrottlingException" | "EC2ThrottledException" => {
            (
                Throttled,
                Keep,
                "the account has exceeded its API rate limit",
            )
        }
        "RequestThrottled" | "TooManyRequestsException" | "SlowDown" => (
            Throttled,
            Keep,
            "the account has exceeded its API rate limit",
        ),
        _ => {
            let (kind, fault) = if status >= 500 {
                (Unavailable, "reported a server error")
            } else {
                (Rejected, "refused the request")
            };
            return AwsErrorClass {
                kind,
                session: Keep,
                message: format!("{} {fault}", service.name()).into(),
            };
        }
    };
    AwsErrorClass {
        kind,
        session,
        message: text.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_clock_skew_in_minutes() {
        let ours = SystemTime::UNIX_EPOCH + Duration::from_secs(10_000);
        let message = |seconds: u64| {
            Skew::between(ours, SystemTime::UNIX_EPOCH + Duration::from_secs(seconds))
                .error_message(Service::Ec2)
        };
        assert_eq!(message(10_000), None);
        assert_eq!(message(10_240), None);
        let behind = "this host's clock is 5 min behind EC2's: set it with NTP";
        assert_eq!(message(10_301).as_deref(), Some(behind));
        let ahead = "this host's clock is 10 min ahead of EC2's: set it with NTP";
        assert_eq!(message(9_400).as_deref(), Some(ahead));
        assert_eq!(Skew::from_date_header("no date"), None);
    }
}
