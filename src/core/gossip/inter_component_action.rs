//! Actions that the gossip components emit instead of calling each other. Only `GossipComponents::dispatch` executes
//! them, one at a time.

use std::{
    collections::VecDeque,
    net::SocketAddr,
    time::{Duration, Instant},
};

use super::{
    encoding::tcp_messages::Request,
    identity::{
        peer::Peer,
        signed_record::{GenerationProof, LeaveMessage, Stamp},
    },
    output::{Event, JoinId, KeysId},
    swim::{member::MemberState, message::MessageType, timer::SwimTimer},
    sync::rumours::{Evidence, Rumour},
    timer_queue::{TimerDelay, TimerEvent},
};
use crate::node::NodeId;

/// A step that a gossip component asks to have carried out, such as sending a message or scheduling a timer.
/// `GossipComponents::dispatch` executes these steps.
#[derive(Debug)]
pub(super) enum Action {
    /// Starts the next probe immediately.
    Probe,
    /// Postpones the next probe to the next period, because this one has no target.
    SkipProbe,
    /// Passes a new leave message on to other members.
    SpreadLeave(LeaveMessage),
    /// Applies member states to the SWIM engine.
    Apply(Vec<MemberState>, Dissemination),
    /// Adds a newly discovered member unless the member table is full, and gossips it unless the rumour queue is full.
    AddMember(MemberState),
    /// Adds a member like [`Self::AddMember`], if it is new, and relays its record instead of gossiping either.
    Relay(MemberState),
    /// Merges a member list received from another node into the local one, following the rules in `sync::merge`.
    MergeMembers(Vec<MemberState>, Dissemination),
    /// Suspects or probes a member because another node's member list shows it as failed, or as suspect at a rejoin.
    SuspectDeclared(MemberState),
    /// Sends this node's last record and its leave message to a member over TCP.
    HandOver(Peer),
    /// Handles the entry that another node's member list has for this node, and refutes it if it wrongly shows this
    /// node as suspect or failed.
    HandleOwnEntry(MemberState),
    /// Handles a start time and address that were signed with this node's key, but by another process: an earlier run
    /// or a copy of this node.
    HandleForeignGeneration(GenerationProof),
    /// Challenges the process at an address to prove that it holds this node's key.
    Challenge(SocketAddr),
    /// Records a member's leave message.
    RecordLeave(LeaveMessage),
    /// Records how long failed or departed members have been absent.
    RecordAbsence(Vec<(NodeId, Duration)>),
    /// Removes a node from the membership, unless it has restarted or rejoined since it had this identity.
    Forget(Peer),
    /// Fires one of the SWIM engine's timers.
    RunTimer(SwimTimer),
    /// Removes the departed members that are due.
    Reap,
    /// Makes the SWIM engine gossip immediately instead of at its next timer.
    Gossip,
    /// Makes the SWIM engine announce that this node is leaving.
    Leave,
    /// Restarts the SWIM engine under a new identity, so that this node can rejoin after being declared failed. The new
    /// engine starts with the members that are active now, plus those in `other_side`.
    Renew {
        /// This node's new identity.
        me: Peer,
        /// Members from the other side of a healed partition.
        other_side: Vec<MemberState>,
    },
    /// Queues a rumour for dissemination.
    Broadcast(Rumour),
    /// Queues the given peer's metadata for dissemination.
    BroadcastMetadata(Peer),
    /// Sends a SWIM message that was built outside the engine.
    Send(Peer, SwimMessage),
    /// Sends this node's leave message directly to these addresses.
    SendLeave(Vec<SocketAddr>),
    /// Opens a connection and sends a request.
    Dial {
        /// Address to dial.
        to: SocketAddr,
        /// Request to send.
        request: OutboundRequest,
        /// Purpose of the request, which determines how the response is handled.
        purpose: DialPurpose,
    },
    /// Schedules a timer after a delay.
    ScheduleAfter(TimerDelay, TimerEvent),
    /// Schedules a timer for a fixed time.
    ScheduleAt(Instant, TimerEvent),
    /// Restarts the anti-entropy schedule so that the next sync happens soon.
    SyncSoon,
    /// Suspects a member. If the SWIM engine accepts the suspicion, the failure detector starts tracking it.
    Suspect(SuspicionReport),
    /// Makes the failure detector start the timeout for a member that the SWIM engine has already marked as suspect.
    TrackSuspicion(SuspicionReport),
    /// Declares a member failed because its suspicion has timed out.
    DeclareFailed {
        /// The suspected member.
        accused: Peer,
        /// Incarnation at which the member was suspected.
        incarnation: u16,
        /// Whether this node was still hearing from other members when it declared the failure.
        connectivity: LocalConnectivity,
    },
    /// Evaluates a message's claims that members have failed. This runs after the rest of the message has been
    /// processed.
    HandleDeclarations {
        /// Sender of the message. Its claims that members have failed are ignored unless it is an active member.
        from: Peer,
        /// Members that the sender declares failed.
        declarations: Vec<MemberState>,
    },
    /// Reacts to a message from a node, after it has been processed: reminds a suspect to refute, and makes this node
    /// rejoin if it has declared failures while it was cut off.
    RecordContact(Peer),
    /// Reschedules the regular probe after its ack, and updates the network coordinate from the round-trip time.
    RecordRoundTrip(Peer, Duration),
    /// Updates the network coordinate from a round-trip time, without affecting the probe schedule.
    UpdateCoordinate(NodeId, Duration),
    /// Emits an event to the caller.
    Emit(Event),
}

impl Action {
    /// Returns the action that starts a full state exchange with the node at `to`.
    pub(super) fn exchange(to: SocketAddr) -> Self {
        Self::Dial {
            to,
            request: OutboundRequest::State,
            purpose: DialPurpose::Exchange,
        }
    }

    /// Returns the action that starts a digest-based anti-entropy sync with the node at `to`.
    pub(super) fn sync(to: SocketAddr) -> Self {
        Self::Dial {
            to,
            request: OutboundRequest::Digest,
            purpose: DialPurpose::SyncDigest,
        }
    }
}

/// Whether a membership update is gossiped to other nodes or only applied locally.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Dissemination {
    /// The update is gossiped as a rumour.
    Gossiped,
    /// The update is only applied locally; other nodes learn it through anti-entropy sync.
    LocalOnly,
}

/// This node's connectivity when it declared a member failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LocalConnectivity {
    /// This node was receiving messages from other members.
    Connected,
    /// This node had not heard from any member for some time, so it may itself have been isolated.
    CutOff,
}

/// A suspicion that this node raises against a member, with its evidence and origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SuspicionReport {
    pub(super) accused: Peer,
    /// Incarnation at which the member is suspected.
    pub(super) incarnation: u16,
    pub(super) evidence: Evidence,
    pub(super) source: SuspicionSource,
}

/// Origin of a suspicion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SuspicionSource {
    /// This node's own probe failed. Other members are asked to confirm.
    Probe,
    /// Another node asked this node to probe a member that it suspects, and that probe failed too. The other node has
    /// already asked further members to probe, so this node does not.
    Check,
    /// Another node declared the member failed. Instead of trusting that claim, this node suspects the member, asks
    /// other members to probe it, and waits for its own suspicion to time out.
    Declaration,
}

/// The purpose of an outbound connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DialPurpose {
    /// A connection made by one of the automatic attempts to join the cluster.
    JoinRound,
    /// A join that an operator requested.
    OperatorJoin(JoinId),
    /// A full state exchange, because a member or its metadata is missing, or the peer's view differs from this node's.
    Exchange,
    /// The digest comparison that starts an anti-entropy sync.
    SyncDigest,
    /// An exchange of the entries in which two nodes' states differ.
    SyncEntries,
    /// The last record and the leave message of this node.
    Handover,
    /// This version of this node's record, for which a client waits.
    Offer(Stamp),
    /// A bootstrap protocol message.
    Bootstrap,
    /// A keyring request to the given member.
    Keys(KeysId, NodeId),
    /// A TCP fallback for a UDP ping that got no ack.
    Ping(Peer),
    /// A confirmation probe of a member that another node suspects.
    Check(Peer),
    /// A check for another process that uses this node's id.
    DuplicateCheck,
}

/// A SWIM message that the agent builds itself, for features that the SWIM library (foca) lacks. It must fit in one
/// datagram.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SwimMessage {
    pub(super) message: MessageType,
    /// Membership updates.
    pub(super) updates: Vec<MemberState>,
    /// Encoded items piggybacked after the updates.
    pub(super) items: Vec<Vec<u8>>,
}

impl SwimMessage {
    /// Returns an empty gossip message, which only announces the sender's identity.
    pub(super) fn header() -> Self {
        Self {
            message: MessageType::Gossip,
            updates: vec![],
            items: vec![],
        }
    }

    /// Returns a gossip message with one membership update.
    pub(super) fn update(member: MemberState) -> Self {
        Self {
            message: MessageType::Gossip,
            updates: vec![member],
            items: vec![],
        }
    }

    /// Returns a gossip message with one piggybacked item.
    pub(super) fn item(item: Vec<u8>) -> Self {
        Self {
            message: MessageType::Gossip,
            updates: vec![],
            items: vec![item],
        }
    }
}

/// A request to send over TCP. `State` and `Digest` requests are encoded only when they are sent, and are skipped if an
/// equivalent request is already pending.
#[derive(Debug)]
pub(super) enum OutboundRequest {
    /// A push/pull exchange of the full state.
    State,
    /// A digest comparison, the first step of an anti-entropy sync.
    Digest,
    /// A SWIM message sent over TCP, so that a ping gets through if datagrams are lost.
    Swim(Peer, SwimMessage),
    /// An encoded SWIM message that was already sent as a datagram.
    EncodedSwim(Vec<u8>),
    /// The second step of an anti-entropy sync, and the node that it is for if that node has just named itself.
    Entries(Request, Option<NodeId>),
    /// A request that is already fully built and is sent as it is.
    Ready(Request),
}

/// The queue of pending actions.
#[derive(Debug, Default)]
pub(super) struct ActionQueue {
    immediate: VecDeque<Action>,
    deferred: VecDeque<Action>,
}

impl ActionQueue {
    /// Queues `actions`, in order, ahead of all others, so that an action's consequences run directly after it.
    pub(super) fn push_front(
        &mut self,
        actions: impl IntoIterator<Item = Action, IntoIter: DoubleEndedIterator>,
    ) {
        for action in actions.into_iter().rev() {
            self.immediate.push_front(action);
        }
    }

    /// Defers `actions` until everything else caused by the current input, including rumours, has been processed.
    pub(super) fn defer(&mut self, actions: impl IntoIterator<Item = Action>) {
        self.deferred.extend(actions);
    }

    /// Queues `action` to run after the rumours in the message being handled, but before all other deferred actions.
    pub(super) fn defer_first(&mut self, action: Action) {
        self.deferred.push_front(action);
    }

    /// Removes and returns the next action that is not deferred.
    pub(super) fn pop(&mut self) -> Option<Action> {
        self.immediate.pop_front()
    }

    /// Removes and returns the next deferred action, or returns `None` while other actions are pending.
    pub(super) fn pop_deferred(&mut self) -> Option<Action> {
        if self.immediate.is_empty() {
            self.deferred.pop_front()
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn number_of(action: &Action) -> u64 {
        let Action::ScheduleAfter(TimerDelay::Exactly(wait), _) = action else {
            panic!("{action:?}")
        };
        wait.as_secs()
    }

    fn numbered(number: u64) -> Action {
        Action::ScheduleAfter(
            TimerDelay::Exactly(Duration::from_secs(number)),
            TimerEvent::Heal,
        )
    }

    /// Each action is numbered by the order in which it must run.
    #[test]
    fn actions_run_depth_first_and_deferred_actions_run_last() {
        let mut queue = ActionQueue::default();
        queue.defer([numbered(6), numbered(7)]);
        queue.push_front([numbered(1), numbered(4)]);

        // The first action runs and produces three more.
        let mut order = vec![number_of(&queue.pop().unwrap())];
        queue.push_front([numbered(2), numbered(3)]);
        queue.defer_first(numbered(5));
        assert!(
            queue.pop_deferred().is_none(),
            "immediate actions are still pending"
        );

        order.extend(std::iter::from_fn(|| queue.pop()).map(|action| number_of(&action)));
        order.extend(std::iter::from_fn(|| queue.pop_deferred()).map(|action| number_of(&action)));
        assert_eq!(order, [1, 2, 3, 4, 5, 6, 7]);
    }
}
