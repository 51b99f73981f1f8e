//! Graceful leave: the leave message is sent directly to members, then gossiped for a few rounds.
//!
//! The last record may hold a drain, and be too large to gossip. A few members get both over TCP, and pass them on.

use std::net::SocketAddr;

use rand::{rngs::StdRng, seq::IteratorRandom as _};

use super::{
    identity::{
        peer::{Peer, get_generation, put_generation},
        signed_record::LeaveMessage,
    },
    inter_component_action::Action,
    output::Event,
    read_only_context::GossipContext,
    sync::relay::MAX_UNRELAYED_SIZE,
    timer_queue::{TimerDelay, TimerEvent},
};
use crate::signing::SignatureWithKey;

/// Number of gossip rounds in which a leaving node repeats its leave message. With three recipients per round, five
/// rounds reach about a dozen members, who pass the message on in a larger cluster.
const LEAVE_ROUNDS: u8 = 5;
/// The round in which the leave message is sent directly to members a second time, unless the relay carries it.
const RESEND_ROUND: u8 = 2;
/// Maximum number of members that are sent the leave message directly. The others pass it on to the rest.
const MAX_DIRECT_RECIPIENTS: usize = 128;
/// Number of members that get a record over TCP, in case some are down or leaving too.
pub(super) const HANDOVER_RECIPIENTS: usize = 3;
/// Number of rounds between two attempts at that, while nobody has answered.
const HANDOVER_INTERVAL: u8 = 3;
/// The round at which a node gives up on that. It stays within the time that a stopping agent has.
const LAST_ROUND: u8 = 11;

/// Sends the leave message directly to up to `MAX_DIRECT_RECIPIENTS` randomly chosen members.
pub(super) fn send_directly(context: &GossipContext<'_>, rng: &mut StdRng, out: &mut Vec<Action>) {
    let recipients: Vec<SocketAddr> = context
        .swim
        .members()
        .map(Peer::addr)
        .sample(rng, MAX_DIRECT_RECIPIENTS);
    out.push(Action::SendLeave(recipients));
}

/// Sends the last record and the leave message to a few members over TCP.
pub(super) fn hand_over(context: &GossipContext<'_>, rng: &mut StdRng, out: &mut Vec<Action>) {
    let members = context.swim.members().copied();
    out.extend(
        members
            .sample(rng, HANDOVER_RECIPIENTS)
            .into_iter()
            .map(Action::HandOver),
    );
}

/// Gossips the leave message for one more round, or emits `Event::Left` if all rounds are done or no members remain.
pub(super) fn run_round(
    round: u8,
    has_handed_over: bool,
    context: &GossipContext<'_>,
    rng: &mut StdRng,
    out: &mut Vec<Action>,
) {
    let last_round = if has_handed_over {
        LEAVE_ROUNDS
    } else {
        LAST_ROUND
    };
    if round >= last_round || context.others() == 0 {
        out.push(Action::Emit(Event::Left));
        return;
    }

    let is_relayed = has_handed_over && context.size() > MAX_UNRELAYED_SIZE;
    if round == RESEND_ROUND && !is_relayed {
        send_directly(context, rng, out);
    }
    if !has_handed_over && round % HANDOVER_INTERVAL == HANDOVER_INTERVAL - 1 {
        hand_over(context, rng, out);
    }
    if round < LEAVE_ROUNDS {
        out.push(Action::Gossip);
    }
    out.push(schedule_next_round(round, context));
}

/// Returns the action that schedules the leave round after `round`.
pub(super) fn schedule_next_round(round: u8, context: &GossipContext<'_>) -> Action {
    Action::ScheduleAfter(
        TimerDelay::Exactly(context.timing.gossip_period),
        TimerEvent::LeaveRound(round + 1),
    )
}

/// Encodes a leave message as a datagram payload.
pub(super) fn payload(leave: &LeaveMessage) -> Vec<u8> {
    let mut payload = Vec::new();
    put_generation(leave.peer(), &mut payload);
    payload.extend(leave.seal().to_bytes());
    payload
}

/// Decodes a leave message into the leaving peer and its unverified signature.
pub(super) fn read(payload: &[u8]) -> Option<(Peer, SignatureWithKey)> {
    let mut bytes = payload;
    let peer = get_generation(&mut bytes).ok()?;
    Some((peer, SignatureWithKey::from_bytes(bytes.first_chunk()?)))
}
