//! What the agent and `exec` find wrong with a host's certificates, and how the status words it.

use std::time::Instant;

use chronik_rules::{
    certificate::{Expiry, PlainPeerCause},
    status::{Code, Problem},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::certificate::format_time;

const RESTART: &str = "restart the server in a maintenance turn";
const MIGRATION: &str = "as under \"Move a running cluster to TLS\" in how-to/tls.md";

/// A fault of automatic TLS, or a step that is left to do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", content = "detail", rename_all = "snake_case")]
#[schemars(rename = "TlsFinding")]
pub enum Finding {
    /// The CA file cannot be loaded, for this reason.
    CaUnusable(String),
    /// The running server would reject certificates from the CA file.
    CaUnrelated,
    /// No certificate can be issued, for this reason.
    RenewalFailed(String),
    /// The command of `--tls-reload` has failed with this error.
    ReloadFailed(String),
    /// This host has a certificate from another CA.
    ForeignPeer(String),
    /// The certificate of this host is not valid by the local clock.
    OutdatedPeer(String),
    /// The running server trusts a CA that the file no longer has.
    RetiredCaTrusted,
    /// The server was started without automatic TLS.
    NotInUse,
    /// The server was started with `--tls-allow-plain`.
    PlainAllowed,
    /// The peer port is plain, because the other voters did not change its URL.
    PeerUrlUnchanged,
    /// The peer port is plain, because the server is a learner.
    PlainLearner,
    /// The peer port is plain, because this member did not serve TLS.
    PeerUnprepared(String),
}

/// The request and the response of `PUT /v1/server/tls`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct TlsReport {
    /// What is wrong with the running server's certificates.
    pub findings: Vec<Finding>,
    /// The ids of the CAs that the server loaded at its start. Empty if they are unknown.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub trusted: Vec<String>,
}

/// The latest report of `exec`, with the time of its arrival.
pub type LauncherTls = Option<(Instant, TlsReport)>;

/// A certificate that this host depends on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Watched {
    /// The value of the metrics' label `certificate`.
    pub role: &'static str,
    pub subject: String,
    pub expiry: Expiry,
}

/// The result of the agent's last check.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct TlsState {
    pub certificates: Vec<Watched>,
    pub problems: Vec<Problem>,
}

impl From<PlainPeerCause> for Finding {
    fn from(cause: PlainPeerCause) -> Self {
        match cause {
            PlainPeerCause::Allowed => Self::PlainAllowed,
            PlainPeerCause::NoQuorum => Self::PeerUrlUnchanged,
            PlainPeerCause::Learner => Self::PlainLearner,
            PlainPeerCause::Unprepared(name) => Self::PeerUnprepared(name),
        }
    }
}

impl Finding {
    /// Returns the code, the message and the fix.
    pub fn explain(&self, host: &str) -> (Code, String, String) {
        let failing = |message, fix: &str| (Code::TlsFailing, message, fix.to_owned());
        let plain_peer = |why: &str, fix| {
            (
                Code::TlsIncomplete,
                format!("the peer port of {host} has no TLS, because {why}"),
                fix,
            )
        };

        match self {
            Self::CaUnusable(error) => failing(
                format!("{host} cannot load --tls-ca-file {error}"),
                "give the agent and the server's user access to the cluster's CA file, with mode \
                 0600 or 0640",
            ),
            Self::CaUnrelated => failing(
                format!(
                    "{host} does not use its --tls-ca-file, because its running server has \
                     another CA"
                ),
                "put the cluster's CA file back; if this one is the cluster's, restart this host's \
                 server",
            ),
            Self::RenewalFailed(error) => failing(
                format!("{host} cannot issue its certificate: {error}"),
                "remove the cause; it is retried automatically",
            ),
            Self::ReloadFailed(error) => failing(
                format!("--tls-reload has failed on {host}: {error}"),
                "correct that command before the server's certificate expires",
            ),
            Self::ForeignPeer(peer) => failing(
                format!("{host} and {peer} have different CAs"),
                "install the CA file of one working server on every host, and then restart a \
                 server that is cut off",
            ),
            Self::OutdatedPeer(peer) => failing(
                format!("the certificate of {peer} is not valid by the clock of {host}"),
                "check the clocks of both hosts",
            ),
            Self::RetiredCaTrusted => (
                Code::TlsIncomplete,
                format!("the server of {host} still trusts a retired CA"),
                RESTART.to_owned(),
            ),
            Self::NotInUse => (
                Code::TlsIncomplete,
                format!("the server of {host} was started without automatic TLS"),
                format!("with --tls-allow-plain set, {RESTART}, {MIGRATION}"),
            ),
            Self::PlainAllowed => (
                Code::TlsIncomplete,
                format!("the server of {host} still accepts connections without TLS"),
                format!(
                    "once all servers and clients use TLS, unset --tls-allow-plain and restart \
                     them, {MIGRATION}"
                ),
            ),
            Self::PeerUrlUnchanged => plain_peer(
                "no quorum could be reached over TLS when it started",
                format!("{RESTART}, {MIGRATION}"),
            ),
            Self::PlainLearner => plain_peer(
                "a spare cannot change its URL",
                format!("once the voters have switched, let it join again, {MIGRATION}"),
            ),
            // "It" is the server of `host`, which kept its plain URL so that `peer` could still connect to it.
            Self::PeerUnprepared(peer) => plain_peer(
                &format!("{peer} did not serve TLS when it started"),
                format!("when every member does, {RESTART}"),
            ),
        }
    }
}

impl TlsState {
    /// Turns the `certificates` that are near or past their expiry, and the `findings`, into the problems of `host`.
    /// `now` is in Unix seconds. `is_automatic` is true with automatic TLS, and only selects the advice about an
    /// expiry.
    pub fn assess(
        host: &str,
        certificates: Vec<Watched>,
        findings: &[Finding],
        is_automatic: bool,
        now: u64,
    ) -> Self {
        let mut problems = Vec::new();
        for certificate in &certificates {
            if now >= certificate.expiry.warn_at {
                problems.push(certificate.expiry_problem(host, is_automatic, now));
            }
        }

        for finding in findings {
            let (code, message, fix) = finding.explain(host);
            let is_duplicate = problems.iter().any(|problem| problem.message == message);
            if !is_duplicate {
                problems.push(Problem::note(code, Some(host), message).with_fix(fix));
            }
        }

        Self {
            certificates,
            problems,
        }
    }
}

impl Watched {
    /// Describes a certificate that has expired, or will soon.
    fn expiry_problem(&self, host: &str, is_automatic: bool, now: u64) -> Problem {
        let what = format!("the {} certificate of {host} ({})", self.role, self.subject);
        let at = format_time(self.expiry.at);
        // An expired certificate makes the status unhealthy. A note does not.
        let problem = if now >= self.expiry.at {
            let message = format!("{what} expired at {at}");
            Problem::new(Code::CertificateExpired, Some(host), message)
        } else {
            let message = format!("{what} expires at {at}");
            Problem::note(Code::CertificateExpiring, Some(host), message)
        };

        let fix = if is_automatic {
            "see \"Expiry\" in how-to/tls.md"
        } else {
            "renew it before you restart a server, which could not reconnect with an expired one"
        };
        problem.with_fix(fix)
    }
}
