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
    Delete,
    Abort,
}

pub(super) fn explain(error: &Error, service: Service, operation: Operation) -> Failure {
    let mut root: &(dyn std::error::Error + 'static) = error;
    while let Some(source) = root.source() {
        root = source;
    }
    let cause = root.to_string();
    if root.is::<Failure>() {
        return Failure::Other(cause);
    }
    // The type that holds the status and the body is private.
    let status = between(&cause, "status code: ", " ").unwrap_or_default();
    let code = between(&cause, "<Code>", "</Code>").unwrap_or_default();
    let is_not_found = matches!(error, Error::NotFound { .. });
    let text = match (status, code) {
        (_, "NoSuchBucket" | "ContainerNotFound") => {
            "the bucket does not exist: create it, or correct its name"
        }
        _ if is_not_found && !matches!(operation, Operation::List | Operation::Put) => {
            return Failure::Missing;
        }
        (_, "RequestTimeTooSkewed") => "this host's clock is wrong: set it with NTP",
        (_, "ExpiredToken") => "the credentials have expired: renew them",
        ("401", _)
        | (_, "InvalidAccessKeyId" | "SignatureDoesNotMatch" | "InvalidToken" | "AuthenticationFailed") => {
            "the store rejects the credentials: correct them"
        }
        _ if status == "507" || code.contains("Quota") => "the store is full: free some space or enlarge it",
        _ if code == "AuthorizationHeaderMalformed" || cause.contains("redirect without LOCATION") => {
            "the bucket is in another region: name it with ?region=REGION in the URL"
        }
        ("403", _) if cause.contains("kms:") => "access is denied: grant kms:GenerateDataKey and kms:Decrypt",
        ("403", _) => &format!("access is denied: grant {}", permission(service, operation)),
        ("501", _) if operation == Operation::Put => NO_CONDITIONAL_WRITES,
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

fn permission(service: Service, operation: Operation) -> &'static str {
    let (s3, gcs) = match operation {
        Operation::List => ("s3:ListBucket", "storage.objects.list"),
        Operation::Get => ("s3:GetObject", "storage.objects.get"),
        Operation::Put => ("s3:PutObject", "storage.objects.create and storage.multipartUploads.create"),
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
