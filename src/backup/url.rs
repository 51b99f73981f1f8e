//! Parses the value of `--backup`. No error quotes it, because a rejected value may contain a secret.

use std::{fmt, path::PathBuf, str::FromStr};

use chronik_core::escape::is_plain;
use chronik_os::spelling::{absolute_path, is_path};
use chronik_providers::text::unquoted;

const EXPECTED: &str = "is not a store: write /DIRECTORY, ./DIRECTORY, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX";
const NO_CREDENTIALS: &str =
    "must not contain credentials: give them to the agent through a role or the environment";

/// The address of a store. It never holds a secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreUrl {
    text: String,
    location: Location,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Location {
    Directory(PathBuf),
    Bucket(BucketAddress),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Service {
    S3,
    Gcs,
    Azure,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct BucketAddress {
    pub(super) service: Service,
    pub(super) bucket: String,
    pub(super) prefix: String,
    pub(super) endpoint: Option<String>,
    pub(super) region: Option<String>,
    pub(super) account: Option<String>,
}

impl StoreUrl {
    /// Returns the path of the store if it is a local directory.
    #[cfg(feature = "backup")]
    pub fn directory(&self) -> Option<&std::path::Path> {
        if let Location::Directory(path) = &self.location {
            Some(path)
        } else {
            None
        }
    }

    pub(super) fn location(&self) -> &Location {
        &self.location
    }

    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        if !text.chars().all(is_plain) {
            return Err("has an invisible character: remove it");
        }

        let location = match text.split_once("://") {
            None if text.starts_with('/') => Location::Directory(text.into()),
            Some(("file", path)) if path.contains(['%', '?', '#']) => {
                return Err("has escapes or parameters: write the plain path, without file://");
            }
            Some(("file", path)) if path.starts_with('/') => Location::Directory(path.into()),
            Some((_, rest)) if rest.contains('@') => return Err(NO_CREDENTIALS),
            Some(("s3", rest)) => Location::Bucket(parse_bucket(Service::S3, rest)?),
            Some(("gs", rest)) => Location::Bucket(parse_bucket(Service::Gcs, rest)?),
            Some(("az", rest)) => Location::Bucket(parse_bucket(Service::Azure, rest)?),
            Some(("http" | "https", _)) => {
                return Err("is not a store: write an S3-compatible server as \
                     s3://BUCKET?endpoint=https://HOST:PORT");
            }
            _ => return Err(EXPECTED),
        };
        Ok(Self {
            text: text.to_owned(),
            location,
        })
    }
}

impl Location {
    /// Returns the name of `folder` in this location, for comparing stores. It ignores `file://` and trailing slashes,
    /// but resolves neither `..` nor symbolic links. The endpoint is left out, because hosts may reach one bucket
    /// through different endpoints. An Azure name includes the account, because each account has its own containers.
    pub(super) fn name(&self, folder: &str) -> String {
        match self {
            Self::Directory(root) => {
                format!(
                    "file://{}",
                    PathBuf::from_iter(root.join(folder).components()).display()
                )
            }
            Self::Bucket(BucketAddress {
                service,
                bucket,
                prefix,
                account,
                ..
            }) => {
                let from_env = || {
                    std::env::var_os("AZURE_STORAGE_ACCOUNT_NAME")?
                        .into_string()
                        .ok()
                };
                let (scheme, account) = match service {
                    Service::S3 => ("s3", None),
                    Service::Gcs => ("gs", None),
                    Service::Azure => ("az", account.clone().or_else(from_env)),
                };

                let mut parts = vec![
                    account.as_deref().unwrap_or(""),
                    bucket,
                    prefix.trim_end_matches('/'),
                    folder,
                ];
                parts.retain(|part| !part.is_empty());
                format!("{scheme}://{}", parts.join("/"))
            }
        }
    }
}

impl FromStr for StoreUrl {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let normal = match unquoted(text.trim()).split_once("://") {
            Some((scheme, rest)) => format!("{}://{rest}", scheme.to_ascii_lowercase()),
            None if is_path(text) => absolute_path(text)?.to_string_lossy().into_owned(),
            None => return Err(EXPECTED.to_owned()),
        };
        Ok(Self::parse(&normal)?)
    }
}

impl fmt::Display for StoreUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Parses `BUCKET/PREFIX?PARAMETERS`, the part of a URL after its scheme. Each service has its own parameters, and each
/// may appear once.
fn parse_bucket(service: Service, text: &str) -> Result<BucketAddress, &'static str> {
    let (path, query) = text.split_once('?').unwrap_or((text, ""));
    let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
    if !is_name(bucket) {
        return Err("has no valid bucket name: use the characters a-z A-Z 0-9 - _ .");
    }

    // Unlike other names, a segment may contain `=`.
    let is_valid_prefix = prefix
        .split_terminator('/')
        .all(|segment| is_name(&segment.replace('=', "-")));
    if !is_valid_prefix {
        return Err(
            "has an invalid prefix: write one like team/prod, with names of the characters \
             a-z A-Z 0-9 - _ . =",
        );
    }

    let mut endpoint = None;
    let mut region = None;
    let mut account = None;
    for (key, value) in form_urlencoded::parse(query.as_bytes()) {
        let parameter = match (service, &*key) {
            (_, "endpoint") => {
                check_endpoint(&value)?;
                &mut endpoint
            }
            (Service::S3, "region") if is_name(&value) => &mut region,
            (Service::Azure, "account") if is_name(&value) => &mut account,
            (Service::S3, _) => {
                return Err("has an invalid parameter: use only endpoint=URL and region=NAME");
            }
            (Service::Gcs, _) => return Err("has an invalid parameter: use only endpoint=URL"),
            (Service::Azure, _) => {
                return Err("has an invalid parameter: use only endpoint=URL and account=NAME");
            }
        };
        if parameter.is_some() {
            return Err("has a parameter twice: remove one");
        }
        *parameter = Some(value.into_owned());
    }

    Ok(BucketAddress {
        service,
        bucket: bucket.to_owned(),
        prefix: prefix.to_owned(),
        endpoint,
        region,
        account,
    })
}

pub(super) fn check_endpoint(text: &str) -> Result<(), &'static str> {
    if text.contains('@') {
        return Err(NO_CREDENTIALS);
    }
    let is_http = text
        .parse::<hyper::Uri>()
        .is_ok_and(|uri| matches!(uri.scheme_str(), Some("http" | "https")));
    if is_http && !text.contains(['?', '#']) {
        Ok(())
    } else {
        Err("has an invalid endpoint: write one like https://HOST:PORT")
    }
}

fn is_name(text: &str) -> bool {
    !matches!(text, "" | "." | "..")
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}
