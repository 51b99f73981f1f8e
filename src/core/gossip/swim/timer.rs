//! The timers that drive the SWIM engine.

use crate::gossip::identity::peer::Peer;

/// A timer that the SWIM engine has requested, to be passed back to it when due.
///
/// Each holds the engine's token at the time of the request. The engine changes its token when it loses its last peer,
/// leaves or changes identity, and then ignores the older timers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SwimTimer {
    /// Ends the current probe and starts the next one.
    NextProbe { token: u8 },
    /// The ack timeout of the current probe.
    AckTimeout {
        /// The member that the engine chose to probe. The ping may have been redirected to another.
        chosen: Peer,
        token: u8,
    },
    /// Starts a gossip round.
    Gossip { token: u8 },
}
