//! Actions that the gossip components emit instead of calling each other. Only `Parts::pump` executes them, one at a
//! time.

use std::{
    collections::VecDeque,
    net::SocketAddr,
    time::{Duration, Instant},
};

use super::{
    clock::{Tick, Wait},
    output::{Event, JoinId, KeysId},
    peer::Peer,
    record::{Goodbye, LifeProof},
    rumours::{Evidence, Rumour},
    state::Request,
    swim::{member::MemberState, message::MessageType, timer::SwimTimer},
};
use crate::node::NodeId;

/// A unit of work for the dispatch loop, `Parts::pump`.
#[derive(Debug)]
pub(super) enum Action {
    /// Starts the next probe immediately.
    Probe,
    /// Applies member states to the SWIM engine.
    Apply(Vec<MemberState>, Telling),
    /// Adds a newly discovered member unless the member table is full, and gossips it unless the rumour queue is full.
    Introduce(MemberState),
    /// Merges the members from another node's state, following the rules in `merging::weigh`.
    TakeOver(Vec<MemberState>, Telling),
    /// Suspects a member that another node's state lists as failed.
    Doubt(MemberState),
    /// Handles another node's view of this node, refuting it if necessary.
    AnswerClaim(MemberState),
    /// Handles a generation of this node that another process has signed with the same key.
    NoteOther(LifeProof),
    /// Challenges the process at an address to prove that it holds this node's key.
    Challenge(SocketAddr),
    /// Records a member's leave message.
    NoteLeft(Goodbye),
    /// Records how long failed or departed members have been absent.
    NoteAway(Vec<(NodeId, Duration)>),
    /// Removes this generation of a node, and all earlier ones, from the membership.
    Forget(Peer),
    /// Fires one of the SWIM engine's timers.
    RunTimer(SwimTimer),
    /// Removes a member from the SWIM engine if it is still down.
    RemoveDown(Peer),
    /// Makes the SWIM engine gossip immediately instead of at its next timer.
    Gossip,
    /// Makes the SWIM engine announce that this node is leaving.
    Leave,
    /// Restarts the SWIM engine in a new generation, with the currently active members plus those in `there`.
    Renew {
        /// This node's new identity.
        me: Peer,
        /// Members from the other side of a healed partition.
        there: Vec<MemberState>,
    },
    /// Queues a rumour for dissemination.
    Tell(Rumour),
    /// Queues the given peer's metadata for dissemination.
    TellMetadata(Peer),
    /// Sends a SWIM message that was built outside the engine.
    Send(Peer, Draft),
    /// Sends this node's leave message directly to these addresses.
    SayGoodbye(Vec<SocketAddr>),
    /// Opens a connection and sends a request.
    Ask {
        /// Address to dial.
        to: SocketAddr,
        /// Request to send.
        question: Question,
        /// Purpose of the request, which determines how the response is handled.
        purpose: Purpose,
    },
    /// Schedules a timer after a delay.
    After(Wait, Tick),
    /// Schedules a timer for a fixed time.
    At(Instant, Tick),
    /// Restarts the anti-entropy schedule so that the next sync happens soon.
    CompareSoon,
    /// Suspects a member. If the SWIM engine accepts the suspicion, the failure detector starts tracking it.
    Suspect(Suspect),
    /// Makes the failure detector track a suspicion that has already been passed to the SWIM engine.
    OpenCase(Suspect),
    /// Declares a member failed because its suspicion has timed out.
    Condemn {
        /// The suspected member.
        accused: Peer,
        /// Incarnation at which the member was suspected.
        incarnation: u16,
        /// This node's connectivity at the time of the declaration.
        judge: Judge,
    },
    /// Evaluates the failure declarations in a message, after the rest of that message has been processed.
    HearVerdicts {
        /// Sender of the message. Its declarations are ignored unless it is an active member.
        from: Peer,
        /// Members that the sender declares failed.
        verdicts: Vec<MemberState>,
    },
    /// Records direct contact with a node, after its message has been processed.
    NoteContact(Peer),
    /// Records the round-trip time of a probe.
    NoteRoundTrip(Peer, Duration),
    /// Emits an event to the caller.
    Emit(Event),
}

impl Action {
    /// Returns the action that starts a full state exchange with the node at `to`.
    pub(super) fn exchange(to: SocketAddr) -> Self {
        Self::Ask { to, question: Question::State, purpose: Purpose::Exchange }
    }

    /// Returns the action that starts a digest-based anti-entropy sync with the node at `to`.
    pub(super) fn compare(to: SocketAddr) -> Self {
        Self::Ask { to, question: Question::Digest, purpose: Purpose::Compare }
    }
}

/// Dissemination mode of a membership update.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Telling {
    /// The update is gossiped as a rumour.
    Aloud,
    /// The update is only applied locally; other nodes learn it through anti-entropy sync.
    Quiet,
}

/// This node's connectivity when it declared a member failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Judge {
    /// This node was receiving messages from other members.
    Connected,
    /// This node had not heard from any member for some time, so it may itself have been isolated.
    CutOff,
}

/// A suspicion that this node raises against a member, with its evidence and origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Suspect {
    pub(super) accused: Peer,
    /// Incarnation at which the member is suspected.
    pub(super) incarnation: u16,
    pub(super) evidence: Evidence,
    pub(super) source: Source,
}

/// Origin of a suspicion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    /// This node's own probe failed. Other members are asked to confirm.
    Probe,
    /// A confirmation probe that another node requested failed. That node has already asked other members to confirm.
    Check,
    /// Another node declared the member failed, which is accepted only once the suspicion times out here. Other members
    /// are asked to confirm.
    Verdict,
}

/// The purpose of an outbound connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// A dial in an automatic join round.
    Round,
    /// A join that an operator requested.
    Asked(JoinId),
    /// A full state exchange, because a member or its metadata is missing, or the peer's view differs from this node's.
    Exchange,
    /// The digest comparison that starts an anti-entropy sync.
    Compare,
    /// An exchange of the entries in which two nodes' states differ.
    Trade,
    /// A bootstrap protocol message.
    Founding,
    /// A keyring request to the given member.
    Keys(KeysId, NodeId),
    /// A TCP fallback for a UDP ping that got no ack.
    Ping(Peer),
    /// A confirmation probe of a member that another node suspects.
    Check(Peer),
    /// A check for another process that uses this node's id.
    Duplicate,
}

/// A SWIM message built outside the engine, for features that the engine lacks. It must fit in one datagram.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Draft {
    pub(super) message: MessageType,
    /// Membership updates.
    pub(super) updates: Vec<MemberState>,
    /// Encoded items piggybacked after the updates.
    pub(super) items: Vec<Vec<u8>>,
}

impl Draft {
    /// Returns an empty gossip message, which only announces the sender's identity.
    pub(super) fn header() -> Self {
        Self { message: MessageType::Gossip, updates: vec![], items: vec![] }
    }

    /// Returns a gossip message with one membership update.
    pub(super) fn update(member: MemberState) -> Self {
        Self { message: MessageType::Gossip, updates: vec![member], items: vec![] }
    }

    /// Returns a gossip message with one piggybacked item.
    pub(super) fn item(item: Vec<u8>) -> Self {
        Self { message: MessageType::Gossip, updates: vec![], items: vec![item] }
    }
}

/// A request to send over a connection. `State` and `Digest` are encoded at send time, and skipped if an equivalent
/// request is pending.
#[derive(Debug)]
pub(super) enum Question {
    /// A push/pull exchange of the full state.
    State,
    /// A digest comparison, the first step of an anti-entropy sync.
    Digest,
    /// A SWIM message sent over TCP, so that a ping gets through if datagrams are lost.
    Swim(Peer, Draft),
    /// An encoded SWIM message that was already sent as a datagram.
    Repeated(Vec<u8>),
    /// A complete request that needs no data from other components.
    Ready(Request),
}

/// The queue of pending actions.
#[derive(Debug, Default)]
pub(super) struct Agenda {
    next: VecDeque<Action>,
    last: VecDeque<Action>,
}

impl Agenda {
    /// Queues `actions`, in order, ahead of all others, so that an action's consequences run directly after it.
    pub(super) fn put_first(
        &mut self,
        actions: impl IntoIterator<Item = Action, IntoIter: DoubleEndedIterator>,
    ) {
        for action in actions.into_iter().rev() {
            self.next.push_front(action);
        }
    }

    /// Defers `actions` until everything else caused by the current input, including rumours, has been processed.
    pub(super) fn put_last(&mut self, actions: impl IntoIterator<Item = Action>) {
        self.last.extend(actions);
    }

    /// Defers `action` until the current input's rumours have been processed, but ahead of other deferred actions.
    pub(super) fn put_after_rumours(&mut self, action: Action) {
        self.last.push_front(action);
    }

    /// Removes and returns the next action that is not deferred.
    pub(super) fn pop(&mut self) -> Option<Action> {
        self.next.pop_front()
    }

    /// Removes and returns the next deferred action, or returns `None` while other actions are pending.
    pub(super) fn pop_last(&mut self) -> Option<Action> {
        if self.next.is_empty() { self.last.pop_front() } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(action: &Action) -> u64 {
        let Action::After(Wait::Exactly(wait), _) = action else { panic!("{action:?}") };
        wait.as_secs()
    }

    fn named(name: u64) -> Action {
        Action::After(Wait::Exactly(Duration::from_secs(name)), Tick::Heal)
    }

    #[test]
    fn an_action_comes_before_what_was_to_follow_and_the_last_come_after_all() {
        let mut agenda = Agenda::default();
        agenda.put_last([named(8), named(9)]);
        agenda.put_first([named(1), named(5)]);
        let mut order = vec![name(&agenda.pop().unwrap())];
        agenda.put_first([named(2), named(3)]);
        agenda.put_after_rumours(named(7));
        assert!(agenda.pop_last().is_none(), "others are to be carried out");
        order.extend(std::iter::from_fn(|| agenda.pop()).map(|action| name(&action)));
        order.extend(std::iter::from_fn(|| agenda.pop_last()).map(|action| name(&action)));
        assert_eq!(order, [1, 2, 3, 5, 7, 8, 9]);
    }
}
