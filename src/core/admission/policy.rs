//! Answers the questions that all rules ask about one observation, and proposes the changes that grow the cluster.

use std::time::{Duration, Instant};

use super::{
    absence_timers::AbsenceTimers,
    facts::Facts,
    majority::VoterTally,
    member_list::{ClusterMemberEntry, ObservedHealth},
    membership_change::{Change, JoiningServer, NamedMember, Removal, Step},
    mutants::{Rule, Rules},
    policy_input::{Agent, AgentLiveness, AgentServerState, ClusterObservation},
    safeguards::Hold,
    wait_reason::MembershipWaitReason,
};
use crate::{
    bootstrap::ServerId,
    node::{NodeId, Role},
};

/// Time allowed for a newly added server to start, or for an unreachable learner to recover, before it is removed. This
/// is an order of magnitude longer than a server takes to start, and short compared with `--replace-failed`.
pub(super) const STARTUP_TIMEOUT: Duration = Duration::from_secs(120);

/// Read-only evaluator of the membership change rules for one observation of the cluster.
#[derive(Debug, Clone, Copy)]
pub(super) struct PolicyEvaluator<'a> {
    pub(super) observation: &'a ClusterObservation,
    pub(super) timers: &'a AbsenceTimers,
    pub(super) now: Instant,
    pub(super) rules: Rules,
    pub(super) tally: VoterTally,
    pub(super) facts: &'a Facts,
}

impl<'a> PolicyEvaluator<'a> {
    #[cfg(test)]
    pub(super) fn new(
        observation: &'a ClusterObservation,
        timers: &'a AbsenceTimers,
        now: Instant,
        rules: Rules,
    ) -> Self {
        static NO_FACTS: std::sync::LazyLock<Facts> = std::sync::LazyLock::new(Facts::default);
        Self {
            rules,
            ..Self::with_facts(observation, timers, &NO_FACTS, now)
        }
    }

    pub(super) fn with_facts(
        observation: &'a ClusterObservation,
        timers: &'a AbsenceTimers,
        facts: &'a Facts,
        now: Instant,
    ) -> Self {
        Self {
            observation,
            timers,
            now,
            rules: Rules::ALL,
            tally: observation.tally(),
            facts,
        }
    }

    /// Returns the number of running voters in an agent's zone. Agents without a zone count as one zone.
    pub(super) fn voters_in_zone_of(&self, node: Option<NodeId>) -> usize {
        let zone = |node: Option<NodeId>| self.facts.layout.zones.get(&node?);
        self.observation
            .voters()
            .filter(|(_, voter)| voter.is_up() && zone(voter.node) == zone(node))
            .count()
    }

    /// Returns a sort key that puts the servers in the zones with the fewest voters first, and those without a zone
    /// last.
    fn zone_order(&self, node: Option<NodeId>) -> (usize, Option<NodeId>) {
        let has_zone = node.is_some_and(|node| self.facts.layout.zones.contains_key(&node));
        (
            if has_zone {
                self.voters_in_zone_of(node)
            } else {
                usize::MAX
            },
            node,
        )
    }

    /// Attaches a precondition to a membership change: the server must apply it only if the cluster's configuration
    /// version is still the one that was observed.
    pub(super) fn conditional_step(&self, change: Change) -> Step {
        let on_version = self
            .observation
            .list
            .version
            .filter(|_| self.rules.has(Rule::Version));
        Step { change, on_version }
    }

    /// Returns true if a majority of the voters counted in `tally` is up.
    pub(super) fn has_quorum(&self, tally: VoterTally) -> bool {
        tally.has_quorum() || !self.rules.has(Rule::Majority)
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

    /// Explains why a member that is down blocks a membership change: it has not started yet, is confirmed dead, or is
    /// unreachable.
    pub(super) fn absence_reason(
        &self,
        id: &ServerId,
        voter: &ClusterMemberEntry,
    ) -> MembershipWaitReason {
        if self.timers.not_up_since(id).is_some() {
            return self.not_started_reason(id, voter);
        }
        if self.observation.is_dead(voter) {
            self.voter_down_reason(id, voter)
        } else {
            MembershipWaitReason::VoterDown {
                voter: named_member(id, voter),
            }
        }
    }

    /// Returns a voter that is down, ignoring `except`. If there are several, one that is confirmed dead is preferred
    /// to one that is only unreachable. Callers use it to name the voter that blocks a membership change.
    pub(super) fn first_down(
        &self,
        except: Option<&ServerId>,
    ) -> Option<(&'a ServerId, &'a ClusterMemberEntry)> {
        let is_down = |voter: &ClusterMemberEntry| {
            if self.rules.has(Rule::UnreachableIsDown) {
                !voter.is_up()
            } else {
                self.observation.is_dead(voter)
            }
        };
        let down = || {
            self.observation
                .voters()
                .filter(|(id, voter)| Some(*id) != except && is_down(voter))
        };
        let gone = down().find(|(_, voter)| self.observation.is_dead(voter));
        gone.or_else(|| down().next())
    }

    /// Returns the first voter that has been added but has not yet started.
    pub(super) fn first_not_started(&self) -> Option<(&'a ServerId, &'a ClusterMemberEntry)> {
        self.observation
            .voters()
            .find(|(id, voter)| !voter.is_up() && self.timers.not_up_since(id).is_some())
    }

    /// Returns true if unreachable voters do not block adding a voter: either the voter count is even or all voters are
    /// up.
    pub(super) fn may_grow(&self) -> bool {
        self.tally.is_even()
            || self.first_down(None).is_none()
            || !self.rules.has(Rule::NoGrowthWhileVoterDown)
    }

    /// Returns true if the voter count is below the configured maximum.
    pub(super) fn is_below_voter_limit(&self) -> bool {
        self.tally.voters < self.observation.max_voters() || !self.rules.has(Rule::VoterLimit)
    }

    /// Returns true if there are more voters than `--voters`.
    pub(super) fn is_above_target(&self) -> bool {
        self.observation
            .settings
            .voters
            .is_some_and(|target| self.tally.voters > target.get())
    }

    /// Returns true if voters may be removed automatically.
    pub(super) fn is_repair_enabled(&self) -> bool {
        self.observation.settings.has_group_key
            && self.observation.settings.replace_failed.is_some()
    }

    /// Returns the earliest time at which a running voter will be terminated, provided that another will remain.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let running = self.observation.voters().filter(|(_, voter)| voter.is_up());
        let deadlines: Vec<_> = running
            .filter_map(|(_, it)| self.facts.deadlines.get(&it.node?).copied())
            .collect();
        deadlines
            .iter()
            .copied()
            .min()
            .filter(|_| deadlines.len() < self.tally.up)
    }

    /// Returns a change for each member whose agent now advertises a different peer address.
    pub(super) fn address_updates(&self) -> Vec<Change> {
        let wanted = |(id, member): (&ServerId, &ClusterMemberEntry)| {
            let agent = self
                .observation
                .agent_of(member)
                .filter(|agent| agent.is_alive() && agent.is_proven)?;
            let (listed, address) = (member.address.as_ref()?, agent.address.as_ref()?);
            let change = if !member.is_voter && self.facts.learners.is_address_fixed {
                Change::Remove(named_member(id, member), Removal::Asked)
            } else {
                Change::UpdateAddress {
                    member: named_member(id, member),
                    address: address.clone(),
                }
            };
            (listed != address && self.observation.settings.has_group_key).then_some(change)
        };
        self.observation
            .list
            .members
            .iter()
            .filter_map(wanted)
            .collect()
    }

    /// Returns true if the voter has been dead for at least `--replace-failed`.
    pub(super) fn is_due_for_replacement(&self, id: &ServerId, voter: &ClusterMemberEntry) -> bool {
        let Some(timeout) = self.observation.settings.replace_failed else {
            return false;
        };
        let timeout = if self.rules.has(Rule::ReplaceTimeout) {
            timeout
        } else {
            Duration::ZERO
        };
        if !self.rules.has(Rule::DeadConfirmedByAll) {
            return !voter.is_up();
        }
        let since = self
            .timers
            .dead_since(id)
            .filter(|_| self.observation.is_dead(voter));
        since.is_some_and(|since| self.now.saturating_duration_since(since) >= timeout)
    }

    /// Returns an atomic change that removes the voter and promotes a learner, if the server supports that and a
    /// learner is ready.
    pub(super) fn swap(&self, id: &ServerId, voter: &ClusterMemberEntry) -> Option<Change> {
        let (learner, member) = self
            .promotable_learners()
            .next()
            .filter(|_| self.observation.list.kind.can_swap)?;
        Some(Change::RemoveAndPromote {
            voter: named_member(id, voter),
            learner: named_member(learner, member),
        })
    }

    /// Builds the explanation that a newly added member is not running yet, with the time left before it is removed
    /// again.
    pub(super) fn not_started_reason(
        &self,
        id: &ServerId,
        member: &ClusterMemberEntry,
    ) -> MembershipWaitReason {
        let since = self.timers.not_up_since(id);
        let left = since
            .map(|since| STARTUP_TIMEOUT.saturating_sub(self.now.saturating_duration_since(since)));
        MembershipWaitReason::NotUpYet {
            member: named_member(id, member),
            left,
        }
    }

    /// Returns promotions for the learners that have caught up.
    pub(super) fn promotions(&self) -> Vec<Change> {
        if !self.is_below_voter_limit() {
            return Vec::new();
        }
        self.promotable_learners()
            .map(|(id, learner)| Change::Promote(named_member(id, learner)))
            .collect()
    }

    /// Returns the learners that are ready for promotion (running, caught up and with a live agent), ordered by zone,
    /// then by node id.
    pub(super) fn promotable_learners(
        &self,
    ) -> impl Iterator<Item = (&'a ServerId, &'a ClusterMemberEntry)> + use<'a> {
        let policy = *self;
        let mut ready: Vec<_> = self
            .observation
            .learners()
            .filter(|(_, learner)| policy.is_promotable(learner))
            .collect();
        ready.sort_by_key(|(_, learner)| self.zone_order(learner.node));
        ready.into_iter()
    }

    /// Returns true if this learner is ready for promotion. Cluster-wide conditions are not checked.
    pub(super) fn is_promotable(&self, learner: &ClusterMemberEntry) -> bool {
        let is_eligible =
            |agent: &Agent| agent.is_alive() && agent.role == Role::Server && !agent.is_leaving;
        let has_caught_up =
            learner.seen == ObservedHealth::CaughtUp || !self.rules.has(Rule::CaughtUp);
        has_caught_up
            && self.facts.promotion_hold(learner.node).is_none()
            && self.observation.agent_of(learner).is_some_and(is_eligible)
    }

    /// Returns true if a learner cannot be promoted even if it runs, because of its version or because its agent is gone.
    fn is_abandoned(&self, learner: &ClusterMemberEntry) -> bool {
        matches!(
            self.facts.promotion_hold(learner.node),
            Some(Hold::IncompatibleVersion(_))
        ) || learner
            .node
            .is_some_and(|node| self.facts.learners.absent.contains(&node))
            && self
                .observation
                .agent_of(learner)
                .is_some_and(|it| matches!(it.life, AgentLiveness::AwayForAll(_)))
    }

    /// Returns the learners that may yet be promoted.
    pub(super) fn viable_learners(
        &self,
    ) -> impl Iterator<Item = (&'a ServerId, &'a ClusterMemberEntry)> {
        self.observation
            .learners()
            .filter(|(_, learner)| !self.is_abandoned(learner))
    }

    /// Returns an abandoned learner if only the lack of its slot keeps another from being added. Until then it stays,
    /// because it is the quickest replacement if it returns.
    pub(super) fn blocking_learner(&self) -> Option<NamedMember> {
        let kind = self.observation.list.kind;
        let (id, learner) = self
            .observation
            .learners()
            .find(|(_, learner)| self.is_abandoned(learner))?;
        let is_blocking = self.observation.learners().count() >= kind.learner_room
            && (kind.admits_beside_the_dead || self.first_down(None).is_none());
        is_blocking.then(|| named_member(id, learner))
    }

    /// Returns the changes that add waiting servers, as learners or as voters.
    pub(super) fn admissions(&self) -> Vec<Change> {
        let has_learners = self.observation.list.kind.has_learners();
        let mut changes = Vec::new();
        for (node, agent) in self.joiners() {
            if (!has_learners || !self.rules.has(Rule::LearnerFirst))
                && self.check_can_add_voter().is_ok()
            {
                changes.extend(
                    self.joining_server(node, agent)
                        .ok()
                        .map(Change::AdmitVoter),
                );
            }
            if has_learners {
                changes.extend(
                    self.joining_server(node, agent)
                        .ok()
                        .map(Change::AdmitLearner),
                );
            }
        }
        changes
    }

    /// Describes a joining server, and assigns its ordinal (integer member id) if the server needs one.
    ///
    /// # Errors
    /// Fails if the next ordinal cannot be determined.
    pub(super) fn joining_server(
        &self,
        node: NodeId,
        agent: &Agent,
    ) -> Result<JoiningServer, MembershipWaitReason> {
        let numbers = self.observation.numbers.as_ref();
        let number = numbers
            .map(|numbers| numbers.next(&self.observation.list))
            .transpose()?;
        Ok(JoiningServer {
            node,
            name: agent.name.clone(),
            number,
        })
    }

    /// Checks whether a server that is not running yet can safely be added as a voter.
    ///
    /// # Errors
    /// Returns the reason why the server must wait.
    pub(super) fn check_can_add_voter(&self) -> Result<(), MembershipWaitReason> {
        if let Some((down, voter)) = self
            .first_down(None)
            .filter(|(_, voter)| self.observation.is_dead(voter))
            && !(self.may_grow() && self.is_below_voter_limit())
        {
            return Err(self.voter_down_reason(down, voter));
        }
        if !self.is_below_voter_limit() {
            return Err(self.voter_limit_reason());
        }
        if let Some((id, late)) = self
            .first_not_started()
            .filter(|_| self.rules.has(Rule::OneAtATime))
        {
            return Err(self.not_started_reason(id, late));
        }
        self.check_no_future_voter()?;
        if let Some((down, voter)) = self.first_down(None).filter(|_| !self.may_grow()) {
            return Err(self.voter_down_reason(down, voter));
        }
        let new = self.tally.with_voter(false);
        let has_quorum = new.has_quorum() || !self.rules.has(Rule::NewMajority);
        match self.tally.voters {
            _ if has_quorum => Ok(()),
            1 => Err(MembershipWaitReason::SingleVoter),
            voters => Err(MembershipWaitReason::QuorumLost {
                up: self.tally.up,
                voters,
            }),
        }
    }

    /// Checks that the server is not about to promote a learner by itself. One without an agent is a read replica.
    pub(super) fn check_no_future_voter(&self) -> Result<(), MembershipWaitReason> {
        let mut learners = self
            .observation
            .learners()
            .filter(|_| self.facts.learners.promote_themselves);
        learners
            .find(|(_, it)| it.node.is_some())
            .map_or(Ok(()), |(id, it)| {
                Err(MembershipWaitReason::LearnerFirst {
                    learner: named_member(id, it),
                })
            })
    }

    /// Checks whether another learner can be added.
    ///
    /// # Errors
    /// Returns the reason why the joining server must wait.
    pub(super) fn check_can_add_learner(&self) -> Result<(), MembershipWaitReason> {
        let enough = || {
            if self.is_below_voter_limit() {
                None
            } else {
                Some(self.voter_limit_reason())
            }
        };
        if let Some(enough) = enough().filter(|_| !self.rules.has(Rule::SurplusRunsAsLearner)) {
            return Err(enough);
        }
        if let Some((id, down)) = self
            .first_down(None)
            .filter(|_| !self.observation.list.kind.admits_beside_the_dead)
        {
            return Err(self.absence_reason(id, down));
        }
        let mut learners = self.observation.learners();
        match learners.next() {
            Some((id, learner))
                if 1 + learners.count() >= self.observation.list.kind.learner_room =>
            {
                Err(
                    enough().unwrap_or_else(|| MembershipWaitReason::LearnerFirst {
                        learner: named_member(id, learner),
                    }),
                )
            }
            _ => Ok(()),
        }
    }

    /// Builds the explanation that a membership change is blocked by an unreachable voter. If that voter is confirmed
    /// dead, the explanation includes the time left until it is replaced.
    pub(super) fn voter_down_reason(
        &self,
        id: &ServerId,
        voter: &ClusterMemberEntry,
    ) -> MembershipWaitReason {
        let voter_named = named_member(id, voter);
        if !self.observation.is_dead(voter) {
            return MembershipWaitReason::VoterDown { voter: voter_named };
        }
        let gone_for = self.timers.dead_since(id).map_or(Duration::ZERO, |since| {
            self.now.saturating_duration_since(since)
        });
        let left = self
            .observation
            .settings
            .replace_failed
            .map(|timeout| timeout.saturating_sub(gone_for));
        MembershipWaitReason::VoterToReplace {
            voter: voter_named,
            left,
        }
    }

    pub(super) fn voter_limit_reason(&self) -> MembershipWaitReason {
        MembershipWaitReason::EnoughVoters {
            voters: self.tally.voters,
            most: self.observation.max_voters(),
        }
    }

    /// Returns the agents whose servers may be added without an operator's request, in order: those that have failed
    /// least, then by zone, then by node id.
    pub(super) fn joiners(&self) -> impl Iterator<Item = (NodeId, &'a Agent)> + use<'a> {
        let agents = self
            .observation
            .agents
            .iter()
            .map(|(node, agent)| (*node, agent));
        let mut joiners: Vec<_> = agents
            .filter(|(node, agent)| {
                self.is_candidate(*node, agent) && self.check_can_join(agent).is_ok()
            })
            .filter(|(node, _)| !self.facts.unfit.contains_key(node))
            .collect();
        joiners.sort_by_key(|(node, _)| {
            (
                self.facts.failed_joins.get(node),
                self.zone_order(Some(*node)),
            )
        });
        joiners.into_iter()
    }

    /// Returns the server that is added next, unless it has recently failed to start.
    pub(super) fn reliable_joiner(&self) -> Option<(NodeId, &'a Agent)> {
        self.joiners()
            .next()
            .filter(|(node, _)| !self.facts.failed_joins.contains_key(node))
    }

    /// Returns true if the agent is alive, has the server role and is not leaving, and its server is not yet a member.
    pub(super) fn is_candidate(&self, node: NodeId, agent: &Agent) -> bool {
        let is_eligible = agent.is_alive() && agent.role == Role::Server && !agent.is_leaving;
        is_eligible && self.observation.member_of(node).is_none()
    }

    /// Checks whether an agent's server may be added without an operator's request.
    ///
    /// # Errors
    /// Returns the reason why the server must wait.
    pub(super) fn check_can_join(&self, agent: &Agent) -> Result<(), MembershipWaitReason> {
        self.check_has_no_data(agent)?;
        if !self.observation.settings.has_group_key && self.rules.has(Rule::GossipKeyRequired) {
            return Err(MembershipWaitReason::NoGroupKey);
        }
        if !agent.is_proven && self.rules.has(Rule::KeyProofRequired) {
            return Err(MembershipWaitReason::NotProven);
        }
        self.check_address_unused(agent)
    }

    /// Checks that an agent's server is known to have no data.
    ///
    /// # Errors
    /// Fails if the server has data, has been started, or is in an unknown state.
    pub(super) fn check_has_no_data(&self, agent: &Agent) -> Result<(), MembershipWaitReason> {
        match agent.server {
            AgentServerState::Begun if self.rules.has(Rule::EmptyDataOnly) => {
                Err(MembershipWaitReason::RemovedVoter)
            }
            AgentServerState::Unknown => Err(MembershipWaitReason::ServerUnknown),
            AgentServerState::Begun
            | AgentServerState::Blank
            | AgentServerState::Waiting
            | AgentServerState::Lost => Ok(()),
        }
    }

    /// Checks that no existing member uses the address of an agent's server.
    ///
    /// # Errors
    /// Names the member with that address, which must be removed first.
    pub(super) fn check_address_unused(&self, agent: &Agent) -> Result<(), MembershipWaitReason> {
        let same = |member: &ClusterMemberEntry| {
            member.address.is_some() && member.address == agent.address
        };
        match self
            .observation
            .list
            .members
            .iter()
            .find(|(_, member)| same(member))
        {
            Some((id, member)) if member.is_voter && self.observation.is_dead(member) => {
                Err(self.voter_down_reason(id, member))
            }
            Some((id, member)) => Err(MembershipWaitReason::AddressListed {
                member: named_member(id, member),
            }),
            None => Ok(()),
        }
    }
}

/// Returns a member's id and display name, for use in a change or a wait reason.
pub(super) fn named_member(id: &ServerId, member: &ClusterMemberEntry) -> NamedMember {
    NamedMember {
        id: id.clone(),
        name: member.name.clone(),
    }
}
