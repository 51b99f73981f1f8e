//! Computes the result of evaluating one observation: at most one membership change, and a reason for each agent that
//! must wait.

use std::collections::BTreeMap;

use chronik_core::{bootstrap::ServerId, node::NodeId};

use super::{
    address_order::Availability,
    auto_replace,
    candidate::Candidate,
    guard,
    layout::LayoutRules,
    member_list::{ClusterMemberEntry, ObservedHealth},
    membership_change::{Change, Removal, Step},
    policy::{PolicyEvaluator, named_member},
    policy_input::Agent,
    repair::RepairRules,
    wait_reason::MembershipWaitReason,
};

/// Result of evaluating the membership change rules against one observation of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PolicyOutcome {
    /// The change to apply now, if any. It must be applied or discarded before the next observation.
    pub step: Option<Step>,
    /// The reason why each agent is waiting for its server to be added, promoted or removed. Each agent is sent its own
    /// reason.
    pub waits: BTreeMap<NodeId, MembershipWaitReason>,
}

impl PolicyEvaluator<'_> {
    /// Returns every automatic change that passes the guard, due or not, in order of preference. The order does not
    /// affect safety: the model check explores all orders.
    pub(super) fn candidates(&self) -> Vec<Candidate> {
        let (blocked_moves, mut moves): (Vec<_>, Vec<_>) = self
            .address_updates()
            .into_iter()
            .partition(|change| self.availability(change) == Availability::Taken);
        moves.sort_by_key(|change| self.availability(change));

        let mut candidates = Vec::new();
        candidates.extend(moves.into_iter().map(Candidate::from));
        candidates.extend(RepairRules { policy: *self }.candidates());
        candidates.extend(auto_replace::candidates(self));
        // A repair may free the address.
        candidates.extend(blocked_moves.into_iter().map(Candidate::from));
        candidates.extend(self.promotions().into_iter().map(Candidate::from));
        candidates.extend(self.admissions().into_iter().map(Candidate::from));
        candidates.extend(LayoutRules { policy: *self }.candidate());

        candidates.retain(|candidate| self.passes_guard(candidate));
        candidates
    }

    /// Returns true if an automatic change is safe for the quorum, for the data and for the maintenance turn.
    fn passes_guard(&self, candidate: &Candidate) -> bool {
        let is_safe = self.tally.voters > 0
            && guard::check(self, &candidate.change).is_ok()
            && guard::hold(self, &candidate.change).is_none();
        if !is_safe || guard::interrupts_turn(self, candidate) {
            return false;
        }

        // The data must also allow the removal that the change leads to. This matters for a move between zones, which
        // begins with a promotion and must not begin if it cannot finish.
        match &candidate.removes {
            Some((member, _)) => guard::data_hold(self, &member.id).is_none(),
            None => true,
        }
    }

    /// Returns the changes that need no further wait.
    #[cfg(test)]
    pub(super) fn allowed_steps(&self) -> Vec<Step> {
        let due = self
            .candidates()
            .into_iter()
            .filter(|candidate| candidate.wait == super::candidate::Timeout::None);
        due.map(|candidate| self.conditional_step(candidate.change))
            .collect()
    }

    /// Builds the result in which `step` is the membership change to apply now. For every other agent whose server is
    /// waiting to be added, promoted or removed, the result says why it must wait.
    pub(super) fn outcome_for(&self, step: Option<Step>) -> PolicyOutcome {
        let mut waits = BTreeMap::new();
        for (&node, agent) in &self.observation.agents {
            let is_subject_of_step = step
                .as_ref()
                .is_some_and(|step| self.affects(&step.change, node));
            if !is_subject_of_step && let Some(reason) = self.wait_reason(node, agent) {
                waits.insert(node, reason);
            }
        }
        PolicyOutcome { step, waits }
    }

    /// Returns true if the change adds, promotes or removes this agent's server.
    fn affects(&self, change: &Change, node: NodeId) -> bool {
        let members = &self.observation.list.members;
        let is_agents_member = |id: &ServerId| {
            members
                .get(id)
                .is_some_and(|member| member.node == Some(node))
        };

        match change {
            Change::AdmitLearner(joiner) | Change::AdmitVoter(joiner) => joiner.node == node,
            Change::Promote(member) | Change::Remove(member, _) => is_agents_member(&member.id),
            Change::RemoveAndPromote { voter, learner } => {
                is_agents_member(&voter.id) || is_agents_member(&learner.id)
            }
            Change::UpdateAddress { .. } => false,
        }
    }

    /// Returns why an agent's server is waiting to be added, to be removed (if the agent is leaving) or to be promoted.
    /// Returns `None` if the agent is not alive, or if its server is a voter that stays or a non-member that cannot
    /// become one.
    fn wait_reason(&self, node: NodeId, agent: &Agent) -> Option<MembershipWaitReason> {
        if !agent.is_alive() {
            return None;
        }

        let Some((id, member)) = self.observation.member_of(node) else {
            if !self.is_candidate(node, agent) {
                return None;
            }
            return Some(reason_or_in_line(self.check_admission(node, agent)));
        };

        if agent.is_leaving {
            let departure = Change::Remove(named_member(id, member), Removal::Leaves);
            return Some(reason_or_in_line(guard::check(self, &departure)));
        }
        if member.is_voter {
            return None;
        }
        Some(self.learner_wait_reason(id, member))
    }

    /// Checks everything that the automatic addition of an agent's server needs.
    fn check_admission(&self, node: NodeId, agent: &Agent) -> Result<(), MembershipWaitReason> {
        let may_join = self.check_can_join(agent);
        // The remedy for a missing key is `voters add`, but a voter that is down calls for `voters replace`.
        if may_join == Err(MembershipWaitReason::NoGroupKey)
            && let Some((id, voter)) = self.observation.voters().find(|(_, voter)| !voter.is_up())
        {
            return Err(self.voter_down_reason(id, voter));
        }
        may_join?;

        self.check_quorum()?;
        if self.observation.list.kind.has_learners() {
            self.check_can_add_learner()?;
        } else {
            self.check_can_add_voter()?;
        }

        // This fails if the server needs an ordinal and none can be assigned.
        self.joining_server(node, agent)?;
        Ok(())
    }

    /// Returns the reason why a learner has not been promoted.
    pub(super) fn learner_wait_reason(
        &self,
        id: &ServerId,
        learner: &ClusterMemberEntry,
    ) -> MembershipWaitReason {
        match learner.seen {
            ObservedHealth::Down => self.not_started_reason(id, learner),
            ObservedHealth::Up => MembershipWaitReason::CatchingUp,
            ObservedHealth::CaughtUp => {
                reason_or_in_line(self.check_quorum().and_then(|()| self.check_can_promote()))
            }
        }
    }

    /// Checks whether the cluster's state allows a caught-up learner to be promoted.
    ///
    /// # Errors
    /// Returns the reason why the promotion must wait.
    pub(super) fn check_can_promote(&self) -> Result<(), MembershipWaitReason> {
        self.check_room_for_voter()?;
        self.check_may_grow()
    }
}

/// Returns the reason why a check has failed. If it has passed, the change is said to wait for another that comes
/// first. The checks ignore holds, so it may really be waiting for one of those.
fn reason_or_in_line(check: Result<(), MembershipWaitReason>) -> MembershipWaitReason {
    check.err().unwrap_or(MembershipWaitReason::InLine)
}
