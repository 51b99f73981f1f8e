//! Graceful leave: the leave message is sent directly to members, then gossiped for a few rounds.

use std::net::SocketAddr;

use rand::{rngs::StdRng, seq::IteratorRandom as _};

use super::{
    action::Action,
    clock::{Tick, Wait},
    facts::Facts,
    output::Event,
    peer::{Peer, get_life, put_life},
    record::Goodbye,
};
use crate::signing::Seal;

/// Number of gossip rounds for the leave message. At three recipients per round, five rounds cover a dozen members and
/// start the rumour in any larger cluster.
const GOODBYES: u8 = 5;
/// The round in which the leave message is sent directly to members a second time.
const DIRECT_AGAIN: u8 = 2;
/// Maximum number of members that are sent the leave message directly. The rest learn it through gossip.
const DIRECT_GOODBYES: usize = 128;

/// Sends the leave message directly to up to `DIRECT_GOODBYES` randomly chosen members.
pub(super) fn say(facts: &Facts<'_>, rng: &mut StdRng, out: &mut Vec<Action>) {
    let listeners: Vec<SocketAddr> = facts.engine.members().map(Peer::addr).sample(rng, DIRECT_GOODBYES);
    out.push(Action::SayGoodbye(listeners));
}

/// Gossips the leave message for one more round, or emits `Event::Left` if all rounds are done or no members remain.
pub(super) fn repeat(round: u8, facts: &Facts<'_>, rng: &mut StdRng, out: &mut Vec<Action>) {
    if round >= GOODBYES || facts.others() == 0 {
        return out.push(Action::Emit(Event::Left));
    }
    if round == DIRECT_AGAIN {
        say(facts, rng, out);
    }
    out.push(Action::Gossip);
    out.push(next_after(round, facts));
}

/// Returns the action that schedules the leave round after `round`.
pub(super) fn next_after(round: u8, facts: &Facts<'_>) -> Action {
    Action::After(Wait::Exactly(facts.timing.gossip_period), Tick::Goodbye(round + 1))
}

/// Encodes a leave message as a datagram payload.
pub(super) fn payload(goodbye: &Goodbye) -> Vec<u8> {
    let mut payload = Vec::new();
    put_life(goodbye.life(), &mut payload);
    payload.extend(goodbye.seal().to_bytes());
    payload
}

/// Decodes a leave message into the leaving peer and its unverified signature.
pub(super) fn read(payload: &[u8]) -> Option<(Peer, Seal)> {
    let mut bytes = payload;
    let life = get_life(&mut bytes).ok()?;
    Some((life, Seal::from_bytes(bytes.first_chunk()?)))
}
