//! Computes the active clusters (those not retired, given up or overridden) from the replicated state. Nothing is
//! cached, so a retraction takes effect immediately.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
};

use super::{
    authoritative_reports::{IsAlive, ReportAuthority, VoterListSelection},
    signed_server_report::{GroupReport, ReportRef, ServerDataClaim, VoterListGeneration},
    state::{DirectiveScope, ReplicatedState},
};
use crate::{
    bootstrap::{
        cluster::{Cluster, Voter, initial_config::InitialConfig, server_id::ServerId},
        legacy::report_fields::MigrationOrigin,
        operator::{
            directive::{DirectiveAction, DirectiveEffects},
            forget_directive::NodeTombstone,
            override_proposal,
        },
    },
    cluster_id::ClusterId,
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

impl ClusterEvidence<'_> {
    /// Returns true if the node `id` is one of the cluster's initial members.
    pub(crate) fn has_founder(&self, id: NodeId) -> bool {
        self.initial_config
            .as_ref()
            .is_some_and(|initial_config| initial_config.founder(id).is_some())
    }
}

impl ReplicatedState {
    /// Returns the voter lists in all reports, whichever cluster they belong to.
    pub(crate) fn groups(&self) -> impl Iterator<Item = &GroupReport> {
        self.reports
            .values()
            .filter_map(|report| report.group.as_ref())
    }

    /// Returns the voter list that a node has published.
    pub(crate) fn group_of(&self, id: NodeId) -> Option<&GroupReport> {
        self.reports.get(&id)?.group.as_ref()
    }

    /// Returns what a node has published about its server's data.
    pub(crate) fn data_claim_of(&self, id: NodeId) -> Option<&ServerDataClaim> {
        self.reports.get(&id)?.holds.as_ref()
    }

    /// Returns true if any initial configuration or any voter list names the node.
    pub(crate) fn lists(&self, id: NodeId) -> bool {
        self.is_founder(id) || self.groups().any(|group| group.has_voter(id))
    }

    /// Returns true if any initial configuration names the node.
    pub(crate) fn is_founder(&self, id: NodeId) -> bool {
        let mut certificates = self.initial_configs.values();
        certificates.any(|certificate| certificate.founder(id).is_some())
    }

    /// Returns true if any agent's report names the cluster.
    pub(crate) fn has_report_about(&self, cluster_id: ClusterId) -> bool {
        self.server_reports()
            .flat_map(|(_, report)| report.claimed_clusters())
            .any(|id| id == cluster_id)
    }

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
        self.reports.contains_key(&id) || self.lists(id)
    }

    /// Returns the nodes that operators have forgotten, each with the latest run of its agent that a `forget` command
    /// named.
    pub(crate) fn tombstones_by_node(&self) -> BTreeMap<NodeId, NodeTombstone> {
        let mut forgotten: BTreeMap<NodeId, NodeTombstone> = BTreeMap::new();
        for tombstone in self.tombstones() {
            let known = forgotten.entry(tombstone.id).or_insert(*tombstone);
            known.counts |= tombstone.counts;
            known.last = [known.last, tombstone.last].into_iter().flatten().max();
        }
        forgotten
    }

    /// Removes all stored `forget` orders for the node.
    pub(crate) fn remove_tombstones(&mut self, id: NodeId) {
        self.directives
            .retain(|_, directive| !directive.said.forgets(id));
    }

    fn tombstones(&self) -> impl Iterator<Item = &NodeTombstone> {
        self.directives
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
    /// Computes which clusters currently exist, leaving out those that were abandoned, were replaced by an operator
    /// override, or have only voters that were reset or forgotten. `held` is the cluster that the local server belongs
    /// to. No override removes that one here; the caller passes `None` once this node has accepted its replacement.
    pub(crate) fn compute(authority: ReportAuthority<'a>, held: Option<ClusterId>) -> Self {
        let directives = DirectiveEffects::compute(&authority.state.directives);
        let mut clusters = collect_evidence(authority);

        clusters.retain(|id, evidence| {
            // A cluster that an operator has given up is dropped. `has_ended` is false if a concurrent directive keeps
            // the cluster, so a disputed one stays active.
            if directives.has_ended(*id) {
                return false;
            }

            let initial_config = evidence.initial_config.as_deref();
            if initial_config
                .is_some_and(|initial_config| are_all_voters_gone(authority, initial_config))
            {
                return false;
            }
            held == Some(*id) || !is_overridden(authority, *id, initial_config)
        });

        Self {
            authority,
            clusters,
            directives,
        }
    }

    /// Returns the initial configuration of the cluster `id`, if it is active and has one.
    pub(crate) fn initial_config(&self, id: ClusterId) -> Option<&InitialConfig> {
        self.clusters.get(&id)?.initial_config.as_deref()
    }

    /// Compares the voter lists of the cluster `id`, or returns `None` if it is not active.
    fn select_voter_list(
        &self,
        id: ClusterId,
        is_alive: IsAlive<'_>,
    ) -> Option<VoterListSelection<'a>> {
        let initial_config = self.clusters.get(&id)?.initial_config.as_deref();
        Some(
            self.authority
                .select_voter_list(id, initial_config, is_alive),
        )
    }

    /// Returns the nodes that no longer need to be counted as possible participants in a bootstrap vote. These are the
    /// initial cluster members of abandoned or replaced clusters that have since been reset or removed with `forget`.
    /// Any other node could vote again and must still be counted.
    pub(crate) fn settled_ids(&self) -> BTreeSet<NodeId> {
        let certificates = self.authority.state.initial_configs.values();
        let over =
            certificates.filter(|certificate| !self.clusters.contains_key(&certificate.id()));
        over.flat_map(|certificate| certificate.ids())
            .filter(|id| self.authority.state.is_gone(*id))
            .collect()
    }

    /// Returns the current state of the cluster `id`, or `None` if it is not active.
    pub(crate) fn cluster(&self, id: ClusterId, is_alive: IsAlive<'_>) -> Option<Cluster> {
        let selection = self.select_voter_list(id, is_alive)?;
        let initial_config = self.initial_config(id);
        // Until a server has published a list, the initial members are the voters.
        let mut voters = match (selection.list, initial_config) {
            (Some(list), _) => list.group.voters.clone(),
            (None, Some(initial_config)) => Cluster::founded(initial_config.clone()).voters,
            (None, None) => Vec::new(),
        };

        // A listed agent may have migrated to a new id since, or another agent may have taken over its server.
        let mut agents = BTreeSet::from_iter(voters.iter().filter_map(|voter| voter.id));
        for voter in &mut voters {
            if let Some(listed_id) = voter.id {
                let migrated_id = self.authority.former_ids().voter(listed_id);
                let agent = self.authority.current_agent_of(migrated_id, id, is_alive);
                // A server id that is derived from a host's address can recur, and no agent has two votes for that.
                let is_counted = selection.list.is_none() && !agents.insert(agent);
                voter.id = Some(if is_counted { migrated_id } else { agent });
            }
        }

        Some(Cluster {
            id,
            initial_config: initial_config.cloned(),
            voters,
            config_index: selection.list.map_or(0, |list| list.group.index.value),
            established: selection.established,
        })
    }

    /// Returns two conflicting voter lists if servers have reported different lists with the same version, or lists
    /// that stem from concurrent operator commands.
    pub(crate) fn differing_lists(
        &self,
        id: ClusterId,
        is_alive: IsAlive<'_>,
    ) -> Option<[Vec<Voter>; 2]> {
        let selection = self.select_voter_list(id, is_alive)?;
        let selected = selection.list?.group;
        let conflicting = selection.conflicting?.group;
        Some([selected.voters.clone(), conflicting.voters.clone()])
    }

    /// Returns the generation of the cluster's current voter list, or `None` if `node` is not in that list. The
    /// generation advances each time an operator sets the voters by hand.
    pub(crate) fn generation(
        &self,
        id: ClusterId,
        node: NodeId,
        is_alive: IsAlive<'_>,
    ) -> Option<VoterListGeneration> {
        let group = self.voter_list_in_use(id, is_alive)?;
        let ids = self.authority.former_ids();
        let is_listed = group.voter_ids().any(|voter| ids.successor(voter) == node);
        is_listed.then_some(group.generation)
    }

    /// Returns the cluster's current voter list, if a server has reported one.
    pub(crate) fn voter_list_in_use(
        &self,
        id: ClusterId,
        is_alive: IsAlive<'_>,
    ) -> Option<&'a GroupReport> {
        Some(self.select_voter_list(id, is_alive)?.list?.group)
    }

    /// Returns the author and sequence number of the gossiped server status from which the cluster's current voter list
    /// was taken.
    pub(crate) fn voter_list_source(
        &self,
        id: ClusterId,
        is_alive: IsAlive<'_>,
    ) -> Option<ReportRef> {
        Some(self.select_voter_list(id, is_alive)?.list?.source)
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
        let trusted = self
            .authority
            .authoritative_nodes(id, self.initial_config(id), is_alive)
            .unwrap_or_default();

        let mut claimants: BTreeMap<&ServerId, Vec<NodeId>> = BTreeMap::new();
        for (reporter, report) in state.server_reports() {
            if let Some(claim) = &report.holds
                && claim.cluster_id == id
                && !state.is_gone(*reporter)
            {
                claimants
                    .entry(&claim.server_id)
                    .or_default()
                    .push(*reporter);
            }
        }

        // Ranks are compared from left to right, and true beats false.
        let rank = |agent: &NodeId| (is_alive(*agent), trusted.contains(agent), *agent == me);
        let mut holders = BTreeMap::new();
        for (server_id, mut agents) in claimants {
            let best_rank = agents.iter().map(rank).max();
            agents.retain(|agent| Some(rank(agent)) == best_rank);

            let may_be_forged = agents.len() > 1 && scope != DirectiveScope::Everywhere;
            if !may_be_forged && let Some(agent) = agents.first() {
                holders.insert(server_id.clone(), *agent);
            }
        }
        holders
    }

    /// Returns the initial member whose place `node` holds in the cluster. That is `node` itself if it is an initial
    /// member, or a dead initial member whose server data `node` now has, for example after the agent got a new id.
    pub(crate) fn represented_founder(
        &self,
        id: ClusterId,
        node: NodeId,
        is_alive: IsAlive<'_>,
    ) -> Option<NodeId> {
        let initial_config = self.initial_config(id)?;
        initial_config
            .ids()
            .find(|founder| self.authority.current_agent_of(*founder, id, is_alive) == node)
    }
}

/// Returns every cluster that an initial configuration or a report names, whether it is still active or not. An
/// override's configuration counts only once all its initial members have accepted it, and the reports of reset or
/// forgotten nodes are ignored.
fn collect_evidence(authority: ReportAuthority<'_>) -> BTreeMap<ClusterId, ClusterEvidence<'_>> {
    let state = authority.state;
    let ids = authority.former_ids();
    let mut clusters: BTreeMap<ClusterId, ClusterEvidence<'_>> = BTreeMap::new();

    for certificate in state.initial_configs.values() {
        if override_proposal::is_complete(state, certificate) {
            let evidence = clusters.entry(certificate.id()).or_default();
            evidence.initial_config = Some(ids.with_current_ids(certificate));
        }
    }
    // Upgraded nodes carry configurations from the old state format in their reports, without a certificate.
    // `uncertified_configs` leaves out the clusters that have one, so nothing is overwritten here.
    for (id, initial_config) in ids.uncertified_configs() {
        clusters.entry(id).or_default().initial_config = Some(Cow::Owned(initial_config));
    }

    for (reporter, report) in state.server_reports() {
        if state.is_gone(*reporter) {
            continue;
        }
        let origin = MigrationOrigin::of(report);
        let known_before_migration = origin
            .into_iter()
            .flat_map(MigrationOrigin::claimed_clusters);
        for id in report.claimed_clusters().chain(known_before_migration) {
            clusters.entry(id).or_default().reporters.insert(*reporter);
        }
    }
    clusters
}

/// Returns true if every voter in the cluster's latest voter list has been reset or removed with `forget`, which means
/// that the cluster no longer exists. The latest list is used even if the node that reported it is itself gone. Without
/// a list, the initial members are the voters. A voter without a known agent never counts as gone.
fn are_all_voters_gone(authority: ReportAuthority<'_>, initial_config: &InitialConfig) -> bool {
    let reports =
        authority.authoritative_reports(initial_config.id(), Some(initial_config), &|_| true);
    let latest_list = reports
        .iter()
        .map(|report| report.group)
        .filter(|group| !group.voters.is_empty())
        // The generation rises when an operator sets the voters by hand, and so outranks the version (`index`).
        .max_by_key(|group| (group.generation, group.index));

    let ids = authority.former_ids();
    let is_gone = |id: NodeId| authority.state.is_gone(ids.successor(id));
    match latest_list {
        Some(list) => list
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
    let state = authority.state;
    let was_chosen_by_paxos =
        initial_config.is_some_and(|initial_config| initial_config.operator().is_none());

    for other in state.initial_configs.values() {
        let is_other_override = other.id() != id && other.operator().is_some();
        let is_in_effect = is_other_override
            && is_trusted_override(authority, other, initial_config)
            && override_proposal::is_complete(state, other);
        if !is_in_effect {
            continue;
        }

        if other.replaces(id) {
            return true;
        }
        if was_chosen_by_paxos {
            // The override does not name this cluster, so it replaces it only if no server has reported it as running.
            // The predicate treats every node as alive.
            let selection = authority.select_voter_list(id, initial_config, &|_| true);
            if !selection.established {
                return true;
            }
        }
    }
    false
}

/// Returns true if the override `new` comes from a real operator, as far as the cluster `replaced` is concerned: there is a
/// gossip key, or this node has accepted it, or a majority of that cluster's initial members have.
fn is_trusted_override(
    authority: ReportAuthority<'_>,
    new: &InitialConfig,
    replaced: Option<&InitialConfig>,
) -> bool {
    let has_accepted = |node| override_proposal::has_accepted(authority.state, new, node);
    if authority.scope == DirectiveScope::Everywhere || has_accepted(authority.me) {
        return true;
    }

    let Some(replaced) = replaced else {
        return false;
    };
    let acceptances = replaced.ids().filter(|id| has_accepted(*id)).count();
    acceptances > replaced.founders().len() / 2
}
