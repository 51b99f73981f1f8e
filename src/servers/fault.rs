//! Errors from requests to the local server.

use std::{fmt, time::Duration};

/// A server that gave no good answer, and where it was asked.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{place}{path} {fault}")]
pub struct AskError {
    /// The server's port, or the directory of the programs.
    pub place: String,
    /// The path that was asked for, or the program.
    pub path: String,
    /// The fault.
    pub fault: Fault,
}

/// The reason why an answer is none. Each continues a sentence that begins with the place, and ends in a remedy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// Nobody listens there, or the network is in the way.
    #[error("cannot be reached ({0}): start the server, or say with --server where it is asked")]
    Unreachable(String),
    /// Nothing came in time.
    #[error("gave no answer within {} s: look at the server's log", .0.as_secs())]
    Silent(Duration),
    /// The connection broke before the answer was whole.
    #[error("broke off its answer ({0}): look at the server's log")]
    Broken(String),
    /// It answers with a status that is no success.
    #[error("answered with status {0}: look at the server's log, or say with --server where it is asked")]
    Status(u16),
    /// It runs, and is in no quorum.
    #[error("has no leader: start a majority of the members, and look at its log")]
    Leaderless,
    /// It does not do what it is asked to.
    #[error("refuses ({0}): look at the server's log")]
    Refused(String),
    /// It sends elsewhere, where nobody follows: another server's answer is not this one's.
    #[error("redirects to {0:?}: say with --server where the server beside this agent itself is asked")]
    Redirect(String),
    /// The answer is longer than any that this kind gives.
    #[error("answered with more than {0} bytes: say with --server where the server is asked")]
    TooLong(usize),
    /// The answer is not of this kind of server.
    #[error("gave no usable reply ({0}): fix that, or check the kind and address in --server")]
    NotUnderstood(String),
    /// Two parts of the answer speak of different servers.
    #[error(
        "answered for two servers, {0} and {1}: say with --server where one of them is asked, not a balancer"
    )]
    TwoServers(String, String),
    /// A hook reported that the server is down, or failed to make a change.
    #[error("failed ({0}): run it by hand, with the same on its standard input")]
    Program(String),
    /// The admin credential is missing, unreadable or rejected.
    #[error("cannot authenticate the agent ({0}): check --server-secret-file")]
    Secret(String),
    /// The server does not prove who it is, or does not take the agent's certificate.
    #[error(
        "cannot be asked by TLS ({0}): look at --server-ca-file, --server-cert-file and --server-key-file"
    )]
    Tls(String),
}

/// Characters of a refusal that are shown.
const WORDS_SHOWN: usize = 200;

impl Fault {
    /// True if the failure says nothing about the server's health: something is listening, but the agent cannot authenticate,
    /// complete the TLS handshake or understand the reply. Such a server is neither up nor down.
    pub fn is_inconclusive(&self) -> bool {
        !matches!(
            self,
            Self::Unreachable(_) | Self::Silent(_) | Self::Broken(_) | Self::Leaderless | Self::Program(_)
        )
    }

    /// A refusal in the server's own words.
    pub(super) fn refused(words: &str) -> Self {
        Self::Refused(words.chars().filter(|char| !char.is_control()).take(WORDS_SHOWN).collect())
    }

    /// An answer of another kind of server, or of none.
    pub(super) fn not_understood(problem: impl fmt::Display) -> Self {
        Self::NotUnderstood(problem.to_string())
    }
}
