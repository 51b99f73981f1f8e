//! Automatic repair: decides when a voter that is down is removed, so that a spare or its own empty server replaces it.
//!
//! The basic rules replace only a voter whose agent is gone, and only after `--replace-failed`. Repair adds the other
//! causes in [`RepairCause`], and shorter default timeouts where waiting has no benefit. It only ever removes a voter
//! that is down. The basic rules then promote or add the replacement, so their steps take priority.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::{Duration, Instant},
};

use super::{
    absence_timers::{MAX_OBSERVATION_GAP, STABILISATION_TIME},
    member_list::ClusterMemberEntry,
    membership_change::{Change, NamedMember, Removal, Step},
    policy::{PolicyEvaluator, named_member},
    policy_input::{AbsenceReason, Agent, AgentLiveness, AgentServerState},
};
use crate::{
    bootstrap::ServerId,
    node::{NodeId, Role},
};

/// Default wait before a running spare replaces a failed host. It outlasts a brief network fault, and leaves time for
/// failure detection and an election within a total of 20 s.
const HOST_FAILED_TIMEOUT: Duration = Duration::from_secs(12);
/// Default wait before a voter on a terminated instance is replaced. It only lets the other voters elect a leader.
const TERMINATED_TIMEOUT: Duration = Duration::from_secs(5);
/// Default wait before a voter without data is replaced. It gives a volume that is mounted late time to appear.
const DATA_LOST_TIMEOUT: Duration = Duration::from_secs(30);
/// Default wait if the outage may be a planned restart. It outlasts the restart of a server with a large data set.
const RESTART_TIMEOUT: Duration = Duration::from_secs(60);
/// Minimum interval between two repairs, which gives the replacement time to join.
const MIN_REPAIR_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of repairs by one agent within [`RATE_WINDOW`]. Each one copies the whole data set to a new server.
const MAX_REPAIRS: usize = 10;
const RATE_WINDOW: Duration = Duration::from_secs(3600);

/// The reason why a member is removed automatically.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum RepairCause {
    /// The server is down, and the other voters' agents agree that its agent has failed.
    HostFailed,
    /// The server is down, and its agent has shut down gracefully or been forgotten. This may be a planned restart.
    HostStopped,
    /// The server is down or keeps crashing, while its agent is alive.
    ServerDown,
    /// The host is alive, but its server has lost its data.
    DataLost,
    /// The server and its agent are down, and the cluster has more voters than `--voters`.
    AboveTarget,
    /// The voter is running, but `--voters` was lowered.
    ScaleDown,
    /// The member is running, but a spare in another zone would spread the voters more evenly.
    ZoneImbalance,
    /// The server and its agent are down, and the cloud confirms that their instance is terminated.
    InstanceTerminated,
}

impl RepairCause {
    /// Every cause.
    pub const ALL: &'static [Self] = &[
        Self::HostFailed,
        Self::HostStopped,
        Self::ServerDown,
        Self::DataLost,
        Self::AboveTarget,
        Self::ScaleDown,
        Self::ZoneImbalance,
        Self::InstanceTerminated,
    ];

    /// Returns the name used in logs and metrics.
    pub fn code(self) -> &'static str {
        match self {
            Self::HostFailed => "host_failed",
            Self::HostStopped => "host_stopped",
            Self::ServerDown => "server_down",
            Self::DataLost => "data_lost",
            Self::AboveTarget => "above_target",
            Self::ScaleDown => "scale_down",
            Self::ZoneImbalance => "zone_imbalance",
            Self::InstanceTerminated => "instance_terminated",
        }
    }

    /// Returns true if the member is healthy, and is removed only to reach the desired layout.
    pub fn is_layout_change(self) -> bool {
        matches!(self, Self::ScaleDown | Self::ZoneImbalance)
    }
}

/// The inputs of automatic repair that are not part of a [`ClusterObservation`](super::ClusterObservation).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RepairInputs {
    /// True if the operator has set `--replace-failed`, which then applies to every cause.
    pub is_timeout_explicit: bool,
    /// The agents that announce in gossip that their server has no data.
    pub empty_servers: BTreeSet<NodeId>,
    /// The agents whose cloud instances are confirmed to be terminated.
    pub terminated: BTreeSet<NodeId>,
    /// The agents in datacenters that are unreachable as a whole.
    pub in_unreachable_datacenter: BTreeSet<NodeId>,
}

/// A planned repair. It is carried out at `due` unless the voter recovers first.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Repair {
    /// The voter to remove.
    pub voter: NamedMember,
    /// The reason for the removal.
    pub cause: RepairCause,
    /// The name of the node that is expected to take the voter's place, if one is needed.
    pub replacement: Option<String>,
    /// The time since which the cause has held.
    pub since: Instant,
    /// The earliest time at which `step` may be applied.
    pub due: Instant,
    /// The membership change that starts the repair.
    pub step: Step,
}

/// A safety rule of automatic repair that the model check disables, to show that it is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RepairRule {
    /// A majority of the voters is up before the removal.
    Quorum,
    /// A voter that may still have its data is removed only if another server can replace it.
    Replacement,
    /// Without a running spare, such a voter is removed only from a cluster that is otherwise complete.
    FullStrength,
}

/// A repair that the rules allow once its timeout has expired.
pub(super) struct AllowedRepair {
    pub(super) step: Step,
    replacement: Option<String>,
    timeout: Duration,
}

/// The stateless rules of automatic repair, applied to one observation of the cluster.
pub(super) struct RepairRules<'a> {
    pub(super) policy: PolicyEvaluator<'a>,
    pub(super) inputs: &'a RepairInputs,
    /// The rule that a mutation test disables.
    pub(super) disabled: Option<RepairRule>,
}

impl RepairRules<'_> {
    /// Returns why a voter needs repair, or `None` if it does not or the evidence is incomplete.
    pub(super) fn cause(&self, id: &ServerId, voter: &ClusterMemberEntry) -> Option<RepairCause> {
        let observation = self.policy.observation;
        let has_quorum = self.policy.tally.has_quorum() || self.disabled == Some(RepairRule::Quorum);
        let is_enabled = observation.settings.has_group_key && observation.settings.replace_failed.is_some();
        if voter.is_up() || !has_quorum || !is_enabled {
            return None;
        }
        if self.emptied_host(voter).is_some() {
            return Some(RepairCause::DataLost);
        }
        // The basic rules remove a new voter that never starts.
        if self.policy.timers.not_up_since(id).is_some() {
            return None;
        }
        let agent = observation.agent_of(voter)?;
        let is_above_target =
            observation.settings.voters.is_some_and(|max| self.policy.tally.voters > max.get());
        let is_terminated = voter.node.is_some_and(|node| self.inputs.terminated.contains(&node));
        match agent.life {
            AgentLiveness::Alive => agent.is_proven.then_some(RepairCause::ServerDown),
            AgentLiveness::AwayForSome(_) => None,
            AgentLiveness::AwayForAll(_) if is_above_target => Some(RepairCause::AboveTarget),
            AgentLiveness::AwayForAll(_) if is_terminated => Some(RepairCause::InstanceTerminated),
            AgentLiveness::AwayForAll(AbsenceReason::Failed) => Some(RepairCause::HostFailed),
            AgentLiveness::AwayForAll(_) => Some(RepairCause::HostStopped),
        }
    }

    /// Returns the live agent that has an empty server in place of `voter`: the voter's own agent, or a new one at its
    /// address if the agent's state was lost too.
    fn emptied_host(&self, voter: &ClusterMemberEntry) -> Option<&Agent> {
        let observation = self.policy.observation;
        let is_emptied = |(node, agent): &(&NodeId, &Agent)| {
            let is_empty =
                agent.server == AgentServerState::Waiting && self.inputs.empty_servers.contains(node);
            let has_lost_data = if voter.node == Some(**node) {
                agent.server == AgentServerState::Lost || is_empty && voter.has_run == Some(true)
            } else {
                let is_at_address = voter.address.is_some() && voter.address == agent.address;
                is_empty
                    && is_at_address
                    && observation.is_dead(voter)
                    && observation.member_of(**node).is_none()
            };
            has_lost_data && agent.is_alive() && agent.is_proven && agent.role == Role::Server
        };
        observation.agents.iter().find(is_emptied).map(|(_, agent)| agent)
    }

    /// Returns the repair for a voter with the given cause, or `None` if the voter must stay for now.
    pub(super) fn repair(
        &self,
        id: &ServerId,
        voter: &ClusterMemberEntry,
        cause: RepairCause,
    ) -> Option<AllowedRepair> {
        let policy = &self.policy;
        let replace_failed = policy.observation.settings.replace_failed?;
        if !policy.may_remove(id, voter) || policy.first_not_started().is_some_and(|(other, _)| other != id) {
            return None;
        }
        let spare = policy.promotable_learners().next().map(|(_, learner)| learner.name.clone());
        let (replacement, timeout) = match (cause, spare) {
            (RepairCause::ScaleDown | RepairCause::ZoneImbalance, _) => return None,
            (RepairCause::AboveTarget, _) => (None, RESTART_TIMEOUT),
            (RepairCause::DataLost, spare) => {
                (spare.or_else(|| Some(self.emptied_host(voter)?.name.clone())), DATA_LOST_TIMEOUT)
            }
            // A datacenter usually returns with its data, and replacing its voters would copy that data between sites.
            (RepairCause::HostFailed, Some(spare)) if self.is_cut_off(voter) => (Some(spare), replace_failed),
            (RepairCause::HostFailed, Some(spare)) => (Some(spare), HOST_FAILED_TIMEOUT),
            (RepairCause::ServerDown, Some(spare)) => (Some(spare), RESTART_TIMEOUT),
            (RepairCause::HostStopped, Some(spare)) => (Some(spare), replace_failed),
            (RepairCause::InstanceTerminated, Some(spare)) => (Some(spare), TERMINATED_TIMEOUT),
            // The voter's data may come back, even on a new instance, and a waiting server has yet to show that it can
            // start.
            (
                RepairCause::HostFailed
                | RepairCause::HostStopped
                | RepairCause::ServerDown
                | RepairCause::InstanceTerminated,
                None,
            ) => {
                let is_terminated = cause == RepairCause::InstanceTerminated;
                let timeout = if is_terminated { TERMINATED_TIMEOUT } else { replace_failed };
                let joiner = policy.joiners().next().map(|(_, agent)| agent.name.clone());
                let has_joiner = joiner.is_some() || self.disabled == Some(RepairRule::Replacement);
                let is_complete =
                    self.is_otherwise_complete(id) || self.disabled == Some(RepairRule::FullStrength);
                (has_joiner && is_complete && self.must_remove_first()).then_some((joiner, timeout))?
            }
        };
        let swap = policy.swap(id, voter).filter(|_| cause != RepairCause::AboveTarget);
        let change = swap.unwrap_or_else(|| Change::Remove(named_member(id, voter), Removal::Gone));
        let timeout = if self.inputs.is_timeout_explicit { replace_failed } else { timeout };
        Some(AllowedRepair { step: policy.conditional_step(change), replacement, timeout })
    }

    fn is_cut_off(&self, voter: &ClusterMemberEntry) -> bool {
        voter.node.is_some_and(|node| self.inputs.in_unreachable_datacenter.contains(&node))
    }

    /// Returns true if a waiting server cannot run as a learner while the voter is down, and none is catching up.
    fn must_remove_first(&self) -> bool {
        let observation = self.policy.observation;
        let kind = observation.list.kind;
        !kind.has_learners() || !kind.admits_beside_the_dead && observation.learners().next().is_none()
    }

    /// Returns true if all other voters are up and the cluster has its full size. This stops a bad rollout from removing
    /// voters one after another. Without a voter limit, an odd number counts as the full size.
    fn is_otherwise_complete(&self, id: &ServerId) -> bool {
        let (voters, max) = (self.policy.tally.voters, self.policy.observation.max_voters());
        let has_full_size = if max == usize::MAX { !self.policy.tally.is_even() } else { voters >= max };
        has_full_size && self.policy.first_down(Some(id)).is_none()
    }
}

/// The period in which one cause of repair has been observed for a voter.
#[derive(Debug, Clone, Copy)]
struct Outage {
    since: Instant,
    last_seen: Instant,
}

/// The state of automatic repair: how long each voter has been down, and when this agent last made repairs.
#[derive(Debug, Clone, Default)]
pub(super) struct RepairTimers {
    outages: BTreeMap<(ServerId, RepairCause), Outage>,
    recent_repairs: VecDeque<Instant>,
}

impl RepairTimers {
    /// Updates the timers from an observation, and returns the repair that is due first.
    pub(super) fn plan(&mut self, rules: &RepairRules<'_>) -> Option<Repair> {
        let now = rules.policy.now;
        let voters = &rules.policy.observation.list.members;
        self.outages.retain(|(id, cause), outage| {
            let Some(voter) = voters.get(id) else { return false };
            let age = now.saturating_duration_since(outage.last_seen);
            if rules.cause(id, voter) == Some(*cause) {
                return age <= MAX_OBSERVATION_GAP;
            }
            // Neither a missed status report nor a server that runs briefly in a crash loop restarts the timer.
            age < STABILISATION_TIME && (!voter.is_up() || *cause == RepairCause::ServerDown)
        });
        let mut repairs = Vec::new();
        for (id, voter) in rules.policy.observation.voters() {
            let Some(cause) = rules.cause(id, voter) else { continue };
            // Each cause has its own timer, so a host that returns from a long reboot has time to start its server.
            let outage =
                self.outages.entry((id.clone(), cause)).or_insert(Outage { since: now, last_seen: now });
            outage.last_seen = now;
            let since = outage.since;
            repairs.extend(rules.repair(id, voter, cause).and_then(|allowed| {
                let AllowedRepair { step, replacement, timeout } = allowed;
                let due = since.checked_add(timeout)?.max(self.rate_limited_until().unwrap_or(since));
                Some(Repair { voter: named_member(id, voter), cause, replacement, since, due, step })
            }));
        }
        repairs.into_iter().min_by_key(|repair| repair.due)
    }

    /// Restarts all timers, because the voters' state is not known.
    pub(super) fn clear_outages(&mut self) {
        self.outages.clear();
    }

    /// Counts a repair towards the rate limit.
    pub(super) fn record(&mut self, now: Instant) {
        self.recent_repairs.push_back(now);
        if self.recent_repairs.len() > MAX_REPAIRS {
            self.recent_repairs.pop_front();
        }
    }

    /// Returns the earliest time at which the rate limit allows another repair.
    pub(super) fn rate_limited_until(&self) -> Option<Instant> {
        let after_last = self.recent_repairs.back().map(|last| *last + MIN_REPAIR_INTERVAL);
        let oldest = self.recent_repairs.front().filter(|_| self.recent_repairs.len() == MAX_REPAIRS);
        after_last.max(oldest.map(|oldest| *oldest + RATE_WINDOW))
    }
}

#[cfg(test)]
mod tests;
