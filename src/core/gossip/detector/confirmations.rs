//! Tracks which other nodes suspect each member, keeping only as many accusations as are needed to confirm a suspicion.

use std::collections::BTreeMap;

use super::suspicion::CONFIRMATIONS;
use crate::{
    gossip::{
        identity::peer::Peer,
        sync::rumours::{Accusation, Evidence},
    },
    node::NodeId,
};

/// Number of nodes that must be known to suspect a member before further suspicions of it are no longer gossiped. It is
/// one more than `CONFIRMATIONS`, because a node cannot confirm its own suspicion.
const MAX_FORWARDED: usize = CONFIRMATIONS + 1;
/// Maximum number of other nodes' suspicions stored about one member, so that a hostile node cannot grow the table
/// without limit. It allows `MAX_FORWARDED` of them for each of the two kinds of evidence: no response, and connection
/// refused.
const MAX_ACCUSERS: usize = 2 * MAX_FORWARDED;

/// The suspicions that other nodes have gossiped, indexed by the suspected member and then by the node that suspects
/// it.
#[derive(Debug, Default)]
pub(super) struct Confirmations {
    by_accused: BTreeMap<NodeId, BTreeMap<NodeId, Accusation>>,
}

impl Confirmations {
    /// Returns the accusations against this generation of a member, at `incarnation` or later.
    fn of(&self, accused: &Peer, incarnation: u16) -> impl Iterator<Item = &Accusation> {
        let all = self
            .by_accused
            .get(&accused.id)
            .into_iter()
            .flat_map(BTreeMap::values);
        all.filter(move |accusation| {
            accusation.accused == *accused && accusation.incarnation >= incarnation
        })
    }

    /// Returns the evidence reported by each node that suspects `accused` at `incarnation` or later. Suspicions from
    /// before the member's last restart or rejoin are ignored.
    pub(super) fn evidence(&self, accused: &Peer, incarnation: u16) -> Vec<Evidence> {
        self.of(accused, incarnation)
            .map(|accusation| accusation.evidence)
            .collect()
    }

    /// Returns true if enough nodes have reported equal or stronger evidence against the member that this accusation is
    /// redundant.
    pub(super) fn is_redundant(&self, accusation: &Accusation) -> bool {
        let as_strong = self
            .of(&accusation.accused, accusation.incarnation)
            .filter(|known| known.evidence >= accusation.evidence);
        as_strong.count() >= MAX_FORWARDED
    }

    /// Records that another node suspects a member. Only one suspicion is kept per suspecting node and member: the one
    /// with the highest incarnation and, among those, the strongest evidence.
    pub(super) fn insert(&mut self, accusation: Accusation) {
        // Accusations against another generation of the member no longer count.
        let accusers = self.by_accused.entry(accusation.accused.id).or_default();
        accusers.retain(|_, known| known.accused == accusation.accused);

        let known = accusers.entry(accusation.from).or_insert(accusation);
        if weight(known) < weight(&accusation) {
            *known = accusation;
        }

        // Above the limit, the weakest accusation is dropped, which may be the new one.
        if accusers.len() > MAX_ACCUSERS {
            let weakest = accusers.values().copied().min_by_key(weight);
            if let Some(weakest) = weakest {
                accusers.remove(&weakest.from);
            }
        }
    }

    /// Forgets the accusers of members that are no longer known.
    pub(super) fn retain(&mut self, known: impl Fn(&NodeId) -> bool) {
        self.by_accused.retain(|id, _| known(id));
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.by_accused.values().map(BTreeMap::len).sum()
    }
}

/// Returns the key that orders accusations by incarnation, and then by the strength of their evidence.
fn weight(accusation: &Accusation) -> (u16, Evidence) {
    (accusation.incarnation, accusation.evidence)
}
