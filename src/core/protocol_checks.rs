//! Defines what gossip has found out about the agents at the seeds, whose protocol may be incompatible.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::SocketAddr,
};

use crate::release::oldest_release;

/// The protocol of an incompatible peer, relative to this agent's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PeerProtocolMismatch {
    Older,
    Newer,
}

impl PeerProtocolMismatch {
    /// Returns the action that makes the two agents compatible.
    pub(crate) fn remedy(self) -> &'static str {
        match self {
            Self::Older => concat!("upgrade every such agent to ", oldest_release!(), " first"),
            Self::Newer => "upgrade this agent",
        }
    }

    /// Returns the error of an exchange with such a peer.
    pub(crate) fn explain(self) -> String {
        format!(
            "the agent there is incompatible ({self}): {}",
            self.remedy()
        )
    }
}

impl fmt::Display for PeerProtocolMismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Older => concat!("a release before ", oldest_release!()),
            Self::Newer => "newer protocol version",
        })
    }
}

/// The peer addresses that block a bootstrap because their agent's protocol version is incompatible or has not been
/// checked yet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ProtocolCheckResults {
    /// Peers that have shown that they are incompatible.
    pub(crate) incompatible: BTreeMap<SocketAddr, PeerProtocolMismatch>,
    /// Seeds whose protocol check has not finished.
    pub(crate) unchecked: BTreeSet<SocketAddr>,
    /// Instances that cannot be checked because they are stopped or drop packets, and that the cloud lists as clearly
    /// older than this host. Each has its instance's id.
    pub(crate) unreachable: BTreeMap<SocketAddr, String>,
    /// Seeds whose agent belongs to another cluster of the same name.
    pub(crate) foreign: BTreeSet<SocketAddr>,
}
