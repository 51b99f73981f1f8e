//! Defines the bootstrap protocol's messages between agents.
//!
//! Every struct is encoded as a map with numbered fields, so that different versions can interoperate. Unknown fields
//! are skipped. An unknown message type is a decoding error, and the caller drops the message.

pub(crate) mod signature_budget;

use minicbor::{Decode, Encode};

use super::{
    cbor,
    cluster::{
        founder_expectation::FounderExpectation,
        initial_config::{Founder, InitialConfig},
    },
    paxos::{ballot::Ballot, certificate::Acceptance, electorate::Electorate},
    replicated::state::ReplicatedState,
};
use crate::{
    cluster_id::ClusterId,
    node::{ClusterName, NodeId},
    signing::Signed,
};

/// A bootstrap protocol message. The sender is identified by the authenticated envelope.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(map)]
pub struct Message {
    /// Name of the cluster that the sender is configured for.
    #[cbor(n(0), with = "cbor::text")]
    pub cluster_name: ClusterName,
    /// The message type and payload.
    #[n(1)]
    pub body: Body,
}

/// A message to send, and the node it is for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outgoing {
    /// The receiver.
    pub to: NodeId,
    /// The message.
    pub message: Message,
}

/// The content of a message.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub enum Body {
    /// Paxos phase 1 request: asks for a promise to reject lower ballots.
    #[n(0)]
    Prepare(#[n(0)] Prepare),
    /// Paxos phase 1 response: gives the promise and reports any previously accepted configuration.
    #[n(1)]
    Promise(#[n(0)] Box<Promise>),
    /// Paxos phase 2 request: asks the receiver to accept an initial configuration.
    #[n(2)]
    Accept(#[n(0)] Box<Accept>),
    /// Paxos phase 2 response: the acceptor's signed acceptance.
    #[n(13)]
    Accepted(#[n(0)] Box<Signed<Acceptance>>),
    /// Refuses a `Prepare` or an `Accept`.
    #[n(4)]
    Nack(#[n(0)] Nack),
    /// An unsolicited push of the sender's replicated state. The sender could be spoofed, so the receiver does not
    /// merge it. If it contains anything new, the receiver requests the state with `Ask`.
    #[n(7)]
    Known(#[n(0)] Box<ReplicatedState>),
    /// Asks an initial cluster member whether its server currently has no data and is waiting to start.
    #[n(8)]
    Look(#[n(0)] EmptyDataProbe),
    /// Answers a peer's check for data (`Look`): the sender's server has no data and is waiting to start.
    #[n(9)]
    Empty(#[n(0)] EmptyDataProbe),
    /// Response to `Look`: the server has data, is not waiting, or is in an unknown state.
    #[n(10)]
    NotEmpty(#[n(0)] EmptyDataProbe),
    /// Requests the receiver's replicated state. The response must echo the random number, which only the receiver
    /// learns.
    #[n(11)]
    Ask(#[n(0)] u64),
    /// Response to `Ask`, with the sender's replicated state.
    #[n(12)]
    Answer(#[n(0)] Box<ReplicatedStateResponse>),
}

impl Body {
    /// Returns true if the message can only make its receiver send its replicated state, or ask for the sender's.
    pub(crate) fn only_reads(&self) -> bool {
        matches!(self, Self::Ask(_) | Self::Known(_))
    }
}

impl Body {
    /// Builds a message that pushes the whole replicated state.
    pub(super) fn state_push(state: &ReplicatedState) -> Self {
        Self::Known(Box::new(state.clone()))
    }
}

/// The response to a request for a node's replicated state.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(map)]
pub struct ReplicatedStateResponse {
    /// The random number from the request.
    #[n(0)]
    pub number: u64,
    /// The sender's copy of the bootstrap state that agents replicate: initial configurations, voter lists and operator
    /// commands.
    #[n(1)]
    pub replicated_state: ReplicatedState,
}

/// The payload of requests and responses in the check that no initial cluster member's server has data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(map)]
pub struct EmptyDataProbe {
    /// The cluster.
    #[n(0)]
    pub cluster_id: ClusterId,
    /// The number that matches a response to its request, chosen by the requester.
    #[n(1)]
    pub number: u64,
    /// True if the sender may be about to confirm that all initial cluster members have no data. The receiver must
    /// briefly delay starting its server, so that this stays true.
    #[n(2)]
    pub holds: bool,
}

/// The request of Paxos phase 1.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(map)]
pub struct Prepare {
    /// The ballot.
    #[n(0)]
    pub ballot: Ballot,
    /// The proposer's `--bootstrap-expect` or `--founders` setting.
    #[n(1)]
    pub terms: FounderExpectation,
    /// The servers that the proposer counts as possible participants.
    #[n(2)]
    pub counted: Electorate,
}

/// The positive response to a [`Prepare`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(map)]
pub struct Promise {
    /// The ballot that is promised.
    #[n(0)]
    pub ballot: Ballot,
    /// The configuration that the sender last accepted, and its ballot.
    #[n(1)]
    pub accepted: Option<AcceptedBefore>,
    /// The sender's id, name and addresses, to be listed in the initial configuration if it is chosen as an initial
    /// member.
    #[n(2)]
    pub founder: Founder,
    /// Zone of the sender, such as a data centre; initial cluster members are spread over zones.
    #[n(3)]
    pub zone: Option<String>,
}

/// An initial configuration that was accepted in an earlier ballot.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(map)]
pub struct AcceptedBefore {
    /// The ballot it was accepted in.
    #[n(0)]
    pub ballot: Ballot,
    /// The accepted configuration.
    #[n(1)]
    pub initial_config: InitialConfig,
}

/// The request of Paxos phase 2.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(map)]
pub struct Accept {
    /// The ballot.
    #[n(0)]
    pub ballot: Ballot,
    /// The proposer's `--bootstrap-expect` or `--founders` setting.
    #[n(1)]
    pub terms: FounderExpectation,
    /// The proposed initial configuration. A ballot never proposes more than one.
    #[n(2)]
    pub initial_config: InitialConfig,
    /// The servers that the proposer counts as possible participants.
    #[n(3)]
    pub counted: Electorate,
}

/// The refusal of a [`Prepare`] or an [`Accept`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(map)]
pub struct Nack {
    /// The ballot that is refused.
    #[n(0)]
    pub ballot: Ballot,
    /// The highest ballot that the sender promised.
    #[n(1)]
    pub promised: Option<Ballot>,
    /// The reason why the ballot is refused.
    #[n(2)]
    pub refusal: Refusal,
    /// The servers that the sender knows as possible Paxos participants. Set only if it refused because there are too
    /// many of them, or because the proposer's list omits some.
    #[n(3)]
    pub counted: Option<Electorate>,
}

/// The reason for which a ballot is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(index_only)]
pub enum Refusal {
    /// A higher ballot was promised.
    #[n(0)]
    Promised,
    /// The sender has different bootstrap settings, or accepted a configuration under different settings.
    #[n(1)]
    OtherTerms,
    /// The sender does not take part, for example because it has no `--bootstrap-expect`, is an observer, is join-only
    /// or is not in `--founders`.
    #[n(2)]
    NotTakingPart,
    /// The number of known servers exceeds the sender's server limit.
    #[n(3)]
    TooManyServers,
    /// The sender's server holds data.
    #[n(4)]
    ServerHoldsData,
    /// The sender's entry in the proposed configuration does not match its current name or addresses.
    #[n(5)]
    NotMyEntry,
    /// The proposed configuration does not match its id or the bootstrap settings.
    #[n(6)]
    NotGenuine,
    /// The sender cannot write or trust its persistent state, or another agent uses its id.
    #[n(7)]
    Fault,
    /// The proposer's list of possible Paxos participants omits the sender, or a server on the sender's own list.
    #[n(8)]
    NotCounted,
    /// The ballot's round number is implausibly far above the last one that the refusing node promised. Accepting it
    /// could exhaust the round numbers.
    #[n(9)]
    TooFar,
}
