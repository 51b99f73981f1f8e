//! Checks safety invariants in every run: only one cluster is bootstrapped, its initial configuration never changes,
//! and persisted state never regresses.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core::{
    bootstrap::{BootstrapRecord, ClusterId, Decision, Founder, NodeRecord, Reason, Status},
    node::NodeId,
};

/// Invariant checker that sees every published decision and every state write.
#[derive(Default)]
pub(crate) struct InvariantChecker {
    /// Every cluster that has appeared in any server's decision.
    pub(crate) clusters: BTreeSet<ClusterId>,
    /// The founders of each cluster, which are the same in every decision of every server.
    pub(crate) founders: BTreeMap<ClusterId, Vec<Founder>>,
    /// Servers that have been given a cluster, which must never be withdrawn.
    decided: BTreeSet<NodeId>,
    /// Descriptions of the invariant violations found.
    pub(crate) violations: Vec<String>,
}

impl InvariantChecker {
    pub(super) fn check_decision(&mut self, who: NodeId, status: &Status) {
        let decision = &status.decision;
        match decision {
            Decision::Wait { reasons } => {
                let is_lost = |reason: &Reason| {
                    matches!(
                        reason,
                        Reason::ServerStateLost { .. } | Reason::StateLostUnseen { .. }
                    ) || reason.cause() == "endpoint_in_use"
                };
                // The rollback guard delays the decision after a restart, but the agent must still know the same
                // cluster.
                let is_delayed = (is_guarded(reasons) || *reasons == [Reason::Saving])
                    && status
                        .cluster
                        .as_ref()
                        .is_some_and(|cluster| self.clusters.contains(&cluster.id));
                let is_withdrawn = !is_delayed && !reasons.iter().any(is_lost);
                if is_withdrawn && self.decided.contains(&who) {
                    self.violations
                        .push(format!("the decision of {who} was withdrawn: {reasons:?}"));
                }
                return;
            }
            Decision::Conflict(conflict) => self.clusters.extend(&conflict.clusters),
            Decision::Bootstrap(group) | Decision::Resume(group) | Decision::Join(group) => {
                self.clusters.insert(group.cluster_id);
            }
        }
        self.decided.insert(who);
        if self.clusters.len() > 1 {
            self.violations
                .push(format!("split brain: {:?}", self.clusters));
        }
        if let Decision::Bootstrap(group) | Decision::Resume(group) | Decision::Join(group) =
            decision
        {
            let first_seen = self
                .founders
                .entry(group.cluster_id)
                .or_insert_with(|| group.founders.clone());
            if *first_seen != group.founders {
                self.violations
                    .push(format!("the founders in the decision of {who} changed"));
            }
        }
    }

    pub(super) fn check_record(&mut self, before: &NodeRecord, after: &NodeRecord) {
        let (was, is) = (&before.bootstrap, &after.bootstrap);
        let knows = |id| is.replicated_state.initial_configs.contains_key(id);
        let own = |record: &BootstrapRecord| {
            record
                .replicated_state
                .reports
                .get(&record.node_id())
                .map(|own| own.number)
        };
        let went_back = [
            ("its epoch", before.epoch > after.epoch),
            ("its id", was.node_id() != is.node_id()),
            ("its promise", was.promised > is.promised),
            (
                "its accepted ballot",
                was.accepted.as_ref().map(|accepted| accepted.ballot)
                    > is.accepted.as_ref().map(|accepted| accepted.ballot),
            ),
            (
                "an initial configuration",
                !was.replicated_state.initial_configs.keys().all(knows),
            ),
            ("its latest report", own(was) > own(is)),
            (
                "a retired node",
                !was.replicated_state
                    .retired
                    .keys()
                    .all(|id| is.replicated_state.retired.contains_key(id)),
            ),
            (
                "the decision given to its server",
                was.notes.is_some() && is.notes.is_none(),
            ),
        ];
        for (what, _) in went_back.into_iter().filter(|(_, went_back)| *went_back) {
            self.violations
                .push(format!("{} forgot {what}", was.node_id()));
        }
    }
}

/// True if the rollback guard is waiting for other agents.
pub(super) fn is_guarded(reasons: &[Reason]) -> bool {
    matches!(reasons, [reason] if ["rollback_check", "voter_list_check"].contains(&reason.cause()))
}
