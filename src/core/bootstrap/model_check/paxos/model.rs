//! Types for the Paxos model check: instance parameters, global states, messages and mutants.

use std::hash::{Hash, Hasher};

use crate::bootstrap::{cluster::founder_expectation::FounderExpectation, message::Body};

/// Parameters of a bounded cluster whose states are explored exhaustively.
pub(super) struct Instance {
    pub(super) servers: usize,
    pub(super) terms: FounderExpectation,
    /// The proposer of each ballot, in order of rounds starting at 1.
    pub(super) proposers: &'static [usize],
    /// True if any quorum may complete a ballot at any time. Otherwise (strict mode) all the proposed founders must
    /// accept.
    pub(super) relaxed: bool,
    /// True if servers learn and announce the chosen configuration, after which the recipients stop voting.
    pub(super) learning: bool,
    /// True if a server may lose its votes, through a rollback or a copy of its state, and then detect this and stop
    /// voting.
    pub(super) loses_votes: bool,
    pub(super) mutant: Option<Mutant>,
}

/// A deliberately introduced bug that the model check must detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mutant {
    /// A server sends a response, then crashes before its state is persisted.
    ReplyBeforeFsync,
    /// A proposer sends `Prepare`, then crashes before its state is persisted.
    PrepareBeforeFsync,
    /// The quorum is one too small: N − 1 promises and acceptances suffice.
    SmallQuorum,
    /// The first server's promise omits the value that it has accepted.
    OmitAccepted,
    /// The proposer ignores previously accepted values and proposes its own.
    OwnValue,
    /// An acceptor accepts a ballot lower than the one it has promised.
    AcceptBelowPromise,
    /// A server loses its votes but keeps its id and continues voting, as after an undetected rollback or copy of its
    /// state.
    WipedDisk,
    /// In strict mode, a proposer adopts a previously accepted configuration without promises from its founders.
    TakeOverWithoutFounders,
    /// In strict mode, a proposer picks founders that have not promised.
    FoundersFromOutside,
}

/// Number of 64-bit words in a message bit set, enough for the largest instance.
pub(super) const BIT_SET_WORDS: usize = 12;

/// A bit set of messages, indexed by message number.
pub(super) type MessageBitSet = [u64; BIT_SET_WORDS];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct PaxosModelState {
    /// Each server's state, as an index into the table of interned states.
    pub(super) servers: [u16; 6],
    /// Bit set of all messages sent so far.
    pub(super) sent: MessageBitSet,
}

impl Hash for PaxosModelState {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let [a, b, c, d, e, f] = self.servers.map(u64::from);
        hasher.write_u64(a << 32 | b << 16 | c);
        hasher.write_u64(d << 32 | e << 16 | f);
        self.sent
            .iter()
            .filter(|directive| **directive != 0)
            .for_each(|directive| hasher.write_u64(*directive));
    }
}

impl PaxosModelState {
    pub(super) fn has_sent(&self, message: u16) -> bool {
        self.sent[usize::from(message) / 64] & (1 << (message % 64)) != 0
    }

    /// Returns the numbers of the messages in `messages` that have been sent.
    pub(super) fn sent_of(&self, messages: &MessageBitSet) -> Vec<u16> {
        let mut numbers = Vec::new();
        for (directive, (sent, messages)) in self.sent.iter().zip(messages).enumerate() {
            let mut rest = sent & messages;
            while rest != 0 {
                numbers.push(
                    u16::try_from(directive * 64).unwrap()
                        + u16::try_from(rest.trailing_zeros()).unwrap(),
                );
                rest &= rest - 1;
            }
        }
        numbers
    }

    pub(super) fn with(mut self, server: usize, step: &Step) -> Self {
        self.servers[server] = step.state;
        for &message in &step.sent {
            self.sent[usize::from(message) / 64] |= 1 << (message % 64);
        }
        self
    }
}

/// One server's transition: its new state and the messages that it sends.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) state: u16,
    pub(super) sent: Vec<u16>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Envelope {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) body: Body,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Action {
    Crash,
    Begin,
    Deliver(u16),
    Propose,
    Relax,
    Conclude,
    Forget,
    Mutate,
}
