//! Defines the messages about the seats.

use minicbor::{Decode, Encode};

use super::{
    consensus::Message, recheck::RecheckMessage, seat_list::Seats, voter_hosts::VoterHosts,
    voter_list::VoterList,
};
use crate::bootstrap::ClusterId;

/// The wire format. Its variant numbers set it apart from the messages of the membership RPC. The seats belong to the
/// list in the same message.
#[derive(Debug, Encode, Decode)]
pub(super) enum Envelope {
    #[n(32)]
    Succession(#[n(0)] ClusterId, #[n(1)] Message, #[n(2)] Option<Seats>),
    /// Asks for the recipient's list, and for the hosts of its voters.
    #[n(33)]
    Inquiry(#[n(0)] ClusterId),
    #[n(34)]
    Hosts(
        #[n(0)] ClusterId,
        #[n(1)] VoterList,
        #[n(2)] VoterHosts,
        #[n(3)] Option<Seats>,
    ),
    /// Questions go only to agents that announce a checked copy.
    #[n(35)]
    Recheck(#[n(0)] ClusterId, #[n(1)] RecheckMessage),
}

/// A decoded message from a peer.
#[derive(Debug)]
pub(crate) struct SuccessionMessage(pub(super) Envelope);

impl SuccessionMessage {
    /// Returns `None` if the bytes belong to another protocol.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        minicbor::decode(bytes).ok().map(Self)
    }

    pub(crate) fn only_reads(&self) -> bool {
        matches!(
            self.0,
            Envelope::Inquiry(_) | Envelope::Recheck(_, RecheckMessage::Question(_))
        )
    }
}
