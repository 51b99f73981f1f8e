//! Plans the membership changes that an operator requests.
//!
//! The rules are those for automatic changes, relaxed where the operator knows more than the agents. A request may
//! exceed `--voters`, work without a gossip encryption key, replace a voter that is not confirmed dead, and add a
//! second voter to a single-voter cluster without learners. Only that last case leaves the cluster without a quorum,
//! until the new server starts, and the plan warns about it.

use super::{
    guard,
    majority::VoterTally,
    member_list::ClusterMemberEntry,
    membership_change::{Change, JoiningServer, Removal},
    operator_request::{
        HasGroupKey, Note, OperatorRequest, OperatorRequestRefused, Plan, PlannedStep,
        RequestEvaluation,
    },
    pinned,
    policy::{PolicyEvaluator, named_member},
    policy_input::{Agent, AgentServerState},
    wait_reason::MembershipWaitReason,
};
use crate::{
    bootstrap::ServerId,
    node::{NodeId, Role},
};

/// Result of evaluating an operator's membership change request.
type PlannerResult = Result<RequestEvaluation, OperatorRequestRefused>;

/// Evaluator that turns an operator's membership change request into a plan.
pub(super) struct RequestPlanner<'a> {
    policy: PolicyEvaluator<'a>,
}

impl<'a> RequestPlanner<'a> {
    pub(super) fn new(policy: PolicyEvaluator<'a>) -> Self {
        Self { policy }
    }

    /// Evaluates a request to add, remove or replace a voter.
    ///
    /// # Errors
    /// Fails if the request is refused. The error gives the cause and the fix.
    pub(super) fn evaluate(&self, request: &OperatorRequest) -> PlannerResult {
        match request {
            OperatorRequest::Add(node) => self.add(*node),
            OperatorRequest::Remove(id) => self.remove(id),
            OperatorRequest::Replace(id) => self.replace(id),
        }
    }

    fn add(&self, node: NodeId) -> PlannerResult {
        let agent = self
            .policy
            .observation
            .agents
            .get(&node)
            .ok_or(OperatorRequestRefused::UnknownAgent(node))?;
        match self.policy.observation.member_of(node) {
            Some((_, member)) if member.is_voter && member.is_up() => Ok(RequestEvaluation::Done),
            Some((id, member)) if member.is_voter => Ok(RequestEvaluation::Waits(
                self.policy.absence_reason(id, member),
            )),
            Some((id, learner)) => self.promote_learner(id, learner),
            None => self.add_joining_server(node, agent),
        }
    }

    /// Plans the promotion of an existing learner.
    fn promote_learner(&self, id: &ServerId, learner: &ClusterMemberEntry) -> PlannerResult {
        self.policy
            .check_quorum()
            .map_err(OperatorRequestRefused::For)?;
        self.check_member_eligible(learner)?;
        if !self.policy.is_promotable(learner) {
            return Ok(RequestEvaluation::Waits(
                self.policy.learner_wait_reason(id, learner),
            ));
        }
        let notes = self.growth_notes(true);
        self.build_plan(
            Change::Promote(named_member(id, learner)),
            Vec::new(),
            notes,
        )
    }

    /// Plans the addition of a server that is not yet a member.
    fn add_joining_server(&self, node: NodeId, agent: &Agent) -> PlannerResult {
        check_agent_eligible(agent)?;
        self.policy
            .check_quorum()
            .map_err(OperatorRequestRefused::For)?;
        self.policy
            .check_has_no_data(agent)
            .and_then(|()| self.policy.check_address_unused(agent))
            .map_err(OperatorRequestRefused::For)?;
        if self.policy.observation.settings.has_group_key && !agent.is_proven {
            return Err(OperatorRequestRefused::For(MembershipWaitReason::NotProven));
        }
        let joiner = self
            .policy
            .joining_server(node, agent)
            .map_err(OperatorRequestRefused::For)?;
        let name = agent.name.clone();
        if self.policy.observation.list.kind.has_learners() {
            let mut notes = self.growth_notes(true);
            notes.retain(|note| !matches!(note, Note::Spare { .. }));
            notes.extend(guard::check_growth(&self.policy).err().map(Note::VoteAfter));
            let then = vec![PlannedStep::Starts(name.clone()), PlannedStep::Votes(name)];
            return self.admit_learner(joiner, then, notes);
        }
        let mut notes = self.growth_notes(false);
        if self.policy.tally.voters == 1 {
            notes.push(Note::NoQuorumUntilUp(name.clone()));
        }
        self.build_plan(
            Change::AdmitVoter(joiner),
            vec![PlannedStep::Starts(name)],
            notes,
        )
    }

    fn remove(&self, id: &ServerId) -> PlannerResult {
        let Some(member) = self.policy.observation.list.members.get(id) else {
            return Ok(RequestEvaluation::Done);
        };
        let notes = if member.is_voter {
            self.notes(self.policy.tally.without_voter(member.is_up()))
        } else {
            Vec::new()
        };
        self.build_plan(
            Change::Remove(named_member(id, member), Removal::Asked),
            Vec::new(),
            notes,
        )
    }

    fn replace(&self, id: &ServerId) -> PlannerResult {
        let voter = self
            .policy
            .observation
            .list
            .members
            .get(id)
            .ok_or_else(|| OperatorRequestRefused::NotListed(id.clone()))?;
        if !voter.is_voter {
            return Err(OperatorRequestRefused::NoVoter(named_member(id, voter)));
        }
        self.policy
            .check_quorum()
            .map_err(OperatorRequestRefused::For)?;
        if self.policy.facts.placement.is_pinned && !voter.is_up() {
            return self.take_over(id, voter);
        }
        if let Some(change) = self.policy.swap(id, voter) {
            let rest = self
                .policy
                .tally
                .without_voter(voter.is_up())
                .with_voter(true);
            return self.build_plan(change, Vec::new(), self.notes(rest));
        }
        if let Some((_, learner)) = self.policy.promotable_learners().next() {
            return self.replace_by_removing_first(
                id,
                voter,
                vec![PlannedStep::Votes(learner.name.clone())],
                None,
            );
        }
        if let Some(agent) = self.in_place_replacement(voter) {
            return self.replace_by_removing_first(
                id,
                voter,
                self.join_steps(agent),
                Some(&agent.name),
            );
        }
        if self.policy.observation.list.kind.has_learners() {
            return self.replace_with_learner(id, voter);
        }
        match self.policy.joiners().next() {
            Some((_, agent)) => {
                self.replace_by_removing_first(id, voter, self.join_steps(agent), None)
            }
            None => Err(self.no_replacement_error(id, voter)),
        }
    }

    /// Plans to give the ordinal of a voter that is down to an empty server.
    fn take_over(&self, id: &ServerId, voter: &ClusterMemberEntry) -> PlannerResult {
        let (node, agent) = pinned::successor(&self.policy, voter)
            .ok_or_else(|| self.no_replacement_error(id, voter))?;
        // Only the agents record the takeover, so it needs the same majority of them as a new ordinal.
        let joiner = self
            .policy
            .joining_server(node, agent)
            .map_err(OperatorRequestRefused::For)?;
        let change = Change::AdmitVoter(JoiningServer {
            number: voter.number,
            ..joiner
        });
        self.build_plan(
            change,
            vec![PlannedStep::Starts(agent.name.clone())],
            Vec::new(),
        )
    }

    /// Plans how to replace a voter with a new server that first joins as a learner. Normally the learner is added
    /// before the old voter is removed. The order is reversed if the old voter is down and the cluster accepts no
    /// learners while a voter is down, as with etcd.
    fn replace_with_learner(&self, id: &ServerId, voter: &ClusterMemberEntry) -> PlannerResult {
        if let Some((learner_id, learner)) = self.policy.viable_learners().next() {
            return Ok(RequestEvaluation::Waits(
                self.policy.learner_wait_reason(learner_id, learner),
            ));
        }
        let (node, agent) = self
            .policy
            .joiners()
            .next()
            .ok_or_else(|| self.no_replacement_error(id, voter))?;
        if !voter.is_up() && !self.policy.observation.list.kind.admits_beside_the_dead {
            return self.replace_by_removing_first(id, voter, self.join_steps(agent), None);
        }
        // The replacement begins only if it can finish.
        self.remove(id)?;
        let joiner = self
            .policy
            .joining_server(node, agent)
            .map_err(OperatorRequestRefused::For)?;
        let learner = agent.name.clone();
        let then = vec![
            PlannedStep::Starts(learner.clone()),
            PlannedStep::Swapped {
                voter: named_member(id, voter),
                learner,
            },
        ];
        self.admit_learner(joiner, then, Vec::new())
    }

    /// Plans the addition of a learner, or first the removal of an abandoned one that holds its slot.
    fn admit_learner(
        &self,
        joiner: JoiningServer,
        then: Vec<PlannedStep>,
        notes: Vec<Note>,
    ) -> PlannerResult {
        let blocking = self.policy.blocking_learner();
        let change = blocking.map_or(Change::AdmitLearner(joiner), |it| {
            Change::Remove(it, Removal::NotUp)
        });
        self.build_plan(change, then, notes)
    }

    /// Plans a replacement that starts by removing the old voter.
    fn replace_by_removing_first(
        &self,
        id: &ServerId,
        voter: &ClusterMemberEntry,
        then: Vec<PlannedStep>,
        own: Option<&str>,
    ) -> PlannerResult {
        let mut notes = self.notes(self.policy.tally.without_voter(voter.is_up()));
        let needs_manual_add = own.filter(|_| !self.policy.observation.settings.has_group_key);
        notes.extend(needs_manual_add.map(|name| Note::AddAfterwards(name.to_owned())));
        self.build_plan(
            Change::Remove(named_member(id, voter), Removal::Asked),
            then,
            notes,
        )
    }

    /// Returns an agent whose server can replace this voter only after the voter is removed: either the voter's own
    /// agent, if its server has lost its data or keeps failing on it, or a new agent at the same address.
    fn in_place_replacement(&self, voter: &ClusterMemberEntry) -> Option<&Agent> {
        if voter.is_up() {
            return None;
        }
        let is_empty = |agent: &&Agent| {
            let is_empty = matches!(
                agent.server,
                AgentServerState::Blank | AgentServerState::Waiting | AgentServerState::Lost
            );
            is_empty && check_agent_eligible(agent).is_ok()
        };
        let same_address = |(node, agent): (&NodeId, &Agent)| {
            let is_free = self.policy.observation.member_of(*node).is_none();
            is_free && voter.address.is_some() && voter.address == agent.address
        };
        let can_rebuild = voter
            .node
            .is_some_and(|node| self.policy.facts.rebuildable.contains(&node));
        let mut agents = self.policy.observation.agents.iter();
        let own = self
            .policy
            .observation
            .agent_of(voter)
            .filter(|agent| is_empty(agent) || can_rebuild);
        own.or_else(|| {
            agents
                .find(|(node, agent)| same_address((node, agent)) && is_empty(agent))
                .map(|it| it.1)
        })
    }

    /// Returns the steps by which a joining server becomes a running voter.
    fn join_steps(&self, agent: &Agent) -> Vec<PlannedStep> {
        let name = agent.name.clone();
        if self.policy.observation.list.kind.has_learners() {
            return vec![PlannedStep::Starts(name.clone()), PlannedStep::Votes(name)];
        }
        vec![
            PlannedStep::Admitted(name.clone()),
            PlannedStep::Starts(name),
        ]
    }

    fn no_replacement_error(
        &self,
        id: &ServerId,
        voter: &ClusterMemberEntry,
    ) -> OperatorRequestRefused {
        OperatorRequestRefused::NoNewcomer(
            named_member(id, voter),
            HasGroupKey(self.policy.observation.settings.has_group_key),
        )
    }

    fn check_member_eligible(
        &self,
        member: &ClusterMemberEntry,
    ) -> Result<(), OperatorRequestRefused> {
        self.policy
            .observation
            .agent_of(member)
            .map_or(Ok(()), check_agent_eligible)
    }

    fn build_plan(
        &self,
        change: Change,
        then: Vec<PlannedStep>,
        notes: Vec<Note>,
    ) -> PlannerResult {
        guard::check(&self.policy, &change).map_err(OperatorRequestRefused::For)?;
        Ok(RequestEvaluation::Does(Plan {
            step: self.policy.conditional_step(change),
            then,
            notes,
        }))
    }

    /// Returns the notes for the operator about adding one voter.
    fn growth_notes(&self, is_up: bool) -> Vec<Note> {
        let new = self.policy.tally.with_voter(is_up);
        let mut notes = self.notes(new);
        let max = self.policy.observation.max_voters();
        notes.extend((new.voters > max).then_some(Note::Beyond { most: max }));
        notes
    }

    /// Returns the notes for the operator about the new voter count: a change in fault tolerance, or an even number of
    /// voters.
    fn notes(&self, new: VoterTally) -> Vec<Note> {
        let (before, after) = (
            self.policy.tally.failures_tolerated(),
            new.failures_tolerated(),
        );
        let spare = (before != after).then_some(Note::Spare { before, after });
        let even = (new.is_even() && new.voters > 0).then_some(Note::Even { voters: new.voters });
        spare.into_iter().chain(even).collect()
    }
}

/// Checks that an agent is eligible to have its server added: it is alive, is not an observer and is not leaving.
fn check_agent_eligible(agent: &Agent) -> Result<(), OperatorRequestRefused> {
    if agent.role == Role::Observer {
        return Err(OperatorRequestRefused::Observer(agent.name.clone()));
    }
    if !agent.is_alive() {
        return Err(OperatorRequestRefused::NotAlive(agent.name.clone()));
    }
    if agent.is_leaving {
        Err(OperatorRequestRefused::Leaves(agent.name.clone()))
    } else {
        Ok(())
    }
}
