//! Defines `--endpoint-check`, and the gossip tag in which an agent announces the results and a drain.

use std::{collections::BTreeMap, fmt, path::PathBuf, str::FromStr};

use chronik_core::{
    membership::{Member, ReservedTag},
    node::{EndpointName, Endpoints, check_endpoint},
};
use chronik_providers::expand_path;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The state of the entries that announce a drain. Release 0.6.0 takes any unknown state for a failing check.
const DRAINING: &str = "draining";
/// The entry that stands for the whole host, which may have no endpoint.
const HOST_DRAINING: &str = "chronik.host=draining";
const SHAPE: &str =
    "is not NAME=tcp, NAME=http:/PATH or NAME=https:/PATH, such as kafka=tcp or api=http:/health";

/// A health check of one of this agent's endpoints.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EndpointCheck {
    pub(crate) endpoint: EndpointName,
    pub(crate) method: CheckMethod,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CheckMethod {
    /// Only opens a connection.
    Tcp,
    Http {
        path: String,
    },
    Https {
        path: String,
        tls: CheckTls,
    },
}

/// The options of an HTTPS check.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct CheckTls {
    /// The trusted certificates. Without them, any certificate is accepted, as by a Kubernetes probe.
    pub(crate) ca_file: Option<PathBuf>,
    /// The name to request and verify instead of the endpoint's host.
    pub(crate) server_name: Option<String>,
}

impl FromStr for EndpointCheck {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, method) = text.split_once('=').ok_or(SHAPE)?;
        let endpoint = name.parse().map_err(|error| format!("{SHAPE}: {error}"))?;

        let method = if method == "tcp" {
            CheckMethod::Tcp
        } else if let Some(rest) = method.strip_prefix("https") {
            parse_https(rest)?
        } else {
            let path = parse_path(method.strip_prefix("http").ok_or(SHAPE)?)?;
            CheckMethod::Http { path }
        };
        Ok(Self { endpoint, method })
    }
}

/// Parses what follows `https`: the path, and options that are separated by spaces.
fn parse_https(text: &str) -> Result<CheckMethod, String> {
    if cfg!(not(feature = "tls")) {
        let problem =
            "needs TLS, which this build lacks: use a build with the feature `tls`, or NAME=tcp";
        return Err(problem.to_owned());
    }

    let (path, options) = text.split_once(' ').unwrap_or((text, ""));
    let path = parse_path(path)?;

    let mut tls = CheckTls::default();
    for option in options.split_whitespace() {
        match option.split_once('=') {
            Some(("ca_file", file)) if tls.ca_file.is_none() && !file.is_empty() => {
                tls.ca_file = Some(expand_path(file)?);
            }
            Some(("server_name", name)) if tls.server_name.is_none() => {
                if check_endpoint(&format!("{name}:443")).is_err() {
                    return Err(format!(
                        "has the invalid server name `{name}`: write one such as www.example.com"
                    ));
                }
                tls.server_name = Some(name.to_owned());
            }
            Some(_) | None => {
                return Err(format!(
                    "has the invalid option `{option}`: the path may be followed by ca_file=FILE \
                     and server_name=NAME, each once and without spaces"
                ));
            }
        }
    }
    Ok(CheckMethod::Https { path, tls })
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
            "{SHAPE}; the host and port are those of the endpoint"
        ));
    }
    if path.parse::<hyper::Uri>().is_err() {
        let problem = "has an invalid path: percent-encode spaces and other special characters";
        return Err(problem.to_owned());
    }
    Ok(path.to_owned())
}

impl fmt::Display for EndpointCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let endpoint = &self.endpoint;
        match &self.method {
            CheckMethod::Tcp => write!(f, "{endpoint}=tcp"),
            CheckMethod::Http { path } => write!(f, "{endpoint}=http:{path}"),
            CheckMethod::Https { path, tls } => {
                write!(f, "{endpoint}=https:{path}")?;
                if let Some(file) = &tls.ca_file {
                    write!(f, " ca_file={}", file.display())?;
                }
                if let Some(name) = &tls.server_name {
                    write!(f, " server_name={name}")?;
                }
                Ok(())
            }
        }
    }
}

/// The result of an endpoint's health check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum CheckState {
    /// The endpoint responds.
    Passing,
    /// The endpoint has stopped responding, or has not responded since its agent started.
    #[serde(other)]
    Failing,
}

/// The results of a member's checks, by endpoint.
pub(crate) type CheckResults = BTreeMap<EndpointName, CheckState>;

/// Returns the value of [`ReservedTag::Checks`], such as `api=passing,kafka=failing`.
///
/// A drain adds an entry for each of the `endpoints`, which replaces the check's result in release 0.6.0.
pub(crate) fn encode(
    results: &CheckResults,
    endpoints: &Endpoints,
    is_draining: bool,
) -> Option<String> {
    let entry = |(endpoint, state): (&EndpointName, &CheckState)| match state {
        CheckState::Passing => format!("{endpoint}=passing"),
        CheckState::Failing => format!("{endpoint}=failing"),
    };
    let mut entries: Vec<_> = results.iter().map(entry).collect();

    if is_draining {
        entries.extend(endpoints.keys().map(|name| format!("{name}={DRAINING}")));
        entries.push(HOST_DRAINING.to_owned());
    }

    (!entries.is_empty()).then(|| entries.join(","))
}

/// Returns true if `member` is drained, so that no list for clients may have it.
pub(crate) fn is_draining(member: &Member) -> bool {
    let announced = ReservedTag::Checks.of(&member.tags).unwrap_or_default();
    announced.split(',').any(|entry| entry == HOST_DRAINING)
}

/// Returns the results that `member` announces. A drain does not change them.
pub(crate) fn results_of(member: &Member) -> CheckResults {
    let Some(announced) = ReservedTag::Checks.of(&member.tags) else {
        return CheckResults::new();
    };

    let parse = |entry: &str| {
        let (endpoint, state) = entry.split_once('=')?;
        let state = match state {
            DRAINING => return None,
            "passing" => CheckState::Passing,
            _ => CheckState::Failing,
        };
        Some((endpoint.parse().ok()?, state))
    };
    announced.split(',').filter_map(parse).collect()
}

/// Returns the member's endpoints, except for those whose check fails. A drained member has none.
pub(crate) fn usable_endpoints(member: &Member) -> Endpoints {
    if is_draining(member) {
        return Endpoints::new();
    }

    let results = results_of(member);
    let mut endpoints = member.endpoints.clone();
    endpoints.retain(|name, _| results.get(name) != Some(&CheckState::Failing));
    endpoints
}

pub(crate) fn has_failing_check(member: &Member) -> bool {
    results_of(member)
        .values()
        .any(|state| *state == CheckState::Failing)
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

    /// Peers of release 0.6.0 use the last entry for an endpoint, so they would miss a drain that came first.
    #[test]
    fn draining_entry_comes_after_the_check_result() {
        let web: EndpointName = "web".parse().unwrap();
        let results = CheckResults::from([(web.clone(), CheckState::Passing)]);
        let endpoints = Endpoints::from([(web, "10.0.0.1:80".to_owned())]);
        let is_draining = true;

        let announced = encode(&results, &endpoints, is_draining).unwrap();

        let check_result = "web=passing";
        let endpoint_drain = "web=draining";
        let host_drain = "chronik.host=draining";
        assert_eq!(
            announced,
            [check_result, endpoint_drain, host_drain].join(",")
        );
    }

    #[test]
    fn accepts_only_well_formed_tcp_http_and_https_checks() {
        for (text, shown) in [
            ("a=tcp", "a=tcp"),
            ("a=http", "a=http:/"),
            ("a=http:/x?y=1,2", "a=http:/x?y=1,2"),
            #[cfg(feature = "tls")]
            (
                "a=https:/x server_name=web ca_file=/a",
                "a=https:/x ca_file=/a server_name=web",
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
