//! Moves a healthy cluster to its desired layout: no more voters than `--voters`, spread evenly across zones.
//!
//! Unlike repair, these changes remove a running member, so they are made only while every voter is up. A voter is
//! moved to another zone in two steps, promotion first, so the cluster never has fewer voters than its target.

use std::time::Duration;

use super::{
    candidate::{Candidate, RepairCause, Timeout},
    facts::Handover,
    guard,
    member_list::ClusterMemberEntry,
    membership_change::{Change, Removal},
    mutants::LayoutRule,
    policy::{PolicyEvaluator, named_member},
};
use crate::{bootstrap::ServerId, node::NodeId};

/// Time for which the cluster must stay healthy before a running member is removed. It lets an operator who has set a
/// wrong value correct it.
pub(super) const LAYOUT_TIMEOUT: Duration = Duration::from_secs(30);

/// The rules for layout changes, applied to one observation of the cluster.
pub(super) struct LayoutRules<'a> {
    pub(super) policy: PolicyEvaluator<'a>,
}

impl<'a> LayoutRules<'a> {
    /// Proposes the next layout change.
    pub(super) fn candidate(&self) -> Option<Candidate> {
        let PolicyEvaluator {
            observation, facts, ..
        } = self.policy;
        let is_healthy = self.policy.first_down(None).is_none() || !self.has(LayoutRule::AllUp);
        let is_replicated =
            facts.lagging.is_empty() && facts.safeguards.replication_pending.is_none();
        if !self.policy.is_repair_enabled()
            || !is_healthy
            || !is_replicated
            || !facts.deadlines.is_empty()
        {
            return None;
        }
        if !self.policy.is_above_target() {
            return self.rebalance();
        }
        let votes = |id: &ServerId| {
            observation
                .list
                .members
                .get(id)
                .is_some_and(|member| member.is_voter)
        };
        let handover = facts
            .handover
            .as_ref()
            .filter(|it| votes(&it.voter) && votes(&it.learner));
        handover
            .map(|handover| self.finish_handover(handover))
            .or_else(|| self.shrink())
    }

    /// Returns true if the layout could be improved once all members are healthy.
    pub(super) fn is_uneven(&self) -> bool {
        let observation = self.policy.observation;
        let is_spare = |node: &NodeId| {
            observation
                .member_of(*node)
                .is_none_or(|(_, it)| !it.is_voter)
        };
        let mut spares = observation
            .agents
            .iter()
            .filter(|(node, agent)| agent.is_alive() && is_spare(node));
        self.policy.is_above_target()
            || spares.any(|(node, _)| self.voter_to_move_to(*node).is_some())
    }

    fn has(&self, rule: LayoutRule) -> bool {
        self.policy.rules.disabled_layout != Some(rule)
    }

    fn shrink(&self) -> Option<Candidate> {
        let asks_for_fewer = |voter: &ClusterMemberEntry| {
            let target = voter
                .node
                .and_then(|node| self.policy.facts.layout.shrink_targets.get(&node));
            target.is_some_and(|target| *target < self.policy.tally.voters)
        };
        let is_agreed = self
            .policy
            .observation
            .voters()
            .all(|(_, voter)| asks_for_fewer(voter));
        if !is_agreed && self.has(LayoutRule::Unanimous) {
            return None;
        }
        let (id, voter) = self.most_redundant_voter(None)?;
        let mut candidate = removal(id, voter, RepairCause::ScaleDown, None);
        if self.policy.tally.voters <= 3 {
            candidate.wait = Timeout::Long("the cluster will then tolerate no failure");
        }
        Some(candidate)
    }

    fn rebalance(&self) -> Option<Candidate> {
        let observation = self.policy.observation;
        if self.policy.is_below_voter_limit() {
            return None;
        }
        let mut moves = self
            .policy
            .promotable_learners()
            .filter_map(|(learner_id, learner)| {
                Some((learner_id, learner, self.voter_to_move_to(learner.node?)?))
            });
        if let Some((learner_id, learner, (id, voter))) = moves.next() {
            let mut candidate = removal(
                id,
                voter,
                RepairCause::ZoneImbalance,
                Some(learner.name.clone()),
            );
            // The move begins only if it can finish.
            guard::check(&self.policy, &candidate.change).ok()?;
            if self.has(LayoutRule::PromoteFirst) {
                candidate.change = Change::Promote(named_member(learner_id, learner));
            }
            if guard::worsens_spread(&self.policy, voter.node, learner.node) {
                candidate.wait = Timeout::Long(guard::WORSE_SPREAD);
            }
            return Some(candidate);
        }
        // A learner in a crowded zone must give up its place if the server accepts no further one.
        let helps =
            |node: Option<NodeId>| node.and_then(|node| self.voter_to_move_to(node)).is_some();
        if observation.learners().count() < observation.list.kind.learner_room
            || observation
                .learners()
                .any(|(_, learner)| helps(learner.node))
        {
            return None;
        }
        let (_, joiner) = self
            .policy
            .reliable_joiner()
            .filter(|(node, _)| helps(Some(*node)))?;
        let (id, learner) = observation.learners().next()?;
        Some(removal(
            id,
            learner,
            RepairCause::ZoneImbalance,
            Some(joiner.name.clone()),
        ))
    }

    fn finish_handover(&self, Handover { voter, learner }: &Handover) -> Candidate {
        let members = &self.policy.observation.list.members;
        let replacement = Some(members[learner].name.clone());
        Candidate {
            wait: Timeout::Short(Duration::ZERO),
            ..removal(
                voter,
                &members[voter],
                RepairCause::ZoneImbalance,
                replacement,
            )
        }
    }

    /// Returns the voter whose vote should move to the zone of `spare`, if that would spread the voters more evenly.
    fn voter_to_move_to(&self, spare: NodeId) -> Option<(&'a ServerId, &'a ClusterMemberEntry)> {
        let has_zone = |node: Option<NodeId>| {
            node.is_some_and(|node| self.policy.facts.layout.zones.contains_key(&node))
        };
        let observation = self.policy.observation;
        let are_zones_known =
            has_zone(Some(spare)) && observation.voters().all(|(_, it)| has_zone(it.node));
        if !are_zones_known || !observation.list.kind.has_learners() {
            return None;
        }
        // A crowded zone always has a voter other than the leader, so no election is needed.
        let (id, voter) = self.most_redundant_voter(self.policy.facts.layout.leader)?;
        let gap = if self.has(LayoutRule::ZoneGap) { 2 } else { 1 };
        let is_better = self.policy.voters_in_zone_of(voter.node)
            >= self.policy.voters_in_zone_of(Some(spare)) + gap;
        is_better.then_some((id, voter))
    }

    /// Returns the last voter by name in the most crowded zone, so that an operator can predict which hosts remain.
    fn most_redundant_voter(
        &self,
        except: Option<NodeId>,
    ) -> Option<(&'a ServerId, &'a ClusterMemberEntry)> {
        let voters = self
            .policy
            .observation
            .voters()
            .filter(|(_, it)| except.is_none() || it.node != except);
        voters.max_by_key(|(id, voter)| {
            (
                self.policy.voters_in_zone_of(voter.node),
                self.policy.facts.placement.at_risk(id, true).is_none(),
                name_order(&voter.name),
            )
        })
    }
}

fn removal(
    id: &ServerId,
    member: &ClusterMemberEntry,
    cause: RepairCause,
    replacement: Option<String>,
) -> Candidate {
    let removed = named_member(id, member);
    let change = Change::Remove(removed.clone(), Removal::Asked);
    Candidate {
        change,
        removes: Some((removed, cause)),
        replacement,
        wait: Timeout::Short(LAYOUT_TIMEOUT),
    }
}

/// Returns a sort key under which `node-10` comes after `node-9`.
fn name_order(name: &str) -> (&str, usize, &str) {
    (
        name.trim_end_matches(|it: char| it.is_ascii_digit()),
        name.len(),
        name,
    )
}

#[cfg(test)]
mod tests;
