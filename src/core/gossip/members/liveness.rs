//! Defines the liveness state of one generation of a node, and the record of last contact with it.

use std::time::Instant;

use crate::gossip::identity::peer::Peer;

/// The last message received directly from a node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LastContact {
    pub(crate) at: Instant,
    /// Gossip identity of the node that sent the message.
    pub(crate) peer: Peer,
}

/// The liveness state of one generation (start or rejoin) of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MemberLiveness {
    /// The node is not a member.
    Unknown,
    /// The node is a member, but from a different start or rejoin.
    OtherGeneration,
    /// The member is alive, with no known suspicion against it.
    Alive {
        /// The member's current incarnation.
        incarnation: u16,
    },
    /// The member missed a probe and has not yet refuted the suspicion.
    Suspect {
        /// Incarnation at which the member is suspected.
        incarnation: u16,
        /// Time at which this node marked the member as suspect.
        since: Instant,
    },
    /// The member was declared failed.
    Failed,
    /// The member left gracefully.
    Left,
}

impl MemberLiveness {
    /// Returns true if the member is alive or suspect.
    pub(crate) fn is_active(self) -> bool {
        matches!(self, Self::Alive { .. } | Self::Suspect { .. })
    }

    /// Returns true if the member is suspect at exactly the incarnation `at`.
    pub(crate) fn is_suspect_at(self, at: u16) -> bool {
        matches!(self, Self::Suspect { incarnation, .. } if incarnation == at)
    }

    /// Returns when the member became suspect, if it is suspect at incarnation `at` or an earlier one.
    pub(crate) fn suspect_since(self, at: u16) -> Option<Instant> {
        if let Self::Suspect { incarnation, since } = self
            && incarnation <= at
        {
            Some(since)
        } else {
            None
        }
    }

    /// Returns true if the member has failed or left.
    pub(crate) fn is_down(self) -> bool {
        matches!(self, Self::Failed | Self::Left)
    }
}
