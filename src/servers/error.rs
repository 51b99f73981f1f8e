//! Defines the errors from requests to the local server.

use std::{fmt, time::Duration};

/// A failed request to a server, with the address and path that it was sent to.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{place}{path} {fault}")]
pub struct ServerRequestError {
    /// The server's address, or the hooks directory.
    pub place: String,
    /// The request path, or the name of the hook program.
    pub path: String,
    /// The reason for the failure.
    pub fault: Fault,
}

/// The reason why a request to a server failed. Each message is worded to follow the server's address, and ends with a
/// fix.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// The connection failed: nothing is listening, or the network blocks it.
    #[error("cannot be reached ({0}): start the server, or set --server to its address")]
    Unreachable(String),
    /// The request timed out.
    #[error("gave no answer within {} s: look at the server's log", .0.as_secs())]
    Silent(Duration),
    /// The connection broke before the response was complete.
    #[error("sent an incomplete response ({0}): look at the server's log")]
    Broken(String),
    /// The server responded with an HTTP error status.
    #[error("answered with status {0}: look at the server's log, or set --server to its address")]
    Status(u16),
    /// The server is running but is not part of a quorum.
    #[error("has no leader: start a majority of the members, and look at its log")]
    Leaderless,
    /// The server refused the request.
    #[error("refused the request ({0}): look at the server's log")]
    Refused(String),
    /// The driver has begun to prepare a change, which can be made later.
    #[error("is not ready: {0}")]
    NotReady(String),
    /// The agent does not work with the server's version. The text says why, and gives the way out.
    #[error("cannot be managed: {0}")]
    Unsupported(String),
    /// The server responded with a redirect. It is not followed, because the response must come from the local server.
    #[error("redirects to {0:?}: set --server to the local server's own address")]
    Redirect(String),
    /// The response exceeds the size limit for this kind of server.
    #[error("answered with more than {0} bytes: set --server to the server's address")]
    TooLong(usize),
    /// The response is not in the format expected from this kind of server.
    #[error(
        "gave no usable reply ({0}): fix the reported problem, or check the kind and address in \
         --server"
    )]
    NotUnderstood(String),
    /// Two responses in the same poll came from different servers, as happens behind a load balancer.
    #[error(
        "answered for two servers, {0} and {1}: set --server to the local server, not a load \
         balancer"
    )]
    TwoServers(String, String),
    /// A hook reported that the server is down, or failed to make a change.
    #[error("failed ({0}): run it by hand, with the same standard input")]
    Program(String),
    /// The admin credential is missing, unreadable or rejected.
    #[error("cannot authenticate the agent ({0}): check --server-secret-file")]
    Secret(String),
    /// TLS failed: the server's certificate could not be verified, or the server rejected the agent's.
    #[error(
        "cannot be reached over TLS ({0}): look at --server-ca-file, --server-cert-file and \
         --server-key-file"
    )]
    Tls(String),
}

/// Maximum number of characters shown from a server's refusal message.
const MAX_REFUSAL_CHARS: usize = 200;

impl Fault {
    /// Returns true if the failure says nothing about the server's health: something is listening, but the agent cannot
    /// authenticate, complete the TLS handshake or understand the reply. Such a server counts as neither up nor down.
    pub fn is_inconclusive(&self) -> bool {
        !matches!(
            self,
            Self::Unreachable(_)
                | Self::Silent(_)
                | Self::Broken(_)
                | Self::Leaderless
                | Self::Program(_)
        )
    }

    /// Creates a refusal from the server's own message, truncated and without control characters.
    pub(super) fn refused(message: &str) -> Self {
        Self::Refused(
            message
                .chars()
                .filter(|char| !char.is_control())
                .take(MAX_REFUSAL_CHARS)
                .collect(),
        )
    }

    /// Creates the fault for a response that is malformed or comes from another kind of server.
    pub(super) fn not_understood(problem: impl fmt::Display) -> Self {
        Self::NotUnderstood(problem.to_string())
    }
}
