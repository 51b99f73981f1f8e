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
        .any(|it| cause.contains(it));
    match status_and_code(&cause) {
        ("429" | "503", _) | (_, "SlowDown") => Some(Refusal::Throttled),
        ("400", _) if asks_for_checksum => Some(Refusal::NeedsChecksum),
        ("501", _) | (_, "NotImplemented") => Some(Refusal::NotImplemented),
        _ => None,
    }
}

pub(super) fn explain(error: &Error, service: Service, operation: Operation) -> Failure {
    let cause = root_cause(error).to_string();
    if root_cause(error).is::<Failure>() {
        return Failure::Other(cause);
    }
    let (status, code) = status_and_code(&cause);
    let is_not_found = matches!(error, Error::NotFound { .. });
    let text = match (status, code) {
        (_, "NoSuchBucket" | "ContainerNotFound") => {
            "the bucket does not exist: create it, or correct its name"
        }
        _ if is_not_found
            && matches!(
                operation,
                Operation::Get | Operation::Delete | Operation::Abort
            ) =>
        {
            return Failure::Missing;
        }
        (_, "RetentionPolicyNotMet" | "ObjectUnderActiveHold") => return Failure::Retained,
        _ if code.starts_with("BlobImmutable") => return Failure::Retained,
        (_, "InvalidObjectState" | "BlobArchived") => {
            "the object is archived: restore it, and exclude this prefix from the lifecycle rule"
        }
        (_, "RequestTimeTooSkewed") => "this host's clock is wrong: set it with NTP",
        (_, "ExpiredToken") => "the credentials have expired: renew them",
        ("401", _)
        | (
            _,
            "InvalidAccessKeyId"
            | "SignatureDoesNotMatch"
            | "InvalidToken"
            | "AuthenticationFailed",
        ) => "the store rejects the credentials: correct them",
        _ if status == "507" || code.contains("Quota") => {
            "the store is full: free some space or enlarge it"
        }
        _ if code == "AuthorizationHeaderMalformed"
            || cause.contains("redirect without LOCATION") =>
        {
            "the bucket is in another region: name it with ?region=REGION in the URL"
        }
        ("403", _) => &format!(
            "access is denied{}",
            denial(&cause, code, permission(service, operation))
        ),
        _ if let Some(refusal) = refusal(error) => describe_refusal(refusal, operation),
        ("", "") if cause.contains("certificate") => {
            &format!("{cause}: name the store's CA in SSL_CERT_FILE")
        }
        ("", "") => &format!("{cause}: check that this host can reach the store"),
        _ if status.starts_with('4') => {
            "the store refuses the request: check the endpoint and the bucket's settings"
        }
        _ => "the store has failed: check its health and its free space",
    };
    let details = format!("{status} {code}");
    Failure::Other(match details.trim() {
        "" => text.to_owned(),
        details => format!("{text} (HTTP {details})"),
    })
}

/// Most causes of a 403 are not a missing permission.
fn denial(cause: &str, code: &str, permission: &str) -> String {
    let is_kms = cause.contains("kms:");
    let permission = if is_kms {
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
    match code {
        "AuthorizationFailure" | "AuthorizationSourceIPMismatch" => {
            " by the account's network rules: allow this host's address, or use a private endpoint"
                .to_owned()
        }
        "KeyBasedAuthenticationNotPermitted" => {
            ": the account accepts no keys, so use a managed identity".to_owned()
        }
        _ if cause.contains("scope(s)") => {
            " by the instance's access scopes: add the scope cloud-platform".to_owned()
        }
        _ if cause.contains("explicit deny") => {
            let policy = limit.or(cause
                .contains("resource-based")
                .then_some("resource-based policy"));
            format!(
                " explicitly by a {}, which no grant overrides: change its Deny for {permission}",
                policy.unwrap_or("policy")
            )
        }
        _ if let Some(limit) = limit => format!(" by a {limit}: allow {permission} there"),
        _ => format!(
            ": grant {permission}, and check that no policy or network rule forbids the request"
        ),
    }
}

fn describe_refusal(refusal: Refusal, operation: Operation) -> &'static str {
    match (refusal, operation) {
        (Refusal::Throttled, _) => {
            "the store is throttling requests or is unavailable: check its limits and its health"
        }
        (Refusal::NeedsChecksum, _) => {
            "the store does not accept a SHA-256 checksum for Object Lock: upgrade it, or use a bucket without a default retention"
        }
        (Refusal::NotImplemented, Operation::Create) => NO_CONDITIONAL_WRITES,
        (Refusal::NotImplemented, Operation::Multipart | Operation::Abort) => {
            "the store lacks multipart uploads, which a backup of 5 MiB or more needs: use another store"
        }
        (Refusal::NotImplemented, Operation::List) => {
            "the store lacks ListObjectsV2: use another store"
        }
        (Refusal::NotImplemented, _) => {
            "the store does not implement this request: unset any AWS_CHECKSUM_ALGORITHM or AWS_SERVER_SIDE_ENCRYPTION"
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

/// The type that holds the status and the body is private.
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
