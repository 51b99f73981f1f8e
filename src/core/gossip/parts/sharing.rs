//! Builds the state that this node sends to a peer, either in full or for selected members.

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

/// Returns this node's full state.
pub(super) fn whole(partition: &Partition, facts: &Facts<'_>) -> SharedState {
    let members = facts.engine.states().cloned().collect();
    let records = facts.roster.records().map(|(_, record)| Arc::clone(record)).collect();
    state(members, records, facts.roster.left().copied().collect(), partition, facts)
}

/// Returns the state of the given nodes. Entries are looked up individually, because a joining node fetches a large
/// cluster in about a hundred batches.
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
