//! Defines the gossip tag from which other agents run a member's checks while its own agent is absent.
//!
//! An entry has no place for an address: the check always goes to the member's own.

use std::{collections::BTreeMap, num::NonZeroU16, time::Duration};

use super::own_check::DEFAULT_TIMEOUT;
use crate::{
    membership::{Member, ReservedTag, check_results::MAX_TIMEOUT},
    node::{EndpointName, check_endpoint},
};

/// The longest path that is announced or accepted.
pub const MAX_PATH_LEN: usize = 128;

/// Requested in place of a withheld path. A page that does not exist is cheaper than `/`, and has no side effect.
pub const NEUTRAL_PATH: &str = "/chronik-agent-probe";

/// The checks that differ from a connection to the endpoint's port, which is assumed for all others.
pub type AnnouncedChecks = BTreeMap<EndpointName, AnnouncedCheck>;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AnnouncedCheck {
    /// The port to check, if it is not that of the endpoint.
    pub port: Option<NonZeroU16>,
    /// `None` for a check that only connects.
    pub http: Option<HttpCheck>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpCheck {
    pub uses_tls: bool,
    /// `None` if the path is withheld, because it may contain a secret.
    pub path: Option<String>,
    /// The name for the `Host` header and for TLS. It is never resolved.
    pub server_name: Option<String>,
    pub timeout: Duration,
}

/// Returns the value of [`ReservedTag::CheckSpecs`], such as `db=tcp,port=9200 web=http,timeout=5000/health`.
pub fn encode(checks: &AnnouncedChecks) -> Option<String> {
    let entries: Vec<_> = checks
        .iter()
        .map(|(endpoint, check)| format!("{endpoint}={}", encode_check(check)))
        .collect();

    (!entries.is_empty()).then(|| entries.join(" "))
}

/// Returns the checks that `member` announces. An invalid entry, or one with a method of a later release, is left out.
pub fn checks_of(member: &Member) -> AnnouncedChecks {
    decode(ReservedTag::CheckSpecs.of(&member.tags).unwrap_or_default())
}

fn encode_check(check: &AnnouncedCheck) -> String {
    let method = match &check.http {
        None => "tcp",
        Some(http) if http.uses_tls => "https",
        Some(_) => "http",
    };
    let mut fields = vec![method.to_owned()];
    if let Some(port) = check.port {
        fields.push(format!("port={port}"));
    }
    let Some(http) = &check.http else {
        return fields.join(",");
    };

    if let Some(name) = &http.server_name {
        fields.push(format!("name={name}"));
    }
    if http.timeout != DEFAULT_TIMEOUT {
        fields.push(format!("timeout={}", http.timeout.as_millis()));
    }
    fields.join(",") + http.path.as_deref().unwrap_or_default()
}

fn decode(text: &str) -> AnnouncedChecks {
    let decode_entry = |entry: &str| {
        let (endpoint, check) = entry.split_once('=')?;
        Some((endpoint.parse().ok()?, decode_check(check)?))
    };
    text.split(' ').filter_map(decode_entry).collect()
}

fn decode_check(text: &str) -> Option<AnnouncedCheck> {
    let (fields, path) = text.split_at(text.find('/').unwrap_or(text.len()));
    if !is_valid_path(path) {
        return None;
    }

    let mut fields = fields.split(',');
    let method = fields.next()?;
    let mut port = None;
    let mut http = HttpCheck {
        uses_tls: method == "https",
        path: (!path.is_empty()).then(|| path.to_owned()),
        server_name: None,
        timeout: DEFAULT_TIMEOUT,
    };

    for field in fields {
        match field.split_once('=')? {
            ("port", number) => port = Some(number.parse().ok()?),
            ("name", name) => {
                check_endpoint(&format!("{name}:443")).ok()?;
                http.server_name = Some(name.to_owned());
            }
            ("timeout", millis) => {
                http.timeout = Duration::from_millis(millis.parse().ok()?).min(MAX_TIMEOUT);
            }
            // An option of a later release.
            _ => {}
        }
    }

    let http = match method {
        "tcp" => None,
        "http" | "https" => Some(http),
        _ => return None,
    };
    Some(AnnouncedCheck { port, http })
}

/// A proxy could take a path that begins with `//` for another host.
fn is_valid_path(path: &str) -> bool {
    let is_printable = path.bytes().all(|byte| byte.is_ascii_graphic());
    is_printable && path.len() <= MAX_PATH_LEN && !path.starts_with("//")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_survives_decoding_and_encoding() {
        let text = "a=tcp,port=9200 b=http c=http/up?x=1,2 d=https,port=8443,name=example.com,timeout=5000/";

        assert_eq!(encode(&decode(text)).unwrap(), text);
    }

    #[test]
    fn invalid_entry_is_left_out_and_the_others_stay() {
        for invalid in [
            "a=http://169.254.169.254/",
            "a=http//other.example/",
            "a=http/x\r\nHost:other",
            "a=http,name=other:22/",
            "a=http,port=0/",
            "a=grpc/",
            "a",
        ] {
            let checks = decode(&format!("{invalid} b=http/up"));

            assert_eq!(encode(&checks).unwrap(), "b=http/up", "{invalid}");
        }
    }

    #[test]
    fn unknown_option_is_ignored_and_timeout_is_limited() {
        let checks = decode("a=http,address=10.0.0.9,timeout=999999999/up");

        assert_eq!(encode(&checks).unwrap(), "a=http,timeout=30000/up");
    }

    #[test]
    fn path_may_have_up_to_128_characters() {
        for (length, accepted) in [(128, 1), (129, 0)] {
            let checks = decode(&format!("a=http/{}", "x".repeat(length - 1)));

            assert_eq!(checks.len(), accepted, "{length}");
        }
    }
}
