//! Moves a healthy cluster to its desired layout: no more voters than `--voters`, spread evenly across zones.
//!
//! Unlike repair, these changes remove a running member, so they are made only while every voter is up. A voter is
//! moved to another zone in two steps, promotion first, so the cluster never has fewer voters than its target.

use std::time::Duration;

use chronik_core::{bootstrap::ServerId, node::NodeId, shared_state::RepairCause};

use super::{
    candidate::{Candidate, Timeout},
    facts::Handover,
    guard,
    member_list::ClusterMemberEntry,
    membership_change::{Change, Removal},
    policy::{PolicyEvaluator, named_member},
};

/// Time for which the cluster must stay healthy before a running member is removed. It lets an operator who has set a
/// wrong value correct it.
pub(super) const LAYOUT_TIMEOUT: Duration = Duration::from_secs(30);

/// The rules for layout changes, applied to one observation of the cluster.
pub(super) struct LayoutRules<'a> {
    pub(super) policy: PolicyEvaluator<'a>,
}

impl<'a> LayoutRules<'a> {
    /// Proposes the next layout change: the removal of a voter if there are more than `--voters`, and otherwise a move
    /// between zones. Proposes nothing unless repair is enabled, all voters are up and current, replication is
    /// complete, and no host is about to be terminated.
    pub(super) fn candidate(&self) -> Option<Candidate> {
        let PolicyEvaluator {
            observation, facts, ..
        } = self.policy;
        let is_healthy = self.policy.first_down(None).is_none();
        let is_replicated =
            facts.lagging.is_empty() && facts.safeguards.replication_pending.is_none();
        let expects_termination = !facts.deadlines.is_empty();
        if !self.policy.is_repair_enabled() || !is_healthy || !is_replicated || expects_termination
        {
            return None;
        }

        if !self.policy.is_above_target() {
            return self.rebalance();
        }

        // If the surplus comes from the promotion that began a move between zones, that move is finished by removing
        // its old voter.
        let members = &observation.list.members;
        let is_voter = |id: &ServerId| members.get(id).is_some_and(|member| member.is_voter);
        if let Some(handover) = &facts.handover
            && is_voter(&handover.voter)
            && is_voter(&handover.learner)
        {
            return Some(self.finish_handover(handover));
        }
        self.shrink()
    }

    /// Proposes the removal of a surplus voter, once the agents of all voters ask for fewer. One agent's `--voters` is
    /// not enough, because it may be an old value during a rollout.
    fn shrink(&self) -> Option<Candidate> {
        let PolicyEvaluator {
            observation,
            facts,
            tally,
            ..
        } = self.policy;
        let is_unanimous = observation.voters().all(|(_, voter)| {
            let target = voter
                .node
                .and_then(|node| facts.layout.shrink_targets.get(&node));
            target.is_some_and(|target| *target < tally.voters)
        });
        if !is_unanimous {
            return None;
        }

        // Any voter may be chosen, even the leader, and no server takes its place.
        let excepted_voter = None;
        let replacement = None;
        let (id, voter) = self.most_redundant_voter(excepted_voter)?;
        let mut candidate = removal(id, voter, RepairCause::ScaleDown, replacement);
        // Fewer than three voters tolerate no failure, so this removal gets the long wait.
        if tally.voters <= 3 {
            candidate.wait = Timeout::Long("the cluster will then tolerate no failure");
        }
        Some(candidate)
    }

    /// Proposes the first step of moving a vote to a less crowded zone, if the cluster has all its voters.
    fn rebalance(&self) -> Option<Candidate> {
        if self.policy.is_below_voter_limit() {
            return None;
        }

        for (learner_id, learner) in self.policy.promotable_learners() {
            let Some((voter_id, voter)) = learner.node.and_then(|node| self.voter_to_move_to(node))
            else {
                continue;
            };
            let replacement = Some(learner.name.clone());
            let mut candidate = removal(voter_id, voter, RepairCause::ZoneImbalance, replacement);

            // The move begins only if it can finish.
            if guard::check(&self.policy, &candidate.change).is_err() {
                return None;
            }

            // The first step is the learner's promotion. The candidate still names the voter that the second step
            // removes.
            candidate.change = Change::Promote(named_member(learner_id, learner));

            // A move that helps the zones may still concentrate the voters on a host or in a datacenter.
            if guard::worsens_spread(&self.policy, voter.node, learner.node) {
                candidate.wait = Timeout::Long(guard::WORSE_SPREAD);
            }
            return Some(candidate);
        }

        // No learner that is ready would improve the spread, but a waiting server might.
        self.free_learner_slot()
    }

    /// Proposes to remove a learner so that a waiting server can take its slot. That requires that all slots are taken,
    /// that no present learner would spread the voters more evenly across zones, and that the waiting server would.
    fn free_learner_slot(&self) -> Option<Candidate> {
        let observation = self.policy.observation;
        let improves_spread = |node: NodeId| self.voter_to_move_to(node).is_some();

        let has_free_slot = observation.learners().count() < observation.list.kind.learner_room;
        let has_useful_learner = observation
            .learners()
            .any(|(_, learner)| learner.node.is_some_and(improves_spread));
        if has_free_slot || has_useful_learner {
            return None;
        }

        // Only the server that would be added next is considered, and only if it has not recently failed to start.
        let (node, joiner) = self.policy.reliable_joiner()?;
        if !improves_spread(node) {
            return None;
        }

        let (id, learner) = observation.learners().next()?;
        let replacement = Some(joiner.name.clone());
        Some(removal(
            id,
            learner,
            RepairCause::ZoneImbalance,
            replacement,
        ))
    }

    /// Proposes the second step of a move between zones: the removal of the old voter, without a further wait.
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
        let PolicyEvaluator {
            observation, facts, ..
        } = self.policy;
        let has_zone = |node: NodeId| facts.layout.zones.contains_key(&node);
        let are_zones_known = has_zone(spare)
            && observation
                .voters()
                .all(|(_, voter)| voter.node.is_some_and(has_zone));
        // A move begins with the promotion of a learner, so a server without learners makes none.
        if !are_zones_known || !observation.list.kind.has_learners() {
            return None;
        }

        // A crowded zone always has a voter other than the leader, so no election is needed.
        let (id, voter) = self.most_redundant_voter(facts.layout.leader)?;

        // With a difference of one, the move would only swap the roles of the two zones.
        let min_difference = 2;
        let in_old_zone = self.policy.voters_in_zone_of(voter.node);
        let in_new_zone = self.policy.voters_in_zone_of(Some(spare));
        (in_old_zone >= in_new_zone + min_difference).then_some((id, voter))
    }

    /// Returns the last voter by name in the most crowded zone, so that an operator can predict which hosts remain.
    /// Within that zone, a voter whose removal puts no data at risk is preferred. The voter of the agent `except` is
    /// never chosen.
    fn most_redundant_voter(
        &self,
        except: Option<NodeId>,
    ) -> Option<(&'a ServerId, &'a ClusterMemberEntry)> {
        let voters = self.policy.observation.voters();
        voters
            .filter(|(_, voter)| except.is_none() || voter.node != except)
            .max_by_key(|(id, voter)| {
                // The earlier criteria take precedence, and `true` is greater than `false`.
                let voters_in_zone = self.policy.voters_in_zone_of(voter.node);
                let is_running = true;
                let is_safe_to_remove = self
                    .policy
                    .facts
                    .placement
                    .at_risk(id, is_running)
                    .is_none();
                (voters_in_zone, is_safe_to_remove, name_order(&voter.name))
            })
    }
}

/// Proposes the removal of a running member, after the usual wait for a layout change.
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
    let stem = name.trim_end_matches(|c: char| c.is_ascii_digit());
    (stem, name.len(), name)
}

#[cfg(test)]
mod tests;
