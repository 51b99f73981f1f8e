//! Chooses the next membership change among those that the rules propose, or evaluates an operator's request.
//!
//! With a *pinned placement*, data is found by its member's ordinal, so any addition or removal reassigns it. A voter
//! that is down is then replaced by a *takeover*, in which an empty server gets its ordinal. A server is *unfit* if it
//! must not be added now, for example because of its version or a lack of disk space.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

use chronik_core::{bootstrap::ServerId, node::NodeId};

use super::{
    absence_timers::AbsenceTimers,
    auto_replace::{self, Unmet},
    candidate::Timeout,
    empty_hosts, guard,
    layout::LayoutRules,
    membership_change::{Change, Removal, Step},
    operator_request::{OperatorRequest, OperatorRequestRefused, RequestEvaluation},
    pinned,
    policy::PolicyEvaluator,
    policy_input::ClusterObservation,
    policy_output::PolicyOutcome,
    repair::RepairRules,
    replacement_outlook::{self, NoReplacement},
    request_planner::RequestPlanner,
    safeguards::Hold,
    schedule::{Schedule, Scheduled},
    succession::{self, SuccessionTimer},
    wait_reason::MembershipWaitReason,
};

/// The timers of the membership change rules.
///
/// If a member's health is unknown, a change must be allowed both if that member is up and if it is down.
#[derive(Debug, Clone, Default)]
pub struct Decider {
    pub(super) timers: AbsenceTimers,
    schedule: Schedule,
    succession: SuccessionTimer,
}

impl Decider {
    /// Updates the timers, and returns every allowed change: those that need no wait, then the others by due time.
    pub fn schedule(&mut self, observation: &ClusterObservation, now: Instant) -> Vec<Scheduled> {
        // `observation` lists the members whose health could not be checked as down, and `optimistic` lists them as up.
        // The timers follow the latter, so that no failure timer runs for a member that may be up.
        let optimistic = observation.assume_up();
        self.timers.observe(&optimistic, now);
        let optimistic_policy = PolicyEvaluator::new(&optimistic, &self.timers, now);
        self.schedule.observe(optimistic_policy);

        // A change must be allowed whether the unknown members are up or down, and is due at the later of the two times.
        let changes_if_up = self.timed_candidates(&optimistic_policy);
        let changes_if_down = self.timed_candidates(&self.policy(observation, now));
        let mut allowed = Vec::new();
        for if_down in changes_if_down {
            let change = &if_down.candidate.change;
            let Some(if_up) = changes_if_up
                .iter()
                .find(|if_up| if_up.candidate.change == *change)
            else {
                continue;
            };
            if if_up.due > if_down.due {
                allowed.push(if_up.clone());
            } else {
                allowed.push(if_down);
            }
        }

        // `false` sorts first, so the changes without a wait lead.
        allowed.sort_by_key(|scheduled| {
            let has_wait = scheduled.candidate.wait != Timeout::None;
            (has_wait, scheduled.due)
        });
        allowed
    }

    /// Returns the changes that `policy` allows, each with the time at which it is due.
    fn timed_candidates(&self, policy: &PolicyEvaluator<'_>) -> Vec<Scheduled> {
        policy
            .candidates()
            .into_iter()
            .filter_map(|candidate| self.schedule.time(policy, candidate))
            .collect()
    }

    /// Returns `step`, the change that is made now, with the reason why each other agent's join, promotion or removal
    /// must wait.
    ///
    /// Where a [`Hold`] explains an agent's wait better, the agent is listed in the returned map instead of in the
    /// outcome's `waits`.
    pub fn waits(
        &self,
        step: Option<Step>,
        observation: &ClusterObservation,
        now: Instant,
    ) -> (PolicyOutcome, BTreeMap<NodeId, Hold>) {
        let policy = self.policy(observation, now);
        let mut outcome = policy.outcome_for(step.clone());
        let mut holds = BTreeMap::new();

        // If an agent's reason would be different with the members of unknown health up, it is replaced by a hold that
        // names such a member.
        if let Some(hold) = observation.unknown_hold() {
            let optimistic = observation.assume_up();
            let waits_if_up = self.policy(&optimistic, now).outcome_for(step).waits;
            let uncertain = outcome
                .waits
                .extract_if(.., |node, wait| waits_if_up.get(node) != Some(wait));
            for (node, _) in uncertain {
                holds.insert(node, hold.clone());
            }
        }

        // The usual advice, to start or replace the learner, does not suit a host that waits without its data.
        for (_, learner) in observation.learners() {
            let Some(host) = empty_hosts::host_of_emptied_learner(&policy, learner) else {
                continue;
            };
            let is_host = |node: &NodeId| observation.agents.get(node) == Some(host);
            for (node, _) in outcome.waits.extract_if(.., |node, _| is_host(node)) {
                holds.insert(node, Hold::LearnerEmptied(learner.name.clone()));
            }
        }

        // The reason of an unfit server is replaced by the hold that says why it is unfit. For a server that is already
        // a member, only a hold that also prevents its promotion counts.
        for (&node, hold) in &observation.facts.unfit {
            let is_member = observation.member_of(node).is_some();
            let applies = !is_member || observation.facts.promotion_hold(Some(node)).is_some();
            if applies && outcome.waits.contains_key(&node) {
                outcome.waits.remove(&node);
                holds.insert(node, hold.clone());
            }
        }

        // With a pinned placement, a joining server may really be waiting for an operator's consent. That includes
        // one at the address of the voter that is down, which `joiners` leaves out.
        for (&node, agent) in &observation.agents {
            if !policy.is_candidate(node, agent) {
                continue;
            }

            let hold = match outcome.waits.get(&node) {
                // `InLine` means that the server has passed the admission checks, but those ignore the data. Its
                // addition may still be held back, because it would reassign the data or the version is unsupported.
                Some(MembershipWaitReason::InLine) => {
                    let is_removal = false;
                    pinned::reassignment(&policy, &agent.name, is_removal)
                }
                // The server waits for a voter that is down, whose takeover needs consent if it puts data at risk.
                Some(
                    MembershipWaitReason::VoterToReplace { voter, .. }
                    | MembershipWaitReason::VoterDown { voter },
                ) if observation.facts.placement.is_pinned => {
                    pinned::member_hold(&policy, &voter.id)
                        .or_else(|| auto_replace::countdown(&policy, &voter.name))
                }
                // That voter is not known to be dead yet.
                Some(MembershipWaitReason::AddressListed { member })
                    if observation.facts.placement.is_pinned =>
                {
                    let is_up = observation.list.members[&member.id].is_up();
                    if is_up {
                        pinned::replacement_hold(&policy, &member.id)
                    } else {
                        pinned::member_hold(&policy, &member.id)
                    }
                }
                _ => None,
            };
            if let Some(hold) = hold {
                outcome.waits.remove(&node);
                holds.insert(node, hold);
            }
        }
        (outcome, holds)
    }

    /// Returns why automatic repair plans nothing for the voter `id`, which is down. Returns `None` if a repair passes
    /// the quorum guard, or if repair does not apply: it is disabled, the quorum is lost, or the voter has yet to
    /// start.
    pub fn obstacle(
        &self,
        id: &ServerId,
        observation: &ClusterObservation,
        now: Instant,
    ) -> Option<String> {
        // A new voter that has yet to start has its own timeout.
        let policy = self.policy(observation, now);
        let is_starting = self.timers.not_up_since(id).is_some();
        if !policy.is_repair_enabled() || !policy.tally.has_quorum() || is_starting {
            return None;
        }

        // A takeover has its own conditions, which `data_hold` reports.
        if auto_replace::is_requested(&policy) {
            return None;
        }

        // Either the rules propose no repair, or the guard rejects the one that they propose.
        let voter = observation.list.members.get(id)?;
        let rules = RepairRules { policy };
        let candidate = match rules.repair(id, voter) {
            Ok(candidate) => candidate,
            Err(why) => return Some(why.to_owned()),
        };
        let wait = guard::check(&policy, &candidate.change).err()?;
        Some(wait.sentence())
    }

    /// Returns why `--auto-replace` could not replace a host of this cluster, whose voters are all up.
    pub fn auto_replace_obstacle(
        &self,
        observation: &ClusterObservation,
        now: Instant,
    ) -> Option<Unmet> {
        let policy = self.policy(observation, now);
        if policy.first_down(None).is_some() {
            return None;
        }
        auto_replace::obstacle_in_advance(&policy)
    }

    /// Returns why a voter whose host is terminated would not be replaced without an operator.
    pub fn replacement_obstacle(
        &self,
        observation: &ClusterObservation,
        now: Instant,
    ) -> Option<NoReplacement> {
        replacement_outlook::obstacle(&self.policy(observation, now))
    }

    /// Returns why the data keeps a member in the cluster.
    pub fn data_hold(
        &self,
        id: &ServerId,
        observation: &ClusterObservation,
        now: Instant,
    ) -> Option<Hold> {
        guard::data_hold(&self.policy(observation, now), id)
    }

    /// Returns the running voter that a layout change would remove, and why its data prevents that.
    pub fn layout_hold(
        &self,
        observation: &ClusterObservation,
        now: Instant,
    ) -> Option<(String, Hold)> {
        let policy = self.policy(observation, now);
        let (voter, _) = LayoutRules { policy }.candidate()?.removes?;
        Some((voter.name, guard::data_hold(&policy, &voter.id)?))
    }

    /// Evaluates an operator's request. The outer error delays it, and the inner one refuses it.
    pub fn request(
        &mut self,
        request: &OperatorRequest,
        observation: &ClusterObservation,
        now: Instant,
    ) -> Result<Result<RequestEvaluation, OperatorRequestRefused>, Hold> {
        let optimistic = observation.assume_up();
        self.timers.observe(&optimistic, now);

        let policy = self.policy(observation, now);
        // With a pinned placement, a replacement waits if the server's version is unsupported, or if the voter may
        // still run and use its ordinal.
        if let OperatorRequest::Replace(id) = request
            && let Some(hold) = pinned::replacement_hold(&policy, id)
        {
            return Err(hold);
        }

        // The request is evaluated with the members of unknown health up, and with them down.
        let if_up = RequestPlanner::new(self.policy(&optimistic, now)).evaluate(request);
        let if_down = RequestPlanner::new(policy).evaluate(request);
        match request_hold(&policy, request, &if_up, &if_down) {
            Some(hold) => Err(hold),
            None => Ok(if_down),
        }
    }

    /// Returns the server that must become a voter before `leaver` is removed, if one is worth waiting for.
    pub fn successor(
        &mut self,
        leaver: &ServerId,
        observation: &ClusterObservation,
        now: Instant,
    ) -> Option<NodeId> {
        let policy = PolicyEvaluator::new(observation, &self.timers, now);
        let should_wait = self.succession.should_wait(&policy);
        if !should_wait {
            return None;
        }
        succession::successor(&policy, leaver)
    }

    /// Returns the dead voters that may be removed along with `change`: those that have been dead for
    /// `--replace-failed` or, if `change` is a `Removal::Asked`, all of them. A voter that is in maintenance or holds
    /// needed data is left out.
    ///
    /// Some servers cannot forget one dead member without forgetting all of them, so their drivers need this list.
    pub fn gone_beside(
        &self,
        change: &Change,
        observation: &ClusterObservation,
        now: Instant,
    ) -> BTreeSet<ServerId> {
        let policy = self.policy(observation, now);
        // `Asked` marks an operator's removal, and two automatic ones: that of a layout change, and that of a learner
        // whose address cannot be updated. All three skip the wait for `--replace-failed`. A layout change is proposed
        // only while every voter is up, so only the other two can find a dead voter here.
        let is_requested = matches!(change, Change::Remove(_, Removal::Asked));

        let mut gone = BTreeSet::new();
        for (id, voter) in observation.voters() {
            let is_due = policy.is_due_for_replacement(id, voter)
                || (is_requested && observation.is_dead(voter));
            if !is_due || observation.facts.is_in_maintenance(voter) {
                continue;
            }

            let is_running = false;
            let holds_needed_data = observation
                .facts
                .placement
                .at_risk(id, is_running)
                .is_some();
            if !holds_needed_data {
                gone.insert(id.clone());
            }
        }
        gone
    }

    /// Counts a repair that has been applied towards the rate limit.
    pub fn record_repair(&mut self, now: Instant) {
        self.schedule.record(now);
    }

    pub(super) fn policy<'a>(
        &'a self,
        observation: &'a ClusterObservation,
        now: Instant,
    ) -> PolicyEvaluator<'a> {
        PolicyEvaluator::new(observation, &self.timers, now)
    }
}

/// Names the data that the cluster may lose through `change`, or returns `None` if no data is at risk.
pub fn data_given_up(change: &Change, observation: &ClusterObservation) -> Option<String> {
    let placement = &observation.facts.placement;
    // In a takeover, an empty server gets the ordinal of a member that is down.
    // Without consent, the guard allows only one that loses nothing.
    if pinned::takeover(change, observation).is_some() && !observation.facts.accepts_data_loss {
        return None;
    }
    // With a pinned placement, any other takeover, addition or removal can reassign all the data. No other kind of change is
    // told apart, because the only such server, Chronik, supports neither promotions nor address updates.
    if placement.is_pinned {
        return placement.all_data();
    }

    let (Change::Remove(removed, _) | Change::RemoveAndPromote { voter: removed, .. }) = change
    else {
        return None;
    };
    let is_running = observation.list.members.get(&removed.id)?.is_up();
    placement.at_risk(&removed.id, is_running)
}

/// Returns why a request must be delayed, or `None` if `if_down` stands as its result. `if_up` and `if_down` are the
/// results of the request with the members of unknown health assumed up and assumed down.
fn request_hold(
    policy: &PolicyEvaluator<'_>,
    request: &OperatorRequest,
    if_up: &Result<RequestEvaluation, OperatorRequestRefused>,
    if_down: &Result<RequestEvaluation, OperatorRequestRefused>,
) -> Option<Hold> {
    let safeguards = &policy.facts.safeguards;

    if let Ok(RequestEvaluation::Does(plan)) = if_down {
        // With two unknown members, the request could remove the one that is up and keep the one that is down.
        if safeguards.unknown.len() > 1 {
            return policy.observation.unknown_hold();
        }
        // If both evaluations plan the same step, the unknown health is irrelevant, and only the guard can delay that
        // step.
        if let Ok(RequestEvaluation::Does(plan_if_up)) = if_up
            && plan_if_up.step == plan.step
        {
            return guard::hold(policy, &plan.step.change);
        }
    }

    // A learner with the wrong version or data would otherwise wait for its promotion without being told why.
    if let Ok(RequestEvaluation::Waits(_)) = if_down
        && let OperatorRequest::Add(node) = request
        && let Some(hold) = policy.facts.promotion_hold(Some(*node))
    {
        return Some(hold.clone());
    }

    // Any other difference between the two results is due to a member of unknown health.
    if if_up == if_down {
        None
    } else {
        policy.observation.unknown_hold()
    }
}
