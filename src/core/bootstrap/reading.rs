//! The knowledge of a node as it is read there: whose word on a cluster counts. Nothing here is kept, so that whatever is taken back is
//! gone.

use std::{borrow::Cow, collections::BTreeSet};

use super::{
    cluster::Voter,
    founding::{ClusterId, Founding},
    knowledge::{Knowledge, Words},
    legacy::former_ids::FormerIds,
    report::{Generation, GroupReport, Heard, Holding, Report},
    server_id::ServerId,
};
use crate::{node::NodeId, signing::Signed};

/// Tells which nodes are alive.
pub(super) type IsAlive<'a> = &'a dyn Fn(NodeId) -> bool;

/// The knowledge of one node, read by that node.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reading<'a> {
    pub(super) knowledge: &'a Knowledge,
    /// The node that reads.
    pub(super) me: NodeId,
    /// Strangers are among those who report where words count `Here` alone.
    pub(super) words: Words,
}

/// A report that counts, with its reporter.
#[derive(Debug, Clone, Copy)]
pub(super) struct Counting<'a> {
    pub(super) heard: Heard,
    pub(super) group: &'a GroupReport,
}

/// The voters of a cluster, as far as its servers agree on them.
#[derive(Debug)]
pub(super) struct Voting<'a> {
    /// The list that counts.
    pub(super) list: Option<Counting<'a>>,
    /// Another list of the same version.
    pub(super) differs: Option<Counting<'a>>,
    /// Set once a server has reported that the group exists.
    pub(super) established: bool,
}

impl<'a> Reading<'a> {
    pub(super) fn former_ids(self) -> FormerIds<'a> {
        FormerIds { knowledge: self.knowledge, me: self.me, words: self.words }
    }

    /// The initial configuration of a cluster, certified or migrated.
    fn founding(self, id: ClusterId) -> Option<Cow<'a, Founding>> {
        match self.knowledge.foundings.get(&id) {
            Some(certificate) => Some(self.former_ids().renamed(certificate)),
            None => self.former_ids().foundings().remove(&id).map(Cow::Owned),
        }
    }

    /// The nodes that have a say in a cluster; `None` if everybody has. Those of a founded one are its founders, whoever stands on a
    /// list of theirs, and the agent that stands now beside the data of one of them. Nobody reports himself in.
    ///
    /// Agents beside such data have none where strangers report, as long as any of the others lives. There the first in a cluster that
    /// no agent founded is this node, once its server has listed the voters. A migrated cluster is treated likewise, because all
    /// its founders may have been replaced before they had keys.
    pub(super) fn with_a_say(
        self,
        id: ClusterId,
        founding: Option<&Founding>,
        is_alive: IsAlive<'_>,
    ) -> Option<BTreeSet<NodeId>> {
        let lists = |reporter: &NodeId| {
            let group = self.knowledge.reports.get(reporter).and_then(|report| report.group.as_ref());
            group.filter(|group| group.cluster_id == id).into_iter().flat_map(|group| &group.voters)
        };
        let first: BTreeSet<NodeId> = match founding {
            Some(founding) if !founding.is_legacy() => founding.ids().collect(),
            _ if self.words == Words::Everywhere => return None,
            _ if lists(&self.me).next().is_some() => [self.me].into(),
            _ => founding.filter(|founding| founding.founder(self.me).is_some())?.ids().collect(),
        };
        let spread = |mut named: BTreeSet<NodeId>, inherits: bool| loop {
            let before = named.len();
            let listed: BTreeSet<NodeId> =
                named.iter().flat_map(lists).filter_map(|voter| voter.id).collect();
            // Going by reporter bounds the work, however many former ids the lists contain.
            let (ids, reporters) = (self.former_ids(), self.knowledge.reports.keys());
            let formers = reporters.filter_map(|id| ids.former(*id)).filter(|former| listed.contains(former));
            let voters = formers.map(|former| ids.successor(former)).chain(listed.iter().copied());
            let seats = named.iter().filter(|_| inherits).flat_map(|seat| self.same_server(*seat, id));
            let more: Vec<NodeId> = voters.chain(seats).collect();
            named.extend(more);
            if named.len() == before {
                return named;
            }
        };
        let named = spread(first, self.words == Words::Everywhere);
        let are_gone = self.words == Words::Here && !named.iter().any(|id| is_alive(*id));
        Some(if are_gone { spread(named, true) } else { named })
    }

    /// The reports of these nodes; of all for `None`.
    fn reports_by(
        self,
        named: Option<BTreeSet<NodeId>>,
    ) -> impl Iterator<Item = (&'a NodeId, &'a Signed<Report>)> {
        let is_named = move |id: &NodeId| named.as_ref().is_none_or(|named| named.contains(id));
        self.knowledge.reports.iter().filter(move |(reporter, _)| is_named(reporter))
    }

    /// The reports about one cluster by those who have a say in it.
    pub(super) fn named(
        self,
        id: ClusterId,
        founding: Option<&Founding>,
        is_alive: IsAlive<'_>,
    ) -> Vec<Counting<'a>> {
        let reports = self.reports_by(self.with_a_say(id, founding, is_alive));
        let of_it = reports.filter_map(|(reporter, report)| {
            let group = report.group.as_ref().filter(|group| group.cluster_id == id)?;
            Some(Counting { heard: Heard { reporter: *reporter, number: report.number }, group })
        });
        of_it.collect()
    }

    /// The reports about one cluster that count: a reporter that has retired or is forgotten says no more, and nor does one that has
    /// not seen an operator's last word on the voters.
    fn counting(
        self,
        id: ClusterId,
        founding: Option<&Founding>,
        is_alive: IsAlive<'_>,
    ) -> Vec<Counting<'a>> {
        let mut reports = self.named(id, founding, is_alive);
        reports.retain(|counting| !self.knowledge.is_gone(counting.heard.reporter));
        let newest = reports.iter().map(|counting| counting.group.generation.number).max();
        reports.retain(|counting| Some(counting.group.generation.number) == newest);
        reports
    }

    /// The other nodes beside the data of the same server of this cluster, or with the same former id.
    fn same_server(self, node: NodeId, cluster_id: ClusterId) -> impl Iterator<Item = NodeId> {
        let reports = &self.knowledge.reports;
        let holding =
            move |report: &Report| report.holds.clone().filter(|holding| holding.cluster_id == cluster_id);
        let held = reports.get(&node).and_then(|report| holding(report));
        let former = self.former_ids().former(node);
        let others = reports.iter().filter(move |(other, report)| {
            let same = |held: &Holding| holding(report).is_some_and(|it| it.is_of_the_same_server(held));
            let is_namesake = former.is_some() && self.former_ids().former(**other) == former;
            **other != node && (held.as_ref().is_some_and(same) || is_namesake)
        });
        others.map(|(other, _)| *other)
    }

    /// The voters of a cluster: of the reports that stand, the list of the highest version that is not refuted.
    pub(super) fn voting(
        self,
        id: ClusterId,
        founding: Option<&Founding>,
        is_alive: IsAlive<'_>,
    ) -> Voting<'a> {
        let counting = self.counting(id, founding, is_alive);
        let established = founding.is_none() || !counting.is_empty();
        let lists = counting.iter().filter(|list| {
            !list.group.voters.is_empty() && !list.is_refuted(&counting, self.former_ids(), is_alive)
        });
        let mut lists: Vec<Counting<'_>> = lists.copied().collect();
        lists.sort_by_key(|list| std::cmp::Reverse((list.group.index, list.heard)));
        let list = lists.first().copied();
        let differs = list.and_then(|top| {
            let rival = |other: &&Counting<'_>| {
                let is_equal = other.group.index == top.group.index
                    || other.group.generation.named != top.group.generation.named;
                is_equal && !self.former_ids().same_voters(other.group, top.group)
            };
            lists.iter().find(rival).copied()
        });
        Voting { list, differs, established }
    }

    /// The node that has the seat of `voter` now: another one beside the data of the same server, once the first is gone.
    pub(super) fn seat(self, voter: NodeId, cluster_id: ClusterId, is_alive: IsAlive<'_>) -> NodeId {
        let heir = self.same_server(voter, cluster_id).find(|other| is_alive(*other));
        heir.filter(|_| !is_alive(voter)).unwrap_or(voter)
    }

    /// The last words of all whose numbers count for this cluster, also of those that are gone. No stranger uses up a number space.
    fn counted(self, id: ClusterId) -> impl Iterator<Item = &'a Signed<Report>> {
        let named = || self.with_a_say(id, self.founding(id).as_deref(), &|_| true);
        let named = if self.words == Words::Here { named() } else { None };
        self.reports_by(named).map(|(_, report)| report)
    }

    fn groups(self, id: ClusterId) -> impl Iterator<Item = &'a GroupReport> {
        self.counted(id)
            .filter_map(|report| report.group.as_ref())
            .filter(move |group| group.cluster_id == id)
    }

    /// Number of the last start of a server that an agent beside it has reported.
    pub(super) fn last_start(self, server_id: &ServerId, cluster_id: ClusterId) -> Option<u64> {
        let holdings = self.counted(cluster_id).filter_map(|report| report.holds.as_ref());
        let same = holdings.filter(|held| held.server_id == *server_id && held.cluster_id == cluster_id);
        same.filter_map(|held| held.starts).max()
    }

    /// The highest number that was ever given to a member of this cluster.
    pub(super) fn highest_number(self, id: ClusterId) -> u16 {
        let founders = self.founding(id).map_or(0, |founding| founding.founders().len());
        let shown = self.groups(id).flat_map(|group| {
            group.voters.iter().filter_map(|voter| voter.ordinal).chain(group.highest_number)
        });
        shown.max().unwrap_or(0).max(u16::try_from(founders).unwrap_or(u16::MAX))
    }

    /// The latest of operators' words on the voters of a cluster.
    pub(super) fn newest_generation(self, id: ClusterId) -> Generation {
        self.groups(id).map(|group| group.generation).max().unwrap_or_default()
    }

    /// The number after all that reporters have given lists of this cluster themselves.
    pub(super) fn next_own_index(self, id: ClusterId) -> u64 {
        let own = self.groups(id).filter(|group| !group.index.is_given);
        own.map(|group| group.index.value).max().unwrap_or(0) + 1
    }

    /// True if a report of this node about a founded cluster counts.
    pub(super) fn may_report(self, id: ClusterId, is_alive: IsAlive<'_>) -> bool {
        self.with_a_say(id, self.founding(id).as_deref(), is_alive)
            .is_none_or(|named| named.contains(&self.me))
    }
}

impl Counting<'_> {
    /// True if a majority of the voters that a list names say otherwise at a lower version, though they have heard of it: a list
    /// that was committed is known to a majority of itself.
    fn is_refuted(&self, counting: &[Counting<'_>], ids: FormerIds<'_>, is_alive: IsAlive<'_>) -> bool {
        let is_denial = |other: &&Counting<'_>| {
            let is_of_this =
                |heard: Heard| heard.reporter == self.heard.reporter && heard.number >= self.heard.number;
            other.group.index < self.group.index
                && other.group.heard.is_some_and(is_of_this)
                && !other.group.voters.is_empty()
                && !ids.same_voters(other.group, self.group)
        };
        let deniers = counting.iter().filter(is_denial).map(|other| other.heard.reporter);
        let deniers: Vec<_> = deniers.map(|id| (id, ids.former(id))).collect();
        let denies = |voter: &&Voter| {
            let is_voter = |id, former: Option<_>| voter.id.is_some_and(|it| it == id || Some(it) == former);
            deniers.iter().any(|(id, former)| is_voter(*id, *former) && is_alive(*id))
        };
        self.group.voters.iter().filter(denies).count() > self.group.voters.len() / 2
    }
}
