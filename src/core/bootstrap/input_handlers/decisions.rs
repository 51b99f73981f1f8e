//! Drives the ballot and recomputes the decision after each input.

use std::time::Instant;

use crate::bootstrap::{
    Bootstrap,
    decision::{
        DecisionOutcome,
        cluster_selection::Selection,
        data_identity, expired_history,
        reason::{Reason, wait_cause::WaitCause},
    },
    expiry::KEPT_REPORTS,
    legacy::id_replacement,
    operator::{departed_node_checks, override_following},
    paxos::{preconditions::BallotPreconditions, proposer::Proposer},
    replicated::state::Usage,
};

impl Bootstrap {
    /// Runs after every input: synchronises with peers, advances the ballot and recomputes the decision.
    pub(in crate::bootstrap) fn finish_input(&mut self, now: Instant) {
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
            preconditions.reasons.push(hold.clone());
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

        let is_member = |id| self.inputs.peer_view().nodes.contains_key(&id);
        self.paxos.recheck_server_limit(
            &self.ever_unanswered_seeds,
            is_member,
            &self.inputs.participation(),
        );
    }

    /// Recomputes the decision. The rollback guard, a failed write, a held recovery and the backup store's hold can each then
    /// turn it into a wait.
    pub(in crate::bootstrap) fn decide(&mut self) {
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
        self.selection = Selection::of(record, &self.inputs);
        self.outcome = DecisionOutcome::decide(record, &self.inputs, self.cluster(), waiting);

        // If the voter list lacks this node, note whether its server is empty. That later identifies a readmission.
        let me = self.inputs.own_entry().id;
        if self.cluster().is_some_and(|cluster| !cluster.has_voter(me)) {
            self.inputs.record_unlisted();
        }

        // No report expires in a cluster that has fewer.
        if record.replicated_state.reports.len() > KEPT_REPORTS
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
        self.rollback_guard.restrict(
            &mut self.outcome,
            self.selection.cluster.as_ref(),
            record,
            &self.inputs,
        );

        // While writes fail, the server may only resume a cluster in which its start has already been saved.
        let starts_server = self.decision().group().is_some();
        if is_in_memory && starts_server && !self.needs_no_write(self.decision()) {
            self.outcome.replace_with_wait(vec![unsaved_reason]);
        }

        self.hold_recovery();
        self.apply_store_hold();
        self.warn_of_limits();
        if self.cluster().is_some() {
            self.outcome
                .warnings
                .extend(self.inputs.protocols().warning());
            let foreign_seeds = self.inputs.protocols().foreign_seed_warning();
            self.outcome.warnings.extend(foreign_seeds);
        }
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
        if is_orphaned && hold.wait_cause() == Some(WaitCause::CLUSTER_EXISTS) {
            return;
        }

        let mut reasons = Vec::new();
        if let Some(fault) = self.inputs.fault() {
            reasons.push(fault.clone());
        }
        reasons.push(hold.clone());
        self.outcome.replace_with_wait(reasons);
    }
}
