//! Parses `--endpoint-check`.

use std::{
    collections::BTreeSet, fmt, num::NonZeroU16, path::PathBuf, str::FromStr, time::Duration,
};

use chronik_core::{
    membership::check_results::MAX_TIMEOUT,
    node::{EndpointName, InvalidName, check_endpoint},
    view::{announced_check::MAX_PATH_LEN, own_check::DEFAULT_TIMEOUT},
};
use chronik_providers::expand_path;

use super::check_secrets::{is_common_path, without_value};

/// Below this, the delays of a busy host would fail the check of a working service.
const MIN_TIMEOUT: Duration = Duration::from_millis(100);
const SHAPE: &str =
    "is not NAME=tcp, NAME=http:/PATH or NAME=https:/PATH, such as kafka=tcp or api=http:/health";

/// A health check of one of this agent's endpoints.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndpointCheck {
    pub(crate) endpoint: EndpointName,
    /// `None` for a check that only opens a connection.
    pub(crate) http: Option<CheckRequest>,
    /// The port to check, if it is not that of the endpoint.
    pub(crate) port: Option<NonZeroU16>,
    /// The `HOST:PORT` that this agent checks in place of the published address. It is never announced.
    pub(crate) local_address: Option<String>,
    pub(crate) timeout: Duration,
    pub(crate) disclosure: Disclosure,
    /// `None` unless the check also shows that the server has a complete copy of its data.
    pub(crate) copy: Option<CopyEvidence>,
}

/// What shows a complete copy, as set by the option `copy`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CopyEvidence {
    /// The endpoint passes its check only with one.
    Response,
    /// The check also needs this file, which exists only with one.
    File(PathBuf),
}

/// The request of an HTTP or HTTPS check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CheckRequest {
    pub(crate) uses_tls: bool,
    pub(crate) path: String,
    /// The name to request and verify instead of the endpoint's host.
    pub(crate) server_name: Option<String>,
    /// The trusted certificates. Without them, any certificate is accepted, as by a Kubernetes probe.
    pub(crate) ca_file: Option<PathBuf>,
}

/// How much the other members learn about a check, as set by the option `announce`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Disclosure {
    Nothing,
    /// The path is withheld unless it plainly has no secret.
    CommonPath,
    AnyPath,
}

impl FromStr for EndpointCheck {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, definition) = text.split_once('=').ok_or(SHAPE)?;
        let mut words = definition.split_whitespace();
        let mut check = Self {
            endpoint: name.parse().map_err(|InvalidName { rule, .. }| {
                format!("{SHAPE}: its NAME is invalid: {rule}")
            })?,
            http: parse_method(words.next().ok_or(SHAPE)?)?,
            port: None,
            local_address: None,
            timeout: DEFAULT_TIMEOUT,
            disclosure: Disclosure::CommonPath,
            copy: None,
        };

        let mut given = BTreeSet::new();
        for option in words {
            let (key, value) = option.split_once('=').unwrap_or((option, ""));
            if !given.insert(key) {
                return Err(format!("has the option `{key}` twice: give it once"));
            }
            check.set_option(key, value).map_err(|fix| {
                format!("has the invalid option `{}`: {fix}", without_value(option))
            })?;
        }
        Ok(check)
    }
}

impl EndpointCheck {
    /// Applies one option, or returns how to correct it.
    fn set_option(&mut self, key: &str, value: &str) -> Result<(), String> {
        match key {
            "port" => {
                let port = value.parse().map_err(|_| "write a port from 1 to 65535")?;
                self.port = Some(port);
            }
            "address" => {
                check_endpoint(value).map_err(
                    |_| "write HOST:PORT as this agent reaches it, such as 127.0.0.1:8080",
                )?;
                self.local_address = Some(value.to_owned());
            }
            "timeout" => self.timeout = parse_timeout(value)?,
            "announce" => self.disclosure = parse_disclosure(value, self.http.as_ref())?,
            "copy" => self.copy = Some(parse_copy_evidence(value)?),
            "server_name" => {
                let http = self
                    .http
                    .as_mut()
                    .ok_or("it needs an http or https check")?;
                check_endpoint(&format!("{value}:443"))
                    .map_err(|_| "write a name without a port, such as www.example.com")?;
                http.server_name = Some(value.to_owned());
            }
            "ca_file" => {
                let https = self.http.as_mut().filter(|http| http.uses_tls);
                let https = https.ok_or("it needs an https check")?;
                if value.is_empty() {
                    return Err("write ca_file=FILE".to_owned());
                }
                https.ca_file = Some(expand_path(value)?);
            }
            _ => {
                let fix = "the options are port=PORT, address=HOST:PORT, timeout=DURATION, \
                           server_name=NAME, ca_file=FILE, copy=true|FILE and announce=true|false; \
                           in a path, write a space as %20";
                return Err(fix.to_owned());
            }
        }
        Ok(())
    }
}

/// Parses the scheme and the path. A TCP check has no request.
fn parse_method(text: &str) -> Result<Option<CheckRequest>, String> {
    if text == "tcp" {
        return Ok(None);
    }

    let uses_tls = text.starts_with("https");
    if uses_tls && cfg!(not(feature = "tls")) {
        let problem =
            "needs TLS, which this build lacks: use a build with the feature `tls`, or NAME=tcp";
        return Err(problem.to_owned());
    }

    let path = text.strip_prefix(scheme(uses_tls)).ok_or(SHAPE)?;
    Ok(Some(CheckRequest {
        uses_tls,
        path: parse_path(path)?,
        server_name: None,
        ca_file: None,
    }))
}

fn scheme(uses_tls: bool) -> &'static str {
    if uses_tls { "https" } else { "http" }
}

fn parse_timeout(text: &str) -> Result<Duration, String> {
    humantime::parse_duration(text)
        .ok()
        .filter(|timeout| (MIN_TIMEOUT..=MAX_TIMEOUT).contains(timeout))
        .ok_or_else(|| {
            format!("write a duration from {MIN_TIMEOUT:?} to {MAX_TIMEOUT:?}, such as 5s")
        })
}

fn parse_disclosure(text: &str, http: Option<&CheckRequest>) -> Result<Disclosure, String> {
    let fits = http.is_none_or(|http| http.path.is_ascii() && http.path.len() <= MAX_PATH_LEN);
    match text {
        "false" => Ok(Disclosure::Nothing),
        "true" if fits => Ok(Disclosure::AnyPath),
        "true" => Err(format!(
            "it needs a path of at most {MAX_PATH_LEN} ASCII characters"
        )),
        _ => Err("write announce=true or announce=false".to_owned()),
    }
}

fn parse_copy_evidence(text: &str) -> Result<CopyEvidence, String> {
    match text {
        "true" => Ok(CopyEvidence::Response),
        _ if text.starts_with('/') => Ok(CopyEvidence::File(text.into())),
        _ => Err(
            "write copy=true, or the absolute path of a file that exists only with a complete copy"
                .to_owned(),
        ),
    }
}

/// Parses the optional `:/PATH` after a scheme.
fn parse_path(text: &str) -> Result<String, String> {
    if text.is_empty() {
        return Ok("/".to_owned());
    }

    let path = text.strip_prefix(':').ok_or(SHAPE)?;
    // This also rejects a full URL: `http://HOST/PATH` leaves `//HOST/PATH` here.
    if !path.starts_with('/') || path.starts_with("//") {
        return Err(format!(
            "{SHAPE}; the host is that of the endpoint, and the options port=PORT and address=HOST:PORT set another"
        ));
    }
    if path.parse::<hyper::Uri>().is_err() {
        let problem = "has an invalid path: percent-encode spaces and other special characters";
        return Err(problem.to_owned());
    }
    Ok(path.to_owned())
}

/// Hides a path that may hold a secret.
impl fmt::Display for EndpointCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let endpoint = &self.endpoint;
        if let Some(http) = &self.http {
            let is_public = self.disclosure == Disclosure::AnyPath || is_common_path(&http.path);
            let path = if is_public { &http.path } else { "/…" };
            write!(f, "{endpoint}={}:{path}", scheme(http.uses_tls))?;
            if let Some(file) = &http.ca_file {
                write!(f, " ca_file={}", file.display())?;
            }
            if let Some(name) = &http.server_name {
                write!(f, " server_name={name}")?;
            }
        } else {
            write!(f, "{endpoint}=tcp")?;
        }

        if let Some(port) = self.port {
            write!(f, " port={port}")?;
        }
        if let Some(address) = &self.local_address {
            write!(f, " address={address}")?;
        }
        if self.timeout != DEFAULT_TIMEOUT {
            write!(f, " timeout={:?}", self.timeout)?;
        }
        match &self.copy {
            None => {}
            Some(CopyEvidence::Response) => f.write_str(" copy=true")?,
            Some(CopyEvidence::File(file)) => write!(f, " copy={}", file.display())?,
        }
        match self.disclosure {
            Disclosure::Nothing => f.write_str(" announce=false"),
            Disclosure::CommonPath => Ok(()),
            Disclosure::AnyPath => f.write_str(" announce=true"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn https_needs_a_build_with_tls() {
        let text = "web=https:/up ca_file=/ca.pem server_name=www.example.com";

        let parsed = text.parse::<EndpointCheck>();

        if cfg!(feature = "tls") {
            assert_eq!(parsed.unwrap().to_string(), text);
        } else {
            assert!(parsed.unwrap_err().contains("this build lacks"));
        }
    }

    #[test]
    fn accepts_only_well_formed_tcp_http_and_https_checks() {
        for (text, shown) in [
            ("a=tcp", "a=tcp"),
            (
                "a=tcp  timeout=1500ms port=81",
                "a=tcp port=81 timeout=1.5s",
            ),
            ("a=tcp timeout=1.5s", "a=tcp timeout=1.5s"),
            ("a=tcp address=[::1]:80", "a=tcp address=[::1]:80"),
            ("a=tcp copy=true", "a=tcp copy=true"),
            ("a=tcp copy=/data/complete", "a=tcp copy=/data/complete"),
            ("a=http", "a=http:/"),
            (
                "a=http announce=false server_name=web",
                "a=http:/ server_name=web announce=false",
            ),
            ("a=http:/x?y=1,2", "a=http:/…"),
            ("a=http:/x announce=true", "a=http:/x announce=true"),
            #[cfg(feature = "tls")]
            (
                "a=https:/x server_name=web ca_file=/a",
                "a=https:/… ca_file=/a server_name=web",
            ),
        ] {
            assert_eq!(
                text.parse::<EndpointCheck>().unwrap().to_string(),
                shown,
                "{text}"
            );
        }

        for (text, mistake) in [
            ("a", "no method"),
            ("=tcp", "no endpoint"),
            ("a=udp", "an unknown method"),
            ("a=https://host/x", "a URL instead of a path"),
            ("a=https:/x verify=no", "an unknown option"),
            ("a=https:/x ca_file=", "an empty option"),
            ("a=https:/x ca_file=/a ca_file=/b", "a repeated option"),
            ("a=https:/x server_name=web:443", "a port in the name"),
            ("a=http:/x ca_file=/a", "a TLS option without TLS"),
            ("a=http://host/x", "a URL instead of a path"),
            ("a=tcp server_name=web", "an HTTP option without HTTP"),
            ("a=tcp address=127.0.0.1", "an address without a port"),
            ("a=tcp port=0", "no valid port"),
            ("a=tcp timeout=5", "no unit"),
            ("a=tcp timeout=0s", "too short a timeout"),
            ("a=tcp timeout=31s", "too long a timeout"),
            ("a=http announce", "no value"),
            ("a=tcp copy", "no value"),
            ("a=tcp copy=complete", "a relative file"),
            ("a=http:/é announce=true", "a path that peers would reject"),
            (
                &format!("a=http:/{} announce=true", "x".repeat(MAX_PATH_LEN)),
                "too long a path",
            ),
            ("a=http:x", "a relative path"),
            ("a=http:/x y", "a space in the path"),
            ("a=http:/\r\nX", "a line break in the path"),
        ] {
            assert!(
                text.parse::<EndpointCheck>().is_err(),
                "{text} has {mistake}"
            );
        }
    }
}
