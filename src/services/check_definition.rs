//! Parses `--endpoint-check`.

use std::{fmt, path::PathBuf, str::FromStr};

use chronik_core::node::{EndpointName, check_endpoint};
use chronik_providers::expand_path;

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
