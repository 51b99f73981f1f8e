//! Turns an error of `object_store` into a cause and its fix. Response bodies are left out: they may repeat the
//! request's token, and their request ids would make every failure look new.

use object_store::Error;

use super::{
    backend::{Failure, NO_CONDITIONAL_WRITES},
    url::Service,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    List,
    Get,
    Put,
    Create,
    Multipart,
    Delete,
    Abort,
}

/// A refusal that the agent can work around.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Refusal {
    Throttled,
    /// As in a bucket with Object Lock.
    NeedsChecksum,
    NotImplemented,
}

pub(super) fn refusal(error: &Error) -> Option<Refusal> {
    let cause = root_cause(error).to_string();
    let asks_for_checksum = ["Object Lock", "Content-MD5", "MissingContentMD5"]
        .iter()
        .any(|phrase| cause.contains(phrase));
    match status_and_code(&cause) {
        ("429" | "503", _) | (_, "SlowDown") => Some(Refusal::Throttled),
        ("400", _) if asks_for_checksum => Some(Refusal::NeedsChecksum),
        ("501", _) | (_, "NotImplemented") => Some(Refusal::NotImplemented),
        _ => None,
    }
}

/// Classifies the error of `operation` as a missing object, a retained object, or another failure. The last has a text
/// with the cause, the fix and any HTTP status.
pub(super) fn explain(error: &Error, service: Service, operation: Operation) -> Failure {
    let cause = root_cause(error).to_string();
    // A failure of this agent's own lookup of credentials is worded already.
    if root_cause(error).is::<Failure>() {
        return Failure::Other(cause);
    }
    let (status, code) = status_and_code(&cause);

    // A missing bucket is also "not found", but must not pass for a missing object.
    let is_not_found = matches!(error, Error::NotFound { .. }) && !is_bucket_missing(code);
    let needs_object = matches!(
        operation,
        Operation::Get | Operation::Delete | Operation::Abort
    );
    if is_not_found && needs_object {
        return Failure::Missing;
    }
    // A retention policy or a hold of GCS or Azure forbids changing the object.
    if matches!(code, "RetentionPolicyNotMet" | "ObjectUnderActiveHold")
        || code.starts_with("BlobImmutable")
    {
        return Failure::Retained;
    }

    let text = if let Some(text) = describe_known_cause(&cause, status, code) {
        text.to_owned()
    } else if status == "403" {
        let denial = denial(&cause, code, permission(service, operation));
        format!("access is denied{denial}")
    } else if let Some(refusal) = refusal(error) {
        describe_refusal(refusal, operation).to_owned()
    } else {
        describe_unknown_cause(&cause, status, code)
    };

    let details = format!("{status} {code}");
    Failure::Other(match details.trim() {
        "" => text,
        details => format!("{text} (HTTP {details})"),
    })
}

fn is_bucket_missing(code: &str) -> bool {
    matches!(code, "NoSuchBucket" | "ContainerNotFound")
}

/// Returns the cause and the fix of an error that has one known cause.
fn describe_known_cause(cause: &str, status: &str, code: &str) -> Option<&'static str> {
    let rejects_credentials = status == "401"
        || matches!(
            code,
            "InvalidAccessKeyId"
                | "SignatureDoesNotMatch"
                | "InvalidToken"
                | "AuthenticationFailed"
        );
    let is_other_region =
        code == "AuthorizationHeaderMalformed" || cause.contains("redirect without LOCATION");

    let text = if is_bucket_missing(code) {
        "the bucket does not exist: create it, or correct its name"
    } else if matches!(code, "InvalidObjectState" | "BlobArchived") {
        "the object is archived: restore it, and exclude this prefix from the lifecycle rule"
    } else if code == "RequestTimeTooSkewed" {
        "this host's clock is wrong: set it with NTP"
    } else if code == "ExpiredToken" {
        "the credentials have expired: renew them"
    } else if rejects_credentials {
        "the store rejects the credentials: correct them"
    } else if status == "507" || code.contains("Quota") {
        "the store is full: free some space or enlarge it"
    } else if is_other_region {
        "the bucket is in another region: name it with ?region=REGION in the URL"
    } else {
        return None;
    };
    Some(text)
}

fn describe_unknown_cause(cause: &str, status: &str, code: &str) -> String {
    let has_no_response = status.is_empty() && code.is_empty();
    if has_no_response && cause.contains("certificate") {
        format!("{cause}: name the store's CA in SSL_CERT_FILE")
    } else if has_no_response {
        format!("{cause}: check that this host can reach the store")
    } else if status.starts_with('4') {
        "the store refuses the request: check the endpoint and the bucket's settings".to_owned()
    } else {
        "the store has failed: check its health and its free space".to_owned()
    }
}

/// Returns the words that follow "access is denied": the cause and the fix of a 403 response. `cause` is the text of
/// the error, `code` is the store's error code, and `permission` is what the operation needs. Most causes are not a
/// missing permission, so that advice comes last.
fn denial(cause: &str, code: &str, permission: &str) -> String {
    if matches!(
        code,
        "AuthorizationFailure" | "AuthorizationSourceIPMismatch"
    ) {
        return String::from(
            " by the account's network rules: allow this host's address, or use a private endpoint",
        );
    }
    if code == "KeyBasedAuthenticationNotPermitted" {
        return ": the account accepts no keys, so use a managed identity".to_owned();
    }
    if cause.contains("scope(s)") {
        return " by the instance's access scopes: add the scope cloud-platform".to_owned();
    }

    let permission = if cause.contains("kms:") {
        "kms:GenerateDataKey and kms:Decrypt"
    } else {
        permission
    };
    let limits = [
        "service control policy",
        "resource control policy",
        "VPC endpoint policy",
        "permissions boundary",
        "session policy",
    ];
    let limit = limits.into_iter().find(|policy| cause.contains(policy));

    if cause.contains("explicit deny") {
        let policy = match limit {
            Some(limit) => limit,
            None if cause.contains("resource-based") => "resource-based policy",
            None => "policy",
        };
        return format!(
            " explicitly by a {policy}, which no grant overrides: change its Deny for {permission}"
        );
    }
    match limit {
        Some(limit) => format!(" by a {limit}: allow {permission} there"),
        None => format!(
            ": grant {permission}, and check that no policy or network rule forbids the request"
        ),
    }
}

/// Returns the cause and the fix of a refusal that the agent could not work around. `Bucket` has by then retried a
/// throttled request for as long as it may, and has sent a SHA-256 checksum to a store that asked for a checksum.
fn describe_refusal(refusal: Refusal, operation: Operation) -> &'static str {
    match (refusal, operation) {
        (Refusal::Throttled, _) => {
            "the store is throttling requests or is unavailable: check its limits and its health"
        }
        (Refusal::NeedsChecksum, _) => {
            "the store does not accept a SHA-256 checksum for Object Lock: upgrade it, or use \
             a bucket without a default retention"
        }
        (Refusal::NotImplemented, Operation::Create) => NO_CONDITIONAL_WRITES,
        (Refusal::NotImplemented, Operation::Multipart | Operation::Abort) => {
            "the store lacks multipart uploads, which a backup of 5 MiB or more needs: use \
             another store"
        }
        (Refusal::NotImplemented, Operation::List) => {
            "the store lacks ListObjectsV2: use another store"
        }
        (Refusal::NotImplemented, _) => {
            "the store does not implement this request: unset any AWS_CHECKSUM_ALGORITHM or \
             AWS_SERVER_SIDE_ENCRYPTION"
        }
    }
}

fn root_cause(error: &Error) -> &(dyn std::error::Error + 'static) {
    let mut root: &(dyn std::error::Error + 'static) = error;
    while let Some(source) = root.source() {
        root = source;
    }
    root
}

/// Extracts the HTTP status and the store's error code from the text of an error. Each is empty if it is absent. The
/// text is parsed because the type that holds them is private to `object_store`.
fn status_and_code(cause: &str) -> (&str, &str) {
    (
        between(cause, "status code: ", " ").unwrap_or_default(),
        between(cause, "<Code>", "</Code>").unwrap_or_default(),
    )
}

fn permission(service: Service, operation: Operation) -> &'static str {
    let (s3, gcs) = match operation {
        Operation::List => ("s3:ListBucket", "storage.objects.list"),
        Operation::Get => ("s3:GetObject", "storage.objects.get"),
        Operation::Put | Operation::Create | Operation::Multipart => (
            "s3:PutObject",
            "storage.objects.create and storage.multipartUploads.create",
        ),
        Operation::Delete => ("s3:DeleteObject", "storage.objects.delete"),
        Operation::Abort => ("s3:AbortMultipartUpload", "storage.multipartUploads.abort"),
    };
    match service {
        Service::S3 => s3,
        Service::Gcs => gcs,
        Service::Azure => "the role Storage Blob Data Contributor",
    }
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    Some(text.split_once(start)?.1.split_once(end)?.0)
}
