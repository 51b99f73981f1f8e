//! The read-only context that gossip components use in addition to their own state.

use std::time::{Duration, Instant};

use super::{horizon::Horizon, peer::Peer, roster::Roster, swim::foca_adapter::Engine, timing::Timing};

/// A read-only view of the cluster at one instant, shared with the gossip components.
#[derive(Clone, Copy)]
pub(super) struct Facts<'a> {
    pub(super) now: Instant,
    pub(super) horizon: Horizon,
    pub(super) timing: &'a Timing,
    pub(super) engine: &'a Engine,
    pub(super) roster: &'a Roster,
    /// True shortly after this node rejoined following a partition, while nodes on its former side may still consider
    /// the other side failed.
    pub(super) is_settling: bool,
}

impl Facts<'_> {
    /// Returns this node's identity in its current generation.
    pub(super) fn me(&self) -> Peer {
        self.engine.me()
    }

    /// Returns the number of active nodes, including this one.
    pub(super) fn size(&self) -> usize {
        self.engine.size()
    }

    /// Returns the number of active nodes, excluding this one.
    pub(super) fn others(&self) -> usize {
        self.size() - 1
    }

    /// Returns how long this node has heard from no peer, if that exceeds the isolation timeout.
    pub(super) fn long_silence(&self) -> Option<Duration> {
        self.roster.silence(self.now).filter(|silence| *silence > self.timing.deaf_after())
    }
}

/// Builds the read-only context from the components and the current time. It is a macro so that it borrows only the
/// fields that it reads; a method would borrow all components and prevent mutating any of them.
macro_rules! facts {
    ($parts:expr, $now:expr) => {
        $crate::gossip::facts::Facts {
            now: $now,
            horizon: $parts.horizon,
            timing: &$parts.timing,
            engine: &$parts.engine,
            roster: &$parts.roster,
            is_settling: $parts.partition.is_settling($now),
        }
    };
}

pub(super) use facts;
