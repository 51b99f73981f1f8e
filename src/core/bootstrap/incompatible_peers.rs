//! Agents of this cluster whose protocol this agent cannot speak. They may belong to a running cluster that this agent
//! cannot learn about, so it neither proposes nor votes for an initial configuration while one is known.

use std::net::SocketAddr;

use super::{
    paxos::electorate::Electorate,
    reason::{Reason, list_format::DisplayList, wait_cause::WaitCause},
};
use crate::protocol_checks::{PeerProtocolMismatch, ProtocolCheckResults};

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

    /// Returns the warning for an agent that already has a cluster, if any peer is incompatible.
    pub(crate) fn warning(&self) -> Option<Reason> {
        let peers = Vec::from_iter(&self.incompatible);
        let (details, remedy) = describe(&peers)?;
        Some(WaitCause::PEER_REFUSED.reason(&details, remedy))
    }

    /// Returns the warning that names the seeds of another cluster, if there are any.
    pub(crate) fn foreign_seed_warning(&self) -> Option<Reason> {
        if self.foreign.is_empty() {
            return None;
        }
        let addrs = DisplayList(self.foreign.iter().map(SocketAddr::to_string).collect());
        let remedy = "remove them from the seeds, or give each deployment its own tag; to move this \
                      host to that cluster, stop its agent, and move its state and its server's data aside";
        Some(WaitCause::FOREIGN_SEED.reason(&addrs.to_string(), remedy))
    }

    /// Returns the reason to wait that names the incompatible peers, if there are any. Addresses that `electorate` does
    /// not count, such as those that an operator has declared gone, are left out.
    pub(super) fn reason(&self, electorate: &Electorate) -> Option<Reason> {
        let peers: Vec<_> = self
            .incompatible
            .iter()
            .filter(|(addr, _)| electorate.silent.contains(addr))
            .collect();

        let (details, remedy) = describe(&peers)?;
        let remedy = format!(
            "{remedy}; if that peer is gone or unrelated, remove it from the seeds or run \
             `chronik-agent bootstrap vouch --gone ADDR` (on every waiting agent if there is no \
             gossip key)"
        );
        Some(WaitCause::INCOMPATIBLE_PEER.reason(&details, &remedy))
    }
}

/// Returns the list of `peers` and the first step to take, unless there are none.
fn describe(peers: &[(&SocketAddr, &PeerProtocolMismatch)]) -> Option<(String, &'static str)> {
    // Upgrading this agent comes first, because it changes which peers are incompatible.
    let newer_peer = peers
        .iter()
        .find(|(_, mismatch)| **mismatch == PeerProtocolMismatch::Newer);
    let (_, mismatch) = newer_peer.or(peers.first())?;

    let names = peers
        .iter()
        .map(|(addr, mismatch)| format!("{addr} ({mismatch})"));
    Some((DisplayList(names.collect()).to_string(), mismatch.remedy()))
}
