//! Proposes the removal of members that do not work or that leave. The rules for growth then add the replacement.
//!
//! A *spare* is a learner that is ready for promotion. A voter is *dead* if it is down and the agents of all live
//! voters see its agent as absent.

use std::time::Duration;

use chronik_core::{bootstrap::ServerId, shared_state::RepairCause};

use super::{
    candidate::{Candidate, DATA_LOST_TIMEOUT, TERMINATED_TIMEOUT, Timeout},
    empty_hosts, guard,
    majority::VoterTally,
    member_list::ClusterMemberEntry,
    membership_change::{Change, Removal},
    policy::{PolicyEvaluator, STARTUP_TIMEOUT, named_member},
    policy_input::{AbsenceReason, Agent, AgentLiveness},
    wait_reason::MembershipWaitReason,
};

/// Default wait before a running spare replaces a failed host. It outlasts a brief network fault, and leaves time for
/// failure detection and an election within a total of 20 s.
const HOST_FAILED_TIMEOUT: Duration = Duration::from_secs(12);
/// Default wait, instead of the long one, if the voter's group is replacing its instance. Waiting longer would not save
/// the instance, and the group waits for the successor.
const UNHEALTHY_TIMEOUT: Duration = Duration::from_secs(30);
/// Default wait before a voter is replaced whose lost data has no other copy, so that a mistake would cost more than a rebuild.
const ONLY_COPY_TIMEOUT: Duration = Duration::from_mins(2);
/// Default wait if the outage may be a planned restart. It outlasts the restart of a server with a large data set.
const RESTART_TIMEOUT: Duration = Duration::from_mins(1);

/// The wait if an early removal would gain nothing.
const NO_GAIN: Timeout =
    Timeout::Long("its data may be intact, and no spare is ready to take its vote");

/// The stateless rules of automatic repair, applied to one observation of the cluster.
pub(super) struct RepairRules<'a> {
    pub(super) policy: PolicyEvaluator<'a>,
}

impl RepairRules<'_> {
    /// Returns the proposed removals: newcomers that failed, then voters that are down, then members that are leaving.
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

        // Voters that are not confirmed dead have no time and sort first, and the dead follow, longest dead first. This
        // order only breaks ties, because `Decider::schedule` sorts the changes by their due time.
        let mut down: Vec<_> = observation
            .voters()
            .filter(|(_, voter)| !voter.is_up())
            .collect();
        down.sort_by_key(|(id, _)| self.policy.timers.dead_since(id));
        for (id, voter) in down {
            // An error only says why the voter must stay for now.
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

    /// Returns true if a learner or a newly added voter must be removed. That is so if it has been down for
    /// [`STARTUP_TIMEOUT`], or for [`DATA_LOST_TIMEOUT`] if it is a learner that has lost its data, or if it is a slow or
    /// abandoned learner whose slot a reliable host is waiting for.
    ///
    /// A waiting host is reliable if its server has not recently been added in vain.
    fn is_failed_newcomer(&self, id: &ServerId, member: &ClusterMemberEntry) -> bool {
        let policy = &self.policy;
        let observation = policy.observation;

        // An abandoned learner, which could not be promoted even if it ran, gives up its slot at once if a reliable
        // host is waiting for that slot and the cluster is short of a working voter.
        let is_blocking = policy
            .blocking_learner()
            .is_some_and(|learner| learner.id == *id);
        if is_blocking && policy.reliable_joiner().is_some() {
            let lacks_voter = policy.is_below_voter_limit() || policy.first_down(None).is_some();
            if lacks_voter {
                return true;
            }
        }

        // A running member is removed only if it is a slow learner, no slot is free, and a reliable host is waiting.
        if member.is_up() {
            let is_slow = policy.facts.learners.slow.contains(id);
            let are_slots_full =
                observation.learners().count() >= observation.list.kind.learner_room;
            return is_slow && are_slots_full && policy.reliable_joiner().is_some();
        }

        // This timer runs only for a learner that is down and for a voter that has never started.
        let Some(down_since) = policy.timers.not_up_since(id) else {
            return false;
        };
        let timeout = if empty_hosts::host_of_emptied_learner(policy, member).is_some() {
            DATA_LOST_TIMEOUT
        } else {
            STARTUP_TIMEOUT
        };
        policy.now >= down_since + timeout
    }

    /// Returns why a voter needs repair, or `None` if it is up or the evidence is incomplete. The result is also `None`
    /// without a quorum, and if repair is disabled by `--replace-failed never` or by the lack of a gossip key.
    pub(super) fn cause(&self, id: &ServerId, voter: &ClusterMemberEntry) -> Option<RepairCause> {
        let policy = &self.policy;
        if voter.is_up() || !policy.tally.has_quorum() || !policy.is_repair_enabled() {
            return None;
        }
        // A live agent on the voter's host reports an empty server in its place.
        if empty_hosts::emptied_host(policy, voter).is_some() {
            return Some(RepairCause::DataLost);
        }
        // A new voter that never starts has its own timeout.
        if policy.timers.not_up_since(id).is_some() {
            return None;
        }

        // An agent that is alive in gossip but has not answered the challenge may be cut off from the leader's host
        // alone. Its voter is therefore repaired only if a spare is ready. A voter without a known agent is left to an
        // operator.
        let agent = policy.observation.agent_of(voter)?;
        let is_alive_but_unresponsive = agent.is_alive() && !agent.is_proven;
        if is_alive_but_unresponsive && policy.promotable_learners().next().is_none() {
            return None;
        }

        let is_terminated = voter
            .node
            .is_some_and(|node| policy.facts.repair.terminated.contains(&node));
        let fault = match agent.liveness {
            // Not all live voters' agents have confirmed that the agent is absent.
            AgentLiveness::AwayForSome(_) => return None,
            AgentLiveness::Alive => RepairCause::ServerDown,
            AgentLiveness::AwayForAll(_) if is_terminated => RepairCause::InstanceTerminated,
            AgentLiveness::AwayForAll(AbsenceReason::Failed) => RepairCause::HostFailed,
            AgentLiveness::AwayForAll(_) => RepairCause::HostStopped,
        };

        // These two causes take precedence over the fault that the agent's liveness shows. A stalled server answers,
        // but counts as down because it does not replicate.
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
        // Only `Decider::obstacle` shows these texts, after it has ruled out disabled repair, a lost quorum and a voter
        // that has yet to start.
        let Some(cause) = self.cause(id, voter) else {
            if policy.observation.agent_of(voter).is_none() {
                return Err("it has no known agent, so only an operator can tell that it is gone");
            }

            return Err(
                "its agent neither answers the leader's nor is down for all others, as in a \
                 partial network partition",
            );
        };
        // No voter is removed while another has been added and has yet to start.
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

        // A voter that has been dead for `--replace-failed` is removed at once, regardless of the rate limit. The
        // exception is a surplus voter among an odd number of voters, whose removal would not make the quorum smaller.
        let is_overdue = policy.is_due_for_replacement(id, voter);
        let is_even = policy.tally.is_even();
        let is_due_now = is_overdue && (!is_surplus || is_even);
        let wait = if is_due_now {
            Timeout::None
        } else {
            self.adjust_wait(usual_wait, id, voter, cause, replacement.is_some())
        };

        // The cluster shrinks if the voter is surplus, or if it is overdue and the number of voters is even, in which
        // case its removal makes the quorum smaller. A spare in `replacement` is then left to the rules for growth.
        // Otherwise it is promoted in the same change, if the server can do that.
        let shrinks = is_surplus || (is_overdue && is_even);
        let swap = if shrinks {
            None
        } else {
            policy.swap(id, voter)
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

    /// Returns `wait`, with two adjustments. A short wait is lengthened if the voter has lost data that may have no
    /// other copy. For any other voter, a long wait is shortened if a replacement exists and the voter's Auto Scaling
    /// group is replacing its instance anyway, unless something suggests a wider outage.
    ///
    /// A long wait is the whole of `--replace-failed`. If that flag is set explicitly, a short wait is just as long.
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

        let is_running = false;
        let is_only_copy =
            cause == RepairCause::DataLost && facts.placement.at_risk(id, is_running).is_some();
        if is_only_copy {
            if !matches!(wait, Timeout::Short(_)) {
                return wait;
            }
            // If the voter's own agent is gone, a new agent at its address has reported the empty server. The old
            // agent's record of the server's volumes was lost too, so the data may be on a volume that is not mounted.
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

    /// Returns true if the voter's Auto Scaling group is replacing its instance, and nothing suggests a wider outage.
    fn is_given_up(&self, id: &ServerId, voter: &ClusterMemberEntry) -> bool {
        let inputs = &self.policy.facts.repair;
        voter.node.is_some_and(|node| {
            inputs.unhealthy.contains(&node) && !inputs.in_unreachable_datacenter.contains(&node)
        }) && self.is_otherwise_complete(id)
    }

    /// Returns how long to wait before `spare`, a learner that is ready for promotion, replaces the voter. The wait is
    /// short if the voter's data or instance is gone. For the other causes, it is short only if the swap has no
    /// drawback and the host was not stopped on purpose.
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

        // The remaining cause is `HostStopped`. Its wait is always long, and only the explanation differs.
        let liveness = observation.agent_of(voter).map(|agent| agent.liveness);
        let is_forgotten = liveness == Some(AgentLiveness::AwayForAll(AbsenceReason::Forgotten));
        if cause == RepairCause::HostStopped && is_forgotten {
            return Timeout::Long(
                "the running agents have no record of its host, which may still be starting",
            );
        }
        Timeout::Long("its host was shut down, and may be restarting")
    }

    /// Plans the repair of a voter for which no spare is ready, so that the removal leaves a vacancy. Returns the name
    /// of the server that is expected to fill the vacancy, if there is one, and the wait before the removal.
    ///
    /// Fails with the reason if the voter must stay until there is such a server.
    fn repair_without_spare(
        &self,
        id: &ServerId,
        voter: &ClusterMemberEntry,
        cause: RepairCause,
    ) -> Result<(Option<String>, Timeout), &'static str> {
        let PolicyEvaluator {
            observation, tally, ..
        } = self.policy;
        // A voter that has lost its data cannot come back, so it gets the short wait if a server can join in its place.
        if let Some(agent) = self.successor_of_emptied(voter) {
            return Ok((Some(agent.name.clone()), Timeout::Short(DATA_LOST_TIMEOUT)));
        }

        // The removal helps even without a successor in two cases. Removing a dead voter from an even number makes the
        // quorum smaller. And if another, running voter is about to be terminated, the removal lets that one leave in
        // time.
        let is_dead = observation.is_dead(voter);
        let lowers_quorum = is_dead && tally.is_even();
        let helps_by_itself = lowers_quorum || self.policy.deadline().is_some();

        // Any other removal needs a successor.
        let successor = self.successor(voter).map(|agent| agent.name.clone());
        if successor.is_none() && !helps_by_itself {
            return Err(self.explain_missing_successor());
        }

        // The removal waits for the long timeout, with two exceptions. The wait is short for a terminated instance, if
        // it is the only fault or the removal helps by itself. The wait is extended for a voter on a live host, if it
        // is not the only fault and the removal does not help by itself.
        let is_only_fault = self.is_otherwise_complete(id);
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

    /// If the voter has lost its data, returns the agent whose server can join in its place: the agent on the voter's
    /// host or, if that one is unfit, a reliable waiting one. Returns `None` if the voter has not lost its data, or if
    /// no server could join.
    fn successor_of_emptied(&self, voter: &ClusterMemberEntry) -> Option<&Agent> {
        let policy = &self.policy;
        let observation = policy.observation;
        let emptied = empty_hosts::emptied_host(policy, voter)?;

        // No successor could join while learners that are down, but may yet be promoted, hold all the learner slots.
        let kind = observation.list.kind;
        let learners_down = policy
            .viable_learners()
            .filter(|(_, learner)| !learner.is_up());
        if kind.has_learners() && learners_down.count() >= kind.learner_room {
            return None;
        }

        // An unfit server must not be added now, for example because of its version or a lack of disk space.
        let mut unfit = policy.facts.unfit.keys();
        let is_unfit = unfit.any(|node| observation.agents.get(node) == Some(emptied));
        if is_unfit {
            return policy.reliable_joiner().map(|(_, joiner)| joiner);
        }
        Some(emptied)
    }

    /// Explains why a voter that is down has no successor, by describing the server that is closest to becoming one.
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

    /// Returns the agent of a server that can join only after `voter` is removed. In order of preference, that is a
    /// waiting server that cannot run as a learner before the removal, a new server at the voter's address, or the
    /// voter's own server without its data.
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
            // This error means that the server passes the other checks, and only a dead voter's address keeps it out.
            if let Err(MembershipWaitReason::VoterToReplace { .. }) = policy.check_can_join(agent) {
                return Some(agent);
            }
        }

        // A server that keeps failing on its data can join again without that data. It counts only if no learner may
        // yet take the vote.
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
        if !kind.has_learners() {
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
