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
use aws_smithy_runtime_api::client::result::DispatchFailure;

use super::{proxy, spec::Service};
use crate::{
    error_chain::format_error_chain, redact::mask, sanitize::one_line, seeds::FailureKind,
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

        let details = format_error_chain(error);
        let name = endpoint.service.name();
        let (kind, message) = match error {
            SdkError::ServiceError(service_error) => {
                let response = service_error.raw();
                let skew = response
                    .headers()
                    .get("date")
                    .and_then(Skew::from_date_header);
                return from_error_response(
                    service_error.err(),
                    response.status().as_u16(),
                    error.request_id(),
                    skew,
                    endpoint.service,
                );
            }
            SdkError::TimeoutError(_) => (Unavailable, format!("no answer from {name} in time")),
            SdkError::DispatchFailure(failure) => {
                classify_dispatch_failure(failure, &details, endpoint)
            }
            SdkError::ResponseError(_) => (
                Unavailable,
                format!("the response from {name} was interrupted"),
            ),
            SdkError::ConstructionFailure(_) => (Rejected, "the request cannot be made".to_owned()),
            _ => (Unavailable, format!("the request to {name} failed")),
        };

        Self {
            // After an outage, callers ask again by zone or by instance, which cannot help if no connection is made.
            is_outage: matches!(error, SdkError::TimeoutError(_)),
            ..Self::new(kind, &format!("{message} ({details})"))
        }
    }
}

/// Categorises and describes a request that could not be sent. `details` is the SDK's own message.
fn classify_dispatch_failure(
    failure: &DispatchFailure,
    details: &str,
    endpoint: &AwsEndpointInfo,
) -> (FailureKind, String) {
    let name = endpoint.service.name();
    if failure.is_user() {
        return (
            FailureKind::Rejected,
            "the request cannot be made".to_owned(),
        );
    }

    let message = if failure.is_timeout() {
        let hint = "is there a route to it (NAT gateway, VPC endpoint)?";
        describe_unreachable(endpoint, hint)
    } else if failure.is_io() && details.contains(BAD_CERTIFICATE) {
        let bundle = &endpoint.bundle;
        format!(
            "the certificate of {name} is not trusted: is there a CA bundle at {bundle}, or a \
             proxy in between? Set AWS_CA_BUNDLE to use your own bundle"
        )
    } else if failure.is_io() {
        describe_unreachable(endpoint, "check region and endpoint")
    } else {
        format!("the request to {name} failed")
    };
    (FailureKind::Unavailable, message)
}

/// Describes a failure to connect. Points to the proxy if one is used, and otherwise gives `hint`.
fn describe_unreachable(endpoint: &AwsEndpointInfo, hint: &str) -> String {
    let name = endpoint.service.name();
    match proxy::describe_proxy(&endpoint.url) {
        Some(proxy) => {
            format!("{name} cannot be reached through {proxy}: check the proxy and NO_PROXY")
        }
        None => format!("{name} cannot be reached: {hint}"),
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
        if self.amount <= MAX_SKEW {
            return None;
        }

        let minutes = self.amount.as_secs() / 60;
        let direction = if self.is_behind { "behind" } else { "ahead of" };
        Some(format!(
            "this host's clock is {minutes} min {direction} {}'s: set it with NTP",
            service.name()
        ))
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
    status: u16,
    request_id: Option<&str>,
    skew: Option<Skew>,
    service: Service,
) -> AwsPollError {
    let name = service.name();
    let Some(code) = error.code() else {
        let details = format_error_chain(error);
        let text = format!(
            "the answer is not from {name}: is the endpoint wrong, or a proxy in between? \
             (HTTP {status}: {details})"
        );
        return AwsPollError::new(FailureKind::Unavailable, &text);
    };

    let message = error.message().unwrap_or("no message");
    let class = classify_error_code(code, status, message, service);

    // A rejection caused by clock skew rarely says so, but the response's `Date` header reveals it.
    let mut summary = class.message;
    if class.may_be_clock_skew
        && let Some(skew_message) = skew.and_then(|skew| skew.error_message(service))
    {
        summary = skew_message.into();
    }

    let request = match request_id {
        Some(id) => format!(", request {id}"),
        None => String::new(),
    };
    let text = format!("{summary} ({code}: {message}, HTTP {status}{request})");
    AwsPollError {
        session: class.session,
        // Only a 5xx status with an otherwise unclassified code is `Unavailable` here.
        is_outage: class.kind == FailureKind::Unavailable,
        ..AwsPollError::new(class.kind, &text)
    }
}

/// The interpretation of an AWS error code.
struct AwsErrorClass {
    kind: FailureKind,
    session: AwsSessionAction,
    message: Cow<'static, str>,
    /// True if the error blames the credentials, which a wrong clock also makes AWS do.
    may_be_clock_skew: bool,
}

impl AwsErrorClass {
    /// An error after which the client is reused.
    fn keep_session(kind: FailureKind, message: impl Into<Cow<'static, str>>) -> Self {
        Self {
            kind,
            session: AwsSessionAction::Keep,
            message: message.into(),
            may_be_clock_skew: false,
        }
    }

    /// A rejection after which the credentials are resolved again.
    fn renew_session(message: impl Into<Cow<'static, str>>) -> Self {
        Self {
            kind: FailureKind::Rejected,
            session: AwsSessionAction::Renew,
            message: message.into(),
            may_be_clock_skew: false,
        }
    }

    /// A rejection of the credentials themselves.
    fn bad_credentials(message: &'static str) -> Self {
        Self {
            may_be_clock_skew: true,
            ..Self::renew_session(message)
        }
    }
}

/// Maps an AWS error code to a kind of failure and a message. Errors about credentials, permissions or the clock also
/// discard the session, so that the next poll resolves the credentials again.
fn classify_error_code(code: &str, status: u16, message: &str, service: Service) -> AwsErrorClass {
    use FailureKind::{Rejected, Throttled, Unavailable};
    const WRONG_CLOCK: &str = "this host's clock is wrong: set it with NTP";

    let mentions_clock =
        message.contains("Signature expired") || message.contains("not yet current");
    match code {
        "UnauthorizedOperation" | "AccessDenied" | "AccessDeniedException" => {
            let permission = service.permission();
            let text = format!("not allowed: the role or user needs the permission {permission}");
            AwsErrorClass::renew_session(text)
        }
        "ExpiredToken" | "ExpiredTokenException" | "RequestExpired" => {
            let text = "the credentials have expired, or this host's clock is wrong";
            AwsErrorClass::bad_credentials(text)
        }
        "RequestInTheFuture" | "RequestTimeTooSkewed" => AwsErrorClass::renew_session(WRONG_CLOCK),
        "SignatureDoesNotMatch" | "InvalidSignatureException" if mentions_clock => {
            AwsErrorClass::renew_session(WRONG_CLOCK)
        }
        "AuthFailure" => AwsErrorClass::bad_credentials(
            "the credentials are wrong: check access key, secret and session token, and this \
             host's clock",
        ),
        "InvalidClientTokenId"
        | "SignatureDoesNotMatch"
        | "InvalidSignatureException"
        | "UnrecognizedClientException"
        | "IncompleteSignature"
        | "MissingAuthenticationToken" => {
            let text = "the credentials are wrong: check access key, secret and session token";
            AwsErrorClass::bad_credentials(text)
        }
        "OptInRequired" => {
            let text =
                "this account may not use the region: enable it, or check region= in the spec";
            AwsErrorClass::keep_session(Rejected, text)
        }
        "RequestLimitExceeded"
        | "Throttling"
        | "ThrottlingException"
        | "EC2ThrottledException"
        | "RequestThrottled"
        | "TooManyRequestsException"
        | "SlowDown" => {
            AwsErrorClass::keep_session(Throttled, "the account has exceeded its API rate limit")
        }
        _ => {
            let (kind, problem) = if status >= 500 {
                (Unavailable, "reported a server error")
            } else {
                (Rejected, "refused the request")
            };
            AwsErrorClass::keep_session(kind, format!("{} {problem}", service.name()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_clock_skew_in_minutes() {
        let ours = SystemTime::UNIX_EPOCH + Duration::from_secs(10_000);
        let error_if_ec2_is_at =
            |time: SystemTime| Skew::between(ours, time).error_message(Service::Ec2);
        let second = Duration::from_secs(1);
        let minute = Duration::from_secs(60);

        // A difference of up to four minutes is tolerated.
        assert_eq!(error_if_ec2_is_at(ours), None);
        assert_eq!(error_if_ec2_is_at(ours + 4 * minute), None);

        let behind = "this host's clock is 5 min behind EC2's: set it with NTP";
        assert_eq!(
            error_if_ec2_is_at(ours + 5 * minute + second).as_deref(),
            Some(behind)
        );

        let ahead = "this host's clock is 10 min ahead of EC2's: set it with NTP";
        assert_eq!(
            error_if_ec2_is_at(ours - 10 * minute).as_deref(),
            Some(ahead)
        );
    }

    #[test]
    fn invalid_date_header_gives_no_skew() {
        assert_eq!(Skew::from_date_header("no date"), None);
    }

    #[test]
    fn signature_error_blames_the_clock_only_if_its_message_does() {
        let wrong_clock = "this host's clock is wrong: set it with NTP";
        let wrong_key = "the credentials are wrong: check access key, secret and session token";

        for (message, expected) in [
            ("Signature expired: 20270104T010000Z", wrong_clock),
            ("Signature not yet current: 20270104T010000Z", wrong_clock),
            ("The request signature does not match", wrong_key),
        ] {
            let class = classify_error_code("SignatureDoesNotMatch", 403, message, Service::Ec2);

            assert_eq!(class.message, expected, "{message}");
        }
    }

    #[test]
    fn only_errors_about_credentials_permissions_or_the_clock_renew_the_session() {
        use AwsSessionAction::{Keep, Renew};
        use FailureKind::{Rejected, Throttled, Unavailable};

        for (code, status, kind, session, may_be_clock_skew) in [
            ("UnauthorizedOperation", 403, Rejected, Renew, false),
            ("RequestExpired", 400, Rejected, Renew, true),
            ("RequestTimeTooSkewed", 403, Rejected, Renew, false),
            ("AuthFailure", 401, Rejected, Renew, true),
            ("InvalidClientTokenId", 403, Rejected, Renew, true),
            ("OptInRequired", 401, Rejected, Keep, false),
            ("RequestLimitExceeded", 503, Throttled, Keep, false),
            ("InvalidParameterValue", 400, Rejected, Keep, false),
            ("InternalError", 500, Unavailable, Keep, false),
        ] {
            let class = classify_error_code(code, status, "", Service::Ec2);

            assert_eq!(class.kind, kind, "{code}");
            assert_eq!(class.session, session, "{code}");
            assert_eq!(class.may_be_clock_skew, may_be_clock_skew, "{code}");
        }
    }

    /// Listing by zone helps only in an outage, and would add calls to an account that is throttled.
    #[test]
    fn only_a_server_error_is_an_outage() {
        for (code, status, is_outage) in [
            ("InternalError", 500, true),
            ("RequestLimitExceeded", 503, false),
            ("UnauthorizedOperation", 403, false),
        ] {
            let response = aws_sdk_ec2::error::ErrorMetadata::builder()
                .code(code)
                .build();

            let error = from_error_response(&response, status, None, None, Service::Ec2);

            assert_eq!(error.is_outage, is_outage, "{code}");
        }
    }
}
