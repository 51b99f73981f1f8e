//! Computes the result of evaluating one observation: at most one membership change, and a reason for each agent that
//! must wait.

use std::collections::BTreeMap;

use super::{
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
use crate::{bootstrap::ServerId, node::NodeId};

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
        let mut candidates: Vec<_> = self
            .address_updates()
            .into_iter()
            .map(Candidate::from)
            .collect();
        candidates.extend(RepairRules { policy: *self }.candidates());
        candidates.extend(
            self.promotions()
                .into_iter()
                .chain(self.admissions())
                .map(Candidate::from),
        );
        candidates.extend(LayoutRules { policy: *self }.candidate());
        candidates.retain(|it| {
            self.tally.voters > 0
                && guard::check(self, &it.change).is_ok()
                && guard::hold(self, &it.change).is_none()
                && !guard::interrupts_turn(self, it)
                // A move between zones must not begin if it cannot finish.
                && it.removes.as_ref().is_none_or(|(member, _)| guard::data_hold(self, &member.id).is_none())
        });
        candidates
    }

    /// Returns the changes that need no further wait.
    #[cfg(test)]
    pub(super) fn allowed_steps(&self) -> Vec<Step> {
        let due = self
            .candidates()
            .into_iter()
            .filter(|it| it.wait == super::candidate::Timeout::None);
        due.map(|it| self.conditional_step(it.change)).collect()
    }

    /// Builds the result in which `step` is the membership change to apply now. For every other agent whose server is
    /// waiting to be added, promoted or removed, the result says why it must wait.
    pub(super) fn outcome_for(&self, step: Option<Step>) -> PolicyOutcome {
        let agents = self
            .observation
            .agents
            .iter()
            .map(|(node, agent)| (*node, agent));
        let waits = agents
            .filter(|(node, _)| {
                !step
                    .as_ref()
                    .is_some_and(|step| self.affects(&step.change, *node))
            })
            .filter_map(|(node, agent)| Some((node, self.wait_reason(node, agent)?)))
            .collect();
        PolicyOutcome { step, waits }
    }

    /// Returns true if the change adds, promotes or removes this agent's server.
    fn affects(&self, change: &Change, node: NodeId) -> bool {
        let is_of = |id: &ServerId| {
            self.observation
                .list
                .members
                .get(id)
                .is_some_and(|it| it.node == Some(node))
        };
        match change {
            Change::AdmitLearner(joiner) | Change::AdmitVoter(joiner) => joiner.node == node,
            Change::Promote(member) | Change::Remove(member, _) => is_of(&member.id),
            Change::RemoveAndPromote { voter, learner } => is_of(&voter.id) || is_of(&learner.id),
            Change::UpdateAddress { .. } => false,
        }
    }

    /// Returns the reason why an agent is waiting for a membership change, or `None` if it is not waiting.
    fn wait_reason(&self, node: NodeId, agent: &Agent) -> Option<MembershipWaitReason> {
        if !agent.is_alive() {
            return None;
        }
        match self.observation.member_of(node) {
            Some((id, member)) if agent.is_leaving => Some(
                guard::check(
                    self,
                    &Change::Remove(named_member(id, member), Removal::Leaves),
                )
                .err()
                .unwrap_or(MembershipWaitReason::InLine),
            ),
            Some((id, learner)) if !learner.is_voter => Some(self.learner_wait_reason(id, learner)),
            Some(_) => None,
            None if !self.is_candidate(node, agent) => None,
            None => Some(self.joiner_wait_reason(node, agent)),
        }
    }

    fn joiner_wait_reason(&self, node: NodeId, agent: &Agent) -> MembershipWaitReason {
        let has_learners = self.observation.list.kind.has_learners();
        let check_capacity = || {
            if has_learners {
                self.check_can_add_learner()
            } else {
                self.check_can_add_voter()
            }
        };
        let all = self
            .check_can_join(agent)
            .and_then(|()| self.check_quorum())
            .and_then(|()| check_capacity());
        all.and_then(|()| self.joining_server(node, agent))
            .err()
            .unwrap_or(MembershipWaitReason::InLine)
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
            ObservedHealth::CaughtUp => self
                .check_quorum()
                .and_then(|()| self.check_can_promote())
                .err()
                .unwrap_or(MembershipWaitReason::InLine),
        }
    }

    /// Checks whether the cluster's state allows a caught-up learner to be promoted.
    ///
    /// # Errors
    /// Returns the reason why the promotion must wait.
    pub(super) fn check_can_promote(&self) -> Result<(), MembershipWaitReason> {
        match self.first_down(None) {
            Some((id, voter))
                if self.observation.is_dead(voter)
                    && !(self.is_below_voter_limit() && self.may_grow()) =>
            {
                Err(self.voter_down_reason(id, voter))
            }
            _ if !self.is_below_voter_limit() => Err(self.voter_limit_reason()),
            Some((id, voter)) if !self.may_grow() => Err(self.voter_down_reason(id, voter)),
            _ => Ok(()),
        }
    }
}
