//! Agents of this cluster whose protocol this agent cannot speak. They may belong to a running cluster that this agent
//! cannot learn about, so it neither proposes nor votes for an initial configuration while one is known.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::SocketAddr,
};

use super::{
    decision::reason::{Reason, list_format::DisplayList, wait_cause::WaitCause},
    paxos::electorate::Electorate,
};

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
            Self::Older => "upgrade the older agent",
            Self::Newer => "upgrade this agent",
        }
    }
}

impl fmt::Display for PeerProtocolMismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Older => "older protocol version",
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
    /// Seeds that cannot be checked because they drop packets, although the cloud lists them as running and as clearly
    /// older than this host. Each has its instance's id.
    pub(crate) unreachable: BTreeMap<SocketAddr, String>,
}

impl ProtocolCheckResults {
    /// Returns true if this agent must not vote in a bootstrap, because a peer's protocol version is incompatible or
    /// has not been checked yet. Such a peer may belong to a running cluster. Addresses that are not in `electorate`,
    /// such as those that an operator has declared gone, are ignored.
    pub(super) fn forbid_voting(&self, electorate: &Electorate) -> bool {
        self.incompatible
            .keys()
            .chain(&self.unchecked)
            .chain(self.unreachable.keys())
            .any(|addr| electorate.silent.contains(addr))
    }

    /// Returns the reason to wait that names the incompatible peers, if there are any. Addresses that `electorate` does
    /// not count, such as those that an operator has declared gone, are left out.
    pub(super) fn reason(&self, electorate: &Electorate) -> Option<Reason> {
        let peers: Vec<_> = self
            .incompatible
            .iter()
            .filter(|(addr, _)| electorate.silent.contains(addr))
            .collect();

        // Upgrading this agent comes first, because it changes which peers are incompatible.
        let newer_peer = peers
            .iter()
            .find(|(_, mismatch)| **mismatch == PeerProtocolMismatch::Newer);
        let (_, mismatch) = newer_peer.or(peers.first())?;
        let remedy = format!(
            "{}; if that peer is gone or unrelated, remove it from the seeds or run \
             `chronik-agent bootstrap vouch --gone ADDR` (on every waiting agent if there is no \
             gossip key)",
            mismatch.remedy()
        );

        let names = peers
            .iter()
            .map(|(addr, mismatch)| format!("{addr} ({mismatch})"));
        let details = DisplayList(names.collect()).to_string();
        Some(WaitCause::INCOMPATIBLE_PEER.reason(&details, &remedy))
    }
}
