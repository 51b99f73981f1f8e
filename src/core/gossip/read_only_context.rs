//! The read-only context that gossip components use in addition to their own state.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use rand::rngs::StdRng;

use super::{
    identity::{future_epoch_check::EpochLimit, peer::Peer},
    members::MemberTable,
    starvation::CpuState,
    swim::foca_adapter::FocaAdapter,
    timing_profiles::Timing,
};
use crate::node::NodeId;

/// A read-only view of the cluster at one instant, shared with the gossip components.
#[derive(Clone, Copy)]
pub(super) struct GossipContext<'a> {
    pub(super) now: Instant,
    pub(super) epoch_limit: EpochLimit,
    pub(super) timing: &'a Timing,
    pub(super) swim: &'a FocaAdapter,
    pub(super) members: &'a MemberTable,
    /// True for a short time after this node has rejoined at the end of a network partition. During that time, nodes
    /// that were on this node's side may still wrongly report the other side's members as failed.
    pub(super) is_settling: bool,
    /// The start of the current sweep, which looks for the survivors of a mass failure.
    pub(super) sweep_began: Option<Instant>,
    pub(super) cpu: CpuState,
}

impl GossipContext<'_> {
    /// Returns this node's gossip identity, which changes with each restart or rejoin.
    pub(super) fn me(&self) -> Peer {
        self.swim.me()
    }

    /// Returns the number of active nodes, including this one.
    pub(super) fn size(&self) -> usize {
        self.swim.size()
    }

    /// Returns the number of active nodes, excluding this one.
    pub(super) fn others(&self) -> usize {
        self.size() - 1
    }

    /// Returns the address of another active member, chosen at random.
    pub(super) fn random_peer(&self, rng: &mut StdRng) -> Option<SocketAddr> {
        let chosen = self
            .members
            .sample_active(1, |peer| peer.id != self.me().id, rng);
        chosen.first().map(Peer::addr)
    }

    /// Returns true if a member has been heard from recently, and during the current sweep.
    pub(super) fn is_survivor(&self, id: &NodeId) -> bool {
        self.members
            .heard(id)
            .is_some_and(|heard| self.shows_survival(heard.at))
    }

    /// Returns the active members that are survivors.
    pub(super) fn survivors(&self) -> impl Iterator<Item = Peer> {
        self.members
            .contacts()
            .filter(|heard| self.shows_survival(heard.at))
            .filter_map(|heard| self.members.active_state(&heard.peer))
            .map(|known| known.peer)
    }

    fn shows_survival(&self, heard_at: Instant) -> bool {
        self.sweep_began.is_some_and(|began| heard_at > began)
            && self.now <= heard_at + self.timing.isolation_timeout()
    }

    /// Returns the time since this node last heard from any peer, if that is long enough for the node to consider
    /// itself cut off. Otherwise returns `None`.
    pub(super) fn isolated_for(&self) -> Option<Duration> {
        self.members
            .silence(self.now)
            .filter(|silence| *silence > self.timing.isolation_timeout())
    }
}

/// Builds the read-only context from the components and the current time. It is a macro so that it borrows only the
/// fields that it reads; a method would borrow all components and prevent mutating any of them.
macro_rules! gossip_context {
    ($parts:expr, $now:expr) => {
        $crate::gossip::read_only_context::GossipContext {
            now: $now,
            epoch_limit: $parts.epoch_limit,
            timing: &$parts.timing,
            swim: &$parts.swim,
            members: &$parts.members,
            is_settling: $parts.partition.is_settling($now),
            sweep_began: $parts.detector.sweeps().began(),
            cpu: $parts.timers.cpu_state($now),
        }
    };
}

pub(super) use gossip_context;
