//! Drives the ballot, the checks and the exchanges of state after a batch of inputs.

use std::{mem, time::Instant};

use crate::bootstrap::{
    Bootstrap,
    cluster_selection::Selection,
    legacy::id_replacement,
    local_server::data_identity,
    operator::{departed_node_checks, override_following},
    paxos::{preconditions::BallotPreconditions, proposer::Proposer},
    reason::Reason,
    successors::Successors,
};

impl Bootstrap {
    /// Completes a batch of inputs: expires reports, synchronises with peers, advances the ballot, records the local server's
    /// state, and selects the cluster. The `successors` keep their reports, and are the rollback guard's witnesses.
    pub(crate) fn finish_input(&mut self, successors: Option<&Successors>, now: Instant) {
        if mem::take(&mut self.has_input) {
            self.act_on_input(successors, now);
        }
        self.select_cluster();
    }

    fn act_on_input(&mut self, successors: Option<&Successors>, now: Instant) {
        // An agent whose record is unusable ignores its peers' state, so it starts no exchange.
        if self.inputs.blocking_fault().is_none() {
            let expired = self
                .expiry
                .expire(self.paxos.record(), &self.inputs, successors, now);
            if let Some(state) = expired {
                self.paxos.replace_replicated_state(state);
            }
            self.run_anti_entropy(successors, now);
        }

        self.evaluate_overrides(now);
        let knows_cluster = !self.paxos.record().active_clusters().clusters.is_empty();
        self.wait_reasons = if knows_cluster {
            Vec::new()
        } else {
            self.drive_ballot(now)
        };

        self.record_server_state(successors, now);
        let admission_expires_at = self.inputs.expire_admission_status(now);
        self.timers.wake_at(admission_expires_at);
        self.drive_empty_data_check(now);

        self.outbox.commit(self.paxos.record());
    }

    /// Runs after every input: applies the operators' directives, and updates who may take part in a ballot.
    pub(in crate::bootstrap) fn note_input(&mut self, now: Instant) {
        self.has_input = true;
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

        // The messages queued for this input are held until the resulting record is on disk. Only state exchanges are
        // let through earlier, while the agent carries on from memory after a failed write.
        self.outbox.commit(self.paxos.record());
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

    /// Selects the cluster from the record that the agent acts on.
    fn select_cluster(&mut self) {
        // The agent stops acting from memory once the write fault is cleared and every change is on disk.
        if self.inputs.is_in_memory() && self.is_durable() {
            self.inputs.mark_durable();
        }
        self.selection = Selection::of(self.record(), &self.inputs);

        // If the voter list lacks this node, note whether its server is empty. That later identifies a readmission.
        let me = self.inputs.own_entry().id;
        if self.cluster().is_some_and(|cluster| !cluster.has_voter(me)) {
            self.inputs.record_unlisted();
        }

        // The rollback guard may open once that record contains the peers' answers.
        if self.inputs.is_in_memory() || self.is_durable() {
            self.rollback_guard.mark_durable();
        }
    }
}
