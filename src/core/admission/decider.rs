//! Chooses the next membership change among those that the rules propose, or evaluates an operator's request.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

use super::{
    absence_timers::AbsenceTimers,
    candidate::Timeout,
    facts::Facts,
    guard,
    layout::LayoutRules,
    member_list::ClusterMemberEntry,
    membership_change::{Change, Removal, Step},
    operator_request::{OperatorRequest, OperatorRequestRefused, RequestEvaluation},
    pinned,
    policy::PolicyEvaluator,
    policy_input::ClusterObservation,
    policy_output::PolicyOutcome,
    repair::RepairRules,
    request_planner::RequestPlanner,
    safeguards::Hold,
    schedule::{Schedule, Scheduled},
    succession::{self, SuccessionTimer},
    wait_reason::MembershipWaitReason,
};
use crate::{bootstrap::ServerId, node::NodeId};

/// The timers of the membership change rules, and the facts that the next decisions use.
///
/// If a member's health is unknown, a change must be allowed both if that member is up and if it is down.
#[derive(Debug, Clone, Default)]
pub(crate) struct Decider {
    pub(crate) facts: Facts,
    pub(super) timers: AbsenceTimers,
    schedule: Schedule,
    succession: SuccessionTimer,
}

impl Decider {
    /// Updates the timers, and returns every allowed change: those that need no wait, then the others by due time.
    pub(crate) fn schedule(
        &mut self,
        observation: &ClusterObservation,
        now: Instant,
    ) -> Vec<Scheduled> {
        // No failure timer runs for a member that may be up.
        let optimistic = self.facts.safeguards.assume_up(observation);
        self.timers.observe(&optimistic, now);
        let if_up = PolicyEvaluator::with_facts(&optimistic, &self.timers, &self.facts, now);
        self.schedule.observe(if_up);
        let [if_up, if_down] = [if_up, self.policy(observation, now)].map(|policy| {
            policy
                .candidates()
                .into_iter()
                .filter_map(|it| self.schedule.time(&policy, it))
                .collect::<Vec<_>>()
        });
        let in_both = |one: Scheduled| {
            let other = if_up
                .iter()
                .find(|other| other.candidate.change == one.candidate.change)?;
            Some(if other.due > one.due {
                other.clone()
            } else {
                one
            })
        };
        let mut allowed: Vec<_> = if_down.into_iter().filter_map(in_both).collect();
        allowed.sort_by_key(|it| (it.candidate.wait != Timeout::None, it.due));
        allowed
    }

    /// Returns why each agent's join, promotion or removal must wait while `step` is made.
    pub(crate) fn waits(
        &self,
        step: Option<Step>,
        observation: &ClusterObservation,
        now: Instant,
    ) -> (PolicyOutcome, BTreeMap<NodeId, Hold>) {
        let (mut outcome, mut holds) = (
            self.policy(observation, now).outcome_for(step.clone()),
            BTreeMap::new(),
        );
        if let Some(hold) = self.facts.safeguards.unknown_hold(observation) {
            let optimistic = self.facts.safeguards.assume_up(observation);
            let waits_if_up = self.policy(&optimistic, now).outcome_for(step).waits;
            let uncertain = outcome
                .waits
                .extract_if(.., |node, wait| waits_if_up.get(node) != Some(wait));
            holds.extend(uncertain.map(|(node, _)| (node, hold.clone())));
        }
        for (node, hold) in self.facts.unfit.iter().filter(|(node, _)| {
            observation.member_of(**node).is_none()
                || self.facts.promotion_hold(Some(**node)).is_some()
        }) {
            holds.extend(outcome.waits.remove(node).map(|_| (*node, hold.clone())));
        }
        let policy = self.policy(observation, now);
        for (node, agent) in policy.joiners() {
            let hold = match outcome.waits.get(&node) {
                Some(MembershipWaitReason::InLine) => {
                    pinned::reassignment(&policy, &agent.name, false)
                }
                Some(
                    MembershipWaitReason::VoterToReplace { voter, .. }
                    | MembershipWaitReason::VoterDown { voter },
                ) if self.facts.placement.is_pinned => pinned::member_hold(&policy, &voter.id),
                _ => None,
            };
            if let Some(hold) = hold {
                outcome.waits.remove(&node);
                holds.insert(node, hold);
            }
        }
        (outcome, holds)
    }

    /// Returns why automatic repair, although enabled, plans nothing for a voter that is down.
    pub(crate) fn obstacle(
        &self,
        id: &ServerId,
        observation: &ClusterObservation,
        now: Instant,
    ) -> Option<String> {
        let policy = self.policy(observation, now);
        if !policy.is_repair_enabled()
            || !policy.tally.has_quorum()
            || self.timers.not_up_since(id).is_some()
        {
            return None;
        }
        match (RepairRules { policy }).repair(id, observation.list.members.get(id)?) {
            Ok(candidate) => guard::check(&policy, &candidate.change)
                .err()
                .map(|wait| wait.sentence()),
            Err(why) => Some(why.to_owned()),
        }
    }

    /// Returns why the data keeps a member in the cluster.
    pub(crate) fn data_hold(
        &self,
        id: &ServerId,
        observation: &ClusterObservation,
        now: Instant,
    ) -> Option<Hold> {
        guard::data_hold(&self.policy(observation, now), id)
    }

    /// Names the data that `change` gives up.
    pub(crate) fn data_given_up(
        &self,
        change: &Change,
        observation: &ClusterObservation,
    ) -> Option<String> {
        if let Some((id, ..)) = pinned::takeover(change, observation) {
            return self.facts.placement.at_risk_in_takeover(id);
        }
        if self.facts.placement.is_pinned {
            return self.facts.placement.all_data();
        }
        let (Change::Remove(removed, _) | Change::RemoveAndPromote { voter: removed, .. }) = change
        else {
            return None;
        };
        self.facts.placement.at_risk(
            &removed.id,
            observation.list.members.get(&removed.id)?.is_up(),
        )
    }

    /// Returns the running voter that a layout change would remove, and why its data prevents that.
    pub(crate) fn layout_hold(
        &self,
        observation: &ClusterObservation,
        now: Instant,
    ) -> Option<(String, Hold)> {
        let policy = self.policy(observation, now);
        let (voter, _) = LayoutRules { policy }.candidate()?.removes?;
        Some((voter.name, guard::data_hold(&policy, &voter.id)?))
    }

    /// Evaluates an operator's request. The outer error delays it, and the inner one refuses it.
    pub(crate) fn request(
        &mut self,
        request: &OperatorRequest,
        observation: &ClusterObservation,
        now: Instant,
    ) -> Result<Result<RequestEvaluation, OperatorRequestRefused>, Hold> {
        let safeguards = &self.facts.safeguards;
        let optimistic = safeguards.assume_up(observation);
        self.timers.observe(&optimistic, now);
        if let OperatorRequest::Replace(id) = request
            && let Some(hold) = pinned::replacement_hold(&self.policy(observation, now), id)
        {
            return Err(hold);
        }
        let [if_up, if_down] = [&optimistic, observation]
            .map(|it| RequestPlanner::new(self.policy(it, now)).evaluate(request));
        let added = if let OperatorRequest::Add(node) = request {
            Some(*node)
        } else {
            None
        };
        let incompatible = self.facts.promotion_hold(added);
        let hold = match (&if_up, &if_down) {
            // With two unknown members, the request could remove the one that is up and keep the one that is down.
            (_, Ok(RequestEvaluation::Does(_))) if safeguards.unknown.len() > 1 => {
                safeguards.unknown_hold(observation)
            }
            (Ok(RequestEvaluation::Does(one)), Ok(RequestEvaluation::Does(other)))
                if one.step == other.step =>
            {
                guard::hold(&self.policy(observation, now), &one.step.change)
            }
            (_, Ok(RequestEvaluation::Waits(_))) if incompatible.is_some() => incompatible.cloned(),
            _ if if_up == if_down => None,
            _ => safeguards.unknown_hold(observation),
        };
        hold.map_or(Ok(if_down), Err)
    }

    /// Returns the server that must become a voter before `leaver` is removed, if one is worth waiting for.
    pub(crate) fn successor(
        &mut self,
        leaver: &ServerId,
        observation: &ClusterObservation,
        now: Instant,
    ) -> Option<NodeId> {
        let policy = PolicyEvaluator::with_facts(observation, &self.timers, &self.facts, now);
        let should_wait = self.succession.should_wait(&policy);
        succession::successor(&policy, leaver).filter(|_| should_wait)
    }

    /// Returns the dead voters that may be removed along with `change`.
    pub(crate) fn gone_beside(
        &self,
        change: &Change,
        observation: &ClusterObservation,
        now: Instant,
    ) -> BTreeSet<ServerId> {
        let policy = self.policy(observation, now);
        let is_requested = matches!(change, Change::Remove(_, Removal::Asked));
        let may_go = |id: &ServerId, voter: &ClusterMemberEntry| {
            (policy.is_due_for_replacement(id, voter) || is_requested && observation.is_dead(voter))
                && !self.facts.is_in_maintenance(voter)
                && self.facts.placement.at_risk(id, false).is_none()
        };
        observation
            .voters()
            .filter(|(id, voter)| may_go(id, voter))
            .map(|(id, _)| id.clone())
            .collect()
    }

    /// Counts a repair that has been applied towards the rate limit.
    pub(crate) fn record_repair(&mut self, now: Instant) {
        self.schedule.record(now);
    }

    pub(super) fn policy<'a>(
        &'a self,
        observation: &'a ClusterObservation,
        now: Instant,
    ) -> PolicyEvaluator<'a> {
        PolicyEvaluator::with_facts(observation, &self.timers, &self.facts, now)
    }
}
