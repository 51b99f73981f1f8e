//! Records what the local server has said and been told, and gathers the evidence about its data. `start` decides from that.

pub(crate) mod admission_status;
pub(crate) mod all_founders_empty_check;
pub(crate) mod data_identity;
pub(crate) mod expired_history;
pub(crate) mod moved_data;
pub(crate) mod recovery;
pub(crate) mod reused_endpoint;
pub(crate) mod rollback_guard;
pub(crate) mod snapshot_restore;

use std::{collections::BTreeSet, time::Instant};

use self::{expired_history::AbsenceCheck, moved_data::MovedData, rollback_guard::RollbackGuard};
use super::{
    Bootstrap,
    decision::Decision,
    replicated::signed_server_report::ServerDataClaim,
    server_report::{EstablishedReport, ReportRefused, ServerReport},
    storage::start_history::StartHistory,
    successors::Successors,
};
use crate::{cluster_id::ClusterId, membership::Attestation, node::NodeId};

impl Bootstrap {
    /// Returns the cluster in which the local server was last started.
    pub fn started_cluster(&self) -> Option<ClusterId> {
        self.paxos.record().started_cluster()
    }

    /// Returns the branch of the cluster's history that the local data is on, if it is or was a voter's. A recovery
    /// that keeps the cluster id begins a new branch, and uses the log indexes of the abandoned one again.
    pub(crate) fn branch(&self, decision: &Decision) -> Option<u64> {
        let record = self.paxos.record();
        let cluster = self.cluster()?;
        let newest = record.authority().newest_generation(cluster.id).number;

        // A recovery has begun the newest generation, but the local data is still that of the generation before it.
        if self.inputs.recovery().is_some() || self.dropped_by_recovery(decision).is_some() {
            return newest.checked_sub(1);
        }
        cluster.has_voter(record.node_id()).then_some(newest)
    }

    /// Records that the local server's cluster is running, and stores the voter list that the server sent.
    ///
    /// # Errors
    /// Fails if the list belongs to another or an unknown cluster, if its entries do not resolve to distinct voters, or
    /// if this node may not adopt it. The list is then not stored. The id of another cluster is kept for a warning.
    pub(crate) fn established(
        &mut self,
        report: &EstablishedReport,
        decision: &Decision,
        now: Instant,
    ) -> Result<(), ReportRefused> {
        let result = self.apply_established_report(report, decision);

        let names_other_cluster = matches!(result, Err(ReportRefused::OtherCluster { .. }));
        let misreported = names_other_cluster.then_some(report.cluster_id);
        self.inputs.set_misreported(misreported);

        self.note_input(now);
        result
    }

    /// Stores the voter list as the local server sees it, so that the agent can warn if it differs from the list that
    /// the agents have agreed on. It is kept in memory only and is not replicated.
    pub fn server_lists(&mut self, list: Option<EstablishedReport>, now: Instant) {
        self.inputs.set_server_list(list);
        self.note_input(now);
    }

    /// Returns the agents whose hosts must have stopped before the local data takes its voter's place, each with true if
    /// this host has that voter's endpoints.
    pub(crate) fn former_agents(&self) -> Vec<(NodeId, bool)> {
        let Some(cluster) = self.cluster() else {
            return Vec::new();
        };
        // The decision follows the saved record, so the agents are needed until the claim is on disk.
        MovedData::find(cluster, self.outbox.record(), &self.inputs)
            .map(|moved| moved.former_agents(&self.inputs))
            .unwrap_or_default()
    }

    /// Takes those of the [`Self::former_agents`] whose hosts have stopped. Returns true if they have changed.
    pub(crate) fn set_stopped_agents(&mut self, agents: BTreeSet<NodeId>, now: Instant) -> bool {
        let has_changed = self.inputs.set_stopped_agents(agents);
        if has_changed {
            self.note_input(now);
        }
        has_changed
    }

    /// Claims the local data as if all its former hosts had stopped. Returns false if no data waits for that, or if it is
    /// outdated, or if an agent on such a host is alive.
    pub(crate) fn declare_data_moved(
        &mut self,
        successors: Option<&Successors>,
        now: Instant,
    ) -> bool {
        let agents = BTreeSet::from_iter(self.former_agents().into_iter().map(|(id, _)| id));
        if agents.is_empty() {
            return false;
        }

        self.set_stopped_agents(agents, now);
        self.finish_input(successors, now);
        let is_claimed = self.cluster().is_some_and(|cluster| {
            moved_data::is_claimed(cluster, self.paxos.record(), &self.inputs)
        });
        // A refused command must not take effect later.
        if !is_claimed {
            self.set_stopped_agents(BTreeSet::new(), now);
        }
        is_claimed
    }

    pub(crate) fn rollback_guard(&self) -> &RollbackGuard {
        &self.rollback_guard
    }

    pub(crate) fn absence_check(&self) -> &AbsenceCheck {
        &self.absence_check
    }

    /// Returns what this agent remembers about starting its server in this cluster.
    pub(crate) fn start_history(&self, cluster_id: ClusterId) -> Option<&StartHistory> {
        self.paxos.record().start_history(cluster_id)
    }

    /// Returns the local server's last report.
    pub(crate) fn server_report(&self) -> Option<&ServerReport> {
        self.inputs.server()
    }

    /// Records that the local server has been given its peers, and may start with them at any time.
    pub(crate) fn record_peers_given(&mut self, cluster_id: ClusterId, create: bool, now: Instant) {
        let has_data = self.claims_data(self.paxos.me(), cluster_id);
        // The record would make data that nothing identifies count as this cluster's.
        if self.inputs.server_holds_data() && !has_data {
            return;
        }

        let before = self.start_history(cluster_id).cloned();
        self.paxos.update_start_history(cluster_id, |history| {
            history.record_peers_given(create, has_data)
        });

        if self.start_history(cluster_id) != before.as_ref() {
            self.note_input(now);
        }
    }

    /// Returns what this agent has last published about its server's data.
    pub(crate) fn own_data_claim(&self) -> Option<&ServerDataClaim> {
        self.paxos.record().own_data_claim()
    }

    /// Returns the stored report of a server that starts from its peers. Such a server reports only when it starts.
    pub(crate) fn stored_report(&self) -> Option<ServerReport> {
        let record = self.paxos.record();
        let claim = record.own_data_claim()?;
        let history = record.start_history(claim.cluster_id)?;

        history.has_run_from_peers().then(|| ServerReport {
            has_state: true,
            cluster_id: Some(claim.cluster_id),
            once: true,
            ..ServerReport::blank(claim.server_id.clone())
        })
    }

    /// Returns true if the local server was last told to create its cluster, and has not reported data since.
    pub(crate) fn is_about_to_create(&self) -> bool {
        let record = self.paxos.record();
        let history = record.notes.as_ref();
        history.is_some_and(StartHistory::was_told_to_create) && record.own_data_claim().is_none()
    }

    /// Forgets that the local server has run, on an operator's word that it has no data.
    pub(crate) fn forget_server_starts(&mut self, cluster_id: ClusterId, now: Instant) {
        self.paxos.update_start_history(cluster_id, |history| {
            *history = StartHistory::new(cluster_id);
        });

        let claim = self.paxos.record().own_data_claim();
        let last_id = self.inputs.server().map(|server| &server.server_id);
        if let Some(id) = last_id.or(claim.map(|claim| &claim.server_id)) {
            let report = ServerReport {
                once: true,
                ..ServerReport::blank(id.clone())
            };
            self.inputs.record_waiting(now);
            self.inputs.set_server(report);
        }
        self.note_input(now);
    }

    /// Returns the id of the agent that runs beside the cluster's leader, if it has recently told this agent whether
    /// the local server has been added to the cluster.
    pub fn admits(&self) -> Option<NodeId> {
        self.inputs.admission_sender()
    }

    /// Returns true if the local server is joining: it has no data and is waiting to be started, or it has been started
    /// and is not in a voter list yet.
    pub fn server_comes(&self, now: Instant) -> bool {
        let history = self.paxos.record().notes.as_ref();
        let is_newcomer = history.is_some_and(|history| history.newcomer);
        let has_begun_joining = is_newcomer && self.inputs.server_holds_data();
        self.inputs.is_empty_and_waiting(now) || has_begun_joining
    }

    /// Returns whether the local server has data, has none, or has not said yet, for publication in gossip.
    pub fn attestation(&self) -> Attestation {
        self.inputs.attestation()
    }
}
