//! Defines an agent's persistent state (its record), which is saved before any message or decision that depends on it
//! is released.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Deref,
};

use serde::{Deserialize, Serialize};

use super::{
    distrust_reasons::UntrustedRecord,
    start_history::{StartHistory, is_further},
};
use crate::{
    bootstrap::{
        cluster::{
            founder_expectation::FounderExpectation, initial_config::InitialConfig,
            server_id::ServerId,
        },
        legacy::report_fields::{self, MigrationOrigin},
        operator::{author::Author, directive::DirectiveEffects, override_proposal},
        paxos::{ballot::Ballot, certificate::Certificate},
        replicated::{
            active_clusters::ActiveClusters,
            authoritative_reports::ReportAuthority,
            reported_endpoints::ReportedEndpoints,
            signed_server_report::{GroupReport, Report, ServerDataClaim},
            state::{DirectiveScope, ReplicatedState, Retirement},
        },
    },
    cluster_id::ClusterId,
    node::{ClusterName, Epoch, NodeId},
    signing::{NodeKey, Signed},
};

/// The persistent bootstrap state of one agent. The key is stored with the Paxos votes, so an agent that loses its
/// votes also loses its identity. Unknown fields are an error, so that an older version never silently drops state.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BootstrapRecord {
    /// This agent's signing key, generated at its first start. The node id is derived from it.
    pub key: NodeKey,
    /// Evidence that this record was copied or rolled back. If set, the node no longer votes under any cluster name.
    #[serde(default)]
    pub doubt: Option<UntrustedRecord>,
    /// The cluster name that the following fields belong to; `None` until the agent first starts with a name.
    pub cluster_name: Option<ClusterName>,
    /// The highest Paxos ballot that this node has promised. It never decreases.
    pub promised: Option<Ballot>,
    /// The initial configuration that this node last accepted.
    pub accepted: Option<AcceptedProposal>,
    /// This node's copy of the bootstrap state that agents replicate: initial configurations, voter lists and operator
    /// commands. Each entry is signed by its author.
    #[serde(rename = "knowledge")]
    pub replicated_state: ReplicatedState,
    /// What this agent remembers about starting its local server. It is used to tell a new server from one that has
    /// lost its data.
    pub notes: Option<StartHistory>,
    /// State set aside from earlier runs with a different `--cluster` name.
    pub shelved: BTreeMap<ClusterName, PerClusterNameState>,
    /// Whether operator commands such as `forget` apply only at the agent that received them, or at all agents. This
    /// comes from the configuration and is not saved.
    #[serde(skip)]
    #[serde(rename = "words")]
    pub directive_scope: DirectiveScope,
}

/// The part of an agent's persistent state that belongs to one cluster name.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PerClusterNameState {
    /// See [`BootstrapRecord::promised`].
    pub promised: Option<Ballot>,
    /// See [`BootstrapRecord::accepted`].
    pub accepted: Option<AcceptedProposal>,
    /// This node's copy of the bootstrap state that agents replicate; see [`BootstrapRecord::replicated_state`].
    #[serde(rename = "knowledge")]
    pub replicated_state: ReplicatedState,
    /// See [`BootstrapRecord::notes`].
    pub notes: Option<StartHistory>,
}

impl PerClusterNameState {
    /// Returns true if the node `me` has not voted, has no start history, has reported no data, cluster or override
    /// reply, and is not listed as an initial cluster member or voter.
    fn has_no_trace_of(&self, me: NodeId) -> bool {
        let Self {
            promised,
            accepted,
            replicated_state: state,
            notes: history,
        } = self;

        let has_voted = promised.is_some() || accepted.is_some();
        let has_reported = state.reports.get(&me).is_some_and(|report| {
            let knew_cluster = MigrationOrigin::of(report)
                .is_some_and(|origin| origin.claimed_clusters().next().is_some());
            report.holds.is_some()
                || report.group.is_some()
                || !report.consents.is_empty()
                || knew_cluster
        });

        !has_voted && history.is_none() && !has_reported && !state.lists(me)
    }
}

/// The content of a node's state file: its latest start timestamp, identity and votes. Losing the file creates a new
/// node; copying it creates two nodes with the same id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeRecord {
    /// The timestamp of the agent's latest start, which increases with each restart.
    pub epoch: Epoch,
    /// The node's key and bootstrap state.
    #[serde(rename = "founding")]
    pub bootstrap: BootstrapRecord,
}

/// A Paxos accept: the initial configuration that this agent accepted, with the ballot and its settings.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AcceptedProposal {
    /// The ballot it was accepted in.
    pub ballot: Ballot,
    /// The `--bootstrap-expect` or `--founders` setting of that ballot.
    pub terms: FounderExpectation,
    /// The accepted configuration.
    #[serde(rename = "founding")]
    pub initial_config: InitialConfig,
}

impl BootstrapRecord {
    /// Creates the initial persistent state of a new node, with no votes and no cluster.
    pub fn empty(key: NodeKey) -> Self {
        Self {
            key,
            doubt: None,
            cluster_name: None,
            promised: None,
            accepted: None,
            replicated_state: ReplicatedState::default(),
            notes: None,
            shelved: BTreeMap::new(),
            directive_scope: DirectiveScope::default(),
        }
    }

    /// Returns true if operator commands that were issued at other agents apply here, which requires a gossip key.
    pub(crate) fn trusts_remote_directives(&self) -> bool {
        self.directive_scope == DirectiveScope::Everywhere
    }

    /// Returns the persistent state after `bootstrap reset`: a new node identity with no votes, which keeps only the
    /// cluster name, the retired ids and the operator commands. If `by` names an operator, the state includes a signed
    /// statement that the old node id is permanently retired. Callers pass `None` if another process is using the old
    /// id, which must then stay valid.
    pub(crate) fn after_reset(&self, key: NodeKey, by: Option<Author>) -> Self {
        let mut next = Self::empty(key);
        next.cluster_name.clone_from(&self.cluster_name);
        next.replicated_state
            .retired
            .clone_from(&self.replicated_state.retired);
        next.replicated_state
            .directives
            .clone_from(&self.replicated_state.directives);

        if let Some(name) = &self.cluster_name
            && let Some(by) = by
        {
            let id = self.node_id();
            let retirement = Signed::new(&self.key, name, Retirement { id, by });
            next.replicated_state.retired.insert(id, retirement);
        }
        next
    }

    /// Returns a copy of this state with a new key, and therefore a new node id, keeping what was learned from peers.
    /// Returns `None` if the old id cannot be dropped safely: the node has voted, has reported something, or is listed
    /// as an initial cluster member or voter. This is for a state directory that was copied or restored. The `doubt`
    /// concerns only the old key, and is cleared.
    pub fn afresh(&self, key: NodeKey) -> Option<Self> {
        let me = self.node_id();
        let current = PerClusterNameState {
            promised: self.promised,
            accepted: self.accepted.clone(),
            replicated_state: self.replicated_state.clone(),
            notes: self.notes.clone(),
        };
        let is_id_unused = current.has_no_trace_of(me)
            && self.shelved.values().all(|shelf| shelf.has_no_trace_of(me));
        if !is_id_unused {
            return None;
        }

        let mut next = Self {
            key,
            doubt: None,
            ..self.clone()
        };
        // Any report under the old id says nothing of substance, and is dropped with that id.
        next.replicated_state.reports.remove(&me);
        for shelf in next.shelved.values_mut() {
            shelf.replicated_state.reports.remove(&me);
        }
        Some(next)
    }

    /// Returns true if an agent that has saved this record carries on when a write fails.
    pub fn has_started_server(&self) -> bool {
        self.notes.as_ref().is_some_and(|history| history.begun)
    }

    /// Returns this agent's node id.
    pub fn node_id(&self) -> NodeId {
        self.key.id()
    }

    /// Returns the clusters of this name that the node knows, or in which its server has run.
    pub fn cluster_ids(&self, name: &ClusterName) -> BTreeSet<ClusterId> {
        let record = self.clone().with_cluster_name(name, self.directive_scope);
        let mut ids: BTreeSet<ClusterId> = record.active_clusters().clusters.into_keys().collect();
        if let Some(history) = &record.notes {
            ids.insert(history.cluster_id);
        }
        ids
    }

    /// Returns the id that this node had before it was migrated from the `record 1` format.
    pub(crate) fn former_id(&self) -> Option<NodeId> {
        Some(self.authority().former_ids().own()?.former_id)
    }

    /// Switches the record to the cluster name `name`: sets aside the state of the previous name and restores any that
    /// was kept for this one. State that has no name yet is assigned to `name`. `scope` sets whether other nodes'
    /// operator commands are trusted.
    #[must_use]
    pub(crate) fn with_cluster_name(mut self, name: &ClusterName, scope: DirectiveScope) -> Self {
        self.directive_scope = scope;
        let previous_name = self.cluster_name.replace(name.clone());
        let Some(previous_name) = previous_name.filter(|previous| previous != name) else {
            return self;
        };

        let previous_state = PerClusterNameState {
            promised: self.promised.take(),
            accepted: self.accepted.take(),
            replicated_state: std::mem::take(&mut self.replicated_state),
            notes: self.notes.take(),
        };
        if previous_state != PerClusterNameState::default() {
            self.shelved.insert(previous_name, previous_state);
        }

        let PerClusterNameState {
            promised,
            accepted,
            replicated_state,
            notes,
        } = self.shelved.remove(name).unwrap_or_default();
        Self {
            promised,
            accepted,
            replicated_state,
            notes,
            ..self
        }
    }

    /// Returns true if this node has made a Paxos promise or accept under the current cluster name.
    pub(crate) fn has_voted(&self) -> bool {
        self.promised.is_some() || self.accepted.is_some()
    }

    /// Returns the local server's start history, if it belongs to this cluster.
    pub(crate) fn start_history(&self, cluster_id: ClusterId) -> Option<&StartHistory> {
        self.notes
            .as_ref()
            .filter(|history| history.cluster_id == cluster_id)
    }

    /// Returns the cluster in which the local server has been started, or told to initialise.
    pub(crate) fn started_cluster(&self) -> Option<ClusterId> {
        let history = self.notes.as_ref()?;
        history.may_have_started().then_some(history.cluster_id)
    }

    /// Returns true if the local server has been started, or told to initialise, in this cluster.
    pub(crate) fn may_have_started_in(&self, cluster_id: ClusterId) -> bool {
        self.started_cluster() == Some(cluster_id)
    }

    /// Returns the saved record of whether the local server was told to bootstrap, or has started, in this cluster for
    /// updating, creating it if needed. Any history for another cluster is discarded.
    pub(crate) fn start_history_mut(&mut self, cluster_id: ClusterId) -> &mut StartHistory {
        if self.start_history(cluster_id).is_none() {
            self.notes = None;
        }
        self.notes
            .get_or_insert_with(|| StartHistory::new(cluster_id))
    }

    /// Returns a view of the replicated state that decides which nodes are trusted to list a cluster's voters, and
    /// derives the current voter list from theirs.
    pub(crate) fn authority(&self) -> ReportAuthority<'_> {
        ReportAuthority {
            state: &self.replicated_state,
            me: self.node_id(),
            scope: self.directive_scope,
        }
    }

    /// Computes the clusters that are active from this node's perspective.
    pub(crate) fn active_clusters(&self) -> ActiveClusters<'_> {
        let mut active = ActiveClusters::compute(self.authority(), self.local_server_cluster());
        if active.clusters.len() > 1 {
            // Agents that lost their state may have resumed a cluster under a second id.
            let aliases = self.aliases(&active);
            active.clusters.retain(|id, _| !aliases.contains_key(id));
        }
        active
    }

    /// Returns a pair `(derived id, cluster id)` for each server that is known to have data of an active cluster, from
    /// the agents' reports and from the local start history. The first id is derived from the server's id, and the
    /// second is the one under which its data was reported. Servers whose ids name no cluster are left out. The pairs
    /// show whether a cluster goes by the id that its servers' data gives it, or by another.
    pub(crate) fn published_ids(&self, active: &ActiveClusters<'_>) -> Vec<(ClusterId, ClusterId)> {
        let Some(name) = &self.cluster_name else {
            return Vec::new();
        };

        let mut servers: Vec<(&ServerId, ClusterId)> = Vec::new();
        for report in self.replicated_state.reports.values() {
            if let Some(claim) = &report.holds {
                servers.push((&claim.server_id, claim.cluster_id));
            }
        }
        if let Some(history) = &self.notes
            && let Some(last_start) = &history.last_start
        {
            servers.push((&last_start.server_id, history.cluster_id));
        }

        let mut ids = Vec::new();
        for (server_id, cluster_id) in servers {
            if active.clusters.contains_key(&cluster_id)
                && let Some(derived) = ClusterId::of_server_data(name, server_id)
            {
                ids.push((derived, cluster_id));
            }
        }
        ids
    }

    /// Maps the derived id of each cluster that the agents bootstrapped to its original id. Empty without a gossip key,
    /// because any host could then publish such a link.
    pub(crate) fn aliases(&self, active: &ActiveClusters<'_>) -> BTreeMap<ClusterId, ClusterId> {
        if !self.trusts_remote_directives() {
            return BTreeMap::new();
        }

        self.published_ids(active)
            .into_iter()
            .filter(|(_, original)| self.replicated_state.initial_configs.contains_key(original))
            .collect()
    }

    /// Returns true if the initial configuration `id` is not stored yet and there is room for it. The configuration
    /// that this node voted for is always stored, even beyond the limit on their number.
    pub(crate) fn wants_initial_config(&self, id: ClusterId) -> bool {
        if self.accepted_id() == Some(id) {
            return !self.replicated_state.initial_configs.contains_key(&id);
        }
        self.replicated_state.wants_initial_config(id)
    }

    /// Returns a peer's certificate for the configuration that this node accepted, if this node does not have it yet.
    pub(crate) fn missing_certificate<'a>(
        &self,
        theirs: &'a ReplicatedState,
        name: &ClusterName,
    ) -> Option<&'a Certificate> {
        let accepted = self.accepted_id()?;
        if !self.wants_initial_config(accepted) {
            return None;
        }

        let certificate = theirs.initial_configs.get(&accepted)?;
        let is_valid = certificate.id() == accepted && certificate.cluster() == name;
        is_valid.then_some(certificate)
    }

    /// Returns true if this node itself accepted the initial configuration `id`.
    pub(crate) fn has_accepted(&self, id: ClusterId) -> bool {
        let is_signed = |certificate: &Certificate| {
            certificate
                .acceptances()
                .iter()
                .any(|acceptance| acceptance.signer() == self.node_id())
        };
        self.accepted_id() == Some(id)
            || self
                .replicated_state
                .initial_configs
                .get(&id)
                .is_some_and(is_signed)
    }

    /// Returns the id of the cluster that this node last voted to create.
    pub(crate) fn accepted_id(&self) -> Option<ClusterId> {
        self.accepted
            .as_ref()
            .map(|accepted| accepted.initial_config.id())
    }

    /// Returns true if this node knows a cluster that has not been abandoned or replaced.
    pub(crate) fn knows_cluster(&self) -> bool {
        !self.active_clusters().clusters.is_empty()
    }

    /// Returns the cluster that the local server was started in or says that it belongs to. Returns `None` if an
    /// operator has replaced that cluster with a new one that this node and all the new initial members have accepted.
    fn local_server_cluster(&self) -> Option<ClusterId> {
        let reported = self.own_group().map(|group| group.cluster_id);
        let id = self.started_cluster().or(reported)?;

        let state = &self.replicated_state;
        let is_replaced = state.initial_configs.values().any(|other| {
            other.replaces(id)
                && override_proposal::has_accepted(state, other, self.node_id())
                && override_proposal::is_complete(state, other)
        });
        if is_replaced { None } else { Some(id) }
    }

    /// Returns the highest progress counter known for a server in this cluster, from the local start history or what
    /// any agent has gossiped about it.
    pub(crate) fn highest_progress(
        &self,
        server_id: &ServerId,
        cluster_id: ClusterId,
    ) -> Option<u64> {
        let recorded = self
            .start_history(cluster_id)
            .and_then(|history| history.progress_of(server_id));
        let gossiped = self.authority().highest_progress(server_id, cluster_id);
        [recorded, gossiped].into_iter().flatten().max()
    }

    /// Returns an operator override that this node has accepted but that is still waiting for other initial cluster
    /// members.
    pub(crate) fn pending_override(&self) -> Option<&InitialConfig> {
        override_proposal::pending_override(
            &self.replicated_state,
            self.node_id(),
            &DirectiveEffects::compute(&self.replicated_state.directives),
        )
    }

    /// Returns the status that this node gossips about its local server.
    pub(crate) fn own_report(&self) -> Option<&Report> {
        self.replicated_state
            .reports
            .get(&self.node_id())
            .map(Deref::deref)
    }

    /// Returns the voter list that this node has published.
    pub(crate) fn own_group(&self) -> Option<&GroupReport> {
        self.replicated_state.group_of(self.node_id())
    }

    /// Returns what this node has published about its server's data.
    pub(crate) fn own_data_claim(&self) -> Option<&ServerDataClaim> {
        self.replicated_state.data_claim_of(self.node_id())
    }

    /// Returns true if a server status that this node once gossiped, and that a peer has sent back, proves that the
    /// local state was rolled back. That is the case if it differs from the stored status and its sequence number is at
    /// least as high. Equal numbers count because a rolled-back agent reuses them.
    pub(crate) fn is_behind_own_report(&self, report: &Report) -> bool {
        self.own_report()
            .is_none_or(|own| own.number <= report.number && own != report)
    }

    /// Returns true if `remembered`, a claim signed with this node's key, was made by a copy of this agent that ran
    /// beside another voter's server. Its progress counter then says nothing about the local server.
    pub(crate) fn is_claim_of_copy(&self, remembered: &ServerDataClaim) -> bool {
        // A record from before the first start does not show which server is the local one.
        let Some(own) = self.own_data_claim() else {
            return false;
        };

        let history = self.start_history(remembered.cluster_id);
        let has_run_here =
            history.is_some_and(|history| history.progress_of(&remembered.server_id).is_some());
        let is_local_server = has_run_here || own.is_same_server(remembered);
        !is_local_server && self.authority().is_claimed_by_other_voter(remembered)
    }

    /// Repairs this agent's state after a rollback, using a peer's copy (`remembered`) of what this agent once gossiped
    /// about its server's data. Returns what to gossip from now on. The result keeps the higher of the two progress
    /// counters, so that a second rollback to the same snapshot is detected too.
    pub(crate) fn restore_progress(&mut self, remembered: &ServerDataClaim) -> ServerDataClaim {
        let history = self.start_history_mut(remembered.cluster_id);
        // The agent once published data of this cluster, so its server must have been started.
        history.begun = true;

        if let Some(progress) = remembered.starts {
            // The counter is recorded under the server id in the start history if possible: a driver may have published
            // it under another id, but `exec` looks it up under the one in the data directory. An id from the first
            // start (`number` is at most 1) is not used, because it may be that of an empty directory.
            let server_id = match &history.last_start {
                Some(last) if last.number > 1 => last.server_id.clone(),
                Some(_) | None => remembered.server_id.clone(),
            };
            let goes_back = false;
            history.record_progress(&server_id, progress, goes_back);
        }

        if let Some(own) = self.own_data_claim()
            && own.cluster_id == remembered.cluster_id
            && !is_further(remembered.starts, own.starts)
        {
            return own.clone();
        }
        remembered.clone()
    }

    /// Applies `change` to the status that this node gossips about its server. If the content changes, increments the
    /// sequence number and signs it again.
    pub(crate) fn update_report(&mut self, change: impl FnOnce(&mut Report)) {
        let Some(name) = self.cluster_name.clone() else {
            return;
        };
        let before = self.own_report().cloned().unwrap_or_default();
        let mut report = before.clone();
        change(&mut report);
        if report != before {
            report.number += 1;
            self.store_report(&name, report, |origin| origin.is_local = false);
        }
    }

    /// Signs and stores the status that this node gossips about its server. If the node was upgraded from the old state
    /// format, the details about its old identity are copied from the previous status and edited with `change`.
    pub(crate) fn store_report(
        &mut self,
        name: &ClusterName,
        report: Report,
        change: impl FnOnce(&mut MigrationOrigin),
    ) {
        let previous = self.replicated_state.reports.get(&self.node_id());
        let signed = match previous.and_then(MigrationOrigin::of) {
            Some(mut origin) => {
                change(&mut origin);
                let initial_config = previous.and_then(report_fields::embedded_initial_config);
                origin.sign(initial_config.as_ref(), &self.key, name, report)
            }
            None => match previous.and_then(ReportedEndpoints::of) {
                Some(endpoints) => endpoints.sign(&self.key, name, report),
                None => Signed::new(&self.key, name, report),
            },
        };

        self.replicated_state.reports.insert(self.node_id(), signed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bootstrap::{
        GroupReport, ListIndex, OverrideReply, ServerDataClaim, VoterListGeneration,
        fixture::{certify, founder, id, key, name, signed},
    };

    /// A copied state may take a new key and keep what it has learned, unless the cluster depends on its old id.
    #[test]
    fn new_identity_clears_distrust_and_is_refused_for_founder() {
        let [me, new_me] = [0, 9];
        let ballot = Ballot {
            round: 1,
            node: id(1),
        };

        let copied_record_with_founders = |founders: [usize; 3]| {
            let initial_config =
                InitialConfig::new(&name(), ballot, founders.map(founder).into(), None);
            let mut record = BootstrapRecord::empty(key(me))
                .with_cluster_name(&name(), DirectiveScope::Everywhere);
            record.doubt = Some(UntrustedRecord::Copied);
            record
                .replicated_state
                .initial_configs
                .insert(initial_config.id(), certify(&initial_config));

            record
        };
        let of_non_founder = copied_record_with_founders([1, 2, 3]);
        let of_founder = copied_record_with_founders([me, 1, 2]);

        let trusted_under_new_key = BootstrapRecord {
            key: key(new_me),
            doubt: None,
            ..of_non_founder.clone()
        };
        assert_eq!(
            of_non_founder.afresh(key(new_me)),
            Some(trusted_under_new_key)
        );
        assert_eq!(of_founder.afresh(key(new_me)), None);
    }

    /// Peers rely on what a node has reported, so it may take a new key only if its report says nothing.
    #[test]
    fn new_identity_is_refused_after_any_non_empty_report() {
        let [me, new_me] = [0, 9];
        let holds = ServerDataClaim {
            server_id: "a".to_owned().try_into().unwrap(),
            cluster_id: [1; 16].into(),
            starts: None,
        };
        let group = GroupReport {
            cluster_id: [1; 16].into(),
            index: ListIndex::default(),
            voters: vec![],
            heard: None,
            generation: VoterListGeneration::default(),
            highest_number: None,
        };
        let replies = [([1; 16].into(), OverrideReply::Accepted)].into();

        for (report, is_refused) in [
            (Report::default(), false),
            (
                Report {
                    holds: Some(holds),
                    ..Report::default()
                },
                true,
            ),
            (
                Report {
                    group: Some(group),
                    ..Report::default()
                },
                true,
            ),
            (
                Report {
                    consents: replies,
                    ..Report::default()
                },
                true,
            ),
        ] {
            let case = format!("{report:?}");
            let mut record = BootstrapRecord::empty(key(me))
                .with_cluster_name(&name(), DirectiveScope::Everywhere);
            record
                .replicated_state
                .reports
                .insert(id(me), signed(me, report));

            let next = record.afresh(key(new_me));

            assert_eq!(next.is_none(), is_refused, "{case}");
        }
    }

    #[test]
    fn promise_counts_as_having_voted() {
        let mut record = BootstrapRecord::empty(key(0));
        assert!(!record.has_voted());

        record.promised = Some(Ballot {
            round: 1,
            node: id(1),
        });

        assert!(record.has_voted());
    }
}
