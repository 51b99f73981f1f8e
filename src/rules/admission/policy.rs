//! Answers the questions that all rules ask about one observation, and proposes the changes that grow the cluster.

use std::time::{Duration, Instant};

use chronik_core::{bootstrap::ServerId, node::NodeId};

use super::{
    absence_timers::AbsenceTimers,
    address_order::{self, Availability},
    facts::Facts,
    majority::VoterTally,
    member_list::{ClusterMemberEntry, ObservedHealth},
    membership_change::{Change, JoiningServer, NamedMember, Removal, Step},
    policy_input::{Agent, AgentLiveness, AgentServerState, ClusterObservation},
    safeguards::Hold,
    wait_reason::MembershipWaitReason,
};

/// Time allowed for a newly added server to start, or for an unreachable learner to recover, before it is removed. This
/// is an order of magnitude longer than a server takes to start, and short compared with `--replace-failed`.
pub(super) const STARTUP_TIMEOUT: Duration = Duration::from_mins(2);

/// Read-only evaluator of the membership change rules for one observation of the cluster.
#[derive(Debug, Clone, Copy)]
pub(super) struct PolicyEvaluator<'a> {
    pub(super) observation: &'a ClusterObservation,
    pub(super) timers: &'a AbsenceTimers,
    pub(super) now: Instant,
    pub(super) tally: VoterTally,
    pub(super) facts: &'a Facts,
}

impl<'a> PolicyEvaluator<'a> {
    pub(super) fn new(
        observation: &'a ClusterObservation,
        timers: &'a AbsenceTimers,
        now: Instant,
    ) -> Self {
        Self {
            observation,
            timers,
            now,
            tally: observation.tally(),
            facts: &observation.facts,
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
        let voters_in_zone = if has_zone {
            self.voters_in_zone_of(node)
        } else {
            usize::MAX
        };
        (voters_in_zone, node)
    }

    /// Attaches a precondition to a membership change: the server must apply it only if the cluster's configuration
    /// version is still the one that was observed.
    pub(super) fn conditional_step(&self, change: Change) -> Step {
        let on_version = self.observation.list.version;
        Step { change, on_version }
    }

    /// Checks that the cluster has the quorum that any membership change needs.
    ///
    /// # Errors
    /// Fails if fewer than a majority of the voters are up.
    pub(super) fn check_quorum(&self) -> Result<(), MembershipWaitReason> {
        let VoterTally { up, voters } = self.tally;
        if self.tally.has_quorum() {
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
            self.not_started_reason(id, voter)
        } else {
            self.voter_down_reason(id, voter)
        }
    }

    /// Returns a voter that is down, ignoring `except`. If there are several, one that is confirmed dead is preferred
    /// to one that is only unreachable. Callers use it to name the voter that blocks a membership change.
    pub(super) fn first_down(
        &self,
        except: Option<&ServerId>,
    ) -> Option<(&'a ServerId, &'a ClusterMemberEntry)> {
        let observation = self.observation;
        let others = || observation.voters().filter(|(id, _)| Some(*id) != except);

        let dead = others().find(|(_, voter)| observation.is_dead(voter));
        dead.or_else(|| others().find(|(_, voter)| !voter.is_up()))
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
        self.tally.is_even() || self.first_down(None).is_none()
    }

    /// Returns true if the voter count is below the configured maximum.
    pub(super) fn is_below_voter_limit(&self) -> bool {
        self.tally.voters < self.observation.max_voters()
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
            .filter_map(|(_, voter)| self.facts.deadlines.get(&voter.node?).copied())
            .collect();

        let will_another_remain = deadlines.len() < self.tally.up;
        if !will_another_remain {
            return None;
        }
        deadlines.into_iter().min()
    }

    /// Returns a change for each member whose live and proven agent now advertises a different peer address. Returns
    /// none without a gossip key, because any host could then pose as a member.
    pub(super) fn address_updates(&self) -> Vec<Change> {
        if !self.observation.settings.has_group_key {
            return Vec::new();
        }

        let mut changes = Vec::new();
        for (id, entry) in &self.observation.list.members {
            let Some(address) = self.new_address(entry) else {
                continue;
            };

            // A learner that cannot be moved is removed, so that it can join again at its new address.
            let member = named_member(id, entry);
            if !entry.is_voter && self.facts.learners.is_address_fixed {
                changes.push(Change::Remove(member, Removal::Asked));
            } else {
                changes.push(Change::UpdateAddress { member, address });
            }
        }
        changes
    }

    /// Classifies one of the [`Self::address_updates`].
    pub(super) fn availability(&self, change: &Change) -> Availability {
        let Change::UpdateAddress { address, .. } = change else {
            return Availability::Free;
        };

        let members = self.observation.list.members.values();
        let moves = members
            .filter_map(|member| Some((member.address.as_deref()?, self.new_address(member))));
        address_order::availability(address, &moves.collect())
    }

    /// Returns the address that a member's live and proven agent advertises, if it differs from the listed one.
    fn new_address(&self, member: &ClusterMemberEntry) -> Option<String> {
        let agent = self.observation.agent_of(member)?;
        if !agent.is_alive() || !agent.is_proven {
            return None;
        }

        let listed = member.address.as_ref()?;
        let advertised = agent.address.as_ref()?;
        (listed != advertised).then(|| advertised.clone())
    }

    /// Returns true if the voter has been dead for at least `--replace-failed`.
    pub(super) fn is_due_for_replacement(&self, id: &ServerId, voter: &ClusterMemberEntry) -> bool {
        let Some(timeout) = self.observation.settings.replace_failed else {
            return false;
        };
        let Some(dead_since) = self.timers.dead_since(id) else {
            return false;
        };

        let has_timed_out = self.now.saturating_duration_since(dead_since) >= timeout;
        self.observation.is_dead(voter) && has_timed_out
    }

    /// Returns an atomic change that removes the voter and promotes a learner, if the server supports that and a
    /// learner is ready.
    pub(super) fn swap(&self, id: &ServerId, voter: &ClusterMemberEntry) -> Option<Change> {
        if !self.observation.list.kind.can_swap {
            return None;
        }

        let (learner_id, learner) = self.promotable_learners().next()?;
        Some(Change::RemoveAndPromote {
            voter: named_member(id, voter),
            learner: named_member(learner_id, learner),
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

    /// Returns promotions for the learners that are ready, or none if the cluster has reached its voter limit.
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
        learner.seen == ObservedHealth::CaughtUp
            && self.facts.promotion_hold(learner.node).is_none()
            && self
                .observation
                .agent_of(learner)
                .is_some_and(Agent::is_eligible)
    }

    /// Returns true if a learner cannot be promoted even if it runs: its version is incompatible, or all live voters'
    /// agents see its agent as absent, and that absence has lasted longer than a restart takes.
    fn is_abandoned(&self, learner: &ClusterMemberEntry) -> bool {
        let hold = self.facts.promotion_hold(learner.node);
        if matches!(hold, Some(Hold::IncompatibleVersion(_))) {
            return true;
        }

        let is_long_absent = learner
            .node
            .is_some_and(|node| self.facts.learners.absent.contains(&node));
        let agent = self.observation.agent_of(learner);
        let is_confirmed_absent =
            agent.is_some_and(|agent| matches!(agent.liveness, AgentLiveness::AwayForAll(_)));
        is_long_absent && is_confirmed_absent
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
        let mut learners = self.observation.learners();
        let (id, learner) = learners.find(|(_, learner)| self.is_abandoned(learner))?;

        let kind = self.observation.list.kind;
        let are_slots_full = self.observation.learners().count() >= kind.learner_room;
        let would_accept_learner = kind.admits_beside_the_dead || self.first_down(None).is_none();
        (are_slots_full && would_accept_learner).then(|| named_member(id, learner))
    }

    /// Returns a change for each waiting server that adds it: as a learner if the cluster supports learners, and
    /// otherwise as a voter if that is safe.
    pub(super) fn admissions(&self) -> Vec<Change> {
        let has_learners = self.observation.list.kind.has_learners();

        let mut changes = Vec::new();
        for (node, agent) in self.joiners() {
            // A server that needs an ordinal is skipped while none can be assigned.
            let Ok(joiner) = self.joining_server(node, agent) else {
                continue;
            };
            // The guard checks later whether the server accepts another learner.
            if has_learners {
                changes.push(Change::AdmitLearner(joiner));
            } else if self.check_can_add_voter().is_ok() {
                changes.push(Change::AdmitVoter(joiner));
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
        let number = match &self.observation.numbers {
            Some(numbers) => Some(numbers.next(&self.observation.list)?),
            None => None,
        };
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
        // In order: the voter limit leaves room, every voter has started, no learner is about to promote itself, and no
        // voter is down while their number is odd.
        self.check_room_for_voter()?;
        self.check_all_started()?;
        self.check_no_future_voter()?;
        self.check_may_grow()?;

        // The new voter counts as down until its server has started.
        let is_new_voter_up = false;
        let keeps_quorum = self.tally.with_voter(is_new_voter_up).has_quorum();
        if keeps_quorum {
            return Ok(());
        }

        let VoterTally { up, voters } = self.tally;
        // A second voter always suspends the quorum until it starts, so only an operator may add it.
        if voters == 1 {
            return Err(MembershipWaitReason::SingleVoter);
        }
        Err(MembershipWaitReason::QuorumLost { up, voters })
    }

    /// Checks that the voter limit allows another voter, and that no dead voter must be replaced first. A dead voter is
    /// named in preference to the limit, because its removal makes room.
    pub(super) fn check_room_for_voter(&self) -> Result<(), MembershipWaitReason> {
        let can_add = self.is_below_voter_limit() && self.may_grow();
        if !can_add
            && let Some((id, voter)) = self.first_down(None)
            && self.observation.is_dead(voter)
        {
            return Err(self.voter_down_reason(id, voter));
        }

        if !self.is_below_voter_limit() {
            return Err(self.voter_limit_reason());
        }
        Ok(())
    }

    /// Checks that no voter that was added earlier has yet to start.
    pub(super) fn check_all_started(&self) -> Result<(), MembershipWaitReason> {
        if let Some((id, voter)) = self.first_not_started() {
            return Err(self.not_started_reason(id, voter));
        }
        Ok(())
    }

    /// Checks [`Self::may_grow`], and names the voter that is down otherwise.
    pub(super) fn check_may_grow(&self) -> Result<(), MembershipWaitReason> {
        if !self.may_grow()
            && let Some((id, voter)) = self.first_down(None)
        {
            return Err(self.voter_down_reason(id, voter));
        }
        Ok(())
    }

    /// Checks that the server is not about to promote a learner by itself. One without an agent is a read replica.
    pub(super) fn check_no_future_voter(&self) -> Result<(), MembershipWaitReason> {
        if !self.facts.learners.promote_themselves {
            return Ok(());
        }

        let mut learners = self.observation.learners();
        match learners.find(|(_, learner)| learner.node.is_some()) {
            Some((id, learner)) => Err(MembershipWaitReason::LearnerFirst {
                learner: named_member(id, learner),
            }),
            None => Ok(()),
        }
    }

    /// Checks whether another learner can be added. A server beyond the voter limit may still run as a learner.
    ///
    /// # Errors
    /// Returns the reason why the joining server must wait.
    pub(super) fn check_can_add_learner(&self) -> Result<(), MembershipWaitReason> {
        let kind = self.observation.list.kind;

        // Some servers, such as etcd, reject a new learner while a voter is down.
        if !kind.admits_beside_the_dead
            && let Some((id, voter)) = self.first_down(None)
        {
            return Err(self.absence_reason(id, voter));
        }

        // A slot is free if there is no learner, or if there are fewer than the server allows.
        let Some((id, learner)) = self.observation.learners().next() else {
            return Ok(());
        };
        if self.observation.learners().count() < kind.learner_room {
            return Ok(());
        }

        // Every slot is taken. Only a promotion frees one, and the voter limit may prevent that.
        if !self.is_below_voter_limit() {
            return Err(self.voter_limit_reason());
        }
        Err(MembershipWaitReason::LearnerFirst {
            learner: named_member(id, learner),
        })
    }

    /// Builds the explanation that a membership change is blocked by an unreachable voter. If that voter is confirmed
    /// dead, the explanation includes the time left until it is replaced.
    pub(super) fn voter_down_reason(
        &self,
        id: &ServerId,
        voter: &ClusterMemberEntry,
    ) -> MembershipWaitReason {
        let named = named_member(id, voter);
        if !self.observation.is_dead(voter) {
            return MembershipWaitReason::VoterDown { voter: named };
        }

        let dead_since = self.timers.dead_since(id).unwrap_or(self.now);
        let dead_for = self.now.saturating_duration_since(dead_since);
        let timeout = self.observation.settings.replace_failed;
        let timeout = timeout.filter(|_timeout| self.is_repair_enabled());
        MembershipWaitReason::VoterToReplace {
            voter: named,
            left: timeout.map(|timeout| timeout.saturating_sub(dead_for)),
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
        let mut joiners = Vec::new();
        for (&node, agent) in &self.observation.agents {
            let may_join = self.is_candidate(node, agent) && self.check_can_join(agent).is_ok();
            if may_join && !self.facts.unfit.contains_key(&node) {
                joiners.push((node, agent));
            }
        }

        joiners.sort_by_key(|(node, _)| {
            // A server that has not failed has no count, and `None` sorts first.
            let failures = self.facts.failed_joins.get(node);
            (failures, self.zone_order(Some(*node)))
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
        agent.is_eligible() && self.observation.member_of(node).is_none()
    }

    /// Checks whether an agent's server may be added without an operator's request.
    ///
    /// # Errors
    /// Returns the reason why the server must wait.
    pub(super) fn check_can_join(&self, agent: &Agent) -> Result<(), MembershipWaitReason> {
        check_has_no_data(agent)?;
        if !self.observation.settings.has_group_key {
            return Err(MembershipWaitReason::NoGroupKey);
        }
        if !agent.is_proven {
            return Err(MembershipWaitReason::NotProven);
        }
        self.check_address_unused(agent)
    }

    /// Checks that no existing member uses the address of an agent's server.
    ///
    /// # Errors
    /// Names the member with that address, which must be removed first.
    pub(super) fn check_address_unused(&self, agent: &Agent) -> Result<(), MembershipWaitReason> {
        let mut members = self.observation.list.members.iter();
        let at_address =
            members.find(|(_, member)| member.address.is_some() && member.address == agent.address);
        let Some((id, member)) = at_address else {
            return Ok(());
        };

        if member.is_voter && self.observation.is_dead(member) {
            return Err(self.voter_down_reason(id, member));
        }
        Err(MembershipWaitReason::AddressListed {
            member: named_member(id, member),
        })
    }
}

/// Checks that an agent's server is known to have no data.
///
/// # Errors
/// Fails if the server has data, has been started, or is in an unknown state.
pub(super) fn check_has_no_data(agent: &Agent) -> Result<(), MembershipWaitReason> {
    match agent.server {
        AgentServerState::Begun => Err(MembershipWaitReason::RemovedVoter),
        AgentServerState::Unknown => Err(MembershipWaitReason::ServerUnknown),
        AgentServerState::Empty | AgentServerState::Waiting | AgentServerState::Lost => Ok(()),
    }
}

/// Returns a member's id and display name, for use in a change or a wait reason.
pub(super) fn named_member(id: &ServerId, member: &ClusterMemberEntry) -> NamedMember {
    NamedMember {
        id: id.clone(),
        name: member.name.clone(),
    }
}
