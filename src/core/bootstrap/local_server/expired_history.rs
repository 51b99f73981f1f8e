//! Keeps a server from starting on its old data if it returns after the reports about it have expired.
//!
//! Most such agents remember that they were voters, and learn from the current list that they were removed. The rules here
//! are for an agent that cannot verify that list, and for one that has lost that memory.

use std::collections::BTreeSet;

use crate::{
    bootstrap::{
        cluster::Cluster,
        inputs::DecisionInputs,
        replicated::{
            checkpoint::Checkpoint,
            signed_server_report::{GroupReport, ListVersion},
        },
        storage::record::BootstrapRecord,
    },
    cluster_id::ClusterId,
    node::NodeId,
};

/// The voters in the latest list that this node can verify, or else the initial members.
#[derive(Debug)]
pub(crate) struct KnownVoters {
    /// The agents as they are listed, and not those that claim to have taken over their servers.
    pub(crate) ids: BTreeSet<NodeId>,
    pub(crate) has_live_majority: bool,
    pub(crate) version: ListVersion,
}

impl KnownVoters {
    pub(crate) fn of(record: &BootstrapRecord, inputs: &DecisionInputs, id: ClusterId) -> Self {
        let is_alive = |id| inputs.is_alive(id);
        let authority = record.authority();
        let initial_config = authority.initial_config(id);
        let selection = authority.select_voter_list(id, initial_config.as_deref(), &is_alive);
        let list = selection.list.map(|list| list.group);

        let ids: BTreeSet<NodeId> = match list {
            Some(list) => list.voter_ids().collect(),
            None => initial_config.iter().flat_map(|it| it.ids()).collect(),
        };
        let alive = ids.iter().filter(|id| is_alive(**id)).count();
        Self {
            has_live_majority: alive > ids.len() / 2,
            version: list.map(GroupReport::version).unwrap_or_default(),
            ids,
        }
    }
}

/// The check, once for each start of the agent, that the local server has not missed a part of the history that has expired.
///
/// A host that was reverted to a snapshot from before its promotion, or whose agent has lost its state, does not know that
/// it was a voter. Once the peers have forgotten that too, its data has to count as a former voter's.
#[derive(Debug, Clone)]
pub(crate) struct AbsenceCheck {
    /// The list that this node knew when it started. `None` once the check has ended.
    known_at_start: Option<ListVersion>,
    /// The cluster in which the check has found that the server may have voted.
    may_have_voted_in: Option<ClusterId>,
}

impl AbsenceCheck {
    pub(crate) fn new(record: &BootstrapRecord, inputs: &DecisionInputs) -> Self {
        let known = record
            .started_cluster()
            .map(|id| KnownVoters::of(record, inputs, id).version);
        Self {
            known_at_start: Some(known.unwrap_or_default()),
            may_have_voted_in: None,
        }
    }

    /// Returns true if the `saved` record, which the decision follows, lacks what the check has found.
    pub(crate) fn is_result_unsaved(&self, cluster: &Cluster, saved: &BootstrapRecord) -> bool {
        let history = saved.start_history(cluster.id);
        self.may_have_voted_in == Some(cluster.id) && !history.is_some_and(|history| history.named)
    }

    /// Returns true, at most once, if the local data may be that of a former voter whose reports have expired.
    /// `is_guarded` is true while the rollback guard waits for the voters' answers.
    pub(crate) fn advance(
        &mut self,
        cluster: &Cluster,
        record: &BootstrapRecord,
        inputs: &DecisionInputs,
        is_guarded: bool,
    ) -> bool {
        if inputs.server_is_empty() {
            self.known_at_start = None;
            self.may_have_voted_in = None;
        }
        let Some(known_at_start) = self.known_at_start else {
            return false;
        };
        // Without a progress counter, the expired report would not have shown a rollback either.
        let history = record.start_history(cluster.id);
        let Some(last_start) = history.and_then(|history| history.last_start.as_ref()) else {
            return false;
        };

        let state = &record.replicated_state;
        let checkpoint = Checkpoint::of(state, cluster.id).unwrap_or_default();
        let has_missed_history = known_at_start < checkpoint.expired_through;
        // The report of an earlier agent can still show that this server has never voted.
        let is_known_non_voter = state.server_reports().any(|(reporter, report)| {
            let server_id = report.holds.as_ref().map(|claim| &claim.server_id);
            *reporter != record.node_id()
                && server_id == Some(&last_start.server_id)
                && !checkpoint.trusted.contains(reporter)
        });
        let may_have_voted = has_missed_history && !is_known_non_voter;
        self.may_have_voted_in = may_have_voted.then_some(cluster.id);

        let has_heard_voters =
            !is_guarded && KnownVoters::of(record, inputs, cluster.id).has_live_majority;
        if may_have_voted || has_heard_voters {
            self.known_at_start = None;
        }
        may_have_voted
    }
}
