//! Reports the steps that keep failing, and finds the voters that cannot be relied on until theirs has succeeded.

use std::collections::BTreeSet;

use chronik_core::{bootstrap::ServerId, problem_code::Code, shared_state::verdict::Finding};

use super::attempts::{Attempts, AwaitedStep};
use crate::admission::{Change, ClusterObservation, Scheduled};

/// The most failing steps that the verdict carries. Any others have usually the same cause.
const MAX_FINDINGS: usize = 3;

const FIX: &str = "the agent keeps trying; if this persists, read the log of the leader's server";

/// The steps that have yet to succeed.
pub(super) struct StepFindings {
    /// The voters whose new addresses have yet to be registered. They may work, but cannot reach each other.
    pub(super) unregistered: BTreeSet<ServerId>,
    pub(super) failing: Vec<Finding>,
}

impl StepFindings {
    pub(super) fn new(
        attempts: &Attempts,
        schedule: &[Scheduled],
        observation: &ClusterObservation,
    ) -> Self {
        let members = &observation.list.members;
        let unregistered: BTreeSet<ServerId> = schedule
            .iter()
            .filter_map(|scheduled| moved_member(&scheduled.candidate.change))
            .filter(|id| members.get(*id).is_some_and(|member| member.is_voter))
            .cloned()
            .collect();

        // Any other fault that a step was to repair has its own finding, which says whether it degrades the cluster.
        let is_voters_update = |step: &AwaitedStep| {
            let AwaitedStep::Change(change) = step else {
                return false;
            };
            moved_member(change).is_some_and(|id| unregistered.contains(id))
        };
        let mut failing = Vec::new();
        for (step, problem) in attempts.failing() {
            failing.push(Finding {
                degrades: is_voters_update(step),
                ..Finding::problem(&Code::RepairBlocked, None, problem, Some(FIX))
            });
        }
        failing.sort_by_key(|finding| !finding.degrades);
        failing.truncate(MAX_FINDINGS);

        Self {
            unregistered,
            failing,
        }
    }
}

fn moved_member(change: &Change) -> Option<&ServerId> {
    let Change::UpdateAddress { member, .. } = change else {
        return None;
    };
    Some(&member.id)
}
