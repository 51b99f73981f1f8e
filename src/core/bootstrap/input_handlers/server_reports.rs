//! Handles the local server's reports about its data and its voters.

use std::{collections::BTreeSet, time::Instant};

use crate::{
    bootstrap::{
        Bootstrap,
        cluster::{Cluster, server_id::ServerId},
        cluster_selection,
        decision::Decision,
        legacy::id_replacement,
        list_correction,
        local_server::{
            admission_status::AdmissionStatus,
            data_identity,
            reused_endpoint::{endpoints_to_report, known_agents},
            rollback_guard::Witnesses,
            snapshot_restore,
        },
        operator::{author::Author, directive::DirectiveAction},
        replicated::{
            active_clusters::ActiveClusters,
            signed_server_report::{GroupReport, ListIndex},
        },
        server_report::{EstablishedReport, ReportRefused, ServerReport},
        storage::{data_progress, record::BootstrapRecord},
        successors::Successors,
    },
    cluster_id::ClusterId,
    node::NodeId,
};

impl Bootstrap {
    /// Records the local server's id and whether it has data. If the agent knows no cluster yet and the server names
    /// the cluster that the data belongs to, the agent adopts that cluster. `decision` is the one from before the report.
    pub(crate) fn record_report(
        &mut self,
        report: ServerReport,
        decision: &Decision,
        successors: Option<&Successors>,
        now: Instant,
    ) {
        // A one-off report comes from a launcher that is waiting to start the server.
        if report.once && !report.has_state {
            self.inputs.record_waiting(now);
        }
        if report.has_state {
            self.inputs.end_wait();
        }

        // If a server that was told to join now has data, that data is attributed to the joined cluster.
        let report = data_progress::infer_cluster_id(report, &self.inputs, decision);
        self.inputs.set_server(report);
        self.end_restore_confirmation(successors);
        self.note_input(now);
    }

    /// Records that the local server is given `decision`. Without `server_id`, the id that it last sent is used.
    ///
    /// If a server that has not reported any data is told to bootstrap, that is added to the persistent state. It also uses
    /// up any confirmation that all initial members have no data, so a later request needs a new confirmation.
    pub(crate) fn record_answer(
        &mut self,
        decision: &Decision,
        server_id: Option<&ServerId>,
        now: Instant,
    ) {
        let last_reported_id = self.inputs.server().map(|server| &server.server_id);
        let server_id = server_id.or(last_reported_id).cloned();

        if let Decision::Bootstrap(group) = decision
            && !self.inputs.server_holds_data()
        {
            self.paxos
                .update_start_history(group.cluster_id, |history| {
                    history.record_recipient(server_id.as_ref())
                });
            // The check that all initial members are empty runs only for a waiting server, so `finish_input` now
            // discards its result.
            self.inputs.end_wait();
        } else if matches!(decision, Decision::Wait { .. }) {
            // An empty server now counts as waiting for a few seconds. The replies to an operator override, and to a
            // founder that asks whether the server is empty, depend on that.
            self.inputs.record_waiting(now);
        }
        self.note_input(now);
    }

    /// Marks the reports from now on as those of a start, or ends that.
    pub(crate) fn set_starting(&mut self, is_starting: bool) {
        self.inputs.set_starting(is_starting);
    }

    /// Records that the local server starts under `decision`, unless that is a wait or a conflict.
    pub(crate) fn record_start(&mut self, decision: &Decision, now: Instant) {
        let Some(group) = decision.group() else {
            return;
        };
        // Once the server starts as the only member of a recovered cluster, the recovery can no longer be cancelled.
        if group.recovers {
            self.note_recovery_begun();
        }

        // A cluster without a certificate may exist only in other nodes' reports. A server that joins it is recorded as
        // started, but is not assumed to have data.
        let certificates = &self.paxos.replicated_state().initial_configs;
        let joins_uncertified_cluster =
            matches!(decision, Decision::Join(_)) && !certificates.contains_key(&group.cluster_id);
        self.record_server_started(group.cluster_id, decision, joins_uncertified_cluster);
        self.note_input(now);
    }

    /// Uses up an operator's confirmation of restored data (`bootstrap adopt`) once the local server runs with that
    /// data, so that the confirmation does not also cover a later restore. It does so by publishing the server's voter
    /// list, but not while the rollback guard is waiting for peers, because a new report could overwrite their evidence
    /// that the data was rolled back.
    fn end_restore_confirmation(&mut self, successors: Option<&Successors>) {
        let Some(cluster) = &self.selection.cluster else {
            return;
        };
        let record = self.paxos.record();
        // This is `None` unless a confirmation is open and the server's heartbeat shows that it has run since.
        let Some(group) =
            snapshot_restore::report_ending_confirmation(cluster, record, &self.inputs)
        else {
            return;
        };
        let witnesses = Witnesses::of(cluster, successors, &self.inputs);
        if self
            .rollback_guard
            .is_waiting(&witnesses, record, &self.inputs)
        {
            return;
        }

        self.paxos.update_report(|own| own.group = Some(group));
        self.broadcast_state();
    }

    /// Records the local server's cluster and voter list, like [`Self::established`]. If `report` adopts the cluster
    /// that the server's data names, that cluster replaces the one that this agent knows. `by` is recorded as the
    /// author of the replacement.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Self::established`]. It also fails if this agent would select a third cluster
    /// after the replacement. A refused report replaces nothing.
    pub(crate) fn established_by(
        &mut self,
        report: &EstablishedReport,
        by: Author,
        decision: &Decision,
        now: Instant,
    ) -> Result<(), ReportRefused> {
        let kept = report.cluster_id;
        // The replacement needs an operator (`adopt`), no `--cluster-id`, and local data that itself names `kept`.
        let adopts_local_data = report.adopt
            && self.inputs.pinned_cluster().is_none()
            && data_identity::derived_id(&self.inputs) == Some(kept)
            && data_identity::proves(&self.inputs, kept);
        let other_cluster = self
            .cluster()
            .map(|cluster| cluster.id)
            .filter(|id| *id != kept);

        if adopts_local_data && let Some(replaced) = other_cluster {
            // This directive overrules earlier ones, so it must repeat what they gave up.
            let earlier = self.paxos.record().active_clusters().directives;
            let mut given_up: BTreeSet<ClusterId> = earlier.ended_clusters().collect();
            given_up.insert(replaced);
            given_up.remove(&kept);
            let action = DirectiveAction::Keep { kept, given_up };

            // A directive cannot be withdrawn, so the report is first checked against the state that it would leave.
            let preview = self.paxos.preview_directive(action.clone(), by.clone());
            let checked = self.build_group_report(report, &preview);
            if let Err(ReportRefused::OtherCluster { known: rival, .. }) = checked {
                tracing::warn!(
                    %rival,
                    "cannot adopt the restored data while a second cluster has the same name: \
                     run `chronik-agent bootstrap resolve` first"
                );
                return Err(ReportRefused::OtherCluster {
                    reported: kept,
                    known: replaced,
                });
            }
            checked?;

            self.paxos.issue_directive(action, by);
        }

        self.established(report, decision, now)
    }

    /// Withdraws the cluster id and voter list that this agent published for its local server.
    pub fn retract(&mut self, now: Instant) {
        self.paxos.update_report(|own| own.group = None);
        id_replacement::retract_rival(&mut self.paxos);
        self.inputs.set_misreported(None);
        self.broadcast_state();
        self.note_input(now);
    }

    /// Validates the local server's voter list and publishes it. The list ends any pending recovery and the rollback check.
    pub(in crate::bootstrap) fn apply_established_report(
        &mut self,
        report: &EstablishedReport,
        decision: &Decision,
    ) -> Result<(), ReportRefused> {
        let cluster_id = report.cluster_id;
        let group = self.build_group_report(report, self.paxos.record())?;
        self.inputs.set_recovery(None);

        // A server that was told to initialise and now reports its cluster must have been started.
        if self.paxos.record().may_have_started_in(cluster_id) {
            // With this flag false, the server is also assumed to have data from now on.
            let joins_claim = false;
            self.record_server_started(cluster_id, decision, joins_claim);
        }
        self.rollback_guard.waive(cluster_id);

        self.paxos.update_report(|own| own.group = Some(group));
        self.broadcast_state();
        Ok(())
    }

    /// Publishes the local server's voter list, which has differed from the agents' list for several polls, if this
    /// agent is the one to correct that. `leader` is the agent of the server's leader.
    pub fn correct_voter_list(&mut self, report: &EstablishedReport, leader: NodeId, now: Instant) {
        let record = self.paxos.record();
        let Some(in_use) =
            list_correction::correctable_list(report.cluster_id, leader, record, &self.inputs)
        else {
            return;
        };

        let Ok(list) = self.build_group_report(report, record) else {
            return;
        };
        let Some(list) = list_correction::correction(list, in_use, leader, record) else {
            return;
        };

        self.paxos.update_report(|own| own.group = Some(list));
        self.broadcast_state();
        self.note_input(now);
    }

    /// Converts the local server's voter list into the form that agents replicate, with its generation and version.
    fn build_group_report(
        &self,
        report: &EstablishedReport,
        record: &BootstrapRecord,
    ) -> Result<GroupReport, ReportRefused> {
        let cluster_id = report.cluster_id;
        let active = record.active_clusters();
        let is_alive = |id| self.inputs.is_alive(id);

        let cluster = self.reported_cluster(report, record, &active)?;
        let agents = known_agents(&cluster, record, &self.inputs);
        // Pre-upgrade ids are translated, and each entry (an id, number or endpoint) is matched to a known agent.
        let voters = id_replacement::rename_voters(report, record).resolve(&cluster, &agents)?;

        let previous = record
            .own_group()
            .filter(|own| own.cluster_id == cluster_id);
        // An operator's list for a known cluster starts a new generation, which supersedes all earlier lists.
        let generation = if report.adopt && active.clusters.contains_key(&cluster_id) {
            // Peers would ignore the list unless this node is trusted, as an initial member or a voter is.
            if !record.authority().may_report(cluster_id, &is_alive) {
                return Err(ReportRefused::NotNamed(cluster_id));
            }
            record
                .authority()
                .newest_generation(cluster_id)
                .next(&voters)
        } else {
            // A server's list keeps this node's previous generation. It moves up to the generation of the list in use
            // only if that list names this node, so a voter that an operator has left out cannot publish in the new
            // generation.
            let own = previous.map(|previous| previous.generation);
            let current = active.generation(cluster_id, record.node_id(), &is_alive);
            own.unwrap_or_default().max(current.unwrap_or_default())
        };

        // `heard` names the peer's list that this node was using. If most voters in that list have heard it and still
        // publish an older one, it was never committed, and the agents ignore it.
        let list_in_use = active.voter_list_source(cluster_id, &is_alive);
        let previous_highest = previous.and_then(|previous| previous.highest_number);
        let mut group = GroupReport {
            cluster_id,
            index: ListIndex {
                is_given: true,
                value: report.config_index.unwrap_or(0),
            },
            voters,
            heard: list_in_use.filter(|source| source.reporter != record.node_id()),
            generation,
            highest_number: [previous_highest, report.highest_number]
                .into_iter()
                .flatten()
                .max(),
        };
        // The server has supplied no version, so the placeholder above is replaced with one that the agent assigns.
        if report.config_index.is_none() {
            group.index = self.assign_list_index(&group, previous);
        }

        // A node upgraded from the old state format keeps its previous voters if the new list is empty.
        Ok(id_replacement::keep_voters(group, record))
    }

    /// Returns the cluster that `report` names. A cluster that is not active here is accepted only if an operator
    /// adopts it or the local server has data.
    ///
    /// # Errors
    /// Fails if this agent belongs to another cluster or is pinned to one, or if an unknown cluster is not accepted.
    fn reported_cluster(
        &self,
        report: &EstablishedReport,
        record: &BootstrapRecord,
        active: &ActiveClusters<'_>,
    ) -> Result<Cluster, ReportRefused> {
        let reported = report.cluster_id;
        let selected = cluster_selection::select_own_cluster(record, &self.inputs, active);
        if let Some(known) = selected.or(self.inputs.pinned_cluster())
            && known != reported
        {
            return Err(ReportRefused::OtherCluster { reported, known });
        }

        if let Some(cluster) = active.cluster(reported, &|id| self.inputs.is_alive(id)) {
            return Ok(cluster);
        }
        if report.adopt || self.inputs.server_holds_data() {
            return Ok(Cluster::reported(reported));
        }
        Err(ReportRefused::Unknown(reported))
    }

    /// Returns the version for a voter list that the server has not versioned. Unchanged voters keep the version that this
    /// agent assigned to its `previous` list.
    fn assign_list_index(&self, group: &GroupReport, previous: Option<&GroupReport>) -> ListIndex {
        if let Some(previous) = previous
            && !previous.index.is_given
            && previous.has_same_voters(group)
        {
            return previous.index;
        }

        let authority = self.paxos.record().authority();
        authority.next_agent_assigned_index(group.cluster_id)
    }

    /// Handles a message that says whether the local server has been added to the cluster. It is accepted only from the
    /// agent of one of the cluster's initial members or voters.
    pub fn hear_admittance(&mut self, from: NodeId, status: AdmissionStatus, now: Instant) {
        let is_trusted = self
            .cluster()
            .is_some_and(|cluster| cluster.id == status.cluster_id && cluster.has_say(from));
        if is_trusted && status.is_valid() {
            self.inputs.set_admission_status(from, status, now);
            self.note_input(now);
        }
    }

    /// Returns the cluster that a server's data names.
    pub fn cluster_of(&self, server: &ServerId) -> Option<ClusterId> {
        ClusterId::of_server_data(&self.config().cluster_name, server)
    }

    /// Gossips and saves the local server's latest data status: its id, its cluster and how far its data has
    /// progressed. Before that, it advances the check in which peers confirm that this data was not rolled back to a
    /// snapshot.
    pub(super) fn record_server_state(&mut self, successors: Option<&Successors>, now: Instant) {
        let record = self.paxos.record();
        let active = record.active_clusters();
        let selected = cluster_selection::select_own_cluster(record, &self.inputs, &active);
        let cluster = selected.and_then(|id| active.cluster(id, &|id| self.inputs.is_alive(id)));
        let cluster = cluster.as_ref();

        let witnesses = cluster.map(|cluster| Witnesses::of(cluster, successors, &self.inputs));
        let guard = &mut self.rollback_guard;
        let agents_to_ask = guard.advance(witnesses.as_ref(), record, &self.inputs, now);
        let is_guarded = witnesses.is_some_and(|it| guard.is_waiting(&it, record, &self.inputs));
        self.timers.wake_at(guard.retry_at());
        for id in agents_to_ask {
            self.request_state(id);
        }

        // While the rollback guard waits, this node's report is not rewritten for migrated ids, because a new report
        // could overwrite the peers' evidence of a rollback.
        let mut has_report_changed = false;
        if !is_guarded {
            has_report_changed = id_replacement::update_report(&mut self.paxos, &self.inputs);
        }
        // This updates the start history and the published claim about the server's data. It returns true if the claim
        // has changed.
        has_report_changed |= data_progress::record_server_data(
            &mut self.paxos,
            &mut self.inputs,
            cluster,
            is_guarded,
        );
        if !is_guarded
            && let Some(endpoints) = endpoints_to_report(cluster, self.paxos.record(), &self.inputs)
        {
            has_report_changed |= self.paxos.report_endpoints(&endpoints);
        }
        if has_report_changed {
            self.broadcast_state();
        }

        let Some(cluster) = cluster else { return };
        let record = self.paxos.record();
        let may_have_voted = self
            .absence_check
            .advance(cluster, record, &self.inputs, is_guarded);
        if may_have_voted {
            self.paxos.record_listed_as_voter(Some(cluster));
        }
    }

    /// Records that the local server has been started in this cluster. From now on it is assumed to have data, until it
    /// reports otherwise.
    ///
    /// That assumption is not made if `joins_claim` is true, which means that the server joins a cluster known only
    /// from other nodes' reports. If those reports were wrong, the empty servers that joined would otherwise vouch for
    /// the nonexistent cluster to each other.
    pub(in crate::bootstrap) fn record_server_started(
        &mut self,
        cluster_id: ClusterId,
        decision: &Decision,
        joins_claim: bool,
    ) {
        // A server that has been started is no longer held back by the rollback check.
        self.rollback_guard.waive(cluster_id);

        let ordinal = decision.group().and_then(|group| group.me.ordinal);
        // An empty server that adds itself is marked, so that an interrupted join is not mistaken for a removal.
        let is_newcomer = self.inputs.is_newcomer();
        self.paxos.update_start_history(cluster_id, |history| {
            history.record_started(ordinal, is_newcomer)
        });
        self.inputs.end_wait();

        if !joins_claim && let Some(server) = self.inputs.server().cloned() {
            self.inputs.set_server(ServerReport {
                has_state: true,
                ..server
            });
        }
    }
}
