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
use crate::{bootstrap::ServerId, node::NodeId};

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
        let members = || observation.list.members.iter();
        let failed = members()
            .filter(|(id, member)| self.is_failed_newcomer(id, member))
            .map(|(id, member)| Candidate {
                removes: Some((named_member(id, member), RepairCause::NotReady)),
                ..Change::Remove(named_member(id, member), Removal::NotUp).into()
            });
        let mut down: Vec<_> = observation
            .voters()
            .filter(|(_, voter)| !voter.is_up())
            .collect();
        down.sort_by_key(|(id, _)| self.policy.timers.dead_since(id));
        let leavers = members().filter(|(_, it)| {
            observation
                .agent_of(it)
                .is_some_and(|it| it.is_leaving && it.is_alive())
        });
        failed
            .chain(
                down.into_iter()
                    .filter_map(|(id, voter)| self.repair(id, voter).ok()),
            )
            .chain(
                leavers
                    .map(|(id, it)| Change::Remove(named_member(id, it), Removal::Leaves).into()),
            )
            .collect()
    }

    /// Returns true for a learner or a new voter that has been down for too long, and for a slow or abandoned learner
    /// that keeps another server from trying.
    fn is_failed_newcomer(&self, id: &ServerId, member: &ClusterMemberEntry) -> bool {
        let PolicyEvaluator {
            observation,
            timers,
            rules,
            facts,
            now,
            ..
        } = self.policy;
        if self
            .policy
            .blocking_learner()
            .is_some_and(|learner| learner.id == *id)
            && self.policy.reliable_joiner().is_some()
            && (self.policy.is_below_voter_limit() || self.policy.first_down(None).is_some())
        {
            return true;
        }
        if member.is_up() {
            return facts.learners.slow.contains(id)
                && observation.learners().count() >= observation.list.kind.learner_room
                && self.policy.reliable_joiner().is_some();
        }
        let timeout = if rules.has(Rule::StartupGrace) {
            STARTUP_TIMEOUT
        } else {
            Duration::ZERO
        };
        timers
            .not_up_since(id)
            .is_some_and(|since| now >= since + timeout)
            && rules.has(Rule::RemoveNeverStarted)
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
        let agent = policy.observation.agent_of(voter)?;
        let is_terminated = voter
            .node
            .is_some_and(|node| policy.facts.repair.terminated.contains(&node));
        Some(match agent.life {
            // The leader's host may be the only one that cannot reach it, so only a ready spare justifies a repair.
            AgentLiveness::Alive
                if !agent.is_proven && policy.promotable_learners().next().is_none() =>
            {
                return None;
            }
            AgentLiveness::AwayForSome(_) => return None,
            _ if policy.is_above_target() => RepairCause::AboveTarget,
            _ if policy.facts.stalled.contains(id) => RepairCause::Stalled,
            AgentLiveness::Alive => RepairCause::ServerDown,
            AgentLiveness::AwayForAll(_) if is_terminated => RepairCause::InstanceTerminated,
            AgentLiveness::AwayForAll(AbsenceReason::Failed) => RepairCause::HostFailed,
            AgentLiveness::AwayForAll(_) => RepairCause::HostStopped,
        })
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
        let cause = self.cause(id, voter).ok_or("its agent neither answers the leader's nor is down for all others, as in a partial network partition")?;
        if policy
            .first_not_started()
            .is_some_and(|(other, _)| other != id)
        {
            return Err("another voter has yet to start");
        }
        let spare = policy
            .promotable_learners()
            .next()
            .map(|(_, learner)| learner);
        let (replacement, wait) = match spare {
            _ if cause == RepairCause::AboveTarget && self.gains_by_shrinking() => {
                (None, Timeout::Short(RESTART_TIMEOUT))
            }
            _ if cause == RepairCause::AboveTarget => (
                None,
                Timeout::Long("the cluster would tolerate no more failures without it"),
            ),
            Some(spare) => (
                Some(spare.name.clone()),
                self.wait_with_spare(voter, spare, cause),
            ),
            None => self.repair_without_spare(id, voter, cause)?,
        };
        let is_only_copy =
            cause == RepairCause::DataLost && policy.facts.placement.at_risk(id, false).is_some();
        let wait = match wait {
            // The record of the server's volumes was lost too, so nothing shows whether one is missing.
            Timeout::Short(_) if is_only_copy && policy.observation.is_dead(voter) => {
                Timeout::Long("its old disk may hold the only copy of some data")
            }
            Timeout::Short(_) if is_only_copy => Timeout::Short(ONLY_COPY_TIMEOUT),
            Timeout::Long(_)
                if !is_only_copy && replacement.is_some() && self.is_given_up(id, voter) =>
            {
                Timeout::Short(UNHEALTHY_TIMEOUT)
            }
            Timeout::None | Timeout::Short(_) | Timeout::Long(_) | Timeout::Extended => wait,
        };
        let is_overdue = policy.is_due_for_replacement(id, voter);
        let shrinks = cause == RepairCause::AboveTarget || is_overdue && policy.tally.is_even();
        let swap = policy
            .swap(id, voter)
            .filter(|_| !shrinks && policy.rules.has(Rule::LearnerBeforeRemoval));
        Ok(Candidate {
            change: swap.unwrap_or_else(|| Change::Remove(named_member(id, voter), Removal::Gone)),
            removes: Some((named_member(id, voter), cause)),
            replacement,
            // The removal of a surplus voter from an odd number is never exempt from the rate limit.
            wait: if is_overdue && (cause != RepairCause::AboveTarget || policy.tally.is_even()) {
                Timeout::None
            } else {
                wait
            },
        })
    }

    /// Returns true if the voter's group is replacing its instance, and nothing suggests a wider outage.
    fn is_given_up(&self, id: &ServerId, voter: &ClusterMemberEntry) -> bool {
        let inputs = &self.policy.facts.repair;
        voter.node.is_some_and(|node| {
            inputs.unhealthy.contains(&node) && !inputs.in_unreachable_datacenter.contains(&node)
        }) && self.is_otherwise_complete(id)
    }

    fn wait_with_spare(
        &self,
        voter: &ClusterMemberEntry,
        spare: &ClusterMemberEntry,
        cause: RepairCause,
    ) -> Timeout {
        let cut_off = &self.policy.facts.repair.in_unreachable_datacenter;
        let life = self
            .policy
            .observation
            .agent_of(voter)
            .map(|agent| agent.life);
        match cause {
            RepairCause::DataLost => Timeout::Short(DATA_LOST_TIMEOUT),
            RepairCause::InstanceTerminated => Timeout::Short(TERMINATED_TIMEOUT),
            // A datacenter usually returns with its data, and replacing its voters would copy that data between sites.
            _ if voter.node.is_some_and(|node| cut_off.contains(&node)) => {
                Timeout::Long("its whole datacenter is unreachable")
            }
            _ if guard::worsens_spread(&self.policy, voter.node, spare.node) => {
                Timeout::Long(guard::WORSE_SPREAD)
            }
            _ if self.policy.facts.learners.is_progress_unknown => Timeout::Long(
                "its data may be intact, and the server does not report the spare's progress",
            ),
            RepairCause::HostFailed => Timeout::Short(HOST_FAILED_TIMEOUT),
            RepairCause::ServerDown | RepairCause::Stalled => Timeout::Short(RESTART_TIMEOUT),
            RepairCause::HostStopped
                if life == Some(AgentLiveness::AwayForAll(AbsenceReason::Forgotten)) =>
            {
                Timeout::Long(
                    "the running agents have no record of its host, which may still be starting",
                )
            }
            RepairCause::HostStopped
            | RepairCause::AboveTarget
            | RepairCause::ScaleDown
            | RepairCause::ZoneImbalance
            | RepairCause::NotReady => {
                Timeout::Long("its host was shut down, and may be restarting")
            }
        }
    }

    /// Returns the expected replacement and the wait if no spare is ready, so that the removal leaves a vacancy.
    fn repair_without_spare(
        &self,
        id: &ServerId,
        voter: &ClusterMemberEntry,
        cause: RepairCause,
    ) -> Result<(Option<String>, Timeout), &'static str> {
        let PolicyEvaluator {
            observation,
            rules,
            facts,
            tally,
            ..
        } = self.policy;
        let kind = observation.list.kind;
        let has_slot = !kind.has_learners()
            || self
                .policy
                .viable_learners()
                .filter(|(_, it)| !it.is_up())
                .count()
                < kind.learner_room;
        let has_room = |agent: &&Agent| {
            !facts
                .unfit
                .keys()
                .any(|node| observation.agents.get(node) == Some(*agent))
        };
        if let Some(emptied) = guard::emptied_host(&self.policy, voter).filter(|_| has_slot)
            && let Some(agent) = Some(emptied)
                .filter(has_room)
                .or(self.policy.reliable_joiner().map(|(_, it)| it))
        {
            return Ok((Some(agent.name.clone()), Timeout::Short(DATA_LOST_TIMEOUT)));
        }
        let (is_dead, is_terminated) = (
            observation.is_dead(voter),
            cause == RepairCause::InstanceTerminated,
        );
        let successor = self.successor(voter).map(|agent| agent.name.clone());
        let is_complete = self.is_otherwise_complete(id)
            || rules.disabled_repair == Some(RepairRule::FullStrength);
        // Without this voter the quorum is smaller, or a voter that is about to be terminated can leave in time.
        let helps = is_dead && tally.is_even() && rules.has(Rule::ShrinkEvenCount)
            || self.policy.deadline().is_some();
        let is_mutant = rules.disabled_repair == Some(RepairRule::Replacement)
            || !rules.has(Rule::JoinerBeforeRemoval);
        if !(successor.is_some() || helps || is_mutant && self.must_remove_first()) {
            return Err(self.explain_missing_successor());
        }
        let wait = match is_complete || helps {
            true if is_terminated => Timeout::Short(TERMINATED_TIMEOUT),
            false if !is_dead => Timeout::Extended,
            true | false => NO_GAIN,
        };
        Ok((successor, wait))
    }

    fn explain_missing_successor(&self) -> &'static str {
        let policy = &self.policy;
        if policy.viable_learners().next().is_some() {
            "the spare must first catch up, or be removed for failing to"
        } else if policy.reliable_joiner().is_some() {
            "a waiting host must first join and catch up"
        } else if policy
            .observation
            .agents
            .iter()
            .any(|(node, agent)| policy.is_candidate(*node, agent))
        {
            "no spare has caught up, and none of the waiting hosts can join yet"
        } else {
            "no spare has caught up, and no working host is waiting to take its place"
        }
    }

    /// Returns a server that can join only after `voter` is removed: a waiting one, or the voter's own without its data.
    fn successor(&self, voter: &ClusterMemberEntry) -> Option<&Agent> {
        let PolicyEvaluator {
            observation, facts, ..
        } = self.policy;
        let waits_for_address = |(node, agent): &(&NodeId, &Agent)| {
            agent.address == voter.address
                && self.policy.is_candidate(**node, agent)
                && !facts.unfit.contains_key(node)
                && matches!(
                    self.policy.check_can_join(agent),
                    Err(MembershipWaitReason::VoterToReplace { .. })
                )
        };
        let joiner = self
            .policy
            .reliable_joiner()
            .map(|(_, agent)| agent)
            .filter(|_| self.must_remove_first());
        let can_rebuild = voter
            .node
            .is_some_and(|node| facts.rebuildable.contains(&node))
            && self.policy.viable_learners().next().is_none();
        joiner
            .or_else(|| {
                observation
                    .agents
                    .iter()
                    .find(waits_for_address)
                    .map(|(_, agent)| agent)
            })
            .or(observation.agent_of(voter).filter(|_| can_rebuild))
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
        !kind.has_learners()
            || !kind.admits_beside_the_dead && self.policy.viable_learners().next().is_none()
            || !self.policy.rules.has(Rule::LearnerBeforeRemoval)
    }

    /// Returns true if all other voters are up and the cluster has its full size. This stops a bad rollout from removing
    /// voters one after another. Without a voter limit, an odd number counts as the full size.
    fn is_otherwise_complete(&self, id: &ServerId) -> bool {
        let (voters, max) = (
            self.policy.tally.voters,
            self.policy.observation.max_voters(),
        );
        let has_full_size = if max == usize::MAX {
            !self.policy.tally.is_even()
        } else {
            voters >= max
        };
        has_full_size && self.policy.first_down(Some(id)).is_none()
    }
}

#[cfg(test)]
mod tests;
