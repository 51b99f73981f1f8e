//! Plans the membership changes that an operator requests.
//!
//! The rules are those for automatic changes, relaxed where the operator knows more than the agents. A request may
//! exceed `--voters`, work without a gossip encryption key, replace a voter that is not confirmed dead, and add a
//! second voter to a single-voter cluster without learners. Only that last case leaves the cluster without a quorum,
//! until the new server starts, and the plan warns about it.

use chronik_core::{
    bootstrap::ServerId,
    node::{NodeId, Role},
};

use super::{
    empty_hosts, guard,
    majority::VoterTally,
    member_list::ClusterMemberEntry,
    membership_change::{Change, JoiningServer, Removal},
    operator_request::{
        Note, OperatorRequest, OperatorRequestRefused, Plan, PlannedStep, RequestEvaluation,
    },
    policy::{PolicyEvaluator, check_has_no_data, named_member},
    policy_input::{Agent, AgentServerState},
    wait_reason::MembershipWaitReason,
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

    /// Plans the next step that makes an agent's server a running voter.
    fn add(&self, node: NodeId) -> PlannerResult {
        let observation = self.policy.observation;
        let Some(agent) = observation.agents.get(&node) else {
            return Err(OperatorRequestRefused::UnknownAgent(node));
        };
        let Some((id, member)) = observation.member_of(node) else {
            return self.add_joining_server(node, agent);
        };

        if !member.is_voter {
            return self.promote_learner(id, member);
        }
        if !member.is_up() {
            let reason = self.policy.absence_reason(id, member);
            return Ok(RequestEvaluation::Waits(reason));
        }
        Ok(RequestEvaluation::Done)
    }

    /// Plans the promotion of an existing learner.
    fn promote_learner(&self, id: &ServerId, learner: &ClusterMemberEntry) -> PlannerResult {
        let policy = &self.policy;
        policy.check_quorum().map_err(OperatorRequestRefused::For)?;
        if let Some(agent) = policy.observation.agent_of(learner) {
            check_agent_eligible(agent)?;
        }

        if !policy.is_promotable(learner) {
            let reason = policy.learner_wait_reason(id, learner);
            return Ok(RequestEvaluation::Waits(reason));
        }

        let change = Change::Promote(named_member(id, learner));
        let is_new_voter_up = true;
        self.build_plan(change, Vec::new(), self.growth_notes(is_new_voter_up))
    }

    /// Plans the addition of a server that is not yet a member.
    fn add_joining_server(&self, node: NodeId, agent: &Agent) -> PlannerResult {
        let policy = &self.policy;
        check_agent_eligible(agent)?;
        self.check_can_join(agent)
            .map_err(OperatorRequestRefused::For)?;
        let joiner = policy
            .joining_server(node, agent)
            .map_err(OperatorRequestRefused::For)?;
        let name = agent.name.clone();

        if policy.observation.list.kind.has_learners() {
            // The notes describe the cluster after the promotion, when the new voter is up. The note on the number of
            // failures tolerated is dropped, because this step only adds a learner, which does not change that number.
            let is_new_voter_up = true;
            let mut notes = self.growth_notes(is_new_voter_up);
            notes.retain(|note| !matches!(note, Note::Spare { .. }));
            // A voter that is down may block the later promotion. That does not refuse the learner, and is only noted.
            if let Err(reason) = guard::check_growth(policy) {
                notes.push(Note::VoteAfter(reason));
            }

            let then = vec![PlannedStep::Starts(name.clone()), PlannedStep::Votes(name)];
            // If an abandoned learner holds the slot, the plan's first step removes that learner instead.
            return self.admit_learner(joiner, then, notes);
        }

        // Without learners, the server becomes a voter before it starts.
        let is_new_voter_up = false;
        let mut notes = self.growth_notes(is_new_voter_up);
        if policy.tally.voters == 1 {
            notes.push(Note::NoQuorumUntilUp(name.clone()));
        }
        let then = vec![PlannedStep::Starts(name)];
        self.build_plan(Change::AdmitVoter(joiner), then, notes)
    }

    /// Checks that an agent's server may be added on request. Unlike an automatic addition, that needs no gossip key.
    fn check_can_join(&self, agent: &Agent) -> Result<(), MembershipWaitReason> {
        self.policy.check_quorum()?;
        check_has_no_data(agent)?;
        self.policy.check_address_unused(agent)?;
        if self.policy.observation.settings.has_group_key && !agent.is_proven {
            return Err(MembershipWaitReason::NotProven);
        }
        Ok(())
    }

    /// Plans the removal of a member. The request is done if the member is no longer listed.
    fn remove(&self, id: &ServerId) -> PlannerResult {
        let Some(member) = self.policy.observation.list.members.get(id) else {
            return Ok(RequestEvaluation::Done);
        };

        let notes = if member.is_voter {
            self.notes(self.policy.tally.without_voter(member.is_up()))
        } else {
            Vec::new()
        };
        let change = Change::Remove(named_member(id, member), Removal::Asked);
        self.build_plan(change, Vec::new(), notes)
    }

    /// Plans the replacement of a voter, with the successor that is closest to voting.
    fn replace(&self, id: &ServerId) -> PlannerResult {
        let policy = &self.policy;
        let Some(voter) = policy.observation.list.members.get(id) else {
            return Err(OperatorRequestRefused::NotListed(id.clone()));
        };
        if !voter.is_voter {
            return Err(OperatorRequestRefused::NoVoter(named_member(id, voter)));
        }
        policy.check_quorum().map_err(OperatorRequestRefused::For)?;

        // With a pinned placement, data is found by its member's ordinal and a removal would reassign all of it, so an
        // empty server takes this voter's ordinal instead.
        if policy.facts.placement.is_pinned && !voter.is_up() {
            return self.take_over(id, voter);
        }

        // A learner that has caught up takes the vote, in one change if the server can do that.
        if let Some(change) = policy.swap(id, voter) {
            let is_learner_up = true;
            let after = policy
                .tally
                .without_voter(voter.is_up())
                .with_voter(is_learner_up);
            return self.build_plan(change, Vec::new(), self.notes(after));
        }
        if let Some((_, learner)) = policy.promotable_learners().next() {
            let then = vec![PlannedStep::Votes(learner.name.clone())];
            let newcomer = None;
            return self.replace_by_removing_first(id, voter, then, newcomer);
        }

        // Otherwise a server must join: preferably the one on the voter's own host.
        if let Some(agent) = self.in_place_replacement(voter) {
            let then = self.join_steps(agent);
            return self.replace_by_removing_first(id, voter, then, Some(&agent.name));
        }
        if policy.observation.list.kind.has_learners() {
            return self.replace_with_learner(id, voter);
        }
        // Without learners, the voter is removed first.
        let Some((_, agent)) = self.newcomer() else {
            return Err(self.no_replacement_error(id, voter));
        };
        self.replace_by_removing_first(id, voter, self.join_steps(agent), Some(&agent.name))
    }

    /// Plans to give the ordinal of a voter that is down to an empty server.
    fn take_over(&self, id: &ServerId, voter: &ClusterMemberEntry) -> PlannerResult {
        let policy = &self.policy;
        let Some((node, agent)) = empty_hosts::successor(policy, voter) else {
            return Err(self.no_replacement_error(id, voter));
        };

        // Only the agents record the takeover, so it needs the same majority of them as a new ordinal.
        let mut joiner = policy
            .joining_server(node, agent)
            .map_err(OperatorRequestRefused::For)?;
        joiner.number = voter.number;

        let then = vec![PlannedStep::Starts(agent.name.clone())];
        self.build_plan(Change::AdmitVoter(joiner), then, Vec::new())
    }

    /// Plans how to replace a voter with a new server that first joins as a learner. Normally the learner is added
    /// before the old voter is removed. The order is reversed if the old voter is down and the cluster accepts no
    /// learners while a voter is down, as with etcd.
    fn replace_with_learner(&self, id: &ServerId, voter: &ClusterMemberEntry) -> PlannerResult {
        let policy = &self.policy;
        // If a learner may yet be promoted, the request waits for it instead of adding another.
        if let Some((learner_id, learner)) = policy.viable_learners().next() {
            let reason = policy.learner_wait_reason(learner_id, learner);
            return Ok(RequestEvaluation::Waits(reason));
        }

        let Some((node, agent)) = self.newcomer() else {
            return Err(self.no_replacement_error(id, voter));
        };
        if !voter.is_up() && !policy.observation.list.kind.admits_beside_the_dead {
            let then = self.join_steps(agent);
            return self.replace_by_removing_first(id, voter, then, Some(&agent.name));
        }

        // The replacement begins only if it can finish, so the removal is planned now and that plan discarded.
        self.remove(id)?;

        let joiner = policy
            .joining_server(node, agent)
            .map_err(OperatorRequestRefused::For)?;
        let then = vec![
            PlannedStep::Starts(agent.name.clone()),
            PlannedStep::Swapped {
                voter: named_member(id, voter),
                learner: agent.name.clone(),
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
        let change = match self.policy.blocking_learner() {
            Some(abandoned) => Change::Remove(abandoned, Removal::NotUp),
            None => Change::AdmitLearner(joiner),
        };
        self.build_plan(change, then, notes)
    }

    /// Plans a replacement that starts by removing the old voter, and continues with the steps in `then`. `newcomer`
    /// names the successor if it is not a member yet. Without a gossip key it is not added automatically, so
    /// the plan tells the operator to add it.
    fn replace_by_removing_first(
        &self,
        id: &ServerId,
        voter: &ClusterMemberEntry,
        then: Vec<PlannedStep>,
        newcomer: Option<&str>,
    ) -> PlannerResult {
        let mut notes = self.notes(self.policy.tally.without_voter(voter.is_up()));
        if let Some(name) = newcomer
            && !self.policy.observation.settings.has_group_key
        {
            notes.push(Note::AddAfterwards(name.to_owned()));
        }

        let change = Change::Remove(named_member(id, voter), Removal::Asked);
        self.build_plan(change, then, notes)
    }

    /// Returns an agent whose server can replace this voter only after the voter is removed: either the voter's own
    /// agent, if its server has lost its data or keeps failing on it, or a new agent at the same address.
    fn in_place_replacement(&self, voter: &ClusterMemberEntry) -> Option<&Agent> {
        let PolicyEvaluator {
            observation, facts, ..
        } = self.policy;
        if voter.is_up() {
            return None;
        }

        let is_rebuildable = voter
            .node
            .is_some_and(|node| facts.rebuildable.contains(&node));
        if let Some(own) = observation.agent_of(voter)
            && (has_empty_server(own) || is_rebuildable)
        {
            return Some(own);
        }

        for (&node, agent) in &observation.agents {
            let is_at_address = voter.address.is_some() && voter.address == agent.address;
            if is_at_address && observation.member_of(node).is_none() && has_empty_server(agent) {
                return Some(agent);
            }
        }
        None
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
        let has_key = self.policy.observation.settings.has_group_key;
        if !has_key && self.addable_servers().len() > 1 {
            return OperatorRequestRefused::SeveralNewcomers(named_member(id, voter));
        }
        OperatorRequestRefused::NoNewcomer(named_member(id, voter))
    }

    /// Returns the server that a replacement adds. Without a gossip key, no host can prove that it belongs to the
    /// cluster, so the operator's request stands only for a sole candidate.
    fn newcomer(&self) -> Option<(NodeId, &Agent)> {
        if self.policy.observation.settings.has_group_key {
            return self.policy.joiners().next();
        }
        match self.addable_servers().as_slice() {
            [only] => Some(*only),
            _ => None,
        }
    }

    /// Returns the new servers that an operator may add.
    fn addable_servers(&self) -> Vec<(NodeId, &Agent)> {
        let policy = &self.policy;
        let mut servers = Vec::new();
        for (&node, agent) in &policy.observation.agents {
            let may_join = policy.is_candidate(node, agent) && self.check_can_join(agent).is_ok();
            if may_join && !policy.facts.unfit.contains_key(&node) {
                servers.push((node, agent));
            }
        }
        servers
    }

    /// Returns a plan that begins with `change`, unless the guard rejects that.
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

    /// Returns the notes for the operator about adding one voter. `is_up` is true if that voter is running when it gets
    /// its vote.
    fn growth_notes(&self, is_up: bool) -> Vec<Note> {
        let new = self.policy.tally.with_voter(is_up);
        let mut notes = self.notes(new);
        let max = self.policy.observation.max_voters();
        if new.voters > max {
            notes.push(Note::Beyond { most: max });
        }
        notes
    }

    /// Returns the notes for the operator about the new voter count: a change in fault tolerance, or an even number of
    /// voters.
    fn notes(&self, new: VoterTally) -> Vec<Note> {
        let mut notes = Vec::new();

        let before = self.policy.tally.failures_tolerated();
        let after = new.failures_tolerated();
        if before != after {
            notes.push(Note::Spare { before, after });
        }

        if new.is_even() && new.voters > 0 {
            notes.push(Note::Even { voters: new.voters });
        }
        notes
    }
}

/// Returns true if an agent is eligible, and its server is known to have no data.
fn has_empty_server(agent: &Agent) -> bool {
    let is_empty = matches!(
        agent.server,
        AgentServerState::Empty | AgentServerState::Waiting | AgentServerState::Lost
    );
    is_empty && check_agent_eligible(agent).is_ok()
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
