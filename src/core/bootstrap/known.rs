//! Computes the active clusters (those not retired, given up or overridden) from the replicated state. Nothing is
//! cached, so a retraction takes effect immediately.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
};

use super::{
    certificate::Certificate,
    cluster::{Cluster, Voter},
    forgetting::Forgotten,
    founding::{ClusterId, Founding},
    knowledge::{Knowledge, Words},
    legacy::origin::Origin,
    offer,
    reading::{IsAlive, Reading},
    report::{Generation, Heard},
    server_id::ServerId,
    word::{Said, Spoken},
};
use crate::node::NodeId;

/// The active clusters with this agent's cluster name. More than one means a split brain.
#[derive(Debug)]
pub(super) struct Standing<'a> {
    pub(super) reading: Reading<'a>,
    /// Each active cluster, with the evidence that it exists.
    pub(super) clusters: BTreeMap<ClusterId, Claimed<'a>>,
    /// The combined effect of the operator directives.
    pub(super) spoken: Spoken,
}

/// The evidence that an active cluster exists.
#[derive(Debug, Clone, Default)]
pub(super) struct Claimed<'a> {
    /// The initial configuration; `None` if the cluster is known only from reports.
    pub(super) founding: Option<Cow<'a, Founding>>,
    /// The nodes whose servers report the cluster.
    pub(super) by: BTreeSet<NodeId>,
}

impl Knowledge {
    /// Returns true if an operator has forgotten the node and it has published no report since.
    pub(super) fn is_forgotten(&self, id: NodeId) -> bool {
        let said = self.last_number(id);
        self.forgettings().any(|forgotten| forgotten.id == id && forgotten.report == said)
    }

    /// Returns true if the node is retired or forgotten, so that its reports are ignored.
    pub(super) fn is_gone(&self, id: NodeId) -> bool {
        self.retired.contains_key(&id) || self.is_forgotten(id)
    }

    /// Returns the sequence number of a node's latest report, or 0 if it has none.
    pub(super) fn last_number(&self, id: NodeId) -> u64 {
        self.reports.get(&id).map_or(0, |report| report.number)
    }

    /// Returns true if the node has a report, or is listed as a founder or a voter.
    pub(super) fn speaks_of(&self, id: NodeId) -> bool {
        let groups = self.reports.values().filter_map(|report| report.group.as_ref());
        let mut voters = groups.flat_map(|group| &group.voters).filter_map(|voter| voter.id);
        let founds = self.foundings.values().any(|founding| founding.founder(id).is_some());
        self.reports.contains_key(&id) || founds || voters.any(|voter| voter == id)
    }

    /// Returns the nodes that operators have forgotten, each with the latest generation that a `forget` directive
    /// named.
    pub(super) fn forgotten(&self) -> BTreeMap<NodeId, Forgotten> {
        let mut forgotten: BTreeMap<NodeId, Forgotten> = BTreeMap::new();
        for said in self.forgettings() {
            let known = forgotten.entry(said.id).or_insert(*said);
            known.counts |= said.counts;
            known.last = known.last.max(said.last);
        }
        forgotten
    }

    /// Removes all `forget` directives for the node.
    pub(super) fn remember(&mut self, id: NodeId) {
        self.words.retain(|_, word| !matches!(&word.said, Said::Forgotten(forgotten) if forgotten.id == id));
    }

    fn forgettings(&self) -> impl Iterator<Item = &Forgotten> {
        self.words.values().filter_map(|word| match &word.said {
            Said::Forgotten(forgotten) => Some(forgotten),
            Said::Keep { .. } | Said::Over(_) | Said::GoneId(_) | Said::GoneAddr(_) => None,
        })
    }
}

impl<'a> Standing<'a> {
    /// Computes the active clusters. `held` is the local server's own cluster, which an override cannot replace unless
    /// this node has accepted it.
    pub(super) fn of(reading: Reading<'a>, held: Option<ClusterId>) -> Self {
        let knowledge = reading.knowledge;
        let spoken = Spoken::weigh(&knowledge.words);
        let mut clusters: BTreeMap<ClusterId, Claimed<'_>> = BTreeMap::new();
        let complete = |founding: &&Certificate| offer::is_complete(knowledge, founding);
        for founding in knowledge.foundings.values().filter(complete) {
            clusters.entry(founding.id()).or_default().founding =
                Some(reading.former_ids().renamed(founding));
        }
        for (id, founding) in reading.former_ids().foundings() {
            clusters.entry(id).or_default().founding = Some(Cow::Owned(founding));
        }
        for (reporter, report) in
            knowledge.reports.iter().filter(|(reporter, _)| !knowledge.is_gone(**reporter))
        {
            for id in report.claims().chain(Origin::of(report).into_iter().flat_map(Origin::claims)) {
                clusters.entry(id).or_default().by.insert(*reporter);
            }
        }
        // A cluster stays active if the directive that gives it up is contradicted by another.
        let is_ended = |id: &ClusterId| spoken.ended.contains(id) && !spoken.disputed.contains(id);
        clusters.retain(|id, claimed| {
            let founding = claimed.founding.as_deref();
            let is_over = founding.is_some_and(|founding| is_over(reading, founding));
            !is_ended(id) && !is_over && (held == Some(*id) || !is_overridden(reading, *id, founding))
        });
        Self { reading, clusters, spoken }
    }

    /// Returns the retired or forgotten founders of clusters that are no longer active. Their votes no longer matter,
    /// whereas any other node could vote again.
    pub(super) fn settled_ids(&self) -> BTreeSet<NodeId> {
        let foundings = self.reading.knowledge.foundings.values();
        let over = foundings.filter(|founding| !self.clusters.contains_key(&founding.id()));
        over.flat_map(|founding| founding.ids()).filter(|id| self.reading.knowledge.is_gone(*id)).collect()
    }

    /// Returns the current state of the cluster `id`, or `None` if it is not active.
    pub(super) fn cluster(&self, id: ClusterId, is_alive: IsAlive<'_>) -> Option<Cluster> {
        let founding = self.clusters.get(&id)?.founding.as_deref();
        let voting = self.reading.voting(id, founding, is_alive);
        let mut voters = match (voting.list, founding) {
            (Some(list), _) => list.group.voters.clone(),
            (None, Some(founding)) => Cluster::founded(founding.clone()).voters,
            (None, None) => Vec::new(),
        };
        for voter in &mut voters {
            voter.id =
                voter.id.map(|voter| self.reading.seat(self.reading.former_ids().voter(voter), id, is_alive));
        }
        let index = voting.list.map_or(0, |list| list.group.index.value);
        Some(Cluster {
            id,
            founding: founding.cloned(),
            voters,
            config_index: index,
            established: voting.established,
        })
    }

    /// Returns two conflicting voter lists if servers have reported different lists with the same version.
    pub(super) fn differing_lists(&self, id: ClusterId, is_alive: IsAlive<'_>) -> Option<[Vec<Voter>; 2]> {
        let voting = self.reading.voting(id, self.clusters.get(&id)?.founding.as_deref(), is_alive);
        let (list, differs) = (voting.list?, voting.differs?);
        Some([list.group.voters.clone(), differs.group.voters.clone()])
    }

    /// Returns the generation of the voter list in effect, if that list includes `node`. The generation advances each
    /// time an operator sets the voters.
    pub(super) fn generation(
        &self,
        id: ClusterId,
        node: NodeId,
        is_alive: IsAlive<'_>,
    ) -> Option<Generation> {
        let list = self.reading.voting(id, self.clusters.get(&id)?.founding.as_deref(), is_alive).list?;
        let is_named = list
            .group
            .voters
            .iter()
            .any(|voter| voter.id.map(|id| self.reading.former_ids().successor(id)) == Some(node));
        is_named.then_some(list.group.generation)
    }

    /// Returns a reference to the report that supplied the voter list in effect.
    pub(super) fn heard(&self, id: ClusterId, is_alive: IsAlive<'_>) -> Option<Heard> {
        let founding = self.clusters.get(&id)?.founding.as_deref();
        self.reading.voting(id, founding, is_alive).list.map(|list| list.heard)
    }

    /// Maps each server that holds data of this cluster to its agent. If several agents claim one server, prefers a
    /// live one, then one with authority in the cluster, then this node. Without a gossip key, a server with a
    /// remaining tie is omitted.
    pub(super) fn holders(&self, id: ClusterId, is_alive: IsAlive<'_>) -> BTreeMap<ServerId, NodeId> {
        let Reading { knowledge, me, words } = self.reading;
        let founding = self.clusters.get(&id).and_then(|claimed| claimed.founding.as_deref());
        let named = self.reading.with_a_say(id, founding, is_alive).unwrap_or_default();
        let mut beside: BTreeMap<&ServerId, Vec<NodeId>> = BTreeMap::new();
        for (reporter, report) in knowledge.reports.iter().filter(|(id, _)| !knowledge.is_gone(**id)) {
            if let Some(holding) = report.holds.as_ref().filter(|holding| holding.cluster_id == id) {
                beside.entry(&holding.server_id).or_default().push(*reporter);
            }
        }
        let rank = |id: &NodeId| (is_alive(*id), named.contains(id), *id == me);
        let holder = |agents: Vec<NodeId>| {
            let best = agents.iter().map(rank).max();
            let mut best = agents.iter().filter(|agent| Some(rank(agent)) == best);
            let first = best.next().copied();
            first.filter(|_| words == Words::Everywhere || best.next().is_none())
        };
        beside.into_iter().filter_map(|(server, agents)| Some((server.clone(), holder(agents)?))).collect()
    }

    /// Returns the founder that `node` represents: itself, or a dead founder whose server's data it has taken over.
    pub(super) fn founder_seat(&self, id: ClusterId, node: NodeId, is_alive: IsAlive<'_>) -> Option<NodeId> {
        let founding = self.clusters.get(&id)?.founding.as_deref()?;
        founding.ids().find(|founder| self.reading.seat(*founder, id, is_alive) == node)
    }
}

/// Returns true if every voter in the cluster's latest voter list is retired or forgotten. Lists reported by those
/// nodes are still used for this check.
fn is_over(reading: Reading<'_>, founding: &Founding) -> bool {
    let named = reading.named(founding.id(), Some(founding), &|_| true);
    let lists = named.iter().filter(|counting| !counting.group.voters.is_empty());
    let is_gone = |id: NodeId| reading.knowledge.is_gone(reading.former_ids().successor(id));
    match lists.max_by_key(|counting| (counting.group.generation, counting.group.index)) {
        Some(last) => last.group.voters.iter().all(|voter| voter.id.is_some_and(is_gone)),
        None => founding.ids().all(is_gone),
    }
}

/// Returns true if an override that all its founders accepted replaces this cluster. An override replaces the clusters
/// that it names, and any cluster chosen by Paxos that is not established yet.
///
/// Without a gossip key an attacker could pose as an operator, so the override must also have been accepted by this
/// node or by a majority of the cluster's own founders.
fn is_overridden(reading: Reading<'_>, id: ClusterId, founding: Option<&Founding>) -> bool {
    let is_weaker = || {
        let agreed = founding.filter(|founding| founding.operator().is_none());
        agreed.is_some() && !reading.voting(id, founding, &|_| true).established
    };
    let has_accepted = |other: &Founding, node| offer::has_accepted(reading.knowledge, other, node);
    let have_left = |other: &Founding| {
        let left = founding.into_iter().flat_map(Founding::ids).filter(|id| has_accepted(other, *id));
        founding.is_some_and(|founding| left.count() > founding.founders().len() / 2)
    };
    let counts = |other: &Founding| {
        reading.words == Words::Everywhere || has_accepted(other, reading.me) || have_left(other)
    };
    let is_stronger = |other: &Founding| {
        let is_other = other.id() != id && counts(other) && offer::is_complete(reading.knowledge, other);
        let operator = other.operator().filter(|_| is_other);
        operator.is_some_and(|operator| operator.overrides.contains(&id) || is_weaker())
    };
    reading.knowledge.foundings.values().any(|other| is_stronger(other))
}
