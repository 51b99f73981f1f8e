//! Answers questions about the clusters in the replicated state, and drops those that this agent has no part in.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

use super::{
    Bootstrap,
    cluster::{Cluster, initial_config::InitialConfig, server_id::ServerId},
    paxos::certificate::Certificate,
    successors::Successors,
};
use crate::{cluster_id::ClusterId, node::NodeId};

impl Bootstrap {
    /// Returns the cluster that this node belongs to, according to the state saved on disk. The agent gossips this
    /// cluster's id, the version of its voter list, and whether it is running.
    pub fn cluster(&self) -> Option<&Cluster> {
        self.selection.cluster.as_ref()
    }

    /// Returns, for each server that holds data of this node's cluster, the id of its agent.
    pub fn holders(&self) -> &BTreeMap<ServerId, NodeId> {
        &self.selection.holders
    }

    /// Returns the signed votes that prove how this node's cluster was bootstrapped. Returns `None` if there are none,
    /// for example because the cluster existed before its agents.
    pub fn certificate(&self) -> Option<&Certificate> {
        self.paxos
            .replicated_state()
            .initial_configs
            .get(&self.selection.cluster.as_ref()?.id)
    }

    /// Returns the ids of the present and former clusters in the replicated state.
    pub(crate) fn known_clusters(&self) -> impl Iterator<Item = ClusterId> {
        self.paxos
            .record()
            .replicated_state
            .initial_configs
            .keys()
            .copied()
    }

    pub(crate) fn named_clusters(&self) -> BTreeSet<ClusterId> {
        self.paxos.replicated_state().named_clusters()
    }

    /// Returns true if the server of a trusted node (an initial member, or a voter that one has listed) has listed the voters.
    pub(crate) fn has_server_list(&self) -> bool {
        let Some(cluster) = self.cluster() else {
            return false;
        };
        if cluster.config_index > 0 {
            return true;
        }

        // A server may also give its first list the version 0.
        let is_alive = |id| self.inputs.is_alive(id);
        let authority = self.paxos.record().authority();
        let selection =
            || authority.select_voter_list(cluster.id, cluster.initial_config.as_ref(), &is_alive);
        cluster.established && selection().list.is_some()
    }

    /// Returns `voter`, unless it is dead and a live agent reports the data of its server.
    pub(crate) fn current_agent_of(&self, voter: NodeId, cluster_id: ClusterId) -> NodeId {
        let authority = self.paxos.record().authority();
        authority.current_agent_of(voter, cluster_id, &|id| self.inputs.is_alive(id))
    }

    /// Returns the latest list from the servers of the nodes that the succession of voters has `chosen`.
    pub(crate) fn voters_listed_by(&self, chosen: &BTreeSet<NodeId>) -> Option<Successors> {
        let cluster_id = self.cluster()?.id;
        let list = self
            .paxos
            .record()
            .authority()
            .latest_list_by(cluster_id, chosen)?;

        Some(Successors {
            cluster_id,
            voters: list.voters.clone(),
            config_index: Some(list.index.value),
            has_creator: false,
            is_restarted: false,
        })
    }

    /// Returns true if any server has reported that it has data of a cluster, or runs in one.
    pub(crate) fn has_had_server(&self) -> bool {
        self.paxos.replicated_state().has_data()
    }

    /// Returns true if any server has reported that it has data of this cluster, or runs in it.
    pub(crate) fn has_report_about(&self, cluster_id: ClusterId) -> bool {
        self.paxos.replicated_state().has_report_about(cluster_id)
    }

    /// Returns true if the last report of the node `id` says that its server has data of this cluster.
    pub(crate) fn claims_data(&self, id: NodeId, cluster_id: ClusterId) -> bool {
        let claim = self.paxos.replicated_state().data_claim_of(id);
        claim.is_some_and(|claim| claim.cluster_id == cluster_id)
    }

    /// Returns true if the last reports of both nodes are about the data of one server.
    pub(crate) fn report_same_server(&self, one: NodeId, other: NodeId) -> bool {
        let state = self.paxos.replicated_state();
        let claims = state.data_claim_of(one).zip(state.data_claim_of(other));
        claims.is_some_and(|(one, other)| one.is_same_server(other))
    }

    /// Returns the highest ordinal (integer member id) ever assigned according to the saved state, or `None` if no
    /// cluster is known.
    pub fn number_on_disk(&self) -> Option<u16> {
        let cluster = self.cluster()?;
        let saved = self.outbox.record();
        Some(saved.authority().highest_ordinal(cluster.id))
    }

    /// Returns true if anything but a vote ties this agent to its cluster: its server's data or start, an override that it
    /// has accepted, its settings, or a state that it cannot change.
    pub(crate) fn has_stake(&self) -> bool {
        let record = self.paxos.record();
        let own_report = record.replicated_state.reports.get(&record.node_id());
        let has_reported = own_report.is_some_and(|report| {
            report.claimed_clusters().next().is_some() || !report.consents.is_empty()
        });

        has_reported
            || record.notes.is_some()
            || self.inputs.server_holds_data()
            || self.inputs.pinned_cluster().is_some()
            || self.inputs.fault().is_some()
    }

    /// Returns true if this agent is an initial member of any cluster that it knows.
    pub(crate) fn is_founder(&self) -> bool {
        let mut configs = self.paxos.replicated_state().initial_configs.values();
        configs.any(|config| config.founder(self.paxos.me()).is_some())
    }

    /// Forgets every cluster. The caller checks that this agent has no vote, and no other [stake](Self::has_stake).
    pub(crate) fn forget_clusters(&mut self, now: Instant) {
        self.paxos.forget_clusters();
        self.note_input(now);
    }

    /// Returns the initial configurations of the active clusters, if there may be several and none has had a server.
    pub(crate) fn serverless_rivals(&self) -> Vec<InitialConfig> {
        let certificates = &self.paxos.replicated_state().initial_configs;
        let is_committed = self.inputs.server().is_some() || self.inputs.pinned_cluster().is_some();
        if certificates.len() < 2 || is_committed || self.has_had_server() {
            return Vec::new();
        }

        let active = self.paxos.record().active_clusters();
        certificates
            .keys()
            .filter_map(|id| active.initial_config(*id))
            .cloned()
            .collect()
    }

    /// Deletes the initial configuration of one of the [`Self::serverless_rivals`]. A peer that keeps it can send it again.
    pub(crate) fn discard_cluster(&mut self, id: ClusterId, now: Instant) {
        self.paxos.remove_certificate(id);
        self.note_input(now);
    }
}
