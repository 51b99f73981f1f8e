//! Decides whose reports about a cluster are authoritative, and derives the voter list from them. Nothing is cached, so
//! a retracted report stops having any effect immediately.

use std::{borrow::Cow, collections::BTreeSet};

use super::{
    signed_server_report::{GroupReport, Report, ReportRef, ServerDataClaim, VoterListGeneration},
    state::{DirectiveScope, ReplicatedState},
};
use crate::{
    bootstrap::{
        cluster::{
            Voter,
            initial_config::{ClusterId, InitialConfig},
            server_id::ServerId,
        },
        legacy::former_ids::FormerIds,
    },
    node::NodeId,
    signing::Signed,
};

/// A predicate that returns true if a node is alive.
pub(crate) type IsAlive<'a> = &'a dyn Fn(NodeId) -> bool;

/// A view of the replicated state that decides which nodes this node trusts to list a cluster's voters, and derives the
/// current voter list from theirs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReportAuthority<'a> {
    pub(crate) state: &'a ReplicatedState,
    /// This node's id.
    pub(crate) me: NodeId,
    /// The trust mode. `Here` means that there is no gossip key, so reports may come from untrusted peers.
    pub(crate) scope: DirectiveScope,
}

/// A voter list published by a node that is trusted to list the cluster's voters, such as an initial member or a voter.
/// Includes the list's author and sequence number.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AuthoritativeReport<'a> {
    pub(crate) source: ReportRef,
    pub(crate) group: &'a GroupReport,
}

/// The result of comparing the voter lists that a cluster's servers have reported.
#[derive(Debug)]
pub(crate) struct VoterListSelection<'a> {
    /// The voter list in effect, if any server has published one.
    pub(crate) list: Option<AuthoritativeReport<'a>>,
    /// A conflicting voter list with the same version, if any.
    pub(crate) conflicting: Option<AuthoritativeReport<'a>>,
    /// True once a server has reported that the cluster is running.
    pub(crate) established: bool,
}

impl<'a> ReportAuthority<'a> {
    pub(crate) fn former_ids(self) -> FormerIds<'a> {
        FormerIds {
            state: self.state,
            me: self.me,
            scope: self.scope,
        }
    }

    /// Returns a cluster's initial configuration, either from its certificate or as carried over from an old agent
    /// version that had no certificates.
    fn initial_config(self, id: ClusterId) -> Option<Cow<'a, InitialConfig>> {
        match self.state.foundings.get(&id) {
            Some(certificate) => Some(self.former_ids().with_current_ids(certificate)),
            None => self
                .former_ids()
                .uncertified_configs()
                .remove(&id)
                .map(Cow::Owned),
        }
    }

    /// Returns the nodes that are trusted to publish a cluster's voter list, or `None` if every node is.
    ///
    /// For a cluster that the agents bootstrapped, trust starts with the initial members. It extends to every voter
    /// that a trusted node lists, and to any agent that has taken over a trusted node's server data. A node cannot
    /// become trusted by listing itself.
    ///
    /// Without gossip encryption, two further rules apply. An agent that has taken over data is trusted only once no
    /// other trusted node is alive. In a cluster that existed before its agents, trust starts with this node, once its
    /// server has listed the voters. The same holds for a cluster bootstrapped before node ids were key-based, because
    /// all its initial members may have been replaced before they had keys.
    pub(crate) fn authoritative_nodes(
        self,
        id: ClusterId,
        initial_config: Option<&InitialConfig>,
        is_alive: IsAlive<'_>,
    ) -> Option<BTreeSet<NodeId>> {
        let lists = |reporter: &NodeId| {
            let group = self
                .state
                .reports
                .get(reporter)
                .and_then(|report| report.group.as_ref());
            group
                .filter(|group| group.cluster_id == id)
                .into_iter()
                .flat_map(|group| &group.voters)
        };
        let first: BTreeSet<NodeId> = match initial_config {
            Some(initial_config) if !initial_config.is_legacy() => initial_config.ids().collect(),
            _ if self.scope == DirectiveScope::Everywhere => return None,
            _ if lists(&self.me).next().is_some() => [self.me].into(),
            _ => initial_config
                .filter(|initial_config| initial_config.founder(self.me).is_some())?
                .ids()
                .collect(),
        };
        let spread = |mut named: BTreeSet<NodeId>, inherits: bool| loop {
            let before = named.len();
            let listed: BTreeSet<NodeId> = named
                .iter()
                .flat_map(lists)
                .filter_map(|voter| voter.id)
                .collect();
            // Iterating over reporters bounds the work, however many former ids the lists contain.
            let (ids, reporters) = (self.former_ids(), self.state.reports.keys());
            let formers = reporters
                .filter_map(|id| ids.former(*id))
                .filter(|former| listed.contains(former));
            let voters = formers
                .map(|former| ids.successor(former))
                .chain(listed.iter().copied());
            let seats = named
                .iter()
                .filter(|_| inherits)
                .flat_map(|seat| self.agents_of_same_server(*seat, id));
            let more: Vec<NodeId> = voters.chain(seats).collect();
            named.extend(more);
            if named.len() == before {
                return named;
            }
        };
        let named = spread(first, self.scope == DirectiveScope::Everywhere);
        let are_gone = self.scope == DirectiveScope::Here && !named.iter().any(|id| is_alive(*id));
        Some(if are_gone { spread(named, true) } else { named })
    }

    /// Returns the voter lists published by the nodes in `named`, or of all nodes if it is `None`.
    fn reports_by(
        self,
        named: Option<BTreeSet<NodeId>>,
    ) -> impl Iterator<Item = (&'a NodeId, &'a Signed<Report>)> {
        let is_named = move |id: &NodeId| named.as_ref().is_none_or(|named| named.contains(id));
        self.state
            .reports
            .iter()
            .filter(move |(reporter, _)| is_named(reporter))
    }

    /// Returns the voter lists that trusted nodes, such as the cluster's initial members and voters, have published for
    /// it.
    pub(crate) fn authoritative_reports(
        self,
        id: ClusterId,
        initial_config: Option<&InitialConfig>,
        is_alive: IsAlive<'_>,
    ) -> Vec<AuthoritativeReport<'a>> {
        let reports = self.reports_by(self.authoritative_nodes(id, initial_config, is_alive));
        let of_it = reports.filter_map(|(reporter, report)| {
            let group = report
                .group
                .as_ref()
                .filter(|group| group.cluster_id == id)?;
            Some(AuthoritativeReport {
                source: ReportRef {
                    reporter: *reporter,
                    number: report.number,
                },
                group,
            })
        });
        of_it.collect()
    }

    /// Returns the candidates for a cluster's voter list: those published by trusted nodes, such as initial members and
    /// voters. Lists are left out if their author was reset or removed with `forget`, or if an operator has set the
    /// voters by hand since.
    fn valid_reports(
        self,
        id: ClusterId,
        initial_config: Option<&InitialConfig>,
        is_alive: IsAlive<'_>,
    ) -> Vec<AuthoritativeReport<'a>> {
        let mut reports = self.authoritative_reports(id, initial_config, is_alive);
        reports.retain(|report| !self.state.is_gone(report.source.reporter));
        let newest = reports
            .iter()
            .map(|report| report.group.generation.number)
            .max();
        reports.retain(|report| Some(report.group.generation.number) == newest);
        reports
    }

    /// Returns the other agents that appear to run the same server as `node`. Either they report the same server id in
    /// this cluster, or they claim the same node id from before the upgrade to key-based ids.
    fn agents_of_same_server(
        self,
        node: NodeId,
        cluster_id: ClusterId,
    ) -> impl Iterator<Item = NodeId> {
        let reports = &self.state.reports;
        let holding = move |report: &Report| {
            report
                .holds
                .clone()
                .filter(|holding| holding.cluster_id == cluster_id)
        };
        let held = reports.get(&node).and_then(|report| holding(report));
        let former = self.former_ids().former(node);
        let others = reports.iter().filter(move |(other, report)| {
            let same =
                |held: &ServerDataClaim| holding(report).is_some_and(|it| it.is_same_server(held));
            let is_namesake = former.is_some() && self.former_ids().former(**other) == former;
            **other != node && (held.as_ref().is_some_and(same) || is_namesake)
        });
        others.map(|(other, _)| *other)
    }

    /// Determines a cluster's current voters by picking the highest-versioned list that a trusted node has published. A
    /// list is skipped if a majority of its own voters contradict it, because it then cannot have been committed.
    pub(crate) fn select_voter_list(
        self,
        id: ClusterId,
        initial_config: Option<&InitialConfig>,
        is_alive: IsAlive<'_>,
    ) -> VoterListSelection<'a> {
        let reports = self.valid_reports(id, initial_config, is_alive);
        let established = initial_config.is_none() || !reports.is_empty();
        let lists = reports.iter().filter(|list| {
            !list.group.voters.is_empty() && !list.is_refuted(&reports, self.former_ids(), is_alive)
        });
        let mut lists: Vec<AuthoritativeReport<'_>> = lists.copied().collect();
        lists.sort_by_key(|list| std::cmp::Reverse((list.group.index, list.source)));
        let list = lists.first().copied();
        let differs = list.and_then(|top| {
            let rival = |other: &&AuthoritativeReport<'_>| {
                let is_equal = other.group.index == top.group.index
                    || other.group.generation.named != top.group.generation.named;
                is_equal && !self.former_ids().same_voters(other.group, top.group)
            };
            lists.iter().find(rival).copied()
        });
        VoterListSelection {
            list,
            conflicting: differs,
            established,
        }
    }

    /// Returns the latest voter list that one of `trusted`, or a voter that they list, has published for the cluster.
    pub(crate) fn latest_list_by(
        self,
        id: ClusterId,
        trusted: &BTreeSet<NodeId>,
    ) -> Option<&'a GroupReport> {
        let mut trusted = trusted.clone();
        let mut unread: Vec<NodeId> = trusted.iter().copied().collect();
        let mut lists = Vec::new();

        while let Some(reporter) = unread.pop() {
            let group = self
                .state
                .reports
                .get(&reporter)
                .and_then(|report| report.group.as_ref());
            let Some(group) =
                group.filter(|group| group.cluster_id == id && !group.voters.is_empty())
            else {
                continue;
            };

            for voter in group.voters.iter().filter_map(|voter| voter.id) {
                if trusted.insert(voter) {
                    unread.push(voter);
                }
            }
            lists.push((reporter, group));
        }

        let latest = lists
            .into_iter()
            .max_by_key(|(reporter, group)| (group.index, *reporter));
        latest.map(|(_, group)| group)
    }

    /// Returns the agent that currently represents `voter`. That is `voter` itself, unless it is dead and a live agent
    /// reports the same server's data.
    pub(crate) fn current_agent_of(
        self,
        voter: NodeId,
        cluster_id: ClusterId,
        is_alive: IsAlive<'_>,
    ) -> NodeId {
        let successor = self
            .agents_of_same_server(voter, cluster_id)
            .find(|other| is_alive(*other));
        successor.filter(|_| !is_alive(voter)).unwrap_or(voter)
    }

    /// Returns the gossiped server statuses used to find this cluster's highest counter values, such as member numbers
    /// and voter list versions. Those of departed nodes are included, so that a value is never reused. Without gossip
    /// encryption only trusted nodes are included, so that an attacker cannot exhaust a counter by reporting a huge
    /// value.
    fn counter_reports(self, id: ClusterId) -> impl Iterator<Item = &'a Signed<Report>> {
        let named = || self.authoritative_nodes(id, self.initial_config(id).as_deref(), &|_| true);
        let named = if self.scope == DirectiveScope::Here {
            named()
        } else {
            None
        };
        self.reports_by(named).map(|(_, report)| report)
    }

    fn cluster_reports(self, id: ClusterId) -> impl Iterator<Item = &'a GroupReport> {
        self.counter_reports(id)
            .filter_map(|report| report.group.as_ref())
            .filter(move |group| group.cluster_id == id)
    }

    /// Returns the highest progress counter (start count or log index) that any agent has reported for this server.
    pub(crate) fn highest_progress(
        self,
        server_id: &ServerId,
        cluster_id: ClusterId,
    ) -> Option<u64> {
        let holdings = self
            .counter_reports(cluster_id)
            .filter_map(|report| report.holds.as_ref());
        let same =
            holdings.filter(|held| held.server_id == *server_id && held.cluster_id == cluster_id);
        same.filter_map(|held| held.starts).max()
    }

    /// Returns true if the server in `claim` is also claimed by an agent that has been a voter together with this node.
    /// An earlier or later agent of this node's own server does not count, because the two are never listed together.
    pub(crate) fn is_claimed_by_other_voter(self, claim: &ServerDataClaim) -> bool {
        let initial_config = self.initial_config(claim.cluster_id);
        let founders = initial_config
            .iter()
            .map(|initial_config| initial_config.ids().collect());
        let lists = self.cluster_reports(claim.cluster_id);
        let lists = lists.map(|group| group.voters.iter().filter_map(|voter| voter.id).collect());
        let claims_it = |id: &NodeId| {
            let held = self
                .state
                .reports
                .get(id)
                .and_then(|report| report.holds.as_ref());
            *id != self.me && held.is_some_and(|held| held.is_same_server(claim))
        };
        founders
            .chain(lists)
            .any(|ids: Vec<NodeId>| ids.contains(&self.me) && ids.iter().any(claims_it))
    }

    /// Returns the highest ordinal (integer member id) ever assigned to a member of this cluster.
    pub(crate) fn highest_ordinal(self, id: ClusterId) -> u16 {
        let founders = self
            .initial_config(id)
            .map_or(0, |initial_config| initial_config.founders().len());
        let shown = self.cluster_reports(id).flat_map(|group| {
            group
                .voters
                .iter()
                .filter_map(|voter| voter.ordinal)
                .chain(group.highest_number)
        });
        shown
            .max()
            .unwrap_or(0)
            .max(u16::try_from(founders).unwrap_or(u16::MAX))
    }

    /// Returns the latest voter list generation, which advances each time an operator sets the cluster's voters.
    pub(crate) fn newest_generation(self, id: ClusterId) -> VoterListGeneration {
        self.cluster_reports(id)
            .map(|group| group.generation)
            .max()
            .unwrap_or_default()
    }

    /// Returns a version number for a new voter list, for servers that do not version their membership themselves. It
    /// is one above the highest version that any agent has assigned.
    pub(crate) fn next_agent_assigned_index(self, id: ClusterId) -> u64 {
        let own = self
            .cluster_reports(id)
            .filter(|group| !group.index.is_given);
        own.map(|group| group.index.value).max().unwrap_or(0) + 1
    }

    /// Returns true if this node is trusted to publish the cluster's voter list, for example because it is an initial
    /// member or a voter.
    pub(crate) fn may_report(self, id: ClusterId, is_alive: IsAlive<'_>) -> bool {
        self.authoritative_nodes(id, self.initial_config(id).as_deref(), is_alive)
            .is_none_or(|named| named.contains(&self.me))
    }
}

impl AuthoritativeReport<'_> {
    /// Returns true if a published voter list is contradicted by a majority of the voters in it. A voter contradicts
    /// the list if it is alive and, after seeing it, still publishes a different list with a lower version. A committed
    /// list would be known to a majority of its voters, so this one was never committed.
    fn is_refuted(
        &self,
        reports: &[AuthoritativeReport<'_>],
        ids: FormerIds<'_>,
        is_alive: IsAlive<'_>,
    ) -> bool {
        let is_denial = |other: &&AuthoritativeReport<'_>| {
            let is_of_this = |heard: ReportRef| {
                heard.reporter == self.source.reporter && heard.number >= self.source.number
            };
            other.group.index < self.group.index
                && other.group.heard.is_some_and(is_of_this)
                && !other.group.voters.is_empty()
                && !ids.same_voters(other.group, self.group)
        };
        let deniers = reports
            .iter()
            .filter(is_denial)
            .map(|other| other.source.reporter);
        let deniers: Vec<_> = deniers.map(|id| (id, ids.former(id))).collect();
        let denies = |voter: &&Voter| {
            let is_voter =
                |id, former: Option<_>| voter.id.is_some_and(|it| it == id || Some(it) == former);
            deniers
                .iter()
                .any(|(id, former)| is_voter(*id, *former) && is_alive(*id))
        };
        self.group.voters.iter().filter(denies).count() > self.group.voters.len() / 2
    }
}
