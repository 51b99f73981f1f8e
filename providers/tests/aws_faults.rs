//! Tests every known failure of an EC2 endpoint: the error message, the number of attempts, the failure kind, and
//! recovery on the next valid response.

use chronik_providers::{Discover, DiscoverError, FailureKind, Seeds, Spec};

use crate::{
    aws::{ONE_INSTANCE, REGION_AND_CREDENTIALS},
    black_hole::BlackHole,
    http_double::{HttpDouble, Identity, Reply},
};

pub(crate) fn provider(url: &str) -> Box<dyn Discover> {
    let spec = format!("provider=aws tag.a=b endpoint={url} {REGION_AND_CREDENTIALS}");
    Spec::parse(&spec).unwrap().connect(7946).unwrap()
}

/// Polls, and asserts that the poll fails with a one-line error of at most 400 characters plus an ellipsis.
async fn fail(provider: &dyn Discover) -> DiscoverError {
    let error = provider.discover().await.unwrap_err();
    assert!(
        !error.message.contains('\n') && error.message.chars().count() <= 401,
        "{error}"
    );
    error
}

/// Polls, and asserts that the poll returns the address in [`ONE_INSTANCE`].
async fn succeed(provider: &dyn Discover) {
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
    for (reply, tries, kind, message) in [
        (
            refusal(503, "RequestLimitExceeded"),
            3,
            Throttled,
            "the account has exceeded its API rate limit (RequestLimitExceeded: Said so., HTTP 503)",
        ),
        (refusal(401, "AuthFailure"), 1, Rejected, wrong),
        (refusal(403, "InvalidClientTokenId"), 1, Rejected, refused),
        (
            refusal(400, "MissingAuthenticationToken"),
            1,
            Rejected,
            refused,
        ),
        (
            refusal(400, "IncompleteSignature"),
            1,
            Rejected,
            "the credentials are wrong: check access key, secret and session token (IncompleteSignature: Said so., HTTP 400)",
        ),
        (refusal(400, "RequestInTheFuture"), 1, Rejected, clock),
        (refusal(400, "RequestExpired"), 1, Rejected, expired),
        (
            refusal(403, "UnauthorizedOperation"),
            1,
            Rejected,
            "not allowed: the role or user needs the permission ec2:DescribeInstances (UnauthorizedOperation: Said so., HTTP 403)",
        ),
        (
            refusal(401, "OptInRequired"),
            1,
            Rejected,
            "this account may not use the region: enable it, or check region= in the spec",
        ),
        (
            refusal(500, "InternalError"),
            3,
            Unavailable,
            "EC2 reported a server error (InternalError: Said so., HTTP 500)",
        ),
        (
            refusal(400, "InvalidNextToken"),
            1,
            Rejected,
            "EC2 refused the request (InvalidNextToken: Said so., HTTP 400)",
        ),
        (Reply::Response(200, "", html()), 1, Unavailable, not_ec2),
        (Reply::Response(502, "", html()), 3, Unavailable, not_ec2),
        (Reply::Close, 3, Unavailable, "the request to EC2 failed ("),
        (
            Reply::Truncated,
            3,
            Unavailable,
            "the response from EC2 was interrupted (",
        ),
    ] {
        let ec2 = HttpDouble::start(move |_, asked| {
            if asked < tries {
                reply.clone()
            } else {
                one_instance_reply()
            }
        });
        let provider = provider(&ec2.url());
        let error = fail(provider.as_ref()).await;
        assert!(error.message.starts_with(message), "{message}: {error}");
        assert_eq!((error.kind, ec2.requests()), (kind, tries), "{error}");
        succeed(provider.as_ref()).await;
    }
}

#[tokio::test]
async fn reports_unreachable_endpoint_and_recovers() {
    let port = crate::daemon::free_port();
    let asked = provider(&format!("http://127.0.0.1:{port}"));
    let refused = fail(asked.as_ref()).await;
    let _up = HttpDouble::start_at(port, |_, _| one_instance_reply());
    succeed(asked.as_ref()).await;
    let message = "EC2 cannot be reached: check region and endpoint (";
    assert!(
        refused.message.starts_with(message) && refused.message.contains("Connection refused"),
        "{refused}"
    );
    // The label is too long, so the lookup fails before any name server is queried.
    let unknown = fail(provider(&format!("http://{}.test", "a".repeat(64))).as_ref()).await;
    assert!(
        unknown.message.starts_with(message) && unknown.message.contains("lookup"),
        "{unknown}"
    );
    let plain = HttpDouble::start(|_, _| Reply::Close);
    let tls = fail(provider(&plain.url().replace("http", "https")).as_ref()).await;
    assert!(tls.message.starts_with(message), "{tls}");
    assert!(
        [refused, unknown, tls]
            .iter()
            .all(|error| error.kind == FailureKind::Unavailable)
    );
}

#[tokio::test]
async fn reports_connect_timeout_and_recovers() {
    let hole = BlackHole::open().await;
    let asked = provider(&hole.url);
    let error = fail(asked.as_ref()).await;
    let message = "EC2 cannot be reached: is there a route to it (NAT gateway, VPC endpoint)? (";
    assert!(error.message.starts_with(message), "{error}");
    let port = hole.url.rsplit(':').next().unwrap().parse().unwrap();
    drop(hole);
    let _up = HttpDouble::start_at(port, |_, _| one_instance_reply());
    succeed(asked.as_ref()).await;
}

#[tokio::test]
async fn reports_response_timeout_and_recovers() {
    let ec2 = HttpDouble::start(|_, asked| {
        if asked < 3 {
            Reply::Hang
        } else {
            one_instance_reply()
        }
    });
    let asked = provider(&ec2.url());
    let error = fail(asked.as_ref()).await;
    assert!(
        error.message.starts_with("no answer from EC2 in time ("),
        "{error}"
    );
    assert_eq!((error.kind, ec2.requests()), (FailureKind::Unavailable, 3));
    succeed(asked.as_ref()).await;
}

/// Checks that a partial list fails the poll, because the caller would otherwise forget the members on the missing
/// pages.
#[tokio::test]
async fn failed_page_fails_the_whole_poll() {
    let ec2 = HttpDouble::start(|_, asked| match asked {
        0 => page("t"),
        1 => Reply::Response(400, "", error_document("InvalidNextToken")),
        _ => one_instance_reply(),
    });
    let asked = provider(&ec2.url());
    let error = fail(asked.as_ref()).await;
    assert_eq!(
        error.message,
        "EC2 refused the request (InvalidNextToken: Said so., HTTP 400)"
    );
    succeed(asked.as_ref()).await;
}

/// Also covers a missing CA bundle, which causes the same error.
#[tokio::test]
#[ignore = "needs openssl: tests/run --all"]
async fn reports_untrusted_endpoint_certificate() {
    let ec2 = HttpDouble::start_tls(&Identity::new("nobody"), |_, _| one_instance_reply());
    let error = fail(provider(&ec2.url()).as_ref()).await;
    // The rest of the message names the system's CA bundle, whose path varies.
    let message = "the certificate of EC2 is not trusted: is there a CA bundle at ";
    assert!(
        error.message.starts_with(message) && error.message.contains("invalid peer certificate: "),
        "{error}"
    );
    assert_eq!(error.kind, FailureKind::Unavailable);
}

fn page(token: &str) -> Reply {
    let end = format!("<nextToken>{token}</nextToken></DescribeInstancesResponse>");
    Reply::Response(
        200,
        "",
        ONE_INSTANCE.replace("</DescribeInstancesResponse>", &end),
    )
}

#[tokio::test]
async fn pages_without_end() {
    let endless = HttpDouble::start(|_, asked| {
        if asked < 200 {
            page(&format!("t{asked}"))
        } else {
            one_instance_reply()
        }
    });
    let asked = provider(&endless.url());
    let error = fail(asked.as_ref()).await;
    assert_eq!(
        error.message,
        "EC2 returned too many pages: stopped after 200; check that the endpoint is an EC2 API"
    );
    assert_eq!(endless.requests(), 200);
    succeed(asked.as_ref()).await;
    let same = HttpDouble::start(move |_, _| page("t"));
    let spec = format!(
        "provider=aws tag.a=b endpoint={} {REGION_AND_CREDENTIALS}",
        same.url()
    );
    let seeds = Spec::parse(&spec)
        .unwrap()
        .connect(7946)
        .unwrap()
        .discover()
        .await
        .unwrap();
    assert_eq!(seeds.addrs, ["10.0.0.1:7946".parse().unwrap()]);
    assert_eq!(
        seeds.warnings,
        [
            "the list is partial: EC2 gave the same page token twice; check the endpoint and any proxy"
        ]
    );
    assert_eq!(same.requests(), 2);
}

/// Only the first 16 warnings are reported, and the one that marks the list as partial must be among them.
#[tokio::test]
async fn cycle_of_page_tokens_is_partial_despite_many_warnings() {
    let invalid = "<item><privateIpAddress>junk</privateIpAddress></item>".repeat(20);
    let ec2 = HttpDouble::start(move |_, asked| {
        let instances = format!("<instancesSet>{invalid}");
        let end = format!(
            "<nextToken>t{}</nextToken></DescribeInstancesResponse>",
            asked % 2
        );
        let body = ONE_INSTANCE
            .replace("<instancesSet>", &instances)
            .replace("</DescribeInstancesResponse>", &end);
        Reply::Response(200, "", body)
    });

    let seeds = provider(&ec2.url()).discover().await.unwrap();

    assert_eq!(seeds.addrs, ["10.0.0.1:7946".parse().unwrap()]);
    assert!(seeds.warnings[0].starts_with(Seeds::PARTIAL), "{seeds:?}");
    assert_eq!(ec2.requests(), 3);
}
