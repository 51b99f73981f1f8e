//! The state that a node gives to another: all of it, or the entries of some members.

use std::{collections::BTreeSet, sync::Arc};

use foca::{Member, State};

use crate::{
    gossip::{
        facts::Facts,
        partition::Partition,
        peer::Peer,
        record::{Goodbye, Record},
        state::SharedState,
    },
    node::NodeId,
};

/// Everything that this node knows.
pub(super) fn whole(partition: &Partition, facts: &Facts<'_>) -> SharedState {
    let members = facts.engine.states().cloned().collect();
    let records = facts.roster.records().map(|(_, record)| Arc::clone(record)).collect();
    state(members, records, facts.roster.left().copied().collect(), partition, facts)
}

/// The entries of these nodes. They are looked up one by one: a newcomer asks for a large cluster in a hundred parts.
pub(super) fn part(ids: &BTreeSet<NodeId>, partition: &Partition, facts: &Facts<'_>) -> SharedState {
    let others = ids.iter().filter(|id| **id != facts.me().id);
    let members = others.filter_map(|id| facts.roster.member_state(id)).collect();
    let records = ids.iter().filter_map(|id| facts.roster.record(id).cloned()).collect();
    let left = facts.roster.left().filter(|goodbye| ids.contains(&goodbye.life().id));
    state(members, records, left.copied().collect(), partition, facts)
}

fn state(
    members: Vec<Member<Peer>>,
    records: Vec<Arc<Record>>,
    left: Vec<Goodbye>,
    partition: &Partition,
    facts: &Facts<'_>,
) -> SharedState {
    let sender = facts.me();
    let down = members.iter().filter(|member| member.state() == State::Down).map(Member::id);
    let away = down.map(|life| (life.id, facts.roster.away_for(life, facts.now))).collect();
    let standing = partition.standing(&sender, facts.roster, facts.timing.deaf_after(), facts.now);
    SharedState { sender, members, left, records, standing, away, is_partial: false }
}
