//! A member's state in the SWIM protocol.

use crate::gossip::peer::Peer;

/// The state of one generation of a member. It is both an entry in the member table and a gossiped membership update.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::gossip) struct MemberState {
    pub(in crate::gossip) peer: Peer,
    /// Starts at zero in each generation. Only the member itself raises it, to refute a suspicion.
    pub(in crate::gossip) incarnation: u16,
    pub(in crate::gossip) status: SwimStatus,
}

/// A member's status in the SWIM protocol, which does not distinguish a failure from a graceful leave.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::gossip) enum SwimStatus {
    Alive,
    /// The member may have failed. It stays active, and can refute the suspicion with a higher incarnation.
    Suspect,
    /// The member has failed or left. This is final: the node can only return in a later generation.
    Down,
}

impl MemberState {
    pub(in crate::gossip) fn new(peer: Peer, incarnation: u16, status: SwimStatus) -> Self {
        Self { peer, incarnation, status }
    }

    /// Returns the state of a member that has just joined: alive at incarnation zero.
    pub(in crate::gossip) fn alive(peer: Peer) -> Self {
        Self::new(peer, 0, SwimStatus::Alive)
    }

    /// Returns the update that marks a member as down, which applies whatever its incarnation.
    pub(in crate::gossip) fn down(peer: Peer) -> Self {
        Self::new(peer, 0, SwimStatus::Down)
    }
}
