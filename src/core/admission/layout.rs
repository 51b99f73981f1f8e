//! Moves a healthy cluster to its desired layout: no more voters than `--voters`, spread evenly across zones.
//!
//! Unlike repair, these changes remove a running member, so they are made only while every voter is up. A voter is
//! moved to another zone in two steps, promotion first, so the cluster never has fewer voters than its target.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use super::{
    absence_timers::STABILISATION_TIME,
    member_list::ClusterMemberEntry,
    membership_change::{Change, NamedMember, Removal},
    policy::{PolicyEvaluator, named_member},
    repair::{Repair, RepairCause},
};
use crate::{bootstrap::ServerId, node::NodeId};

/// Time for which the cluster must stay healthy before a running member is removed. It lets an operator who has set a
/// wrong value correct it.
const LAYOUT_TIMEOUT: Duration = Duration::from_secs(30);

/// The facts about the desired layout that are not part of a [`ClusterObservation`](super::ClusterObservation).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LayoutInputs {
    /// The zone of each agent that announces one.
    pub zones: BTreeMap<NodeId, String>,
    /// The agent of the cluster's leader.
    pub leader: Option<NodeId>,
    /// The `--voters` value of each agent that asks for the cluster to shrink.
    pub shrink_targets: BTreeMap<NodeId, usize>,
}

/// A safety rule of layout changes that the model check disables, to show that it is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LayoutRule {
    /// Every voter is up.
    AllUp,
    /// The cluster shrinks only if every voter's agent asks for it. During a rollout, the leader's value may be old.
    Unanimous,
    /// A voter moves only to a zone with at least two voters fewer.
    ZoneGap,
    /// The learner is promoted before the voter that it replaces is removed.
    PromoteFirst,
}

/// A move of one vote from a crowded zone to a learner in another.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Handover {
    pub(super) voter: ServerId,
    pub(super) learner: ServerId,
}

/// A layout change that the rules allow once its timeout has expired.
#[derive(Debug)]
pub(super) struct LayoutChange {
    pub(super) change: Change,
    cause: RepairCause,
    removed: NamedMember,
    replacement: Option<String>,
    timeout: Duration,
}

/// The rules for layout changes, applied to one observation of the cluster.
pub(super) struct LayoutRules<'a> {
    pub(super) policy: PolicyEvaluator<'a>,
    pub(super) inputs: &'a LayoutInputs,
    /// The rule that a mutation test disables.
    pub(super) disabled: Option<LayoutRule>,
}

impl<'a> LayoutRules<'a> {
    /// Returns the next layout change. `handover` carries a move between zones from its first step to its second.
    pub(super) fn next(&self, handover: &mut Option<Handover>) -> Option<LayoutChange> {
        let observation = self.policy.observation;
        let votes = |id: &ServerId| observation.list.members.get(id).is_some_and(|member| member.is_voter);
        handover.take_if(|it| !(votes(&it.voter) && votes(&it.learner) && self.is_above_target()));
        let is_enabled = observation.settings.has_group_key && observation.settings.replace_failed.is_some();
        let is_healthy = self.policy.first_down(None).is_none() || !self.has(LayoutRule::AllUp);
        if !is_enabled || !is_healthy || !self.policy.tally.has_quorum() {
            return None;
        }
        match handover {
            Some(handover) => self.finish_handover(handover),
            None if self.is_above_target() => self.shrink(),
            None => self.rebalance(handover),
        }
    }

    /// Returns true if the layout could be improved once all members are healthy.
    pub(super) fn is_uneven(&self) -> bool {
        let observation = self.policy.observation;
        let is_spare = |node: &NodeId| observation.member_of(*node).is_none_or(|(_, it)| !it.is_voter);
        let mut spares = observation.agents.iter().filter(|(node, agent)| agent.is_alive() && is_spare(node));
        self.is_above_target() || spares.any(|(node, _)| self.voter_to_move_to(*node).is_some())
    }

    fn has(&self, rule: LayoutRule) -> bool {
        self.disabled != Some(rule)
    }

    fn is_above_target(&self) -> bool {
        self.policy.observation.settings.voters.is_some_and(|target| self.policy.tally.voters > target.get())
    }

    fn shrink(&self) -> Option<LayoutChange> {
        let asks_for_fewer = |voter: &ClusterMemberEntry| {
            let target = voter.node.and_then(|node| self.inputs.shrink_targets.get(&node));
            target.is_some_and(|target| *target < self.policy.tally.voters)
        };
        let is_agreed = self.policy.observation.voters().all(|(_, voter)| asks_for_fewer(voter));
        if !is_agreed && self.has(LayoutRule::Unanimous) {
            return None;
        }
        let (id, voter) = self.most_redundant_voter(None)?;
        self.removal(id, voter, RepairCause::ScaleDown, None)
    }

    fn rebalance(&self, handover: &mut Option<Handover>) -> Option<LayoutChange> {
        let observation = self.policy.observation;
        if self.policy.is_below_voter_limit() {
            return None;
        }
        let mut moves = self.policy.promotable_learners().filter_map(|(learner_id, learner)| {
            Some((named_member(learner_id, learner), self.voter_to_move_to(learner.node?)?))
        });
        if let Some((learner, (id, voter))) = moves.next() {
            let removal = self.removal(id, voter, RepairCause::ZoneImbalance, Some(learner.name.clone()))?;
            *handover = Some(Handover { voter: id.clone(), learner: learner.id.clone() });
            let promotion = self.has(LayoutRule::PromoteFirst).then_some(Change::Promote(learner));
            return Some(LayoutChange { change: promotion.unwrap_or(removal.change.clone()), ..removal });
        }
        // A learner in a crowded zone must give up its place if the server accepts no further one.
        let helps = |node: Option<NodeId>| node.and_then(|node| self.voter_to_move_to(node)).is_some();
        if observation.learners().count() < observation.list.kind.learner_room
            || observation.learners().any(|(_, learner)| helps(learner.node))
        {
            return None;
        }
        let (_, joiner) = self.policy.joiners().next().filter(|(node, _)| helps(Some(*node)))?;
        let (id, learner) = observation.learners().next()?;
        self.removal(id, learner, RepairCause::ZoneImbalance, Some(joiner.name.clone()))
    }

    fn finish_handover(&self, handover: &Handover) -> Option<LayoutChange> {
        let members = &self.policy.observation.list.members;
        let replacement = members.get(&handover.learner)?.name.clone();
        let voter = members.get(&handover.voter)?;
        let removal = self.removal(&handover.voter, voter, RepairCause::ZoneImbalance, Some(replacement))?;
        Some(LayoutChange { timeout: Duration::ZERO, ..removal })
    }

    /// Returns the voter whose vote should move to the zone of `spare`, if that would spread the voters more evenly.
    fn voter_to_move_to(&self, spare: NodeId) -> Option<(&'a ServerId, &'a ClusterMemberEntry)> {
        let has_zone = |node: Option<NodeId>| node.is_some_and(|node| self.inputs.zones.contains_key(&node));
        let observation = self.policy.observation;
        let are_zones_known = has_zone(Some(spare)) && observation.voters().all(|(_, it)| has_zone(it.node));
        if !are_zones_known || !observation.list.kind.has_learners() {
            return None;
        }
        // A crowded zone always has a voter other than the leader, so no election is needed.
        let (id, voter) = self.most_redundant_voter(self.inputs.leader)?;
        let gap = if self.has(LayoutRule::ZoneGap) { 2 } else { 1 };
        let is_better =
            self.policy.voters_in_zone_of(voter.node) >= self.policy.voters_in_zone_of(Some(spare)) + gap;
        is_better.then_some((id, voter))
    }

    /// Returns the last voter by name in the most crowded zone, so that an operator can predict which hosts remain.
    fn most_redundant_voter(&self, except: Option<NodeId>) -> Option<(&'a ServerId, &'a ClusterMemberEntry)> {
        let voters = self.policy.observation.voters().filter(|(_, it)| except.is_none() || it.node != except);
        voters.max_by_key(|(_, voter)| (self.policy.voters_in_zone_of(voter.node), name_order(&voter.name)))
    }

    fn removal(
        &self,
        id: &ServerId,
        member: &ClusterMemberEntry,
        cause: RepairCause,
        replacement: Option<String>,
    ) -> Option<LayoutChange> {
        let removed = named_member(id, member);
        let change = Change::Remove(removed.clone(), Removal::Asked);
        let removal = LayoutChange { change, cause, removed, replacement, timeout: LAYOUT_TIMEOUT };
        self.policy.may_remove(id, member).then_some(removal)
    }
}

/// Returns a sort key under which `node-10` comes after `node-9`.
fn name_order(name: &str) -> (&str, usize, &str) {
    (name.trim_end_matches(|it: char| it.is_ascii_digit()), name.len(), name)
}

/// The state of layout changes: how long the next one has been allowed, and the move between zones that is under way.
#[derive(Debug, Clone, Default)]
pub(super) struct LayoutTimer {
    /// The cause of the planned change, and the times at which it was first and last observed.
    planned: Option<(RepairCause, Instant, Instant)>,
    handover: Option<Handover>,
}

impl LayoutTimer {
    /// Updates the timer from an observation, and returns the next layout change. It is not due before `not_before`,
    /// unless it completes a move between zones.
    pub(super) fn plan(&mut self, rules: &LayoutRules<'_>, not_before: Option<Instant>) -> Option<Repair> {
        let now = rules.policy.now;
        // A missed status report hides the plan for one observation. That does not restart the timer; an outage does.
        let is_healthy = rules.policy.first_down(None).is_none();
        self.planned
            .take_if(|(.., seen)| !is_healthy || now.saturating_duration_since(*seen) > STABILISATION_TIME);
        let LayoutChange { change, cause, removed, replacement, timeout } = rules.next(&mut self.handover)?;
        let since = self.planned.filter(|(before, ..)| *before == cause).map_or(now, |(_, since, _)| since);
        self.planned = Some((cause, since, now));
        let due = (since + timeout).max(not_before.filter(|_| !timeout.is_zero()).unwrap_or(since));
        // The move has not begun. If the learner gets a vote now, that is for another reason, such as a departure.
        if now < due {
            self.handover = None;
        }
        let step = rules.policy.conditional_step(change);
        Some(Repair { voter: removed, cause, replacement, since, due, step })
    }

    /// Restarts the timer, because the members' state is not known.
    pub(super) fn restart(&mut self) {
        self.planned = None;
    }
}

#[cfg(test)]
mod tests;
