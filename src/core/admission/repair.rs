//! Proposes the removal of members that do not work or that leave. The rules for growth then add the replacement.

use std::time::Duration;

use super::{
    candidate::{Candidate, RepairCause, Timeout},
    guard,
    majority::VoterTally,
    member_list::ClusterMemberEntry,
    membership_change::{Change, Removal},
    mutants::{RepairRule, Rule},
    policy::{PolicyEvaluator, STARTUP_TIMEOUT, named_member},
    policy_input::{AbsenceReason, Agent, AgentLiveness},
    wait_reason::MembershipWaitReason,
};
use crate::bootstrap::ServerId;

/// Default wait before a running spare replaces a failed host. It outlasts a brief network fault, and leaves time for
/// failure detection and an election within a total of 20 s.
const HOST_FAILED_TIMEOUT: Duration = Duration::from_secs(12);
/// Default wait before a voter on a terminated instance is replaced. It only lets the other voters elect a leader.
const TERMINATED_TIMEOUT: Duration = Duration::from_secs(5);
/// Default wait, instead of the long one, if the voter's group is replacing its instance. Waiting longer would not save
/// the instance, and the group waits for the successor.
const UNHEALTHY_TIMEOUT: Duration = Duration::from_secs(30);
/// Default wait before a voter without data is replaced. It gives a volume that is mounted late time to appear.
const DATA_LOST_TIMEOUT: Duration = Duration::from_secs(30);
/// The same if the lost data has no other copy, so that a mistake would cost more than a rebuild.
const ONLY_COPY_TIMEOUT: Duration = Duration::from_secs(120);
/// Default wait if the outage may be a planned restart. It outlasts the restart of a server with a large data set.
const RESTART_TIMEOUT: Duration = Duration::from_secs(60);

/// The wait if an early removal would gain nothing.
const NO_GAIN: Timeout =
    Timeout::Long("its data may be intact, and no spare is ready to take its vote");

/// The stateless rules of automatic repair, applied to one observation of the cluster.
pub(super) struct RepairRules<'a> {
    pub(super) policy: PolicyEvaluator<'a>,
}

impl RepairRules<'_> {
    /// Returns the proposed removals: newcomers that failed, voters that are down, longest dead first, and leavers.
    pub(super) fn candidates(&self) -> Vec<Candidate> {
        let observation = self.policy.observation;
        let mut candidates = Vec::new();

        for (id, member) in &observation.list.members {
            if self.is_failed_newcomer(id, member) {
                let newcomer = named_member(id, member);
                candidates.push(Candidate {
                    removes: Some((newcomer.clone(), RepairCause::NotReady)),
                    ..Candidate::from(Change::Remove(newcomer, Removal::NotUp))
                });
            }
        }

        // Voters that are down but not confirmed dead have no time, and `None` sorts first.
        let mut down: Vec<_> = observation
            .voters()
            .filter(|(_, voter)| !voter.is_up())
            .collect();
        down.sort_by_key(|(id, _)| self.policy.timers.dead_since(id));
        for (id, voter) in down {
            if let Ok(repair) = self.repair(id, voter) {
                candidates.push(repair);
            }
        }

        for (id, member) in &observation.list.members {
            let agent = observation.agent_of(member);
            if agent.is_some_and(|agent| agent.is_leaving && agent.is_alive()) {
                let departure = Change::Remove(named_member(id, member), Removal::Leaves);
                candidates.push(Candidate::from(departure));
            }
        }
        candidates
    }

    /// Returns true for a learner or a new voter that has been down for too long, and for a slow or abandoned learner
    /// that keeps another server from trying.
    fn is_failed_newcomer(&self, id: &ServerId, member: &ClusterMemberEntry) -> bool {
        let policy = &self.policy;
        let observation = policy.observation;

        // An abandoned learner gives up its slot at once if the cluster is short of a working voter.
        let is_blocking = policy
            .blocking_learner()
            .is_some_and(|learner| learner.id == *id);
        if is_blocking && policy.reliable_joiner().is_some() {
            let lacks_voter = policy.is_below_voter_limit() || policy.first_down(None).is_some();
            if lacks_voter {
                return true;
            }
        }

        if member.is_up() {
            let is_slow = policy.facts.learners.slow.contains(id);
            let are_slots_full =
                observation.learners().count() >= observation.list.kind.learner_room;
            return is_slow && are_slots_full && policy.reliable_joiner().is_some();
        }

        let Some(down_since) = policy.timers.not_up_since(id) else {
            return false;
        };
        let timeout = if policy.rules.has(Rule::StartupGrace) {
            STARTUP_TIMEOUT
        } else {
            Duration::ZERO
        };
        policy.now >= down_since + timeout && policy.rules.has(Rule::RemoveNeverStarted)
    }

    /// Returns why a voter needs repair, or `None` if it does not or the evidence is incomplete.
    pub(super) fn cause(&self, id: &ServerId, voter: &ClusterMemberEntry) -> Option<RepairCause> {
        let policy = &self.policy;
        if voter.is_up() || !policy.has_quorum(policy.tally) || !policy.is_repair_enabled() {
            return None;
        }
        if guard::emptied_host(policy, voter).is_some() {
            return Some(RepairCause::DataLost);
        }
        // A new voter that never starts has its own timeout.
        if policy.timers.not_up_since(id).is_some() {
            return None;
        }

        // The leader's host may be the only one that cannot reach it, so only a ready spare justifies a repair.
        let agent = policy.observation.agent_of(voter)?;
        let is_alive_but_unresponsive = agent.is_alive() && !agent.is_proven;
        if is_alive_but_unresponsive && policy.promotable_learners().next().is_none() {
            return None;
        }

        let is_terminated = voter
            .node
            .is_some_and(|node| policy.facts.repair.terminated.contains(&node));
        let fault = match agent.life {
            AgentLiveness::AwayForSome(_) => return None,
            AgentLiveness::Alive => RepairCause::ServerDown,
            AgentLiveness::AwayForAll(_) if is_terminated => RepairCause::InstanceTerminated,
            AgentLiveness::AwayForAll(AbsenceReason::Failed) => RepairCause::HostFailed,
            AgentLiveness::AwayForAll(_) => RepairCause::HostStopped,
        };

        if policy.is_above_target() {
            Some(RepairCause::AboveTarget)
        } else if policy.facts.stalled.contains(id) {
            Some(RepairCause::Stalled)
        } else {
            Some(fault)
        }
    }

    /// Proposes the repair of a voter that is down.
    ///
    /// # Errors
    /// Returns the reason why the voter must stay for now.
    pub(super) fn repair(
        &self,
        id: &ServerId,
        voter: &ClusterMemberEntry,
    ) -> Result<Candidate, &'static str> {
        let policy = &self.policy;
        let Some(cause) = self.cause(id, voter) else {
            return Err(
                "its agent neither answers the leader's nor is down for all others, as in a \
                 partial network partition",
            );
        };
        if policy
            .first_not_started()
            .is_some_and(|(other, _)| other != id)
        {
            return Err("another voter has yet to start");
        }

        let is_surplus = cause == RepairCause::AboveTarget;
        let (replacement, usual_wait) = if is_surplus {
            (None, self.wait_for_surplus_voter())
        } else if let Some((_, spare)) = policy.promotable_learners().next() {
            let wait = self.wait_with_spare(voter, spare, cause);
            (Some(spare.name.clone()), wait)
        } else {
            self.repair_without_spare(id, voter, cause)?
        };

        // The removal of a surplus voter from an odd number is never exempt from the rate limit.
        let is_overdue = policy.is_due_for_replacement(id, voter);
        let is_even = policy.tally.is_even();
        let is_due_now = is_overdue && (!is_surplus || is_even);
        let wait = if is_due_now {
            Timeout::None
        } else {
            self.adjust_wait(usual_wait, id, voter, cause, replacement.is_some())
        };

        // Unless the cluster is to shrink, the spare is promoted in the same change if the server can do that.
        let shrinks = is_surplus || (is_overdue && is_even);
        let swap = if !shrinks && policy.rules.has(Rule::LearnerBeforeRemoval) {
            policy.swap(id, voter)
        } else {
            None
        };

        Ok(Candidate {
            change: swap.unwrap_or_else(|| Change::Remove(named_member(id, voter), Removal::Gone)),
            removes: Some((named_member(id, voter), cause)),
            replacement,
            wait,
        })
    }

    fn wait_for_surplus_voter(&self) -> Timeout {
        if self.gains_by_shrinking() {
            Timeout::Short(RESTART_TIMEOUT)
        } else {
            Timeout::Long("the cluster would tolerate no more failures without it")
        }
    }

    /// Lengthens a short wait if the voter's lost data had no other copy. Otherwise, shortens a long wait if the voter's
    /// instance is being replaced anyway.
    fn adjust_wait(
        &self,
        wait: Timeout,
        id: &ServerId,
        voter: &ClusterMemberEntry,
        cause: RepairCause,
        has_replacement: bool,
    ) -> Timeout {
        let PolicyEvaluator {
            observation, facts, ..
        } = self.policy;

        let is_only_copy =
            cause == RepairCause::DataLost && facts.placement.at_risk(id, false).is_some();
        if is_only_copy {
            if !matches!(wait, Timeout::Short(_)) {
                return wait;
            }
            // The record of the server's volumes was lost too, so nothing shows whether one is missing.
            if observation.is_dead(voter) {
                return Timeout::Long("its old disk may hold the only copy of some data");
            }
            return Timeout::Short(ONLY_COPY_TIMEOUT);
        }

        if matches!(wait, Timeout::Long(_)) && has_replacement && self.is_given_up(id, voter) {
            return Timeout::Short(UNHEALTHY_TIMEOUT);
        }
        wait
    }

    /// Returns true if the voter's group is replacing its instance, and nothing suggests a wider outage.
    fn is_given_up(&self, id: &ServerId, voter: &ClusterMemberEntry) -> bool {
        let inputs = &self.policy.facts.repair;
        voter.node.is_some_and(|node| {
            inputs.unhealthy.contains(&node) && !inputs.in_unreachable_datacenter.contains(&node)
        }) && self.is_otherwise_complete(id)
    }

    /// Returns how long to wait before a spare that is ready replaces the voter.
    fn wait_with_spare(
        &self,
        voter: &ClusterMemberEntry,
        spare: &ClusterMemberEntry,
        cause: RepairCause,
    ) -> Timeout {
        let PolicyEvaluator {
            observation, facts, ..
        } = self.policy;
        if cause == RepairCause::DataLost {
            return Timeout::Short(DATA_LOST_TIMEOUT);
        }
        if cause == RepairCause::InstanceTerminated {
            return Timeout::Short(TERMINATED_TIMEOUT);
        }

        // A datacenter usually returns with its data, and replacing its voters would copy that data between sites.
        let cut_off = &facts.repair.in_unreachable_datacenter;
        if voter.node.is_some_and(|node| cut_off.contains(&node)) {
            return Timeout::Long("its whole datacenter is unreachable");
        }
        if guard::worsens_spread(&self.policy, voter.node, spare.node) {
            return Timeout::Long(guard::WORSE_SPREAD);
        }
        if facts.learners.is_progress_unknown {
            return Timeout::Long(
                "its data may be intact, and the server does not report the spare's progress",
            );
        }

        if cause == RepairCause::HostFailed {
            return Timeout::Short(HOST_FAILED_TIMEOUT);
        }
        if matches!(cause, RepairCause::ServerDown | RepairCause::Stalled) {
            return Timeout::Short(RESTART_TIMEOUT);
        }

        let life = observation.agent_of(voter).map(|agent| agent.life);
        let is_forgotten = life == Some(AgentLiveness::AwayForAll(AbsenceReason::Forgotten));
        if cause == RepairCause::HostStopped && is_forgotten {
            return Timeout::Long(
                "the running agents have no record of its host, which may still be starting",
            );
        }
        Timeout::Long("its host was shut down, and may be restarting")
    }

    /// Returns the expected replacement and the wait if no spare is ready, so that the removal leaves a vacancy. Fails
    /// with the reason if the voter must stay until there is a replacement.
    fn repair_without_spare(
        &self,
        id: &ServerId,
        voter: &ClusterMemberEntry,
        cause: RepairCause,
    ) -> Result<(Option<String>, Timeout), &'static str> {
        let PolicyEvaluator {
            observation,
            rules,
            tally,
            ..
        } = self.policy;
        if let Some(agent) = self.successor_of_emptied(voter) {
            return Ok((Some(agent.name.clone()), Timeout::Short(DATA_LOST_TIMEOUT)));
        }

        // The removal helps even without a successor if it makes the quorum smaller, or if it lets a voter that is about
        // to be terminated leave in time.
        let is_dead = observation.is_dead(voter);
        let lowers_quorum = is_dead && tally.is_even() && rules.has(Rule::ShrinkEvenCount);
        let helps_by_itself = lowers_quorum || self.policy.deadline().is_some();

        // Any other removal needs a successor, unless a mutation test has disabled that rule.
        let is_successor_rule_disabled = rules.disabled_repair == Some(RepairRule::Replacement)
            || !rules.has(Rule::JoinerBeforeRemoval);
        let may_lack_successor =
            helps_by_itself || (is_successor_rule_disabled && self.must_remove_first());
        let successor = self.successor(voter).map(|agent| agent.name.clone());
        if successor.is_none() && !may_lack_successor {
            return Err(self.explain_missing_successor());
        }

        let is_only_fault = self.is_otherwise_complete(id)
            || rules.disabled_repair == Some(RepairRule::FullStrength);
        let wait = if is_only_fault || helps_by_itself {
            if cause == RepairCause::InstanceTerminated {
                Timeout::Short(TERMINATED_TIMEOUT)
            } else {
                NO_GAIN
            }
        } else if is_dead {
            NO_GAIN
        } else {
            // With several faults at once, a server that is down on a live host may be the victim of a bad rollout.
            Timeout::Extended
        };
        Ok((successor, wait))
    }

    /// If the voter has lost its data, returns the server that can join in its place: the one on its host unless that is
    /// unfit, and otherwise a waiting one.
    fn successor_of_emptied(&self, voter: &ClusterMemberEntry) -> Option<&Agent> {
        let policy = &self.policy;
        let observation = policy.observation;
        let emptied = guard::emptied_host(policy, voter)?;

        let kind = observation.list.kind;
        let learners_down = policy
            .viable_learners()
            .filter(|(_, learner)| !learner.is_up());
        if kind.has_learners() && learners_down.count() >= kind.learner_room {
            return None;
        }

        let mut unfit = policy.facts.unfit.keys();
        let is_unfit = unfit.any(|node| observation.agents.get(node) == Some(emptied));
        if is_unfit {
            return policy.reliable_joiner().map(|(_, joiner)| joiner);
        }
        Some(emptied)
    }

    fn explain_missing_successor(&self) -> &'static str {
        let policy = &self.policy;
        let mut agents = policy.observation.agents.iter();
        let has_candidate = agents.any(|(node, agent)| policy.is_candidate(*node, agent));

        if policy.viable_learners().next().is_some() {
            "the spare must first catch up, or be removed for failing to"
        } else if policy.reliable_joiner().is_some() {
            "a waiting host must first join and catch up"
        } else if has_candidate {
            "no spare has caught up, and none of the waiting hosts can join yet"
        } else {
            "no spare has caught up, and no working host is waiting to take its place"
        }
    }

    /// Returns a server that can join only after `voter` is removed: a waiting one, or the voter's own without its data.
    fn successor(&self, voter: &ClusterMemberEntry) -> Option<&Agent> {
        let policy = &self.policy;
        let PolicyEvaluator {
            observation, facts, ..
        } = *policy;

        if self.must_remove_first()
            && let Some((_, joiner)) = policy.reliable_joiner()
        {
            return Some(joiner);
        }

        // A new server at the voter's address cannot join while the voter is listed.
        for (&node, agent) in &observation.agents {
            let is_fit = policy.is_candidate(node, agent) && !facts.unfit.contains_key(&node);
            if !is_fit || agent.address != voter.address {
                continue;
            }
            if let Err(MembershipWaitReason::VoterToReplace { .. }) = policy.check_can_join(agent) {
                return Some(agent);
            }
        }

        let is_rebuildable = voter
            .node
            .is_some_and(|node| facts.rebuildable.contains(&node));
        if is_rebuildable && policy.viable_learners().next().is_none() {
            return observation.agent_of(voter);
        }
        None
    }

    /// Returns true if the cluster would tolerate more failures without its surplus voters that are down.
    fn gains_by_shrinking(&self) -> bool {
        let tally = self.policy.tally;
        let voters = tally.up.max(self.policy.observation.max_voters());
        VoterTally { voters, ..tally }.failures_tolerated() > tally.failures_tolerated()
    }

    /// Returns true if a waiting server cannot run as a learner while the voter is down, and none is catching up.
    fn must_remove_first(&self) -> bool {
        let kind = self.policy.observation.list.kind;
        if !kind.has_learners() || !self.policy.rules.has(Rule::LearnerBeforeRemoval) {
            return true;
        }
        !kind.admits_beside_the_dead && self.policy.viable_learners().next().is_none()
    }

    /// Returns true if all other voters are up and the cluster has its full size. This stops a bad rollout from removing
    /// voters one after another. Without a voter limit, an odd number counts as the full size.
    fn is_otherwise_complete(&self, id: &ServerId) -> bool {
        let tally = self.policy.tally;
        let limit = self.policy.observation.max_voters();
        let has_full_size = if limit == usize::MAX {
            !tally.is_even()
        } else {
            tally.voters >= limit
        };
        has_full_size && self.policy.first_down(Some(id)).is_none()
    }
}

#[cfg(test)]
mod tests;
