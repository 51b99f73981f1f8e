//! Computes the result of evaluating one observation: at most one membership change, and a reason for each agent that
//! must wait.

use std::collections::BTreeMap;

use super::{
    judge::{Judge, named},
    list::{Listed, Seen},
    look::Agent,
    step::{Change, Step},
    wait::Wait,
};
use crate::{bootstrap::ServerId, node::NodeId};

/// Result of evaluating the membership change rules against one observation of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outlook {
    /// The change to apply now, if any. It must be applied or discarded before the next observation.
    pub step: Option<Step>,
    /// The reason why each agent is waiting for its server to be added, promoted or removed. Each agent is sent its own
    /// reason.
    pub waits: BTreeMap<NodeId, Wait>,
}

impl Judge<'_> {
    /// Returns the first change that the rules allow, and the reasons of the agents that must wait.
    pub(super) fn outlook(&self) -> Outlook {
        self.outlook_for(self.steps().into_iter().next())
    }

    /// Returns `step` together with the wait reasons of the agents that it does not affect.
    pub(super) fn outlook_for(&self, step: Option<Step>) -> Outlook {
        let agents = self.look.agents.iter().map(|(node, agent)| (*node, agent));
        let waits = agents
            .filter(|(node, _)| !step.as_ref().is_some_and(|step| self.is_about(&step.change, *node)))
            .filter_map(|(node, agent)| Some((node, self.wait(node, agent)?)))
            .collect();
        Outlook { step, waits }
    }

    /// Returns true if the change adds, promotes or removes this agent's server.
    fn is_about(&self, change: &Change, node: NodeId) -> bool {
        let is_of = |id: &ServerId| self.look.list.members.get(id).is_some_and(|it| it.node == Some(node));
        match change {
            Change::AdmitLearner(newcomer) | Change::AdmitVoter(newcomer) => newcomer.node == node,
            Change::Promote(member) | Change::Remove(member, _) => is_of(&member.id),
            Change::RemoveAndPromote { voter, learner } => is_of(&voter.id) || is_of(&learner.id),
            Change::UpdateAddress { .. } => false,
        }
    }

    /// Returns the reason why an agent is waiting for a membership change, or `None` if it is not waiting.
    fn wait(&self, node: NodeId, agent: &Agent) -> Option<Wait> {
        if !agent.is_alive() {
            return None;
        }
        match self.look.member_of(node) {
            Some((id, member)) if agent.is_leaving => {
                Some(self.quorum().and_then(|()| self.may_leave(id, member)).err().unwrap_or(Wait::InLine))
            }
            Some((id, learner)) if !learner.is_voter => Some(self.learner_waits(id, learner)),
            Some(_) => None,
            None if !self.is_candidate(node, agent) => None,
            None => Some(self.joiner_waits(node, agent)),
        }
    }

    /// Checks that the cluster has the quorum that any membership change needs.
    ///
    /// # Errors
    /// Fails if fewer than a majority of the voters are up.
    pub(super) fn quorum(&self) -> Result<(), Wait> {
        let (up, voters) = (self.tally.up, self.tally.voters);
        if self.bears(self.tally) { Ok(()) } else { Err(Wait::QuorumLost { up, voters }) }
    }

    fn joiner_waits(&self, node: NodeId, agent: &Agent) -> Wait {
        let has_learners = self.look.list.kind.has_learners();
        let room = || if has_learners { self.may_learn() } else { self.may_vote_at_once() };
        let all = self.may_join(agent).and_then(|()| self.quorum()).and_then(|()| room());
        all.and_then(|()| self.newcomer(node, agent)).err().unwrap_or(Wait::InLine)
    }

    /// Returns the reason why a learner has not been promoted.
    pub(super) fn learner_waits(&self, id: &ServerId, learner: &Listed) -> Wait {
        match learner.seen {
            Seen::Down => self.not_up_yet(id, learner),
            Seen::Up => Wait::CatchingUp,
            Seen::CaughtUp => self.quorum().and_then(|()| self.may_vote()).err().unwrap_or(Wait::InLine),
        }
    }

    /// Checks whether the cluster's state allows a caught-up learner to be promoted.
    ///
    /// # Errors
    /// Returns the reason why the promotion must wait.
    pub(super) fn may_vote(&self) -> Result<(), Wait> {
        match self.first_down(None) {
            Some((id, voter)) if self.look.is_gone(voter) && !(self.has_place() && self.may_grow()) => {
                Err(self.down(id, voter))
            }
            _ if !self.has_place() => Err(self.enough()),
            Some((id, voter)) if !self.may_grow() => Err(self.down(id, voter)),
            _ => Ok(()),
        }
    }

    /// Returns the wait reason for a member that is not up: it has not started yet, is confirmed dead, or is
    /// unreachable.
    pub(super) fn absent(&self, id: &ServerId, voter: &Listed) -> Wait {
        if self.times.not_up_since(id).is_some() {
            return self.not_up_yet(id, voter);
        }
        if self.look.is_gone(voter) {
            self.down(id, voter)
        } else {
            Wait::VoterDown { voter: named(id, voter) }
        }
    }
}
