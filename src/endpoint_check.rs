//! Defines `--endpoint-check`, and the gossip tag in which an agent announces the results.

use std::{collections::BTreeMap, fmt, str::FromStr};

use chronik_core::{
    membership::{Member, ReservedTag},
    node::{EndpointName, Endpoints},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A health check of one of this agent's endpoints.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EndpointCheck {
    pub(crate) endpoint: EndpointName,
    /// The path to request over HTTP. Without one, the check only opens a TCP connection.
    pub(crate) http_path: Option<String>,
}

impl FromStr for EndpointCheck {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        const SHAPE: &str =
            "is not NAME=tcp or NAME=http:/PATH, such as kafka=tcp or api=http:/health";

        let (name, method) = text.split_once('=').ok_or(SHAPE)?;
        let endpoint = name.parse().map_err(|error| format!("{SHAPE}: {error}"))?;

        let http_path = match method {
            "tcp" => None,
            "http" => Some("/"),
            _ => Some(method.strip_prefix("http:").ok_or(SHAPE)?),
        };
        if let Some(path) = http_path {
            // This also rejects a full URL: `http://HOST/PATH` leaves `//HOST/PATH` here.
            if !path.starts_with('/') || path.starts_with("//") {
                return Err(format!(
                    "{SHAPE}; the host and port are those of the endpoint"
                ));
            }
            if path.parse::<hyper::Uri>().is_err() {
                return Err(
                    "has an invalid path: percent-encode spaces and other special characters"
                        .to_owned(),
                );
            }
        }

        Ok(Self {
            endpoint,
            http_path: http_path.map(str::to_owned),
        })
    }
}

impl fmt::Display for EndpointCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.http_path {
            Some(path) => write!(f, "{}=http:{path}", self.endpoint),
            None => write!(f, "{}=tcp", self.endpoint),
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
pub(crate) fn encode(results: &CheckResults) -> Option<String> {
    let entry = |(endpoint, state): (&EndpointName, &CheckState)| match state {
        CheckState::Passing => format!("{endpoint}=passing"),
        CheckState::Failing => format!("{endpoint}=failing"),
    };
    let entries: Vec<_> = results.iter().map(entry).collect();

    (!entries.is_empty()).then(|| entries.join(","))
}

/// Returns the results that `member` announces.
pub(crate) fn results_of(member: &Member) -> CheckResults {
    let Some(announced) = ReservedTag::Checks.of(&member.tags) else {
        return CheckResults::new();
    };

    let parse = |entry: &str| {
        let (endpoint, state) = entry.split_once('=')?;
        let state = if state == "passing" {
            CheckState::Passing
        } else {
            CheckState::Failing
        };
        Some((endpoint.parse().ok()?, state))
    };
    announced.split(',').filter_map(parse).collect()
}

/// Returns the member's endpoints, except for those whose check fails.
pub(crate) fn usable_endpoints(member: &Member) -> Endpoints {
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
    fn accepts_only_tcp_or_an_http_path() {
        for (text, shown) in [
            ("a=tcp", "a=tcp"),
            ("a=http", "a=http:/"),
            ("a=http:/x?y=1,2", "a=http:/x?y=1,2"),
        ] {
            assert_eq!(text.parse::<EndpointCheck>().unwrap().to_string(), shown);
        }
        for text in [
            "a",
            "=tcp",
            "a=udp",
            "a=https:/x",
            "a=http://host/x",
            "a=http:x",
            "a=http:/x y",
            "a=http:/\r\nX",
        ] {
            assert!(text.parse::<EndpointCheck>().is_err(), "{text}");
        }
    }
}
