//! Spreads members' records and leave messages through a large cluster at a quarter of the cost of a rumour.
//!
//! A rumour goes to random members, so each node must send it at least 12 times for all to get it. A relayed record goes
//! to the node's two neighbours in id order, which reaches everyone even if one of them is down, and to up to two random
//! members, which makes it fast. Recipients of any release read it as a rumour.

use std::{collections::VecDeque, time::Instant};

use rand::rngs::StdRng;

use super::rumours::Rumour;
use crate::{
    gossip::{
        identity::peer::Peer,
        inter_component_action::{Action, SwimMessage},
        members::MemberLiveness,
        read_only_context::GossipContext,
        timer_queue::{TimerDelay, TimerEvent},
    },
    node::{NodeId, Role},
    wire::MAX_PAYLOAD,
};

/// The largest cluster in which all records but a new observer's are rumours, whose redundancy costs little there.
pub(crate) const MAX_UNRELAYED_SIZE: usize = 10;
/// Maximum number of new members in one member list that are relayed. More indicate a mass join, which syncs spread.
pub(crate) const MAX_RELAYED_PER_MERGE: usize = 5;
/// A round has one random recipient per arrival or leave, up to this number. Several indicate that the neighbours are changing.
const MAX_RANDOM_RECIPIENTS: usize = 2;
/// Maximum number of recipients on each side of this node in id order.
const MAX_PER_DIRECTION: usize = 4;
/// Maximum number of waiting records, which take about six rounds.
const MAX_WAITING: usize = 32;

/// Number of waiting records at which changes of known members are left to syncs, which send each record only once.
const MAX_WAITING_CHANGES: usize = 4;
/// Number of gossip periods for which that lasts. Syncs spread a change of all members' records in about that time.
const OVERFLOW_PERIODS: u32 = 10;

/// The bytes of records in one datagram. The rest is for the header and for address validation.
const MAX_RECORD_BYTES: usize = MAX_PAYLOAD - 150;

/// The records that this node has yet to relay.
#[derive(Debug, Default)]
pub(crate) struct RecordRelay {
    waiting: VecDeque<WaitingRecord>,
    /// The earliest time of the scheduled round. A timer that fires before it has been superseded.
    next_round: Option<Instant>,
    /// The end of the time for which changes are left to syncs, because a record has not fitted.
    overflow_ends_at: Option<Instant>,
}

#[derive(Debug)]
struct WaitingRecord {
    owner: NodeId,
    subject: Subject,
    /// The last members that sent this node the record, and so do not need it. Unused places hold the owner's id.
    senders: [NodeId; 3],
}

/// What is relayed about a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Subject {
    /// The record of a member that has joined or restarted.
    Arrival,
    /// A later version of its record.
    Change,
    Leave,
}

impl WaitingRecord {
    fn is_record_of(&self, owner: NodeId) -> bool {
        self.owner == owner && self.subject != Subject::Leave
    }

    /// Returns the rumour to relay, unless its owner has since failed, or has returned from its leave.
    fn rumour(&self, context: &GossipContext<'_>) -> Option<Rumour> {
        if self.subject == Subject::Leave {
            let leave = context.members.leave_of(&self.owner)?;
            return Some(Rumour::Left(Box::new(*leave)));
        }

        let owner = context.members.peer(&self.owner)?;
        let record = context.members.record(&self.owner)?;
        let has_failed = context.members.liveness(&owner) == MemberLiveness::Failed;
        (!has_failed).then(|| Rumour::Metadata(owner, record.clone()))
    }

    /// Returns true if the record starts at this node, or has come from just one of the `neighbours`. From any other
    /// member, it already goes on in two directions. If it has come twice, most members have it. A leaving
    /// member has itself told many random ones.
    fn needs_random_recipient(&self, neighbours: &[Peer]) -> bool {
        if self.subject == Subject::Leave {
            return false;
        }

        let senders = Vec::from_iter(self.senders.iter().filter(|id| **id != self.owner));

        match senders[..] {
            [] => true,
            [sender] => neighbours.iter().any(|peer| peer.id == *sender),
            _ => false,
        }
    }
}

impl RecordRelay {
    /// Queues the latest record of `owner`, and makes sure that a round is scheduled.
    pub(crate) fn push(
        &mut self,
        owner: NodeId,
        is_newcomer: bool,
        context: &GossipContext<'_>,
        out: &mut Vec<Action>,
    ) {
        // A round reads the latest record from the member table, so one entry per owner is enough.
        self.waiting.retain(|waiting| !waiting.is_record_of(owner));
        let has_overflowed = self.overflow_ends_at.is_some_and(|at| context.now < at);
        let capacity = if is_newcomer {
            MAX_WAITING
        } else if has_overflowed {
            0
        } else {
            MAX_WAITING_CHANGES
        };
        let subject = if is_newcomer {
            Subject::Arrival
        } else {
            Subject::Change
        };
        if self.waiting.len() < capacity {
            self.waiting.push_back(WaitingRecord {
                owner,
                subject,
                senders: [owner; 3],
            });
        } else if !has_overflowed {
            // The records that do not fit are left to anti-entropy.
            self.overflow_ends_at =
                Some(context.now + context.timing.gossip_period * OVERFLOW_PERIODS);
            out.push(Action::SyncSoon);
        }

        self.schedule_round(subject, context, out);
    }

    /// Queues the leave message of `owner`. Returns false if the queue is full.
    pub(crate) fn push_leave(
        &mut self,
        owner: NodeId,
        context: &GossipContext<'_>,
        out: &mut Vec<Action>,
    ) -> bool {
        if self.waiting.len() >= MAX_WAITING {
            return false;
        }

        self.waiting.push_back(WaitingRecord {
            owner,
            subject: Subject::Leave,
            senders: [owner; 3],
        });
        self.schedule_round(Subject::Leave, context, out);
        true
    }

    /// Schedules a round if there is none. An arrival or a leave also gets an earlier round if the scheduled one is more
    /// than half a gossip period away.
    fn schedule_round(
        &mut self,
        subject: Subject,
        context: &GossipContext<'_>,
        out: &mut Vec<Action>,
    ) {
        let gossip_period = context.timing.gossip_period;
        let needs_round = match self.next_round {
            None => true,
            Some(at) => subject != Subject::Change && at > context.now + gossip_period / 2,
        };
        if needs_round {
            self.next_round = Some(context.now);
            out.push(Action::ScheduleAfter(
                TimerDelay::UpTo(gossip_period / 4),
                TimerEvent::Relay,
            ));
        }
    }

    /// Notes that `sender` has the latest record of `owner`.
    pub(crate) fn record_sender(&mut self, owner: NodeId, sender: NodeId) {
        if let Some(waiting) = self
            .waiting
            .iter_mut()
            .find(|waiting| waiting.is_record_of(owner))
        {
            waiting.senders.rotate_right(1);
            waiting.senders[0] = sender;
        }
    }

    /// Relays one batch of waiting records, in at most one datagram to each recipient, and schedules the next round.
    /// The pause before that round lets further records accumulate. If no record is waiting, the rounds stop.
    pub(crate) fn run_round(
        &mut self,
        context: &GossipContext<'_>,
        rng: &mut StdRng,
        out: &mut Vec<Action>,
    ) {
        let is_due = self.next_round.is_some_and(|at| at <= context.now);
        if !is_due {
            return;
        }
        if self.waiting.is_empty() {
            self.next_round = None;
            return;
        }

        let batch = self.take_batch(context);
        let ring_changes = batch
            .iter()
            .filter(|(record, _)| record.subject != Subject::Change)
            .count();

        // Pause for longer if only changes of existing members were relayed and nothing else is waiting. A server that
        // starts changes its record twenty times, and only the last version matters.
        let pause = if ring_changes == 0 && self.waiting.is_empty() {
            context.timing.gossip_period * 3 / 2
        } else {
            context.timing.gossip_period / 2
        };
        let next_round = context.now + pause;
        self.next_round = Some(next_round);
        out.push(Action::ScheduleAt(next_round, TimerEvent::Relay));

        let records: Vec<_> = batch.iter().map(|(record, _)| record).collect();
        for to in recipients(&records, ring_changes, context, rng) {
            let mut message = SwimMessage::header();
            for (record, item) in &batch {
                let has_record = record.owner == to.id || record.senders.contains(&to.id);
                if !has_record {
                    message.items.push(item.clone());
                }
            }

            if !message.items.is_empty() {
                out.push(Action::Send(to, message));
            }
        }
    }

    /// Removes as many waiting records as fit in one datagram, and returns each with its encoding.
    fn take_batch(&mut self, context: &GossipContext<'_>) -> Vec<(WaitingRecord, Vec<u8>)> {
        let mut batch = Vec::new();
        let mut bytes = 0;

        while let Some(next) = self.waiting.pop_front() {
            let Some(rumour) = next.rumour(context) else {
                continue;
            };

            let item = rumour.encode();
            bytes += size_of::<u16>() + item.len();
            if bytes > MAX_RECORD_BYTES && !batch.is_empty() {
                self.waiting.push_front(next);
                break;
            }
            batch.push((next, item));
        }

        batch
    }
}

/// Returns the neighbours and the random recipients. If a neighbour is suspect or is one of
/// the owners of the `records`, it may not relay every record, so the next one is included.
fn recipients(
    records: &[&WaitingRecord],
    ring_changes: usize,
    context: &GossipContext<'_>,
    rng: &mut StdRng,
) -> Vec<Peer> {
    let me = context.me().id;
    let owners: Vec<_> = records.iter().map(|record| record.owner).collect();

    let mut ring = context.members.ring_after(me);
    let mut chosen = up_to_first_relay(&mut ring, &owners, context);
    chosen.extend(up_to_first_relay(ring.rev(), &owners, context));

    if let [record] = records
        && !record.needs_random_recipient(&chosen)
    {
        return chosen;
    }

    let random_count = ring_changes.clamp(1, MAX_RANDOM_RECIPIENTS);
    let is_other = |peer: &Peer| peer.id != me && !chosen.contains(peer);
    let random = context.members.sample_active(random_count, is_other, rng);
    chosen.extend(random);
    chosen
}

/// Takes `neighbours` up to and including the first that will pass the records on.
fn up_to_first_relay(
    neighbours: impl Iterator<Item = Peer>,
    owners: &[NodeId],
    context: &GossipContext<'_>,
) -> Vec<Peer> {
    let mut taken = Vec::new();

    for peer in neighbours.take(MAX_PER_DIRECTION) {
        taken.push(peer);
        if will_relay(&peer, owners, context) {
            break;
        }
    }
    taken
}

/// Returns true if `peer` can be relied on to relay the records of all `owners`.
fn will_relay(peer: &Peer, owners: &[NodeId], context: &GossipContext<'_>) -> bool {
    let is_alive = matches!(context.members.liveness(peer), MemberLiveness::Alive { .. });

    is_alive && !owners.contains(&peer.id)
}

/// Returns true for a server that does not announce a cluster, although this node does. Having joined, it fetches the
/// bootstrap state and replaces its record within milliseconds.
pub(crate) fn is_learning_cluster(id: &NodeId, context: &GossipContext<'_>) -> bool {
    let metadata = |id: &NodeId| context.members.record(id).map(|record| record.metadata());
    let knows_cluster =
        metadata(&context.me().id).is_some_and(|own| own.bootstrap.cluster_id.is_some());

    knows_cluster
        && metadata(id).is_some_and(|theirs| {
            theirs.role == Role::Server && theirs.bootstrap.cluster_id.is_none()
        })
}
