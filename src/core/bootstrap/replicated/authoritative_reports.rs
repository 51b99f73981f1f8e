//! Decides whose reports about a cluster are authoritative, and derives the voter list from them. Nothing is cached, so
//! a retracted report stops having any effect immediately.

use std::{borrow::Cow, collections::BTreeSet};

use super::{
    checkpoint::Checkpoint,
    signed_server_report::{
        GroupReport, ListIndex, Report, ReportRef, ServerDataClaim, VoterListGeneration,
    },
    state::{DirectiveScope, ReplicatedState},
};
use crate::{
    bootstrap::{
        cluster::{Voter, initial_config::InitialConfig, server_id::ServerId},
        legacy::former_ids::FormerIds,
    },
    cluster_id::ClusterId,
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
    /// A list with other voters that has the same version or stems from a concurrent operator command, if any.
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
    pub(crate) fn initial_config(self, id: ClusterId) -> Option<Cow<'a, InitialConfig>> {
        match self.state.initial_configs.get(&id) {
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
    /// For a cluster that the agents bootstrapped, trust starts with the initial members and the nodes in the
    /// checkpoint. It extends to every voter that a trusted node lists, and to any agent that has taken over a trusted
    /// node's server data. A node cannot become trusted by listing itself.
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
        let mut trusted = self.roots_of_trust(id, initial_config)?;
        if let Some(checkpoint) = Checkpoint::of(self.state, id) {
            trusted.extend(checkpoint.trusted);
        }

        let has_key = self.scope == DirectiveScope::Everywhere;
        let includes_takeovers = has_key;
        self.spread_trust(&mut trusted, id, includes_takeovers);

        if !has_key && !trusted.iter().any(|node| is_alive(*node)) {
            let includes_takeovers = true;
            self.spread_trust(&mut trusted, id, includes_takeovers);
        }
        Some(trusted)
    }

    /// Returns the nodes with which trust starts, or `None` if every node is trusted.
    ///
    /// Normally these are the initial members. For a cluster that is older than its agents or than key-based ids, every
    /// node is trusted if there is a gossip key. Without one, the root is this node if its server has listed the
    /// voters, or else the initial members if this node is one of them. If neither holds, every node is trusted.
    fn roots_of_trust(
        self,
        id: ClusterId,
        initial_config: Option<&InitialConfig>,
    ) -> Option<BTreeSet<NodeId>> {
        if let Some(initial_config) = initial_config
            && !initial_config.is_legacy()
        {
            return Some(initial_config.ids().collect());
        }

        // The cluster is older than its agents, or than key-based ids.
        if self.scope == DirectiveScope::Everywhere {
            return None;
        }
        // Without a key, any report could be forged, so this node's own server is the best source. The initial members
        // come second, because all of them may have been replaced before they had keys.
        if !self.voters_listed_by(self.me, id).is_empty() {
            return Some(BTreeSet::from([self.me]));
        }

        let initial_config = initial_config?;
        let is_founder = initial_config.founder(self.me).is_some();
        is_founder.then(|| initial_config.ids().collect())
    }

    /// Adds the voters that the `trusted` nodes list, until there are no more. With `includes_takeovers`, also adds the
    /// agents that have taken over a trusted node's server: those that claim its server id, or its former node id.
    fn spread_trust(self, trusted: &mut BTreeSet<NodeId>, id: ClusterId, includes_takeovers: bool) {
        let ids = self.former_ids();
        let mut unread: Vec<NodeId> = trusted.iter().copied().collect();

        while !unread.is_empty() {
            while let Some(node) = unread.pop() {
                let voters = self.voters_listed_by(node, id).iter();
                for voter in voters.filter_map(|voter| voter.id) {
                    let is_new = trusted.insert(voter);
                    if is_new {
                        unread.push(voter);
                    }
                }
            }

            // Looping over the reporters instead of the listed ids bounds the work, however long the lists are.
            for (reporter, _) in self.state.server_reports() {
                if trusted.contains(reporter) {
                    continue;
                }

                // A list may name a voter by its id from before the migration.
                let is_listed_by_former_id = ids.former(*reporter).is_some_and(|former| {
                    trusted.contains(&former) && ids.successor(former) == *reporter
                });
                if is_listed_by_former_id
                    || includes_takeovers && self.has_taken_over(*reporter, trusted, id)
                {
                    trusted.insert(*reporter);
                    unread.push(*reporter);
                }
            }
        }
    }

    /// Returns true if `agent` claims the server id or the former node id of one of the `trusted` nodes.
    fn has_taken_over(self, agent: NodeId, trusted: &BTreeSet<NodeId>, id: ClusterId) -> bool {
        let former_id = self.former_ids().former(agent);
        let mut earlier_agents = self.agents_of_same_server(agent, id).chain(former_id);
        earlier_agents.any(|other| trusted.contains(&other))
    }

    /// Returns the voters that `reporter` has published for the cluster `id`, if any.
    fn voters_listed_by(self, reporter: NodeId, id: ClusterId) -> &'a [Voter] {
        match self.state.group_of(reporter) {
            Some(group) if group.cluster_id == id => &group.voters,
            Some(_) | None => &[],
        }
    }

    /// Returns the reports of the nodes in `named`, or of all nodes if it is `None`.
    fn reports_by(
        self,
        named: Option<BTreeSet<NodeId>>,
    ) -> impl Iterator<Item = (&'a NodeId, &'a Signed<Report>)> {
        let is_named = move |id: &NodeId| named.as_ref().is_none_or(|named| named.contains(id));
        self.state
            .server_reports()
            .filter(move |(reporter, _)| is_named(reporter))
    }

    /// Returns the voter lists that trusted nodes, such as the cluster's initial members and voters, have published for
    /// it. They include empty and superseded lists, and those of nodes that were reset or forgotten.
    pub(crate) fn authoritative_reports(
        self,
        id: ClusterId,
        initial_config: Option<&InitialConfig>,
        is_alive: IsAlive<'_>,
    ) -> Vec<AuthoritativeReport<'a>> {
        let trusted = self.authoritative_nodes(id, initial_config, is_alive);

        let mut reports = Vec::new();
        for (reporter, report) in self.reports_by(trusted) {
            if let Some(group) = &report.group
                && group.cluster_id == id
            {
                let source = ReportRef {
                    reporter: *reporter,
                    number: report.number,
                };
                reports.push(AuthoritativeReport { source, group });
            }
        }
        reports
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
        let claim = self
            .state
            .data_claim_of(node)
            .filter(|claim| claim.cluster_id == cluster_id);
        let ids = self.former_ids();
        let former_id = ids.former(node);

        let others = self.state.server_reports();
        others.filter_map(move |(other, report)| {
            let claims = claim.zip(report.holds.as_ref());
            let has_same_data = claims.is_some_and(|(ours, theirs)| ours.is_same_server(theirs));
            let has_same_former_id = former_id.is_some() && ids.former(*other) == former_id;
            let is_other_agent = *other != node && (has_same_data || has_same_former_id);
            is_other_agent.then_some(*other)
        })
    }

    /// Returns true if `node` reports data of the server and the cluster that `claim` names.
    fn claims_same_server(self, node: NodeId, claim: &ServerDataClaim) -> bool {
        self.state
            .data_claim_of(node)
            .is_some_and(|theirs| theirs.is_same_server(claim))
    }

    /// Determines a cluster's current voters by picking the highest-versioned list that a trusted node has published. A
    /// list is skipped if a majority of its own voters contradict it, because it then cannot have been committed.
    pub(crate) fn select_voter_list(
        self,
        id: ClusterId,
        initial_config: Option<&InitialConfig>,
        is_alive: IsAlive<'_>,
    ) -> VoterListSelection<'a> {
        let ids = self.former_ids();
        // This leaves out the lists of reset or forgotten nodes, and those from before an operator last set the voters.
        let reports = self.valid_reports(id, initial_config, is_alive);
        // A cluster without an initial configuration is known only from its servers, so it counts as running.
        let established = initial_config.is_none() || !reports.is_empty();

        let mut candidates = reports.clone();
        candidates.retain(|list| {
            !list.group.voters.is_empty() && !list.is_refuted(&reports, ids, is_alive)
        });

        // The highest version comes first. The author breaks ties, so that every node selects the same list.
        candidates.sort_by_key(|list| std::cmp::Reverse((list.group.index, list.source)));
        let list = candidates.first().copied();
        let conflicting = list.and_then(|selected| {
            candidates
                .iter()
                .copied()
                .find(|other| selected.conflicts_with(other, ids))
        });

        VoterListSelection {
            list,
            conflicting,
            established,
        }
    }

    /// Returns the voter list with the highest version, whatever its generation, that one of `trusted`, or a voter that
    /// they list, has published for the cluster. Listed voters are followed transitively, and empty lists are ignored.
    /// The caller uses this if `select_voter_list` finds no list, and passes the nodes that the succession of voters
    /// has chosen. The result takes the place of that list, and stops the succession.
    pub(crate) fn latest_list_by(
        self,
        id: ClusterId,
        trusted: &BTreeSet<NodeId>,
    ) -> Option<&'a GroupReport> {
        let mut trusted = trusted.clone();
        let mut unread: Vec<NodeId> = trusted.iter().copied().collect();
        let mut lists = Vec::new();

        while let Some(reporter) = unread.pop() {
            let Some(group) = self.state.group_of(reporter) else {
                continue;
            };
            if group.cluster_id != id || group.voters.is_empty() {
                continue;
            }

            for voter in group.voter_ids() {
                let is_new = trusted.insert(voter);
                if is_new {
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
        if is_alive(voter) {
            return voter;
        }
        self.agents_of_same_server(voter, cluster_id)
            .find(|other| is_alive(*other))
            .unwrap_or(voter)
    }

    /// Returns the gossiped server statuses used to find this cluster's highest counter values, such as member numbers
    /// and voter list versions. Those of departed nodes are included, so that a value is never reused. Without gossip
    /// encryption only trusted nodes are included, so that an attacker cannot exhaust a counter by reporting a huge
    /// value.
    pub(crate) fn counter_reports(self, id: ClusterId) -> impl Iterator<Item = &'a Signed<Report>> {
        let trusted = if self.scope == DirectiveScope::Here {
            self.authoritative_nodes(id, self.initial_config(id).as_deref(), &|_| true)
        } else {
            None
        };
        self.reports_by(trusted).map(|(_, report)| report)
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
        let mut lists: Vec<Vec<NodeId>> = Vec::new();
        if let Some(initial_config) = self.initial_config(claim.cluster_id) {
            lists.push(initial_config.ids().collect());
        }
        for group in self.cluster_reports(claim.cluster_id) {
            lists.push(group.voter_ids().collect());
        }

        lists
            .iter()
            .filter(|voters| voters.contains(&self.me))
            .flatten()
            .any(|voter| *voter != self.me && self.claims_same_server(*voter, claim))
    }

    /// Returns the highest ordinal (integer member id) ever assigned to a member of this cluster.
    pub(crate) fn highest_ordinal(self, id: ClusterId) -> u16 {
        let founders = self
            .initial_config(id)
            .map_or(0, |initial_config| initial_config.founders().len());
        let mut highest = u16::try_from(founders).unwrap_or(u16::MAX);

        for group in self.cluster_reports(id) {
            highest = highest.max(group.highest_ordinal().unwrap_or(0));
        }
        highest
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
    pub(crate) fn next_agent_assigned_index(self, id: ClusterId) -> ListIndex {
        let own = self
            .cluster_reports(id)
            .filter(|group| !group.index.is_given);
        let highest = own.map(|group| group.index.value).max().unwrap_or(0);

        ListIndex {
            is_given: false,
            value: highest + 1,
        }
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
        // The list may name a voter by its current id or by its former one.
        let mut deniers = Vec::new();
        for other in reports {
            let author = other.source.reporter;
            if other.contradicts(self, ids) && is_alive(author) {
                deniers.push(author);
                deniers.extend(ids.former(author));
            }
        }

        let denials = self
            .group
            .voter_ids()
            .filter(|voter| deniers.contains(voter))
            .count();
        denials > self.group.voters.len() / 2
    }

    /// Returns true if this list has other voters and a lower version than `newer`, although its author had seen `newer`.
    fn contradicts(&self, newer: &AuthoritativeReport<'_>, ids: FormerIds<'_>) -> bool {
        let has_seen_newer = self.group.heard.is_some_and(|heard| {
            heard.reporter == newer.source.reporter && heard.number >= newer.source.number
        });

        has_seen_newer
            && self.group.index < newer.group.index
            && !self.group.voters.is_empty()
            && !ids.same_voters(self.group, newer.group)
    }

    /// Returns true if `other` has different voters, and either the same version or another operator command as its origin.
    fn conflicts_with(&self, other: &AuthoritativeReport<'_>, ids: FormerIds<'_>) -> bool {
        let has_same_version = other.group.index == self.group.index;
        let has_other_origin = other.group.generation.named != self.group.generation.named;
        (has_same_version || has_other_origin) && !ids.same_voters(other.group, self.group)
    }
}
