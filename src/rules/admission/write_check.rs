//! The result of a driver's check that writes commit.

/// Whether the cluster accepts writes through the local server.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum WriteCheck {
    /// The driver cannot tell: the server offers no such check, or the agent could not log in.
    #[default]
    Unknown,
    /// The server accepted a request that takes the path of a write, and reports nothing that blocks writes.
    Committed,
    /// The server could not get a request confirmed by a quorum in time.
    TimedOut,
    /// The server rejects or blocks writes, even if it has a quorum.
    Refused {
        /// The cause, for example `etcd has a NOSPACE alarm`.
        problem: String,
        /// What the operator should do.
        fix: String,
    },
}
