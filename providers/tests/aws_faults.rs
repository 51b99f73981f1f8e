//! Tests every known failure of an EC2 endpoint: the error message, the number of attempts, the failure kind, and
//! recovery on the next valid response.

use chronik_providers::{Coverage, Discover, DiscoverError, FailureKind, Spec};

use crate::{
    aws::{ONE_INSTANCE, REGION_AND_CREDENTIALS},
    black_hole::BlackHole,
    http_double::{HttpDouble, Identity, Reply},
};

/// The number of requests that a poll makes if the failure is retried, and if it is not.
const THREE_ATTEMPTS: usize = 3;
const ONE_ATTEMPT: usize = 1;

pub(crate) fn provider(url: &str) -> Box<dyn Discover> {
    let spec = format!("provider=aws tag.a=b endpoint={url} {REGION_AND_CREDENTIALS}");
    Spec::parse(&spec).unwrap().connect(7946).unwrap()
}

/// Polls, and asserts that the poll fails with a one-line error of at most 400 characters plus an ellipsis.
async fn poll_expecting_error(provider: &dyn Discover) -> DiscoverError {
    let error = provider.discover().await.unwrap_err();
    assert!(!error.message.contains('\n'), "{error}");
    assert!(error.message.chars().count() <= 401, "{error}");
    error
}

/// Polls, and asserts that the poll returns the address in [`ONE_INSTANCE`].
async fn assert_poll_succeeds(provider: &dyn Discover) {
    assert_eq!(
        provider.discover().await.unwrap().addrs,
        ["10.0.0.1:7946".parse().unwrap()]
    );
}

fn one_instance_reply() -> Reply {
    Reply::Response(200, "", ONE_INSTANCE.to_owned())
}

/// Returns an EC2 XML error response with the given error code.
pub(crate) fn error_document(code: &str) -> String {
    format!(
        "<Response><Errors><Error><Code>{code}</Code><Message>Said so.</Message></Error></Errors></Response>"
    )
}

/// Sends responses that are not instance lists, each followed by a valid list.
#[tokio::test]
async fn classifies_error_responses_and_recovers() {
    use FailureKind::{Rejected, Throttled, Unavailable};
    let html = || "<html><body>Sign in</body></html>".to_owned();
    let refusal = |status, code| Reply::Response(status, "", error_document(code));
    let not_ec2 = "the answer is not from EC2: is the endpoint wrong, or a proxy in between? (HTTP";
    let wrong = "the credentials are wrong: check access key, secret and session token, and this host's clock (";
    let refused = "the credentials are wrong: check access key, secret and session token (";
    let clock = "this host's clock is wrong: set it with NTP (";
    let expired = "the credentials have expired, or this host's clock is wrong";

    // Each row has EC2's reply, the number of requests before the poll gives up, and the error's kind and beginning.
    for (reply, attempts, kind, message) in [
        (
            refusal(503, "RequestLimitExceeded"),
            THREE_ATTEMPTS,
            Throttled,
            "the account has exceeded its API rate limit (RequestLimitExceeded: Said so., HTTP 503)",
        ),
        (refusal(401, "AuthFailure"), ONE_ATTEMPT, Rejected, wrong),
        (
            refusal(403, "InvalidClientTokenId"),
            ONE_ATTEMPT,
            Rejected,
            refused,
        ),
        (
            refusal(400, "MissingAuthenticationToken"),
            ONE_ATTEMPT,
            Rejected,
            refused,
        ),
        (
            refusal(400, "IncompleteSignature"),
            ONE_ATTEMPT,
            Rejected,
            "the credentials are wrong: check access key, secret and session token (IncompleteSignature: Said so., HTTP 400)",
        ),
        (
            refusal(400, "RequestInTheFuture"),
            ONE_ATTEMPT,
            Rejected,
            clock,
        ),
        (
            refusal(400, "RequestExpired"),
            ONE_ATTEMPT,
            Rejected,
            expired,
        ),
        (
            refusal(403, "UnauthorizedOperation"),
            ONE_ATTEMPT,
            Rejected,
            "not allowed: the role or user needs the permission ec2:DescribeInstances (UnauthorizedOperation: Said so., HTTP 403)",
        ),
        (
            refusal(401, "OptInRequired"),
            ONE_ATTEMPT,
            Rejected,
            "this account may not use the region: enable it, or check region= in the spec",
        ),
        (
            refusal(500, "InternalError"),
            THREE_ATTEMPTS,
            Unavailable,
            "EC2 reported a server error (InternalError: Said so., HTTP 500)",
        ),
        (
            refusal(400, "InvalidNextToken"),
            ONE_ATTEMPT,
            Rejected,
            "EC2 refused the request (InvalidNextToken: Said so., HTTP 400)",
        ),
        (
            Reply::Response(200, "", html()),
            ONE_ATTEMPT,
            Unavailable,
            not_ec2,
        ),
        (
            Reply::Response(502, "", html()),
            THREE_ATTEMPTS,
            Unavailable,
            not_ec2,
        ),
        (
            Reply::Close,
            THREE_ATTEMPTS,
            Unavailable,
            "the request to EC2 failed (",
        ),
        (
            Reply::Truncated,
            THREE_ATTEMPTS,
            Unavailable,
            "the response from EC2 was interrupted (",
        ),
    ] {
        let ec2 = HttpDouble::start(move |_, earlier_requests| {
            if earlier_requests < attempts {
                reply.clone()
            } else {
                one_instance_reply()
            }
        });
        let provider = provider(&ec2.url());

        let error = poll_expecting_error(provider.as_ref()).await;
        assert!(error.message.starts_with(message), "{message}: {error}");
        assert_eq!(error.kind, kind, "{error}");
        assert_eq!(ec2.requests(), attempts, "{error}");

        assert_poll_succeeds(provider.as_ref()).await;
    }
}

#[tokio::test]
async fn reports_unreachable_endpoint_and_recovers() {
    let port = crate::daemon::free_port();
    let client = provider(&format!("http://127.0.0.1:{port}"));

    // Nothing listens on the port yet.
    let refused = poll_expecting_error(client.as_ref()).await;
    let message = "EC2 cannot be reached: check region and endpoint (";
    assert!(refused.message.starts_with(message), "{refused}");
    assert!(refused.message.contains("Connection refused"), "{refused}");
    assert_eq!(refused.kind, FailureKind::Unavailable);

    let _up = HttpDouble::start_at(port, |_, _| one_instance_reply());
    assert_poll_succeeds(client.as_ref()).await;
}

#[tokio::test]
async fn reports_endpoint_whose_name_does_not_resolve() {
    // The label is too long, so the lookup fails before any name server is queried.
    let client = provider(&format!("http://{}.test", "a".repeat(64)));

    let error = poll_expecting_error(client.as_ref()).await;

    let message = "EC2 cannot be reached: check region and endpoint (";
    assert!(error.message.starts_with(message), "{error}");
    assert!(error.message.contains("lookup"), "{error}");
    assert_eq!(error.kind, FailureKind::Unavailable);
}

#[tokio::test]
async fn reports_https_endpoint_without_tls() {
    let plain_http = HttpDouble::start_rejecting();
    let client = provider(&plain_http.url().replace("http", "https"));

    let error = poll_expecting_error(client.as_ref()).await;

    let message = "EC2 cannot be reached: check region and endpoint (";
    assert!(error.message.starts_with(message), "{error}");
    assert!(error.message.contains("corrupt message"), "{error}");
    assert_eq!(error.kind, FailureKind::Unavailable);
}

#[tokio::test]
async fn reports_connect_timeout_and_recovers() {
    // This port drops connection attempts without an answer, so they time out as if there were no route.
    let hole = BlackHole::open().await;
    let client = provider(&hole.url);

    let error = poll_expecting_error(client.as_ref()).await;
    let message = "EC2 cannot be reached: is there a route to it (NAT gateway, VPC endpoint)? (";
    assert!(error.message.starts_with(message), "{error}");

    // A working server takes over the port.
    let port = hole.url.rsplit(':').next().unwrap().parse().unwrap();
    drop(hole);
    let _up = HttpDouble::start_at(port, |_, _| one_instance_reply());
    assert_poll_succeeds(client.as_ref()).await;
}

#[tokio::test]
async fn reports_response_timeout_and_recovers() {
    let ec2 = HttpDouble::start(|_, earlier_requests| {
        if earlier_requests < THREE_ATTEMPTS {
            Reply::Hang
        } else {
            one_instance_reply()
        }
    });
    let client = provider(&ec2.url());

    let error = poll_expecting_error(client.as_ref()).await;
    assert!(
        error.message.starts_with("no answer from EC2 in time ("),
        "{error}"
    );
    assert_eq!(error.kind, FailureKind::Unavailable);
    assert_eq!(ec2.requests(), THREE_ATTEMPTS);

    assert_poll_succeeds(client.as_ref()).await;
}

/// Checks that a partial list fails the poll, because the caller would otherwise forget the members on the missing
/// pages.
#[tokio::test]
async fn failed_page_fails_the_whole_poll() {
    let ec2 = HttpDouble::start(|_, earlier_requests| match earlier_requests {
        0 => page_with_next_token("t"),
        1 => Reply::Response(400, "", error_document("InvalidNextToken")),
        _ => one_instance_reply(),
    });
    let client = provider(&ec2.url());

    let error = poll_expecting_error(client.as_ref()).await;
    assert_eq!(
        error.message,
        "EC2 refused the request (InvalidNextToken: Said so., HTTP 400)"
    );

    // EC2 answers the next poll normally.
    assert_poll_succeeds(client.as_ref()).await;
}

/// The EC2 double presents a newly generated certificate, which no CA of the system has signed.
#[tokio::test]
#[ignore = "needs openssl: tests/run --all"]
async fn reports_untrusted_endpoint_certificate() {
    let ec2 = HttpDouble::start_tls(&Identity::new("nobody"), |_, _| one_instance_reply());

    let error = poll_expecting_error(provider(&ec2.url()).as_ref()).await;

    // The rest of the message names the system's CA bundle, whose path varies.
    let message = "the certificate of EC2 is not trusted: is there a CA bundle at ";
    assert!(error.message.starts_with(message), "{error}");
    assert!(
        error.message.contains("invalid peer certificate: "),
        "{error}"
    );
    assert_eq!(error.kind, FailureKind::Unavailable);
}

fn page_with_next_token(token: &str) -> Reply {
    let end = format!("<nextToken>{token}</nextToken></DescribeInstancesResponse>");
    Reply::Response(
        200,
        "",
        ONE_INSTANCE.replace("</DescribeInstancesResponse>", &end),
    )
}

#[tokio::test]
async fn endless_pages_fail_the_poll_at_the_limit() {
    // Every page of the first poll points to another. After that, EC2 answers normally.
    let page_limit = 200;
    let endless = HttpDouble::start(move |_, earlier_requests| {
        if earlier_requests < page_limit {
            page_with_next_token(&format!("t{earlier_requests}"))
        } else {
            one_instance_reply()
        }
    });
    let client = provider(&endless.url());

    let error = poll_expecting_error(client.as_ref()).await;
    assert_eq!(
        error.message,
        "EC2 returned too many pages: stopped after 200; check that the endpoint is an EC2 API"
    );
    assert_eq!(endless.requests(), page_limit);

    assert_poll_succeeds(client.as_ref()).await;
}

/// Every page has the same instance and the same token, so the poll stops at the second page.
#[tokio::test]
async fn repeated_page_token_gives_a_partial_list() {
    let ec2 = HttpDouble::start(move |_, _| page_with_next_token("t"));

    let seeds = provider(&ec2.url()).discover().await.unwrap();

    assert_eq!(seeds.addrs, ["10.0.0.1:7946".parse().unwrap()]);
    assert_eq!(
        seeds.warnings,
        [
            "the list is partial: EC2 gave the same page token twice; check the endpoint and any proxy"
        ]
    );
    assert_eq!(ec2.requests(), 2);
}

/// Only the first 16 warnings are reported, and the one that marks the list as partial must be among them.
#[tokio::test]
async fn cycle_of_page_tokens_is_partial_despite_many_warnings() {
    // Each page has 10.0.0.1, and 20 invalid addresses that cause warnings.
    let invalid = "<item><privateIpAddress>junk</privateIpAddress></item>".repeat(20);
    let tokens_until_first_repeat = ["t0", "t1", "t0"];
    let ec2 = HttpDouble::start(move |_, earlier_requests| {
        let instances = format!("<instancesSet>{invalid}");
        let token = tokens_until_first_repeat[earlier_requests];
        let end = format!("<nextToken>{token}</nextToken></DescribeInstancesResponse>");
        let body = ONE_INSTANCE
            .replace("<instancesSet>", &instances)
            .replace("</DescribeInstancesResponse>", &end);
        Reply::Response(200, "", body)
    });

    let seeds = provider(&ec2.url()).discover().await.unwrap();

    assert_eq!(seeds.coverage, Coverage::Outage);
    assert_eq!(seeds.addrs, ["10.0.0.1:7946".parse().unwrap()]);
    assert!(
        seeds.warnings[0].starts_with("the list is partial"),
        "{seeds:?}"
    );
    assert_eq!(ec2.requests(), tokens_until_first_repeat.len());
}
