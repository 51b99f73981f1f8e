//! The results of protocol checks: the peers that are incompatible, and the seeds that have been dialled.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::{Duration, Instant},
};

use crate::{bootstrap::incompatible_peers::PeerProtocolMismatch, gossip::context::GossipContext};

/// Time for which an incompatible peer that is not a seed is remembered after its last contact. It covers a restart of
/// that agent.
const NON_SEED_TTL: Duration = Duration::from_secs(60);
/// Number of recorded incompatible peers at which only seeds are still added. One is enough to prevent a bootstrap.
const MAX_NON_SEEDS: usize = 64;

/// The results of protocol checks.
#[derive(Debug, Default)]
pub(super) struct ProtocolChecks {
    /// Incompatible peers and the time of their last contact. A seed stays here while it is down, because upgrading it
    /// means stopping it, and its cluster keeps running meanwhile.
    incompatible: BTreeMap<SocketAddr, (PeerProtocolMismatch, Instant)>,
    /// Time at which the latest dial of each seed ended, with or without a response.
    dialled: BTreeMap<SocketAddr, Instant>,
    /// Seeds whose next dial the bootstrap is waiting for.
    awaited: BTreeSet<SocketAddr>,
    /// Set if something that the bootstrap depends on has changed.
    has_changed: bool,
}

impl ProtocolChecks {
    /// Records that the agent at `addr` is incompatible, and logs it the first time.
    pub(super) fn record_mismatch(
        &mut self,
        addr: SocketAddr,
        mismatch: PeerProtocolMismatch,
        is_seed: bool,
        now: Instant,
    ) {
        if !is_seed && self.incompatible.len() >= MAX_NON_SEEDS && !self.incompatible.contains_key(&addr) {
            return;
        }
        if self.incompatible.insert(addr, (mismatch, now)).is_none_or(|(known, _)| known != mismatch) {
            self.has_changed = true;
            let remedy = mismatch.remedy();
            tracing::warn!(%addr, "cannot gossip with an incompatible agent ({mismatch}): {remedy}");
        }
    }

    /// Stops treating the agent at `addr` as incompatible.
    pub(super) fn clear(&mut self, addr: SocketAddr) {
        self.has_changed |= self.incompatible.remove(&addr).is_some();
    }

    /// Forgets an address that is no longer a seed.
    pub(super) fn forget_seed(&mut self, addr: SocketAddr) {
        self.clear(addr);
        self.dialled.remove(&addr);
    }

    /// Forgets incompatible peers that have since become members, and non-seeds not heard from within `NON_SEED_TTL`.
    pub(super) fn expire(&mut self, seeds: &BTreeSet<SocketAddr>, context: &GossipContext<'_>) {
        let before = self.incompatible.len();
        if before == 0 {
            return;
        }
        for peer in context.swim.members() {
            let found = self.incompatible.get(&peer.addr());
            if found.is_some_and(|(_, at)| context.members.was_heard_since(&peer.id, *at)) {
                self.incompatible.remove(&peer.addr());
            }
        }
        self.incompatible.retain(|addr, (_, at)| seeds.contains(addr) || context.now < *at + NON_SEED_TTL);
        self.has_changed |= self.incompatible.len() != before;
    }

    /// Records that a dial of a seed has ended.
    pub(super) fn record_dial(&mut self, seed: SocketAddr, now: Instant) {
        self.dialled.insert(seed, now);
        self.has_changed |= self.awaited.remove(&seed);
    }

    /// True if a dial of this seed has ended.
    pub(super) fn was_dialled(&self, seed: SocketAddr) -> bool {
        self.dialled.contains_key(&seed)
    }

    /// Returns the seeds in `due` with no completed dial since their given time, and marks them as awaited.
    pub(super) fn await_dials(&mut self, due: &[(SocketAddr, Instant)]) -> BTreeSet<SocketAddr> {
        let is_due =
            |(seed, since): &&(SocketAddr, Instant)| self.dialled.get(seed).is_none_or(|at| at < since);
        self.awaited = due.iter().filter(is_due).map(|(seed, _)| *seed).collect();
        self.awaited.clone()
    }

    pub(super) fn incompatible(&self) -> impl Iterator<Item = (SocketAddr, PeerProtocolMismatch)> {
        self.incompatible.iter().map(|(addr, (mismatch, _))| (*addr, *mismatch))
    }

    /// True if something has changed since the last call.
    pub(super) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }
}
