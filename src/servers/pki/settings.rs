//! The agent's `--tls-*` flags, which `exec` reads from `GET /v1/info`.

use std::{net::IpAddr, path::PathBuf, time::Duration};

use chronik_providers::Host;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const DEFAULT_LIFETIME: Duration = Duration::from_hours(7 * 24);
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The settings of automatic TLS.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TlsSettings {
    #[serde(rename = "tls_ca_file")]
    pub ca_file: Option<PathBuf>,
    #[serde(rename = "tls_name")]
    pub names: Vec<String>,
    #[serde(rename = "tls_lifetime")]
    #[schemars(with = "String")]
    pub lifetime: Lifetime,
    #[serde(rename = "tls_allow_plain")]
    pub allows_plain: bool,
}

/// How long a host's certificate is valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Lifetime(pub Duration);

impl Lifetime {
    pub fn check_interval(self) -> Duration {
        (self.0 / 30).min(MAX_CHECK_INTERVAL)
    }
}

impl Default for Lifetime {
    fn default() -> Self {
        Self(DEFAULT_LIFETIME)
    }
}

impl TryFrom<String> for Lifetime {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let lifetime = humantime::parse_duration(&text)
            .ok()
            .filter(|lifetime| (30..=3_653 * 86_400).contains(&lifetime.as_secs()));
        lifetime
            .map(Self)
            .ok_or_else(|| "is not a duration from 30s to 10y: write 7d, for example".to_owned())
    }
}

impl From<Lifetime> for String {
    fn from(lifetime: Lifetime) -> Self {
        humantime::format_duration(lifetime.0).to_string()
    }
}

/// Returns a DNS name, wildcard or IP address as a certificate has it.
pub fn parse_name(text: &str) -> Result<String, String> {
    if let Ok(ip) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Ok(ip.to_string());
    }

    let without_wildcard = text.strip_prefix("*.").unwrap_or(text);
    let is_dns_name = matches!(without_wildcard.parse(), Ok(Host::Name(_)));
    if !is_dns_name || !text.is_ascii() {
        let problem = "is not a DNS name or IP address: write it without scheme and port, such as \
                       etcd.example.com";
        return Err(problem.to_owned());
    }
    Ok(text.trim_end_matches('.').to_lowercase())
}
