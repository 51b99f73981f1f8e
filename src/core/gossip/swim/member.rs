//! A member's state in the SWIM protocol.

use crate::gossip::identity::peer::Peer;

/// The state of one generation (start or rejoin) of a member. It is both an entry in the member table and a gossiped
/// membership update.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MemberState {
    pub(crate) peer: Peer,
    /// The SWIM incarnation number, which starts at zero each time the member starts or rejoins. Only the member itself
    /// raises it, to refute a suspicion.
    pub(crate) incarnation: u16,
    pub(crate) status: SwimStatus,
}

/// A member's status in the SWIM protocol, which does not distinguish a failure from a graceful leave.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SwimStatus {
    Alive,
    /// The member may have failed. It stays active, and can refute the suspicion with a higher incarnation.
    Suspect,
    /// The member has failed or left. This is final: the node can only return by restarting or rejoining under a new
    /// gossip identity.
    Down,
}

impl MemberState {
    pub(crate) fn new(peer: Peer, incarnation: u16, status: SwimStatus) -> Self {
        Self {
            peer,
            incarnation,
            status,
        }
    }

    /// Returns the state of a member that has just joined: alive at incarnation zero.
    pub(crate) fn alive(peer: Peer) -> Self {
        Self::new(peer, 0, SwimStatus::Alive)
    }

    /// Returns the update that marks a member as down, which applies whatever its incarnation.
    pub(crate) fn down(peer: Peer) -> Self {
        Self::new(peer, 0, SwimStatus::Down)
    }
}
