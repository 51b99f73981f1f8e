//! Computes the active clusters (those not retired, given up or overridden) from the replicated state. Nothing is
//! cached, so a retraction takes effect immediately.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
};

use super::{
    authoritative_reports::{IsAlive, ReportAuthority},
    signed_server_report::{ReportRef, VoterListGeneration},
    state::{DirectiveScope, ReplicatedState},
};
use crate::{
    bootstrap::{
        cluster::{
            Cluster, Voter,
            initial_config::{ClusterId, InitialConfig},
            server_id::ServerId,
        },
        legacy::report_fields::MigrationOrigin,
        operator::{
            directive::{DirectiveAction, DirectiveEffects},
            forget_directive::NodeTombstone,
            override_proposal,
        },
        paxos::certificate::Certificate,
    },
    node::NodeId,
};

/// The clusters with this agent's cluster name that currently exist, meaning that they have not been abandoned or
/// replaced. More than one means a split brain.
#[derive(Debug)]
pub(crate) struct ActiveClusters<'a> {
    pub(crate) authority: ReportAuthority<'a>,
    /// Each active cluster, with the evidence that it exists.
    pub(crate) clusters: BTreeMap<ClusterId, ClusterEvidence<'a>>,
    /// The combined effect of operator commands, such as to abandon a cluster.
    pub(crate) directives: DirectiveEffects,
}

/// The evidence that an active cluster exists.
#[derive(Debug, Clone, Default)]
pub(crate) struct ClusterEvidence<'a> {
    /// The initial configuration; `None` if the cluster is known only because its servers have named it.
    pub(crate) initial_config: Option<Cow<'a, InitialConfig>>,
    /// The nodes whose servers say that they belong to the cluster.
    pub(crate) reporters: BTreeSet<NodeId>,
}

impl ReplicatedState {
    /// Returns true if an operator has removed the node with `forget`, and it has not gossiped a new server status
    /// since.
    pub(crate) fn is_forgotten(&self, id: NodeId) -> bool {
        let number = self.last_report_number(id);
        self.tombstones()
            .any(|forgotten| forgotten.id == id && forgotten.report == number)
    }

    /// Returns true if the node has given up its id or was removed with `forget`, so that the server status and voter
    /// list that it published are ignored.
    pub(crate) fn is_gone(&self, id: NodeId) -> bool {
        self.retired.contains_key(&id) || self.is_forgotten(id)
    }

    /// Returns the sequence number of the latest server status that a node has gossiped, or 0 if it has none.
    pub(crate) fn last_report_number(&self, id: NodeId) -> u64 {
        self.reports.get(&id).map_or(0, |report| report.number)
    }

    /// Returns true if the node has gossiped a server status, or is listed as an initial cluster member or a voter.
    pub(crate) fn mentions(&self, id: NodeId) -> bool {
        let groups = self
            .reports
            .values()
            .filter_map(|report| report.group.as_ref());
        let mut voters = groups
            .flat_map(|group| &group.voters)
            .filter_map(|voter| voter.id);
        let is_founder = self
            .foundings
            .values()
            .any(|certificate| certificate.founder(id).is_some());
        self.reports.contains_key(&id) || is_founder || voters.any(|voter| voter == id)
    }

    /// Returns the nodes that operators have forgotten, each with the latest run of its agent that a `forget` command
    /// named.
    pub(crate) fn tombstones_by_node(&self) -> BTreeMap<NodeId, NodeTombstone> {
        let mut forgotten: BTreeMap<NodeId, NodeTombstone> = BTreeMap::new();
        for tombstone in self.tombstones() {
            let known = forgotten.entry(tombstone.id).or_insert(*tombstone);
            known.counts |= tombstone.counts;
            known.last = known.last.max(tombstone.last);
        }
        forgotten
    }

    /// Removes all stored `forget` orders for the node.
    pub(crate) fn remove_tombstones(&mut self, id: NodeId) {
        self.words.retain(|_, directive| !matches!(&directive.said, DirectiveAction::Forgotten(forgotten) if forgotten.id == id));
    }

    fn tombstones(&self) -> impl Iterator<Item = &NodeTombstone> {
        self.words
            .values()
            .filter_map(|directive| match &directive.said {
                DirectiveAction::Forgotten(forgotten) => Some(forgotten),
                DirectiveAction::Keep { .. }
                | DirectiveAction::Over(_)
                | DirectiveAction::GoneId(_)
                | DirectiveAction::GoneAddr(_) => None,
            })
    }
}

impl<'a> ActiveClusters<'a> {
    /// Computes which clusters currently exist, leaving out those that were abandoned or replaced by an operator
    /// override. `held` is the cluster that the local server belongs to. No override removes that one here; the caller
    /// passes `None` once this node has accepted its replacement.
    pub(crate) fn compute(authority: ReportAuthority<'a>, held: Option<ClusterId>) -> Self {
        let state = authority.state;
        let effects = DirectiveEffects::compute(&state.words);
        let mut clusters: BTreeMap<ClusterId, ClusterEvidence<'_>> = BTreeMap::new();
        let complete =
            |certificate: &&Certificate| override_proposal::is_complete(state, certificate);
        for certificate in state.foundings.values().filter(complete) {
            clusters.entry(certificate.id()).or_default().initial_config =
                Some(authority.former_ids().with_current_ids(certificate));
        }
        for (id, initial_config) in authority.former_ids().uncertified_configs() {
            clusters.entry(id).or_default().initial_config = Some(Cow::Owned(initial_config));
        }
        for (reporter, report) in state
            .reports
            .iter()
            .filter(|(reporter, _)| !state.is_gone(**reporter))
        {
            for id in report.claimed_clusters().chain(
                MigrationOrigin::of(report)
                    .into_iter()
                    .flat_map(MigrationOrigin::claimed_clusters),
            ) {
                clusters.entry(id).or_default().reporters.insert(*reporter);
            }
        }
        // A cluster stays active if the directive that gives it up is contradicted by another.
        let is_ended = |id: &ClusterId| {
            effects.retired_clusters.contains(id) && !effects.disputed_clusters.contains(id)
        };
        clusters.retain(|id, evidence| {
            let initial_config = evidence.initial_config.as_deref();
            let is_retired = initial_config
                .is_some_and(|initial_config| are_all_voters_gone(authority, initial_config));
            !is_ended(id)
                && !is_retired
                && (held == Some(*id) || !is_overridden(authority, *id, initial_config))
        });
        Self {
            authority,
            clusters,
            directives: effects,
        }
    }

    /// Returns the nodes that no longer need to be counted as possible participants in a bootstrap vote. These are the
    /// initial cluster members of abandoned or replaced clusters that have since been reset or removed with `forget`.
    /// Any other node could vote again and must still be counted.
    pub(crate) fn settled_ids(&self) -> BTreeSet<NodeId> {
        let certificates = self.authority.state.foundings.values();
        let over =
            certificates.filter(|certificate| !self.clusters.contains_key(&certificate.id()));
        over.flat_map(|certificate| certificate.ids())
            .filter(|id| self.authority.state.is_gone(*id))
            .collect()
    }

    /// Returns the current state of the cluster `id`, or `None` if it is not active.
    pub(crate) fn cluster(&self, id: ClusterId, is_alive: IsAlive<'_>) -> Option<Cluster> {
        let initial_config = self.clusters.get(&id)?.initial_config.as_deref();
        let voting = self
            .authority
            .select_voter_list(id, initial_config, is_alive);
        let mut voters = match (voting.list, initial_config) {
            (Some(list), _) => list.group.voters.clone(),
            (None, Some(initial_config)) => Cluster::founded(initial_config.clone()).voters,
            (None, None) => Vec::new(),
        };
        for voter in &mut voters {
            voter.id = voter.id.map(|voter| {
                self.authority.current_agent_of(
                    self.authority.former_ids().voter(voter),
                    id,
                    is_alive,
                )
            });
        }
        let index = voting.list.map_or(0, |list| list.group.index.value);
        Some(Cluster {
            id,
            founding: initial_config.cloned(),
            voters,
            config_index: index,
            established: voting.established,
        })
    }

    /// Returns two conflicting voter lists if servers have reported different lists with the same version.
    pub(crate) fn differing_lists(
        &self,
        id: ClusterId,
        is_alive: IsAlive<'_>,
    ) -> Option<[Vec<Voter>; 2]> {
        let voting = self.authority.select_voter_list(
            id,
            self.clusters.get(&id)?.initial_config.as_deref(),
            is_alive,
        );
        let (list, differs) = (voting.list?, voting.conflicting?);
        Some([list.group.voters.clone(), differs.group.voters.clone()])
    }

    /// Returns the generation of the cluster's current voter list, or `None` if `node` is not in that list. The
    /// generation advances each time an operator sets the voters by hand.
    pub(crate) fn generation(
        &self,
        id: ClusterId,
        node: NodeId,
        is_alive: IsAlive<'_>,
    ) -> Option<VoterListGeneration> {
        let list = self
            .authority
            .select_voter_list(
                id,
                self.clusters.get(&id)?.initial_config.as_deref(),
                is_alive,
            )
            .list?;
        let is_named = list.group.voters.iter().any(|voter| {
            voter.id.map(|id| self.authority.former_ids().successor(id)) == Some(node)
        });
        is_named.then_some(list.group.generation)
    }

    /// Returns the author and sequence number of the gossiped server status from which the cluster's current voter list
    /// was taken.
    pub(crate) fn voter_list_source(
        &self,
        id: ClusterId,
        is_alive: IsAlive<'_>,
    ) -> Option<ReportRef> {
        let initial_config = self.clusters.get(&id)?.initial_config.as_deref();
        self.authority
            .select_voter_list(id, initial_config, is_alive)
            .list
            .map(|list| list.source)
    }

    /// Maps each server that holds data of this cluster to its agent.
    ///
    /// If several agents claim the same server id, a live agent is preferred, then one that is trusted to report the
    /// cluster's voters, then this node. If there is still a tie and gossip is not encrypted, the server is omitted,
    /// because a claim could be forged.
    pub(crate) fn holders(
        &self,
        id: ClusterId,
        is_alive: IsAlive<'_>,
    ) -> BTreeMap<ServerId, NodeId> {
        let ReportAuthority { state, me, scope } = self.authority;
        let initial_config = self
            .clusters
            .get(&id)
            .and_then(|evidence| evidence.initial_config.as_deref());
        let named = self
            .authority
            .authoritative_nodes(id, initial_config, is_alive)
            .unwrap_or_default();
        let mut claimants: BTreeMap<&ServerId, Vec<NodeId>> = BTreeMap::new();
        for (reporter, report) in state.reports.iter().filter(|(id, _)| !state.is_gone(**id)) {
            if let Some(holding) = report
                .holds
                .as_ref()
                .filter(|holding| holding.cluster_id == id)
            {
                claimants
                    .entry(&holding.server_id)
                    .or_default()
                    .push(*reporter);
            }
        }
        let rank = |id: &NodeId| (is_alive(*id), named.contains(id), *id == me);
        let holder = |agents: Vec<NodeId>| {
            let best = agents.iter().map(rank).max();
            let mut best = agents.iter().filter(|agent| Some(rank(agent)) == best);
            let first = best.next().copied();
            first.filter(|_| scope == DirectiveScope::Everywhere || best.next().is_none())
        };
        claimants
            .into_iter()
            .filter_map(|(server, agents)| Some((server.clone(), holder(agents)?)))
            .collect()
    }

    /// Returns the initial member whose place `node` holds in the cluster. That is `node` itself if it is an initial
    /// member, or a dead initial member whose server data `node` now has, for example after the agent got a new id.
    pub(crate) fn represented_founder(
        &self,
        id: ClusterId,
        node: NodeId,
        is_alive: IsAlive<'_>,
    ) -> Option<NodeId> {
        let initial_config = self.clusters.get(&id)?.initial_config.as_deref()?;
        initial_config
            .ids()
            .find(|founder| self.authority.current_agent_of(*founder, id, is_alive) == node)
    }
}

/// Returns true if every voter in the cluster's latest voter list has been reset or removed with `forget`, which means
/// that the cluster no longer exists. The latest list is used even if the node that reported it is itself gone.
fn are_all_voters_gone(authority: ReportAuthority<'_>, initial_config: &InitialConfig) -> bool {
    let named =
        authority.authoritative_reports(initial_config.id(), Some(initial_config), &|_| true);
    let lists = named
        .iter()
        .filter(|report| !report.group.voters.is_empty());
    let is_gone = |id: NodeId| {
        authority
            .state
            .is_gone(authority.former_ids().successor(id))
    };
    match lists.max_by_key(|report| (report.group.generation, report.group.index)) {
        Some(last) => last
            .group
            .voters
            .iter()
            .all(|voter| voter.id.is_some_and(is_gone)),
        None => initial_config.ids().all(is_gone),
    }
}

/// Returns true if an operator has replaced the cluster `id` with an override (a hand-picked list of initial members)
/// that all the new initial members have accepted. An override replaces the clusters that it names, and any cluster
/// chosen by Paxos that no server has reported as running.
///
/// Without gossip encryption an attacker could pose as an operator. The override then counts only if this node, or a
/// majority of the replaced cluster's initial members, has accepted it too.
fn is_overridden(
    authority: ReportAuthority<'_>,
    id: ClusterId,
    initial_config: Option<&InitialConfig>,
) -> bool {
    let is_weaker = || {
        let agreed = initial_config.filter(|initial_config| initial_config.operator().is_none());
        agreed.is_some()
            && !authority
                .select_voter_list(id, initial_config, &|_| true)
                .established
    };
    let has_accepted =
        |other: &InitialConfig, node| override_proposal::has_accepted(authority.state, other, node);
    let have_left = |other: &InitialConfig| {
        let left = initial_config
            .into_iter()
            .flat_map(InitialConfig::ids)
            .filter(|id| has_accepted(other, *id));
        initial_config
            .is_some_and(|initial_config| left.count() > initial_config.founders().len() / 2)
    };
    let counts = |other: &InitialConfig| {
        authority.scope == DirectiveScope::Everywhere
            || has_accepted(other, authority.me)
            || have_left(other)
    };
    let is_stronger = |other: &InitialConfig| {
        let is_other = other.id() != id
            && counts(other)
            && override_proposal::is_complete(authority.state, other);
        let operator = other.operator().filter(|_| is_other);
        operator.is_some_and(|operator| operator.overrides.contains(&id) || is_weaker())
    };
    authority
        .state
        .foundings
        .values()
        .any(|other| is_stronger(other))
}
