//! The clusters that stand, by what is known now: nothing here is kept, so that whatever is taken back is gone.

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

/// The clusters of one name that stand.
#[derive(Debug)]
pub(super) struct Standing<'a> {
    pub(super) reading: Reading<'a>,
    /// Each with whoever says that it exists.
    pub(super) clusters: BTreeMap<ClusterId, Claimed<'a>>,
    /// The words of operators.
    pub(super) spoken: Spoken,
}

/// A cluster that stands.
#[derive(Debug, Clone, Default)]
pub(super) struct Claimed<'a> {
    /// Its founding; `None` if it is only reported.
    pub(super) founding: Option<Cow<'a, Founding>>,
    /// The nodes whose servers say that it exists.
    pub(super) by: BTreeSet<NodeId>,
}

impl Knowledge {
    /// True if an operator has forgotten a node, and it has said nothing since.
    pub(super) fn is_forgotten(&self, id: NodeId) -> bool {
        let said = self.last_number(id);
        self.forgettings().any(|forgotten| forgotten.id == id && forgotten.report == said)
    }

    /// True if nothing that a node has reported counts any more.
    pub(super) fn is_gone(&self, id: NodeId) -> bool {
        self.retired.contains_key(&id) || self.is_forgotten(id)
    }

    /// Number of the last report of a node; 0 if it made none.
    pub(super) fn last_number(&self, id: NodeId) -> u64 {
        self.reports.get(&id).map_or(0, |report| report.number)
    }

    /// True if a node is known by its reports, or as a founder or a voter.
    pub(super) fn speaks_of(&self, id: NodeId) -> bool {
        let groups = self.reports.values().filter_map(|report| report.group.as_ref());
        let mut voters = groups.flat_map(|group| &group.voters).filter_map(|voter| voter.id);
        let founds = self.foundings.values().any(|founding| founding.founder(id).is_some());
        self.reports.contains_key(&id) || founds || voters.any(|voter| voter == id)
    }

    /// The nodes that operators have forgotten, each in the latest life of which that was said.
    pub(super) fn forgotten(&self) -> BTreeMap<NodeId, Forgotten> {
        let mut forgotten: BTreeMap<NodeId, Forgotten> = BTreeMap::new();
        for said in self.forgettings() {
            let known = forgotten.entry(said.id).or_insert(*said);
            known.counts |= said.counts;
            known.last = known.last.max(said.last);
        }
        forgotten
    }

    /// Takes back that a node was forgotten.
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
    /// The clusters that stand. `held` is the one of which the server here is: no override ends it that this node has not accepted.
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
        // A word that another contradicts takes no cluster away.
        let is_ended = |id: &ClusterId| spoken.ended.contains(id) && !spoken.disputed.contains(id);
        clusters.retain(|id, claimed| {
            let founding = claimed.founding.as_deref();
            let is_over = founding.is_some_and(|founding| is_over(reading, founding));
            !is_ended(id) && !is_over && (held == Some(*id) || !is_overridden(reading, *id, founding))
        });
        Self { reading, clusters, spoken }
    }

    /// The retired and forgotten ids that founded clusters which are over: their votes count no more. Any other id can vote again.
    pub(super) fn settled_ids(&self) -> BTreeSet<NodeId> {
        let foundings = self.reading.knowledge.foundings.values();
        let over = foundings.filter(|founding| !self.clusters.contains_key(&founding.id()));
        over.flat_map(|founding| founding.ids()).filter(|id| self.reading.knowledge.is_gone(*id)).collect()
    }

    /// The cluster of this id, as it is known now.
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

    /// The two lists of voters of one version, if servers differ on them.
    pub(super) fn differing_lists(&self, id: ClusterId, is_alive: IsAlive<'_>) -> Option<[Vec<Voter>; 2]> {
        let voting = self.reading.voting(id, self.clusters.get(&id)?.founding.as_deref(), is_alive);
        let (list, differs) = (voting.list?, voting.differs?);
        Some([list.group.voters.clone(), differs.group.voters.clone()])
    }

    /// The operator's word on the voters by which this node is one of them, if the list that counts came about by one.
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

    /// The report whose list counts.
    pub(super) fn heard(&self, id: ClusterId, is_alive: IsAlive<'_>) -> Option<Heard> {
        let founding = self.clusters.get(&id)?.founding.as_deref();
        self.reading.voting(id, founding, is_alive).list.map(|list| list.heard)
    }

    /// The agent beside each server that holds data of this cluster. Of several it is one that is alive, and of these one that has a
    /// say in the cluster. Where strangers report, it is nobody if that leaves several.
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

    /// The founder whose seat `node` has: itself, or the one beside whose server's data it stands now.
    pub(super) fn founder_seat(&self, id: ClusterId, node: NodeId, is_alive: IsAlive<'_>) -> Option<NodeId> {
        let founding = self.clusters.get(&id)?.founding.as_deref()?;
        founding.ids().find(|founder| self.reading.seat(*founder, id, is_alive) == node)
    }
}

/// True if every voter of the last list is retired or forgotten; what these said of the voters counts for this.
fn is_over(reading: Reading<'_>, founding: &Founding) -> bool {
    let named = reading.named(founding.id(), Some(founding), &|_| true);
    let lists = named.iter().filter(|counting| !counting.group.voters.is_empty());
    let is_gone = |id: NodeId| reading.knowledge.is_gone(reading.former_ids().successor(id));
    match lists.max_by_key(|counting| (counting.group.generation, counting.group.index)) {
        Some(last) => last.group.voters.iter().all(|voter| voter.id.is_some_and(is_gone)),
        None => founding.ids().all(is_gone),
    }
}

/// True if an operator's founding, complete, stands in the place of this cluster: of every one that it names, and of every
/// founding that servers agreed on and that is not established. Where a stranger can say that he is an operator, only one does that
/// this node has accepted, or most of the cluster's own founders.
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
