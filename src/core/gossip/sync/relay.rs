//! Spreads members' records through a large cluster at a quarter of the cost of a rumour.
//!
//! A rumour goes to random members, so each node must send it at least 12 times for all to get it. A relayed record goes
//! to the node's two neighbours in id order, which reaches everyone even if one of them is down, and to one or two random
//! members, which makes it fast. Recipients of any release read it as a rumour.

use std::{collections::VecDeque, time::Instant};

use rand::{rngs::StdRng, seq::IteratorRandom as _};

use super::rumours::Rumour;
use crate::{
    gossip::{
        identity::peer::Peer,
        inter_component_action::{Action, SwimMessage},
        members::MemberLiveness,
        read_only_context::GossipContext,
        timer_queue::{TimerDelay, TimerEvent},
    },
    node::NodeId,
    server_version::MinorVersion,
    wire::MAX_PAYLOAD,
};

/// The largest cluster in which all records are rumours, whose redundancy costs little there.
pub(crate) const MAX_UNRELAYED_SIZE: usize = 10;
/// Maximum number of new members in one member list that are relayed. More indicate a mass join, which syncs spread.
pub(crate) const MAX_RELAYED_PER_MERGE: usize = 5;
/// A round has one random recipient per newcomer, up to this number. Several indicate that the neighbours are changing.
const MAX_RANDOM_RECIPIENTS: usize = 2;
const MAX_PER_DIRECTION: usize = 4;
/// Earlier agents gossip a record to random members instead, which can miss their neighbours.
const FIRST_RELAYING_VERSION: MinorVersion = MinorVersion { major: 0, minor: 5 };
/// Maximum number of waiting records, which take about six rounds.
const MAX_WAITING: usize = 32;
/// The bytes of records in one datagram. The rest is for the header and for address validation.
const MAX_RECORD_BYTES: usize = MAX_PAYLOAD - 150;

/// The records that this node has yet to relay.
#[derive(Debug, Default)]
pub(crate) struct RecordRelay {
    waiting: VecDeque<Waiting>,
    /// The earliest time of the scheduled round. A timer that fires before it has been superseded.
    next_round: Option<Instant>,
    has_overflowed: bool,
}

#[derive(Debug)]
struct Waiting {
    owner: NodeId,
    is_newcomer: bool,
    /// The last members that sent this node the record, and so do not need it.
    senders: [NodeId; 3],
}

impl RecordRelay {
    pub(crate) fn push(
        &mut self,
        owner: NodeId,
        is_newcomer: bool,
        context: &GossipContext<'_>,
        out: &mut Vec<Action>,
    ) {
        self.waiting.retain(|it| it.owner != owner);
        if self.waiting.len() < MAX_WAITING {
            self.waiting.push_back(Waiting {
                owner,
                is_newcomer,
                senders: [owner; 3],
            });
        } else if !std::mem::replace(&mut self.has_overflowed, true) {
            out.push(Action::SyncSoon);
        }
        if self
            .next_round
            .is_none_or(|at| is_newcomer && at > context.now + context.timing.gossip_period / 2)
        {
            self.next_round = Some(context.now);
            out.push(Action::ScheduleAfter(
                TimerDelay::UpTo(context.timing.gossip_period / 4),
                TimerEvent::Relay,
            ));
        }
    }

    /// Notes that `sender` has the latest record of `owner`.
    pub(crate) fn record_sender(&mut self, owner: NodeId, sender: NodeId) {
        if let Some(waiting) = self.waiting.iter_mut().find(|it| it.owner == owner) {
            waiting.senders.rotate_right(1);
            waiting.senders[0] = sender;
        }
    }

    /// Sends at most one datagram to each recipient. The next round comes late enough to batch a stream of joins.
    pub(crate) fn run_round(
        &mut self,
        context: &GossipContext<'_>,
        rng: &mut StdRng,
        out: &mut Vec<Action>,
    ) {
        if self.next_round.is_none_or(|at| context.now < at) {
            return;
        }
        if self.waiting.is_empty() {
            *self = Self::default();
            return;
        }
        let batch = self.take_batch(context);
        let newcomers = batch.iter().filter(|(it, _)| it.is_newcomer).count();
        // A server that starts changes its record twenty times, and only the last version matters.
        let halves = if newcomers == 0 && self.waiting.is_empty() {
            3
        } else {
            1
        };
        let next_round = self
            .next_round
            .insert(context.now + context.timing.gossip_period * halves / 2);
        out.push(Action::ScheduleAt(*next_round, TimerEvent::Relay));
        for to in recipients(
            &Vec::from_iter(batch.iter().map(|(it, _)| it.owner)),
            newcomers,
            context,
            rng,
        ) {
            let needed = batch
                .iter()
                .filter(|(it, _)| it.owner != to.id && !it.senders.contains(&to.id));
            let items: Vec<_> = needed.map(|(_, item)| item.clone()).collect();
            if !items.is_empty() {
                out.push(Action::Send(
                    to,
                    SwimMessage {
                        items,
                        ..SwimMessage::header()
                    },
                ));
            }
        }
    }

    fn take_batch(&mut self, context: &GossipContext<'_>) -> Vec<(Waiting, Vec<u8>)> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while let Some(next) = self.waiting.pop_front() {
            let owner = context
                .members
                .peer(&next.owner)
                .filter(|it| context.members.liveness(it).is_active());
            let Some((owner, record)) = owner.zip(context.members.record(&next.owner)) else {
                continue;
            };
            let item = Rumour::Metadata(owner, record.clone()).encode();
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

/// Returns the neighbours and the random recipients. If a neighbour is suspect, older or one of the owners, it may not
/// relay every record, so the next one is included.
fn recipients(
    owners: &[NodeId],
    newcomers: usize,
    context: &GossipContext<'_>,
    rng: &mut StdRng,
) -> Vec<Peer> {
    let me = context.me().id;
    let mut ring: Vec<_> = context
        .members
        .active()
        .filter(|peer| peer.id != me)
        .collect();
    let before = ring.partition_point(|peer| peer.id < me);
    ring.rotate_left(before);
    let relays = |peer: &Peer| {
        let version = context
            .members
            .record(&peer.id)
            .and_then(|it| MinorVersion::parse(it.agent_version()?));
        version >= Some(FIRST_RELAYING_VERSION)
            && !owners.contains(&peer.id)
            && matches!(context.members.liveness(peer), MemberLiveness::Alive { .. })
    };
    let mut chosen = Vec::new();
    for _direction in 0..2 {
        let count = ring.iter().position(relays).map_or(ring.len(), |at| at + 1);
        chosen.extend(ring.drain(..count.min(MAX_PER_DIRECTION)));
        ring.reverse();
    }
    chosen.extend(
        ring.into_iter()
            .sample(rng, newcomers.clamp(1, MAX_RANDOM_RECIPIENTS)),
    );
    chosen
}
