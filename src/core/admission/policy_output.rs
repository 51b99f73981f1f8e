//! Computes the result of evaluating one observation: at most one membership change, and a reason for each agent that
//! must wait.

use std::collections::BTreeMap;

use super::{
    member_list::{ClusterMemberEntry, ObservedHealth},
    membership_change::{Change, Step},
    policy::{PolicyEvaluator, named_member},
    policy_input::Agent,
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
    /// Picks the most preferred membership change that the rules allow. The result also says why each other pending
    /// join, promotion or removal must wait.
    pub(super) fn outcome(&self) -> PolicyOutcome {
        self.outcome_for(self.allowed_steps().into_iter().next())
    }

    /// Builds the result in which `step` is the membership change to apply now. For every other agent whose server is
    /// waiting to be added, promoted or removed, the result says why it must wait.
    pub(super) fn outcome_for(&self, step: Option<Step>) -> PolicyOutcome {
        let agents = self.observation.agents.iter().map(|(node, agent)| (*node, agent));
        let waits = agents
            .filter(|(node, _)| !step.as_ref().is_some_and(|step| self.affects(&step.change, *node)))
            .filter_map(|(node, agent)| Some((node, self.wait_reason(node, agent)?)))
            .collect();
        PolicyOutcome { step, waits }
    }

    /// Returns true if the change adds, promotes or removes this agent's server.
    fn affects(&self, change: &Change, node: NodeId) -> bool {
        let is_of =
            |id: &ServerId| self.observation.list.members.get(id).is_some_and(|it| it.node == Some(node));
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
                self.check_quorum()
                    .and_then(|()| self.check_can_leave(id, member))
                    .err()
                    .unwrap_or(MembershipWaitReason::InLine),
            ),
            Some((id, learner)) if !learner.is_voter => Some(self.learner_wait_reason(id, learner)),
            Some(_) => None,
            None if !self.is_candidate(node, agent) => None,
            None => Some(self.joiner_wait_reason(node, agent)),
        }
    }

    /// Checks that the cluster has the quorum that any membership change needs.
    ///
    /// # Errors
    /// Fails if fewer than a majority of the voters are up.
    pub(super) fn check_quorum(&self) -> Result<(), MembershipWaitReason> {
        let (up, voters) = (self.tally.up, self.tally.voters);
        if self.has_quorum(self.tally) {
            Ok(())
        } else {
            Err(MembershipWaitReason::QuorumLost { up, voters })
        }
    }

    fn joiner_wait_reason(&self, node: NodeId, agent: &Agent) -> MembershipWaitReason {
        let has_learners = self.observation.list.kind.has_learners();
        let check_capacity =
            || if has_learners { self.check_can_add_learner() } else { self.check_can_add_voter() };
        let all =
            self.check_can_join(agent).and_then(|()| self.check_quorum()).and_then(|()| check_capacity());
        all.and_then(|()| self.joining_server(node, agent)).err().unwrap_or(MembershipWaitReason::InLine)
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
                if self.observation.is_dead(voter) && !(self.is_below_voter_limit() && self.may_grow()) =>
            {
                Err(self.voter_down_reason(id, voter))
            }
            _ if !self.is_below_voter_limit() => Err(self.voter_limit_reason()),
            Some((id, voter)) if !self.may_grow() => Err(self.voter_down_reason(id, voter)),
            _ => Ok(()),
        }
    }

    /// Explains why a member that is down blocks a membership change: it has not started yet, is confirmed dead, or is
    /// unreachable.
    pub(super) fn absence_reason(&self, id: &ServerId, voter: &ClusterMemberEntry) -> MembershipWaitReason {
        if self.timers.not_up_since(id).is_some() {
            return self.not_started_reason(id, voter);
        }
        if self.observation.is_dead(voter) {
            self.voter_down_reason(id, voter)
        } else {
            MembershipWaitReason::VoterDown { voter: named_member(id, voter) }
        }
    }
}
