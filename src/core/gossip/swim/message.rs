//! The header and the types of SWIM messages.

use crate::gossip::identity::peer::Peer;

/// The start of every SWIM message. Membership updates and piggybacked items may follow it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SwimHeader {
    pub(crate) src: Peer,
    pub(crate) src_incarnation: u16,
    /// The receiver. Its address is not transmitted.
    pub(crate) dst: Peer,
    pub(crate) message: MessageType,
}

/// The type of a SWIM message, with its arguments.
///
/// An indirect probe takes four messages, all with the origin's probe number: `PingReq` from the origin to a relay,
/// `IndirectPing` from the relay to the target, `IndirectAck` back to the relay, and `ForwardedAck` back to the origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MessageType {
    /// A direct probe, with its probe number.
    Ping(u8),
    /// The response to the ping with this probe number.
    Ack(u8),
    /// Asks the receiver to probe `target` for the sender.
    PingReq { target: Peer, probe_number: u8 },
    /// Probes the receiver on behalf of `origin`.
    IndirectPing { origin: Peer, probe_number: u8 },
    /// Asks the relay to forward an ack to `target`, the node that started the probe.
    IndirectAck { target: Peer, probe_number: u8 },
    /// An ack relayed from `origin`, the member that was probed.
    ForwardedAck { origin: Peer, probe_number: u8 },
    /// A request to join over UDP. Agents join over TCP, so they never send this and refuse it.
    Announce,
    /// The member list in response to `Announce`. Also never sent, and refused.
    Feed,
    /// Carries only membership updates and piggybacked items.
    Gossip,
    /// Carries only piggybacked items. Agents accept it but never send it.
    Broadcast,
    /// Tells the receiver that the sender has marked it as down.
    DeclaredDown,
}
