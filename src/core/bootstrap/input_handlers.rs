//! Processes the bootstrap state machine's inputs: updates the record, queues messages and recomputes the decision.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    time::{Duration, Instant},
};

use super::{
    Bootstrap,
    cluster::{Cluster, Voter, initial_config::ClusterId, server_id::ServerId},
    config::{Config, ServerJoinMethod},
    decision::{
        DecisionOutcome,
        admission_status::AdmissionStatus,
        all_founders_empty_check::EmptyDataRequests,
        cluster_selection, data_identity, expired_history,
        inputs::EmptyDataCheckStatus,
        reason::{Reason, wait_cause::WaitCause},
        recovery::{self, CancelRefused, PendingRecovery, RecoveryRequest},
        reused_endpoint::{endpoints_to_report, known_agents},
        snapshot_restore,
    },
    expiry::{KEPT_REPORTS, peer_history},
    incompatible_peers::ProtocolCheckResults,
    legacy::id_replacement,
    list_correction,
    message::{Body, EmptyDataProbe, ReplicatedStateResponse},
    operator::{
        self, DataLoss, OverrideRefused,
        author::Author,
        departed_node_checks,
        directive::{DirectiveAction, GoneTarget},
        override_following,
        override_reply::OverrideReply,
    },
    paxos::{preconditions::BallotPreconditions, proposer::Proposer},
    replicated::{
        active_clusters::ActiveClusters,
        anti_entropy::{self, StateSyncAction},
        signed_server_report::{GroupReport, ListIndex},
        state::{DirectiveScope, EntryId, ReplicatedState, Usage},
    },
    server_report::{EstablishedReport, ReportRefused, ServerReport, VoterRef, VoterReport},
    storage::{
        data_progress,
        record::BootstrapRecord,
        start_history::{EmptyServerClass, StartHistory},
    },
    timers::{MAX_PEERS_PER_BATCH, SyncRole},
};
use crate::node::{Endpoints, NodeId, Role};

impl Bootstrap {
    /// Stores which peers have an incompatible or still unchecked protocol version. This takes effect when the state
    /// machine handles its next input.
    pub(crate) fn set_protocols(&mut self, protocols: ProtocolCheckResults) {
        self.inputs.set_protocols(protocols);
    }

    /// Takes the `agents` whose servers are running, and tells the rollback guard whether the cluster is down: a driver
    /// manages the servers, and no voter's server runs. This takes effect with the next input.
    pub(crate) fn set_running_servers(&mut self, mut agents: impl Iterator<Item = NodeId>) {
        let has_running_voter = self
            .cluster()
            .is_some_and(|cluster| agents.any(|id| cluster.has_voter(id)));
        self.rollback_guard.is_cluster_down =
            self.config().entry != ServerJoinMethod::Free && !has_running_voter;
    }

    /// Stores whether a provider lists the address of the peer `id`. Call it before handling a message from that peer.
    pub(crate) fn set_seed_peer(&mut self, id: NodeId, is_seed: bool) {
        if is_seed {
            self.seed_peers.insert(id);
        } else {
            self.seed_peers.remove(&id);
        }
    }

    /// Adapts the timeouts to the round-trip time to the farthest server.
    pub(crate) fn adapt_to_link(&mut self, round_trip: Duration) {
        self.timers.adapt_to_link(round_trip);
    }

    /// Proposes an override: a new cluster with exactly these initial members, which replaces all clusters known to
    /// this node. Returns the new cluster id.
    ///
    /// The override takes effect once every initial member has accepted it. It then applies to the initial members, and
    /// to nodes whose server has no data and was never told to start. Other nodes see it as a rival cluster.
    ///
    /// # Errors
    /// Fails if this agent's state has a fault, `founders` is empty or too long, one of them is unknown, or too many
    /// configurations are stored. If this node is named, it also fails if its state is distrusted. Unless `loss` allows
    /// it, it fails too if the local server is named and has been started, or if a cluster has already formed and this
    /// node's state is trusted. A join-only agent can also refuse the choice of servers, as described below.
    pub fn override_founders(
        &mut self,
        founders: &BTreeSet<NodeId>,
        loss: DataLoss,
        by: Author,
        now: Instant,
    ) -> Result<ClusterId, OverrideRefused> {
        if self.inputs.fault().is_some() {
            return Err(OverrideRefused::Fault);
        }
        // A join-only agent refuses a list in which no server may bootstrap or is a voter, if there is such a server
        // among its live peers. That list would create a second cluster.
        if cluster_selection::bypasses_founders(founders, &self.inputs, self.cluster()) {
            return Err(OverrideRefused::Nobody);
        }

        let certificate = operator::build_override(
            self.paxos.record(),
            founders,
            &self.inputs.known_nodes(),
            self.timers.highest_round(),
            loss,
            by,
            self.inputs.server_data_state(now),
        )?;
        let id = certificate.id();
        let is_founder = certificate.founder(self.paxos.me()).is_some();

        self.paxos.store_certificate(certificate);
        // `build_override` has already run this node's checks, so its acceptance is published at once.
        if is_founder {
            self.paxos.update_report(|own| {
                own.consents.insert(id, OverrideReply::Accepted);
            });
        }

        self.broadcast_state();
        self.finish_input(now);
        Ok(id)
    }

    /// Records the local server's id and whether it has data. If the agent knows no cluster yet and the server names
    /// the cluster that the data belongs to, the agent adopts that cluster.
    pub fn server_attests(&mut self, report: ServerReport, now: Instant) {
        // A one-off report comes from a launcher that is waiting to start the server.
        if report.once && !report.has_state {
            self.inputs.record_waiting(now);
        }
        if report.has_state {
            self.inputs.end_wait();
        } else if let Some(history) = &self.paxos.record().notes {
            self.paxos
                .update_start_history(history.cluster_id, StartHistory::record_empty_server);
        }

        // If a server that was told to join now has data, that data is attributed to the joined cluster.
        let report = data_progress::infer_cluster_id(report, &self.inputs, &self.outcome.decision);
        self.inputs.set_server(report);
        self.end_restore_confirmation();
        self.finish_input(now);
    }

    /// Uses up an operator's confirmation of restored data (`bootstrap adopt`) once the local server runs with that
    /// data, so that the confirmation does not also cover a later restore. It does so by publishing the server's voter
    /// list, but not while the rollback guard is waiting for peers, because a new report could overwrite their evidence
    /// that the data was rolled back.
    fn end_restore_confirmation(&mut self) {
        let Some(cluster) = &self.outcome.cluster else {
            return;
        };
        let record = self.paxos.record();
        // This is `None` unless a confirmation is open and the server's heartbeat shows that it has run since.
        let Some(group) =
            snapshot_restore::report_ending_confirmation(cluster, record, &self.inputs)
        else {
            return;
        };
        if self
            .rollback_guard
            .is_waiting(cluster, record, &self.inputs)
        {
            return;
        }

        self.paxos.update_report(|own| own.group = Some(group));
        self.broadcast_state();
    }

    /// Records the local server's id and whether it has data, like [`Self::server_attests`].
    ///
    /// A server without data that sends this periodically may act on a `bootstrap` decision without asking for it, so
    /// this call is also recorded as a request for the decision. This is skipped once all initial members are confirmed
    /// to have no data, because that confirmation is valid for only one request.
    pub(crate) fn handle_server_report(&mut self, report: ServerReport, now: Instant) {
        let may_initialise = !report.once && !report.has_state;
        self.server_attests(report, now);
        if may_initialise
            && self.outcome.decision.group().is_some()
            && !self.empty_data_check.has_passed()
        {
            self.server_asks(None, now);
        }
    }

    /// Records the local server's cluster and voter list, like [`Self::established`]. If `report` adopts the cluster
    /// that the server's data names, that cluster replaces the one that this agent knows. `by` is recorded as the
    /// author of the replacement.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Self::established`]. It also fails if this agent would select a third cluster
    /// after the replacement. A refused report replaces nothing.
    pub fn established_by(
        &mut self,
        report: &EstablishedReport,
        by: Author,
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

        self.established(report, now)
    }

    /// Withdraws the cluster id and voter list that this agent published for its local server.
    pub fn retract(&mut self, now: Instant) {
        self.paxos.update_report(|own| own.group = None);
        id_replacement::retract_rival(&mut self.paxos);
        self.inputs.set_misreported(None);
        self.broadcast_state();
        self.finish_input(now);
    }

    /// Handles an unsolicited push of a peer's replicated state. If it has new entries, requests the state from that
    /// peer, because only a response to a request is trusted.
    pub(super) fn handle_state_push(&mut self, from: NodeId, theirs: &ReplicatedState) {
        let config = self.inputs.config();
        if self
            .paxos
            .would_learn(theirs, &config.cluster_name, config.words)
        {
            self.request_state(from);
        }
    }

    /// Merges a peer's response to this node's request for its replicated state. The response is ignored unless it
    /// echoes the request's random number, which a spoofing host cannot know.
    ///
    /// New entries are not forwarded at once, because their author has already broadcast them. Peers that still lack
    /// them get them in a later anti-entropy round.
    pub(super) fn handle_state_response(
        &mut self,
        from: NodeId,
        response: &ReplicatedStateResponse,
        now: Instant,
    ) {
        let was_requested = self.timers.complete_state_request(from, response.number);
        if !was_requested {
            return;
        }
        self.rollback_guard.record_response(from);

        let config = self.inputs.config();
        let has_changed = self
            .paxos
            .learn(&response.knowledge, &config.cluster_name, config.words);
        if has_changed {
            // Postpone the next sync with every peer, so that the new entries are not forwarded at once.
            self.timers.record_synced(&self.replica_ids(), now);
        }
        let is_seed = self.seed_peers.contains(&from);
        peer_history::adopt_checkpoints(
            &mut self.paxos,
            &self.inputs,
            from,
            is_seed,
            &response.knowledge,
        );

        // The digest of an agent that expires nothing will never equal this node's.
        if self.expiry.is_active()
            && !response.knowledge.has_entries()
            && let Some(peer) = self.inputs.peer_view().nodes.get(&from)
        {
            let own_digest = self
                .expiry
                .digest(self.paxos.replicated_state(), config.words);
            self.timers
                .pause_sync(from, [own_digest, peer.knowledge], now);
        }
    }

    /// Returns a predicate for the entries in the state of the peer `from` that this node lacks on purpose.
    pub(super) fn outdated_entries(
        &self,
        from: NodeId,
    ) -> impl Fn(EntryId, Option<&GroupReport>) -> bool {
        let record = self.paxos.record();
        let doubted = self
            .cluster()
            .filter(|cluster| peer_history::may_be_outdated(record, &self.inputs, from, cluster));

        move |entry, list| {
            let EntryId::Report(reporter, _) = entry else {
                return self.expiry.has_expired(entry);
            };
            if self.inputs.is_in_view(reporter) || record.knowledge.reports.contains_key(&reporter)
            {
                return false;
            }

            let is_doubted = doubted.zip(list).is_some_and(|(cluster, list)| {
                list.cluster_id == cluster.id && !cluster.has_voter(reporter)
            });
            is_doubted || self.expiry.has_expired(entry)
        }
    }

    pub(crate) fn config(&self) -> &Config {
        self.inputs.config()
    }

    /// Requests a peer's replicated state.
    fn request_state(&mut self, id: NodeId) {
        let number = self.timers.state_request_nonce(id);
        self.outbox.push(id, Body::Ask(number));
    }

    /// Validates the local server's voter list and publishes it. The list ends any pending recovery and the rollback check.
    pub(super) fn apply_established_report(
        &mut self,
        report: &EstablishedReport,
    ) -> Result<(), ReportRefused> {
        let cluster_id = report.cluster_id;
        let group = self.build_group_report(report, self.paxos.record())?;
        self.inputs.set_recovery(None);

        // A server that was told to initialise and now reports its cluster must have been started.
        if self.paxos.record().may_have_started_in(cluster_id) {
            // With this flag false, the server is also assumed to have data from now on.
            let joins_claim = false;
            self.record_server_started(cluster_id, joins_claim);
        }
        self.rollback_guard.waive(cluster_id);

        self.paxos.update_report(|own| own.group = Some(group));
        self.broadcast_state();
        Ok(())
    }

    /// Publishes the local server's voter list, which has differed from the agents' list for several polls, if this
    /// agent is the one to correct that. `leader` is the agent of the server's leader.
    #[doc(hidden)]
    pub fn correct_voter_list(&mut self, report: &EstablishedReport, leader: NodeId, now: Instant) {
        let record = self.paxos.record();
        let Ok(list) = self.build_group_report(report, record) else {
            return;
        };
        let Some(list) = list_correction::correction(list, leader, record, &self.inputs) else {
            return;
        };

        self.paxos.update_report(|own| own.group = Some(list));
        self.broadcast_state();
        self.finish_input(now);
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
        ListIndex {
            is_given: false,
            value: authority.next_agent_assigned_index(group.cluster_id),
        }
    }

    /// Handles a message that says whether the local server has been added to the cluster. It is accepted only from the
    /// agent of one of the cluster's initial members or voters.
    pub fn hear_admittance(&mut self, from: NodeId, status: AdmissionStatus, now: Instant) {
        let is_trusted = self
            .cluster()
            .is_some_and(|cluster| cluster.id == status.cluster_id && cluster.has_say(from));
        if is_trusted && status.is_valid() {
            self.inputs.set_admission_status(from, status, now);
            self.finish_input(now);
        }
    }

    /// Makes the local server the cluster's only voter, on an operator's command to recover from lost quorum. All
    /// earlier voter lists are superseded. The server is told to restart as a single-member cluster until it next
    /// reports its voters.
    ///
    /// # Errors
    /// Fails if this node is not trusted to report the cluster's voters, or if it belongs to or is pinned to a
    /// different cluster.
    pub fn recover(&mut self, cluster_id: ClusterId, now: Instant) -> Result<(), ReportRefused> {
        let report = EstablishedReport {
            cluster_id,
            config_index: None,
            voters: vec![VoterRef::Id(self.paxos.me()).into()],
            highest_number: None,
            adopt: true,
        };
        self.apply_established_report(&report)?;
        self.begin_recovery(cluster_id);
        self.finish_input(now);
        Ok(())
    }

    /// Abandons the clusters that a disaster recovery has `replaced`. `restored` is the id of the new cluster, if the
    /// local server has restored the data into one. Unless that cluster is already active, the local server is declared
    /// its only voter.
    ///
    /// Does nothing if there is neither an active cluster to abandon nor a new one to declare, or if the agent's state
    /// has a fault.
    #[doc(hidden)]
    pub fn replace_clusters(
        &mut self,
        replaced: &BTreeSet<ClusterId>,
        restored: Option<ClusterId>,
        by: &Author,
        now: Instant,
    ) {
        // Without a new cluster to declare, only the replaced clusters that are still active need a directive.
        let active = self.paxos.record().active_clusters();
        let new_cluster = restored.filter(|id| !active.clusters.contains_key(id));
        let mut to_abandon = replaced.clone();
        if new_cluster.is_none() {
            to_abandon.retain(|id| active.clusters.contains_key(id));
        }

        let has_nothing_to_do = to_abandon.is_empty() && new_cluster.is_none();
        if has_nothing_to_do || self.inputs.fault().is_some() {
            return;
        }

        // A new `Over` directive overrules every earlier `Keep` directive, and so revives the clusters that those had
        // given up. These clusters must therefore be abandoned again, each with an `Over` of its own.
        to_abandon.extend(active.directives.ended_clusters());
        self.abandon_unless_ended(&to_abandon, by);

        // The call is repeated on purpose. Suppose that a `Keep` has ended cluster A, and that cluster B is active. The
        // first call skips A as already ended, then issues `Over(B)`, which overrules the `Keep` and revives A. The
        // second call abandons A. No third call is needed, because one `Over` never undoes another.
        self.abandon_unless_ended(&to_abandon, by);

        if let Some(cluster_id) = new_cluster {
            self.become_only_voter(cluster_id);
        }

        // The push goes to at most `MAX_PEERS_PER_BATCH` peers, which may include followers that otherwise only pull.
        self.push_state(self.inputs.peer_ids());
        self.finish_input(now);
    }

    /// Issues a directive to abandon each of these clusters that the directives so far have not ended.
    fn abandon_unless_ended(&mut self, clusters: &BTreeSet<ClusterId>, by: &Author) {
        for id in clusters {
            let effects = self.paxos.record().active_clusters().directives;
            if !effects.has_ended(*id) {
                self.paxos
                    .issue_directive(DirectiveAction::Over(*id), by.clone());
            }
        }
    }

    /// Publishes the local server as the only voter of the cluster whose data it has restored, and records it as
    /// started. If the list is refused, only a warning is logged.
    fn become_only_voter(&mut self, cluster_id: ClusterId) {
        let local_server = VoterReport {
            voter: VoterRef::Id(self.paxos.me()),
            number: Some(1),
        };
        let report = EstablishedReport {
            cluster_id,
            config_index: None,
            voters: vec![local_server],
            highest_number: None,
            adopt: true,
        };

        match self.apply_established_report(&report) {
            Ok(()) => {
                // With this flag false, the server is also assumed to have data from now on.
                let joins_claim = false;
                self.record_server_started(cluster_id, joins_claim);
            }
            Err(error) => tracing::warn!(%error, "cannot continue with the restored data"),
        }
    }

    /// Returns the recovery that the local server has yet to carry out. To make it survive a restart, store it before
    /// each record from [`Self::poll_save`], and pass it to [`Self::restore_recovery`].
    pub fn pending_recovery(&self) -> Option<RecoveryRequest> {
        self.inputs.recovery().map(|pending| pending.request)
    }

    /// Returns a number that identifies the pending recovery, and a flag that is true while the recovery must wait: the
    /// agent's state has a fault, or the recovery is held back after a restart.
    ///
    /// Returns `None` if no recovery is pending, or if the cluster must keep its id. It must if `--cluster-id` names
    /// it, or if there is no gossip key, without which the other agents would not trust a new id.
    #[doc(hidden)]
    pub fn recovery_under_new_id(&self) -> Option<(u64, bool)> {
        let has_key = self.config().words == DirectiveScope::Everywhere;
        if !has_key || self.inputs.pinned_cluster().is_some() {
            return None;
        }

        let pending = self.inputs.recovery()?;
        let must_wait = pending.held_until.is_some() || self.inputs.fault().is_some();
        Some((pending.request.report_number, must_wait))
    }

    /// Notes that the local data is about to become the new cluster, so that it is too late to cancel.
    #[doc(hidden)]
    pub fn note_recovery_begun(&mut self) {
        if let Some(pending) = self.inputs.recovery() {
            self.inputs.set_recovery(Some(PendingRecovery {
                has_begun: true,
                ..pending
            }));
        }
    }

    pub(crate) fn has_forget_directive(&self, id: NodeId) -> bool {
        let mut directives = self.paxos.record().knowledge.words.values();
        directives.any(|directive| directive.said.forgets(id))
    }

    /// Returns true while a recovery from before the agent's restart is held back.
    pub(crate) fn is_recovery_held(&self) -> bool {
        self.inputs
            .recovery()
            .is_some_and(|pending| pending.held_until.is_some())
    }

    /// Returns the voters that the pending recovery gives up.
    pub(crate) fn voters_before_recovery(&self) -> Vec<Voter> {
        self.pending_recovery()
            .map(|request| request.former_voters(self.paxos.record()))
            .unwrap_or_default()
    }

    /// Cancels the pending recovery and withdraws its voter list. `cause` is logged. Fails if no recovery is pending,
    /// or if the local server has already begun the new cluster.
    pub(crate) fn cancel_recovery(
        &mut self,
        cause: &str,
        now: Instant,
    ) -> Result<(), CancelRefused> {
        let pending = self.inputs.recovery().ok_or(CancelRefused::NotPending)?;
        if pending.has_begun {
            return Err(CancelRefused::HasBegun);
        }

        self.withdraw_recovery(pending.request, cause);
        self.finish_input(now);
        Ok(())
    }

    /// Returns the cluster that a server's data names.
    #[doc(hidden)]
    pub fn cluster_of(&self, server: &ServerId) -> Option<ClusterId> {
        ClusterId::of_server_data(&self.config().cluster_name, server)
    }

    /// See [`recovery::dropped_by`].
    pub(crate) fn dropped_by_recovery(&self) -> Option<(NodeId, bool)> {
        recovery::dropped_by(self.paxos.record(), self.cluster()?, self.decision())
    }

    /// Continues a recovery that was requested before the agent restarted, or cancels it if it `has_expired`. Does
    /// nothing if it was already carried out or superseded.
    pub fn restore_recovery(&mut self, request: RecoveryRequest, has_expired: bool, now: Instant) {
        if !request.is_current(self.paxos.record()) {
            return;
        }

        if has_expired {
            self.withdraw_recovery(request, "the request has expired");
        } else {
            tracing::info!(
                cluster = %request.cluster_id,
                "continuing the recovery from quorum loss that was requested before the restart"
            );
            // The server is held back for a while, so that peers can report that a majority is running again.
            let held_until = Some(now + self.inputs.config().timing.patience);
            self.inputs.set_recovery(Some(PendingRecovery {
                request,
                held_until,
                has_begun: false,
            }));
        }
        self.finish_input(now);
    }

    /// Starts the recovery whose voter list this node has just published.
    fn begin_recovery(&mut self, cluster_id: ClusterId) {
        let record = self.paxos.record();
        let request = RecoveryRequest {
            node_id: record.node_id(),
            cluster_id,
            generation: record.authority().newest_generation(cluster_id).number,
            report_number: record.knowledge.last_report_number(record.node_id()),
            reported_index: recovery::reported_index(record, cluster_id),
        };
        self.inputs.set_recovery(Some(PendingRecovery {
            request,
            held_until: None,
            has_begun: false,
        }));
    }

    /// Checks whether the pending recovery still applies.
    ///
    /// It is dropped if a later voter list has replaced the one that it published. It is cancelled, and its list
    /// withdrawn, if the old cluster has had a leader since the request. Unlike `cancel_recovery`, that applies even
    /// after the local server has begun the new cluster. Otherwise it stays pending, and the hold that follows a
    /// restart of the agent is lifted once it has expired.
    fn review_recovery(&mut self, now: Instant) {
        let Some(mut pending) = self.inputs.recovery() else {
            return;
        };
        let request = pending.request;
        let record = self.paxos.record();

        let newest = record.authority().newest_generation(request.cluster_id);
        let is_superseded = newest.number > request.generation;
        if is_superseded || !request.is_current(record) {
            self.inputs.set_recovery(None);
            return;
        }

        if request.has_majority_returned(record) {
            let cause = "another voter has seen a leader since the recovery was requested";
            self.withdraw_recovery(request, cause);
            return;
        }

        if pending.held_until.is_some_and(|until| until <= now) {
            pending.held_until = None;
        }
        self.timers.wake_at(pending.held_until);
        self.inputs.set_recovery(Some(pending));
    }

    /// Replaces a decision that would start the server with `wait`, while a restored recovery is held back.
    fn hold_recovery(&mut self) {
        if self.is_recovery_held() && self.outcome.decision.group().is_some() {
            let reason = WaitCause::RECOVERY_ON_HOLD.reason(
                "",
                "nothing to do, the other agents are being asked whether the cluster has a leader",
            );
            self.outcome.replace_with_wait(vec![reason]);
        }
    }

    /// Withdraws the request's voter list, so that the other servers no longer count as removed.
    fn withdraw_recovery(&mut self, request: RecoveryRequest, cause: &str) {
        tracing::warn!(
            cluster = %request.cluster_id, cause, requested_at_index = request.reported_index,
            index = recovery::reported_index(self.paxos.record(), request.cluster_id),
            "the recovery is cancelled, and the voters from before the quorum loss are kept"
        );
        self.inputs.set_recovery(None);
        self.paxos.update_report(|own| own.group = None);
        self.broadcast_state();
    }

    /// Runs after every input: synchronises with peers, advances the ballot and recomputes the decision.
    pub(super) fn finish_input(&mut self, now: Instant) {
        self.timers.clear_deadline();
        self.review_recovery(now);

        // Without a gossip key, undo `forget` for nodes that are alive again. Then translate pre-upgrade ids in
        // `--founders`, and fill in the cluster id of local data that names its cluster.
        departed_node_checks::remove_tombstones_of_live_nodes(&mut self.paxos, &self.inputs);
        id_replacement::rename_founders(&mut self.inputs, self.paxos.record());
        data_identity::identify(self.paxos.record(), &mut self.inputs);

        if let Some((action, by)) =
            override_following::due_directive(self.paxos.record(), &self.inputs)
        {
            self.paxos.issue_directive(action, by);
        }
        if self.inputs.blocking_fault().is_none()
            && let Some(state) = self.expiry.expire(self.paxos.record(), &self.inputs, now)
        {
            self.paxos.replace_replicated_state(state);
        }

        // Retired or forgotten initial members of clusters that have ended (`settled`) no longer count as possible
        // participants in a ballot. The exception is a forgotten node that is alive again, because it may vote again. A
        // retired id never can.
        let active = self.paxos.record().active_clusters();
        let state = self.paxos.replicated_state();
        let mut settled = active.settled_ids();
        settled.retain(|id| state.retired.contains_key(id) || !self.inputs.is_in_view(*id));
        let forgotten = state.tombstones_by_node();
        self.inputs
            .adjust_electorate(&active.directives, &settled, &forgotten);
        let knows_cluster = !active.clusters.is_empty();

        // An agent whose record is unusable ignores its peers' state, so it starts no exchange.
        if self.inputs.blocking_fault().is_none() {
            self.run_anti_entropy(now);
        }
        self.evaluate_overrides(now);
        self.wait_reasons = if knows_cluster {
            Vec::new()
        } else {
            self.drive_ballot(now)
        };

        self.record_server_state(now);
        let admission_expires_at = self.inputs.expire_admission_status(now);
        self.timers.wake_at(admission_expires_at);
        self.drive_empty_data_check(now);

        // The messages queued for this input are held until the resulting record is on disk. Only state exchanges are
        // let through earlier, while the agent carries on from memory after a failed write.
        self.outbox.commit(self.paxos.record());
        self.decide();
    }

    /// While no cluster is known, starts or advances a ballot, or resumes the cluster that the servers' data names. Returns
    /// the reasons why there is no cluster yet.
    fn drive_ballot(&mut self, now: Instant) -> Vec<Reason> {
        self.recheck_server_limit();

        let record = self.paxos.record();
        let preconditions = BallotPreconditions::check(&self.inputs, &self.paxos, now);
        // If `--founders` still has pre-upgrade ids, a reason that names them replaces those about mismatched lists.
        let mut preconditions =
            id_replacement::explain_unmigrated_founders(preconditions, &self.inputs, record);
        // If most servers have data and no agent knows a cluster, this sets the local data's cluster id in `inputs`.
        data_identity::claim(record, &mut self.inputs, &preconditions.reasons);
        // Like any other reason, the backup store's hold keeps a new ballot from starting.
        if let Some(hold) = &self.hold {
            preconditions.reasons.push(hold.reason.clone());
        }

        let proposer = Proposer {
            inputs: &self.inputs,
            paxos: &mut self.paxos,
            timers: &mut self.timers,
            outbox: &mut self.outbox,
            now,
        };
        proposer.drive(preconditions)
    }

    /// Accepts or refuses each operator override (a hand-picked list of initial members) that names this node,
    /// depending on the local server's state. Changed replies are broadcast to the peers.
    fn evaluate_overrides(&mut self, now: Instant) {
        if self.inputs.fault().is_some() {
            return;
        }

        let server = self.inputs.server_data_state(now);
        let has_new_replies = self.paxos.evaluate_overrides(server);
        if has_new_replies {
            self.broadcast_state();
        }
    }

    /// Gossips and saves the local server's latest data status: its id, its cluster and how far its data has
    /// progressed. Before that, it advances the check in which peers confirm that this data was not rolled back to a
    /// snapshot.
    fn record_server_state(&mut self, now: Instant) {
        let record = self.paxos.record();
        let active = record.active_clusters();
        let selected = cluster_selection::select_own_cluster(record, &self.inputs, &active);
        let cluster = selected.and_then(|id| active.cluster(id, &|id| self.inputs.is_alive(id)));
        let cluster = cluster.as_ref();

        let guard = &mut self.rollback_guard;
        let agents_to_ask = guard.advance(cluster, record, &self.inputs, now);
        let is_guarded =
            cluster.is_some_and(|cluster| guard.is_waiting(cluster, record, &self.inputs));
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

    /// Lets this node try again after a ballot failed because too many servers were known. Seed addresses that turned
    /// out not to count, such as agents of another cluster, are removed from the total. This is safe because acceptors
    /// refuse the next ballot too if they still count too many servers.
    fn recheck_server_limit(&mut self) {
        // This code runs for every input, with up to thousands of seeds. Both collections are sorted, so the one shared
        // iterator `remaining` finds out in a single pass whether every unanswered seed has been recorded before.
        let unanswered = &self.inputs.peer_view().unanswered_seeds;
        let mut remaining = self.ever_unanswered_seeds.iter();
        let are_all_known = unanswered
            .keys()
            .all(|seed| remaining.any(|known| known == seed));
        if !are_all_known {
            self.ever_unanswered_seeds.extend(unanswered.keys());
        }

        self.paxos
            .recheck_server_limit(&self.ever_unanswered_seeds, &self.inputs.participation());
    }

    /// Starts, continues or stops asking the other initial cluster members whether their servers have no data. This is
    /// needed if the local server may have lost its data before the cluster was first known to be running: it may
    /// initialise again only if all initial members are empty.
    fn drive_empty_data_check(&mut self, now: Instant) {
        match self.empty_data_check_target(now) {
            Some((cluster_id, founders)) => {
                self.empty_data_check
                    .start(cluster_id, founders, || self.timers.random_u32())
            }
            None => self.empty_data_check.reset(),
        }

        // Requests are due at most every 300 ms in a round. `holds` asks the receivers to delay their servers' start.
        let requests = self.empty_data_check.poll_requests(now);
        if let Some(EmptyDataRequests { number, holds, to }) = requests
            && let Some(cluster) = &self.outcome.cluster
        {
            let probe = EmptyDataProbe {
                cluster_id: cluster.id,
                number,
                holds,
            };
            self.outbox.push_to_all(to, &Body::Look(probe));
        }

        let check = &self.empty_data_check;
        self.timers.wake_at(check.next_deadline(now));

        // While the check is not running, all other initial members are listed. The decision shows this list only if
        // the check has not passed.
        let unconfirmed = if check.is_running() {
            check.unconfirmed()
        } else {
            self.other_founders()
        };
        self.inputs.set_empty_data_check(EmptyDataCheckStatus {
            has_passed: check.has_passed(),
            is_start_held: check.is_start_held(now),
            unconfirmed,
        });
    }

    fn other_founders(&self) -> Vec<NodeId> {
        let Some(initial_config) = self.cluster().and_then(|cluster| cluster.founding.as_ref())
        else {
            return Vec::new();
        };
        let me = self.paxos.me();
        initial_config.ids().filter(|id| *id != me).collect()
    }

    /// Returns the cluster and the initial members to ask, if the local server is a waiting initial member that may have lost
    /// its data before the cluster was established.
    fn empty_data_check_target(&self, now: Instant) -> Option<(ClusterId, BTreeSet<NodeId>)> {
        let record = self.paxos.record();
        let cluster = self.cluster()?;
        if cluster.established
            || !cluster.has_founder(record.node_id())
            || !self.inputs.is_empty_and_waiting(now)
        {
            return None;
        }

        let server = self.inputs.server()?;
        // Without a start history, no server has been started or told to initialise, so no data can have been lost.
        let history = record.start_history(cluster.id)?;
        match history.classify_empty_server(server) {
            EmptyServerClass::New => None,
            EmptyServerClass::PossibleDataLoss => {
                Some((cluster.id, self.other_founders().into_iter().collect()))
            }
        }
    }

    /// Tells another initial cluster member whether the local server has no data and is waiting to start. If that
    /// initial member is about to confirm that all initial members are empty, the local server's start is delayed
    /// briefly so that the answer stays true.
    pub(super) fn handle_empty_data_request(
        &mut self,
        from: NodeId,
        probe: EmptyDataProbe,
        now: Instant,
    ) {
        // Without a cluster, no response is sent. The peer repeats its request.
        let Some(cluster) = &self.outcome.cluster else {
            return;
        };

        let is_own_forming_cluster = probe.cluster_id == cluster.id && !cluster.established;
        if is_own_forming_cluster && probe.holds && cluster.has_founder(from) {
            self.empty_data_check.record_peer_check(now);
        }

        // If this node is running the same check, the response asks the peer to delay its server's start in turn.
        let answer = EmptyDataProbe {
            holds: self.empty_data_check.is_running(),
            ..probe
        };
        let response = if is_own_forming_cluster && self.inputs.is_empty_and_waiting(now) {
            Body::Blank(answer)
        } else {
            Body::NotBlank(answer)
        };
        self.outbox.push(from, response);
    }

    /// Records another initial cluster member's answer to whether its server has no data. If that initial member is
    /// running the same check, the local server's start is delayed briefly so that both checks can succeed.
    pub(super) fn handle_empty_data_response(
        &mut self,
        from: NodeId,
        probe: EmptyDataProbe,
        is_empty: bool,
        now: Instant,
    ) {
        let Some(cluster) = &self.outcome.cluster else {
            return;
        };

        // A response about another cluster counts as "not empty", and so restarts the check.
        let is_empty = is_empty && probe.cluster_id == cluster.id;
        if is_empty && probe.holds && cluster.has_founder(from) {
            self.empty_data_check.record_peer_check(now);
        }
        self.empty_data_check
            .record_response(from, probe.number, is_empty);
    }

    /// Records that the local server has been started in this cluster. From now on it is assumed to have data, until it
    /// reports otherwise.
    ///
    /// That assumption is not made if `joins_claim` is true, which means that the server joins a cluster known only
    /// from other nodes' reports. If those reports were wrong, the empty servers that joined would otherwise vouch for
    /// the nonexistent cluster to each other.
    pub(super) fn record_server_started(&mut self, cluster_id: ClusterId, joins_claim: bool) {
        // A server that has been started is no longer held back by the rollback check.
        self.rollback_guard.waive(cluster_id);

        let ordinal = self.decision().group().and_then(|group| group.me.ordinal);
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

    /// Recomputes the decision. The rollback guard, a failed write, a held recovery and the backup store's hold can each then
    /// turn it into a wait.
    pub(super) fn decide(&mut self) {
        // The agent stops acting from memory once the write fault is cleared and every change is on disk.
        if self.inputs.is_in_memory() && self.is_durable() {
            self.inputs.mark_durable();
        }

        // The decision follows the saved record, unless the agent carries on from memory because writes fail.
        let is_in_memory = self.inputs.is_in_memory();
        let record = if is_in_memory {
            self.paxos.record()
        } else {
            self.outbox.record()
        };
        // If `record` shows no cluster although the ballot gives no reason to wait, the cluster has not been saved yet.
        // The reason to wait is then the pending write, or the fault that prevents it.
        let unsaved_reason = self.inputs.fault().cloned().unwrap_or(Reason::Saving);
        let waiting = if self.wait_reasons.is_empty() {
            std::slice::from_ref(&unsaved_reason)
        } else {
            &self.wait_reasons
        };
        self.outcome = DecisionOutcome::decide(record, &self.inputs, waiting);

        // If the voter list lacks this node, note whether its server is empty. That later identifies a readmission.
        let me = self.inputs.own_entry().id;
        if self.cluster().is_some_and(|cluster| !cluster.has_voter(me)) {
            self.inputs.record_unlisted();
        }

        // No report expires in a cluster that has fewer.
        if record.knowledge.reports.len() > KEPT_REPORTS
            && self.decision().group().is_some()
            && let Some(cluster) = self.cluster()
        {
            if let Some(reason) = expired_history::unverified_removal(cluster, record, &self.inputs)
            {
                self.outcome.replace_with_wait(vec![reason]);
            } else if self.absence_check.is_result_unsaved(cluster, record) {
                self.outcome.replace_with_wait(vec![unsaved_reason.clone()]);
            }
        }

        // The rollback guard may open once the record that the decision follows contains the peers' answers.
        if is_in_memory || self.is_durable() {
            self.rollback_guard.mark_durable();
        }
        self.rollback_guard
            .restrict(&mut self.outcome, record, &self.inputs);

        // While writes fail, the server may only resume a cluster in which its start has already been saved.
        let starts_server = self.decision().group().is_some();
        if is_in_memory && starts_server && !self.needs_no_write(self.decision()) {
            self.outcome.replace_with_wait(vec![unsaved_reason]);
        }

        self.hold_recovery();
        self.apply_store_hold();
        self.warn_of_limits();
    }

    fn warn_of_limits(&mut self) {
        for usage in self.paxos.replicated_state().nearly_reached_limits() {
            let Usage {
                entries,
                used,
                limit,
            } = usage;
            let details = format!("{used} of {limit} {entries}");
            let remedy = "see \"Limits\" in docs/bootstrapping.md";
            let warning = WaitCause::STATE_LIMIT.reason(&details, remedy);
            self.outcome.warnings.push(warning);
        }
    }

    /// Replaces the decision with `wait` while the backup store gives a reason to. A fault of the agent's state is
    /// reported before that reason.
    fn apply_store_hold(&mut self) {
        let Some(hold) = &self.hold else {
            return;
        };

        // If the server has data but its agent knows no cluster, the decision is already to wait. Its reasons are kept,
        // because they tell the operator how to go on, whereas `CLUSTER_EXISTS` only forbids bootstrapping an empty
        // cluster.
        let is_orphaned = self.cluster().is_none() && self.inputs.server_holds_data();
        if is_orphaned && hold.cause == WaitCause::CLUSTER_EXISTS {
            return;
        }

        let mut reasons = Vec::new();
        if let Some(fault) = self.inputs.fault() {
            reasons.push(fault.clone());
        }
        reasons.push(hold.reason.clone());
        self.outcome.replace_with_wait(reasons);
    }

    /// Stores an operator's command, such as `forget`, and broadcasts the updated state.
    pub(super) fn issue_directive(&mut self, action: DirectiveAction, by: Author, now: Instant) {
        self.paxos.issue_directive(action, by);
        self.push_state(self.inputs.peer_ids());
        self.finish_input(now);
    }

    /// Pushes the replicated state to the peers that do not pull it by themselves, after a local change.
    pub(super) fn broadcast_state(&mut self) {
        self.push_state(self.replica_ids());
    }

    /// Pushes the replicated state to at most `MAX_PEERS_PER_BATCH` of the live ones among `others`, initial members and
    /// voters first. Anti-entropy reaches the rest.
    fn push_state(&mut self, mut others: Vec<NodeId>) {
        others.retain(|id| self.inputs.is_in_view(*id));

        let cluster = self.outcome.cluster.as_ref();
        // Initial members and voters get the key `false`, which sorts first.
        others.sort_by_key(|id| !cluster.is_some_and(|cluster| cluster.has_say(*id)));
        others.truncate(MAX_PEERS_PER_BATCH);
        self.outbox
            .push_to_all(others, &Body::state_push(self.paxos.replicated_state()));
    }

    fn replica_ids(&self) -> Vec<NodeId> {
        let replicas = anti_entropy::replicas(self.inputs.peer_view(), self.cluster());
        replicas.map(|node| node.founder.id).collect()
    }

    /// Returns true if this node only pulls the replicated state; see [`anti_entropy`].
    pub(crate) fn is_follower(&self) -> bool {
        if self.config().role == Role::Observer {
            return true;
        }
        let Some(cluster) = self.cluster() else {
            return false;
        };

        // A host that has just restarted knows no peer, and so not the size of its fleet.
        let peers = self.inputs.peer_view();
        let is_small_fleet = !peers.nodes.is_empty() && anti_entropy::is_small_fleet(peers);
        let has_server =
            self.inputs.server().is_some() || self.config().entry != ServerJoinMethod::Free;
        let me = self.inputs.own_entry();
        !is_small_fleet && !has_server && !self.has_part_in(cluster, me.id, &me.endpoints)
    }

    /// Returns true if the node is an initial member or a voter of `cluster`, or has published a report.
    fn has_part_in(&self, cluster: &Cluster, id: NodeId, endpoints: &Endpoints) -> bool {
        let successors = self.inputs.successors(cluster.id).into_iter();
        let mut voters = successors
            .flat_map(|list| &list.voters)
            .chain(&cluster.voters);
        cluster.has_founder(id)
            || voters.any(|voter| voter.is(id, endpoints))
            || self.paxos.replicated_state().reports.contains_key(&id)
    }

    /// Returns true if the voters or the replicated state refer to this node, so that its liveness may affect a decision.
    pub(crate) fn refers_to(&self, id: NodeId, addr: SocketAddr, endpoints: &Endpoints) -> bool {
        let state = self.paxos.replicated_state();
        let is_subject = |action: &DirectiveAction| match action.gone() {
            Some(gone) => gone == GoneTarget::Id(id) || gone == GoneTarget::Addr(addr),
            None => action.forgets(id),
        };

        self.cluster()
            .is_some_and(|cluster| self.has_part_in(cluster, id, endpoints))
            || state.lists(id)
            || state
                .foundings
                .values()
                .any(|config| config.founder(id).is_some())
            || state
                .words
                .values()
                .any(|directive| is_subject(&directive.said))
    }

    /// Asks a single peer for the state, if this host has joined a fleet in which many could supply it.
    fn pull_first_state(&mut self, now: Instant) {
        let peers = self.inputs.peer_view();
        if self.timers.awaits_first_sync()
            && !anti_entropy::is_small_fleet(peers)
            && let Some(source) = anti_entropy::first_source(peers)
        {
            self.timers.skip_sync_round(now);
            self.request_state(source);
        }
    }

    /// Runs anti-entropy: exchanges the replicated state with live peers whose digest of it differs from this node's.
    /// This node pushes unless its own state is empty, and pulls unless the peer's is. Followers are left out,
    /// because they pull by themselves.
    fn run_anti_entropy(&mut self, now: Instant) {
        let Config {
            role, words: scope, ..
        } = *self.inputs.config();
        let own_digest = self.expiry.digest(self.paxos.replicated_state(), scope);
        if own_digest.is_none() && role == Role::Server {
            self.pull_first_state(now);
        }

        let peers = &self.inputs.peer_view().nodes;
        let replicas = anti_entropy::replicas(self.inputs.peer_view(), self.cluster());
        let mut actions = StateSyncAction::for_peers(own_digest, replicas);
        for id in Vec::from_iter(actions.keys().copied()) {
            let digests = [own_digest, peers[&id].knowledge];
            if let Some(until) = self.timers.sync_paused_until(id, digests, now) {
                actions.remove(&id);
                self.timers.wake_at(until);
            }
        }

        let role = if self.is_follower() {
            SyncRole::Follower
        } else {
            SyncRole::Replica
        };
        // Followers start after a random delay, so that they do not all contact the replicas at once.
        if role == SyncRole::Follower && !actions.is_empty() {
            self.timers.stagger_sync(peers.len(), now);
        }
        // This picks a few peers per round, records them as contacted, and schedules the next wake-up.
        let due_peers = self
            .timers
            .select_sync_peers(actions.keys().copied(), role, now);

        for id in due_peers {
            let action = actions[&id];
            if action.should_push() {
                let push = Body::state_push(self.paxos.replicated_state());
                self.outbox.push(id, push);
            }
            if action.should_pull() {
                self.request_state(id);
            }
        }
    }
}
