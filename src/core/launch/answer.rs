//! Classifies what a voter's server shows at its own ports. The agent and the launcher judge a voter by the same answer.

/// What a host finds at the ports of a voter's server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Answer {
    /// The host is down or out of reach, so the server may be running.
    Silent,
    /// The host refuses the connection, so the server is not running at present.
    Closed,
    /// A server accepts the connection, and nothing more is known.
    Open,
    /// The server is in the local server's cluster, and lists it as a member.
    ListsServer,
    /// The server is in the local server's cluster, and does not list it.
    OmitsServer,
    /// A server of another cluster has taken over the address under another name.
    Unrelated,
    /// The voter serves another cluster, or serves under a newer CA that excludes this host, as after a recovery.
    Successor,
}

impl Answer {
    pub fn is_listening(self) -> bool {
        !matches!(self, Self::Silent | Self::Closed)
    }

    pub fn is_own_cluster(self) -> bool {
        matches!(self, Self::ListsServer | Self::OmitsServer)
    }
}
