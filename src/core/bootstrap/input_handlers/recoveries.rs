//! Begins, holds and cancels the recovery of a cluster from one server.

use std::{collections::BTreeSet, time::Instant};

use crate::{
    bootstrap::{
        Bootstrap,
        cluster::Voter,
        decision::Decision,
        local_server::recovery::{self, CancelRefused, PendingRecovery, RecoveryRequest},
        operator::{author::Author, directive::DirectiveAction},
        replicated::state::DirectiveScope,
        server_report::{EstablishedReport, ReportRefused, VoterRef, VoterReport},
    },
    cluster_id::ClusterId,
    node::NodeId,
};

impl Bootstrap {
    /// Makes the local server the cluster's only voter, on an operator's command to recover from lost quorum. All
    /// earlier voter lists are superseded. The server is told to restart as a single-member cluster until it next
    /// reports its voters.
    ///
    /// # Errors
    /// Fails if this node is not trusted to report the cluster's voters, or if it belongs to or is pinned to a
    /// different cluster.
    pub(crate) fn recover(
        &mut self,
        cluster_id: ClusterId,
        decision: &Decision,
        now: Instant,
    ) -> Result<(), ReportRefused> {
        let report = EstablishedReport {
            cluster_id,
            config_index: None,
            voters: vec![VoterRef::Id(self.paxos.me()).into()],
            highest_number: None,
            adopt: true,
        };
        self.apply_established_report(&report, decision)?;
        self.begin_recovery(cluster_id);
        self.note_input(now);
        Ok(())
    }

    /// Abandons the clusters that a disaster recovery has `replaced`. `restored` is the id of the new cluster, if the
    /// local server has restored the data into one. Unless that cluster is already active, the local server is declared
    /// its only voter.
    ///
    /// Does nothing if there is neither an active cluster to abandon nor a new one to declare, or if the agent's state
    /// has a fault.
    pub(crate) fn replace_clusters(
        &mut self,
        replaced: &BTreeSet<ClusterId>,
        restored: Option<ClusterId>,
        by: &Author,
        decision: &Decision,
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
            self.become_only_voter(cluster_id, decision);
        }

        // The push goes to at most `MAX_PEERS_PER_BATCH` peers, which may include followers that otherwise only pull.
        self.push_state(self.inputs.peer_ids());
        self.note_input(now);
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
    fn become_only_voter(&mut self, cluster_id: ClusterId, decision: &Decision) {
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

        match self.apply_established_report(&report, decision) {
            Ok(()) => {
                // With this flag false, the server is also assumed to have data from now on.
                let joins_claim = false;
                self.record_server_started(cluster_id, decision, joins_claim);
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
    pub fn recovery_under_new_id(&self) -> Option<(u64, bool)> {
        let has_key = self.config().directive_scope == DirectiveScope::Everywhere;
        if !has_key || self.inputs.pinned_cluster().is_some() {
            return None;
        }

        let pending = self.inputs.recovery()?;
        let must_wait = pending.held_until.is_some() || self.inputs.fault().is_some();
        Some((pending.request.report_number, must_wait))
    }

    /// Notes that the local data is about to become the new cluster, so that it is too late to cancel.
    pub fn note_recovery_begun(&mut self) {
        if let Some(pending) = self.inputs.recovery() {
            self.inputs.set_recovery(Some(PendingRecovery {
                has_begun: true,
                ..pending
            }));
        }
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
        self.note_input(now);
        Ok(())
    }

    /// See [`recovery::dropped_by`].
    pub(crate) fn dropped_by_recovery(&self, decision: &Decision) -> Option<(NodeId, bool)> {
        recovery::dropped_by(self.paxos.record(), self.cluster()?, decision)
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
        self.note_input(now);
    }

    /// Starts the recovery whose voter list this node has just published.
    fn begin_recovery(&mut self, cluster_id: ClusterId) {
        let record = self.paxos.record();
        let request = RecoveryRequest {
            node_id: record.node_id(),
            cluster_id,
            generation: record.authority().newest_generation(cluster_id).number,
            report_number: record.replicated_state.last_report_number(record.node_id()),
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
    pub(super) fn review_recovery(&mut self, now: Instant) {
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
}
