//! The results of protocol checks: the peers that are incompatible, and the seeds that have been dialled.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::{Duration, Instant},
};

use crate::{gossip::read_only_context::GossipContext, protocol_checks::PeerProtocolMismatch};

/// Time for which an agent with an incompatible protocol version is remembered after its last contact, unless it is a
/// seed. This is long enough for that agent to restart.
const NON_SEED_TTL: Duration = Duration::from_secs(60);
/// Limit on the number of remembered agents with an incompatible protocol version. At the limit, only seeds are still
/// added. Ignoring the others is safe, because a single incompatible agent already blocks bootstrap.
const MAX_NON_SEEDS: usize = 64;

/// The results of checking whether seeds and other peers speak a compatible protocol version.
#[derive(Debug, Default)]
pub(super) struct ProtocolChecks {
    /// Peers with an incompatible protocol version, and the time of the last contact with each. A seed is not forgotten
    /// while it is down: its agent may only be stopped for an upgrade, while its cluster keeps running.
    incompatible: BTreeMap<SocketAddr, (PeerProtocolMismatch, Instant)>,
    /// Time at which the latest dial of each seed ended, with or without a response.
    dialled: BTreeMap<SocketAddr, Instant>,
    /// Seeds whose host refused or closed the latest connection.
    rejected: BTreeSet<SocketAddr>,
    /// Seeds whose agent belongs to another cluster of the same name.
    foreign: BTreeSet<SocketAddr>,
    /// Seeds whose protocol version must be checked before bootstrap may proceed.
    awaited: BTreeSet<SocketAddr>,
    /// True if the results of the protocol version checks have changed in a way that bootstrap needs to know about.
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
        let has_room =
            self.incompatible.len() < MAX_NON_SEEDS || self.incompatible.contains_key(&addr);
        if !is_seed && !has_room {
            return;
        }

        let previous = self.incompatible.insert(addr, (mismatch, now));
        let is_news = previous.is_none_or(|(known, _)| known != mismatch);
        if is_news {
            self.has_changed = true;
            let remedy = mismatch.remedy();
            tracing::warn!(%addr, "cannot gossip with an incompatible agent ({mismatch}): {remedy}");
        }
    }

    /// Stops treating the agent at `addr` as incompatible.
    pub(super) fn clear(&mut self, addr: SocketAddr) {
        self.has_changed |= self.incompatible.remove(&addr).is_some();
        self.has_changed |= self.foreign.remove(&addr);
    }

    pub(super) fn record_foreign(&mut self, seed: SocketAddr) {
        if self.foreign.insert(seed) {
            tracing::warn!(%seed, "the agent at a seed belongs to another cluster: remove that seed");
            self.has_changed = true;
        }
    }

    pub(super) fn foreign(&self) -> &BTreeSet<SocketAddr> {
        &self.foreign
    }

    /// Forgets an address that is no longer a seed.
    pub(super) fn forget_seed(&mut self, addr: SocketAddr) {
        self.clear(addr);
        self.dialled.remove(&addr);
        self.rejected.remove(&addr);
    }

    /// Forgets incompatible and foreign peers that have since become members, and non-seeds not heard from within
    /// `NON_SEED_TTL`.
    pub(super) fn expire(&mut self, seeds: &BTreeSet<SocketAddr>, context: &GossipContext<'_>) {
        let before = self.incompatible.len() + self.foreign.len();
        if before == 0 {
            return;
        }

        // Being listed is not enough, because the entry may predate the refusal. A later message shows that the agent
        // at that address is accepted now.
        for peer in context.swim.members() {
            let addr = peer.addr();
            let is_heard = |at: &Instant| context.members.was_heard_since(&peer.id, *at);
            if self
                .incompatible
                .get(&addr)
                .is_some_and(|(_, at)| is_heard(at))
            {
                self.incompatible.remove(&addr);
            }
            if self.dialled.get(&addr).is_some_and(is_heard) {
                self.foreign.remove(&addr);
            }
        }

        self.incompatible
            .retain(|addr, (_, at)| seeds.contains(addr) || context.now < *at + NON_SEED_TTL);
        self.has_changed |= self.incompatible.len() + self.foreign.len() != before;
    }

    /// Records that a dial of a seed has ended.
    pub(super) fn record_dial(&mut self, seed: SocketAddr, now: Instant) {
        self.dialled.insert(seed, now);
        self.has_changed |= self.awaited.remove(&seed);
    }

    pub(super) fn record_rejection(&mut self, seed: SocketAddr, is_rejected: bool) {
        if is_rejected {
            self.rejected.insert(seed);
        } else {
            self.rejected.remove(&seed);
        }
    }

    pub(super) fn was_rejected_by(&self, seed: SocketAddr) -> bool {
        self.rejected.contains(&seed)
    }

    /// True if a dial of this seed has ended.
    pub(super) fn was_dialled(&self, seed: SocketAddr) -> bool {
        self.dialled.contains_key(&seed)
    }

    /// Returns the seeds whose protocol version still has to be checked, and remembers that bootstrap is waiting for
    /// them. Each entry of `due` is a seed and a time; the seed needs a check unless a dial of it has ended since that
    /// time.
    pub(super) fn await_dials(&mut self, due: &[(SocketAddr, Instant)]) -> BTreeSet<SocketAddr> {
        let is_due = |(seed, since): &&(SocketAddr, Instant)| {
            self.dialled.get(seed).is_none_or(|at| at < since)
        };
        self.awaited = due.iter().filter(is_due).map(|(seed, _)| *seed).collect();
        self.awaited.clone()
    }

    pub(super) fn incompatible(&self) -> impl Iterator<Item = (SocketAddr, PeerProtocolMismatch)> {
        self.incompatible
            .iter()
            .map(|(addr, (mismatch, _))| (*addr, *mismatch))
    }

    /// Returns true if the results of the protocol version checks have changed since the last call.
    pub(super) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }
}
