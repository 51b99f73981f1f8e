//! Connects the membership RPC to the gossip and bootstrap state that it needs to answer requests.

use std::time::Instant;

use crate::{
    bootstrap::{Attestation, Bootstrap, Reason},
    council::{Account, Council, State, Taken, View, Way},
    gossip::Gossip,
    membership::{Member, Membership},
    node::NodeId,
};

/// Builds this node's status report for the membership RPC: the local server's state and ordinal.
pub(super) fn own_account(bootstrap: &Bootstrap, now: Instant) -> Account {
    let is_lost = |reason: &Reason| matches!(reason, Reason::ServerStateLost { .. });
    let server = match (bootstrap.attestation(), bootstrap.server_comes(now)) {
        (Attestation::HoldsData, false) => State::Begun,
        (Attestation::Blank, true) if bootstrap.decision().reasons().iter().any(is_lost) => State::Lost,
        (Attestation::Blank | Attestation::HoldsData, true) => State::Waiting,
        (Attestation::Blank, false) | (Attestation::Silent, _) => State::Unknown,
    };
    Account::of(server, bootstrap.number_on_disk())
}

/// Returns the path and round-trip time to a member, as measured by probes, or `None` if it has failed or left.
pub fn way_to(member: &Member) -> Option<Way> {
    let rtt_us = member.rtt.map(|rtt| u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX));
    member.status.is_active().then_some(Way { to: member.id, by: member.reach, rtt_us })
}

/// Passes a peer's message to the membership RPC with a snapshot of the current state. Returns `Taken::Foreign` if the
/// message belongs to another protocol.
pub(super) fn take(
    council: &mut Council,
    (gossip, membership, bootstrap): (&Gossip, &Membership, &Bootstrap),
    (from, bytes): (NodeId, &[u8]),
    now: Instant,
) -> Taken {
    let Account { server, number, .. } = own_account(bootstrap, now);
    let me = gossip.me().id;
    let is_there = |id| membership.members.get(&id).is_some_and(|member| member.status.is_active());
    let is_active = |id| id == me || is_there(id);
    let has_key = gossip.keyring().is_some();
    let cluster = bootstrap.cluster();
    let is_voters = |id| cluster.is_some_and(|cluster| cluster.has_voter(id));
    let may_wish = |id| has_key || is_voters(id);
    let way = |to| (to != me).then(|| way_to(membership.members.get(&to)?)).flatten();
    let view = View { server, number, is_active: &is_active, way: &way, may_wish: &may_wish };
    council.handle(from, bytes, &view, now)
}
