//! Reports members whose data differs, and keeps the other rules from favouring a minority's copy.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use chronik_core::{
    bootstrap::ServerId,
    problem_code::Code,
    shared_state::{
        comparison::Comparison,
        verdict::{Finding, MemberState},
    },
};

use super::{
    comparison::{Round, Subject},
    inputs::WriteCheck,
    observation::Observer,
    space::is_defragmenting,
};
use crate::admission::{ClusterObservation, Facts, Hold};

const MANUAL: &str = "see \"Voters with different data\" in runbook.md";

/// A comparison that found a difference, applied to the present members.
#[derive(Debug)]
pub(super) struct Divergence<'a> {
    observation: &'a ClusterObservation,
    groups: Vec<BTreeSet<ServerId>>,
    /// The members that hold the same data as a majority of all voters. Empty if there is no such majority.
    majority: BTreeSet<ServerId>,
}

/// Restricts the changes if `comparison` shows a difference between the members. Doubtful copies are then neither
/// promoted nor spread, and the right copy is not removed.
pub(super) fn restrict(
    observation: &mut ClusterObservation,
    comparison: &Comparison,
    leader: Option<&ServerId>,
) {
    let Some(divergence) = Divergence::of(comparison, observation) else {
        return;
    };

    let mut facts = observation.facts.clone();
    divergence.restrict(&mut facts, leader);
    observation.facts = facts;
}

/// Returns the comparator's inputs. A member is ready to be hashed if it is current and is not defragmenting.
pub(super) fn round(observer: Observer<'_>) -> Round<'_> {
    let Observer {
        inputs,
        evidence,
        progress,
    } = observer;

    let mut members = BTreeMap::new();
    for (id, member) in &inputs.server.members {
        let is_busy = inputs.agent_of(member).is_some_and(is_defragmenting);
        let subject = Subject {
            is_voter: member.is_voter,
            is_ready: progress.state(id) == MemberState::Current && !is_busy,
            applied: progress.index(id),
        };
        members.insert(id, subject);
    }

    Round {
        me: &inputs.server.me,
        members,
        commits: evidence.writes == WriteCheck::Committed,
        is_periodic: !inputs.desired.skips_periodic_comparison,
        hashes: evidence.hashes.as_ref(),
        now: inputs.now,
        unix_ms: inputs.unix_ms,
    }
}

impl<'a> Divergence<'a> {
    /// Applies `comparison` to the members that are still listed, and finds the group that holds a majority of the
    /// voters, if any. Returns `None` if those members do not differ.
    pub(super) fn of(comparison: &Comparison, observation: &'a ClusterObservation) -> Option<Self> {
        let groups = comparison.among(|id| observation.list.members.contains_key(id));
        if groups.len() < 2 {
            return None;
        }

        let voters = observation.voters().count();
        let majority = groups
            .iter()
            .find(|group| voters_in(group, observation) > voters / 2)
            .cloned()
            .unwrap_or_default();
        Some(Self {
            observation,
            groups,
            majority,
        })
    }

    /// Returns true if the member is outside the majority, and either was compared or the voters differ among
    /// themselves.
    pub(super) fn is_in_doubt(&self, id: &ServerId) -> bool {
        !self.majority.contains(id) && (self.splits_voters() || self.is_compared(id))
    }

    /// Adds two restrictions to `facts`. A learner with doubtful data is not promoted, and no server is added while the
    /// leader is unknown or has doubtful data. If the voters differ among themselves, the members that may hold the
    /// right copy are marked as disputed, which holds back their removal.
    fn restrict(&self, facts: &mut Facts, leader: Option<&ServerId>) {
        let observation = self.observation;
        for node in observation.agents.keys() {
            let is_unfit = match observation.member_of(*node) {
                Some((id, member)) => !member.is_voter && self.is_in_doubt(id),
                // A new member gets its data from the leader.
                None => leader.is_none_or(|id| self.is_in_doubt(id)),
            };
            if is_unfit {
                facts.unfit.insert(*node, Hold::DataDiffers);
            }
        }

        // While the voters differ, every member that may hold the right copy must stay.
        let mut disputed = BTreeSet::new();
        if self.splits_voters() {
            for (id, member) in &observation.list.members {
                let has_relevant_copy = member.is_voter || self.is_compared(id);
                if has_relevant_copy && !self.is_outvoted(id) {
                    disputed.insert(id.clone());
                }
            }
        }
        facts.safeguards.disputed = disputed;
    }

    /// Returns a finding for each member whose data differs from that of a majority of the voters. If no majority
    /// agrees, returns one finding about the whole cluster. `is_current` tells whether a member keeps up with the
    /// leader.
    pub(super) fn findings(&self, is_current: impl Fn(&ServerId) -> bool) -> Vec<Finding> {
        if self.majority.is_empty() {
            return vec![self.no_majority_finding()];
        }

        // A member may be stopped only if the voters with the majority's data form a quorum without it.
        let members = &self.observation.list.members;
        let majority_voters = || self.majority.iter().filter(|id| members[*id].is_voter);
        let current_voters = majority_voters().filter(|id| is_current(id)).count();
        let can_stop = current_voters > self.observation.voters().count() / 2;

        let mut findings = Vec::new();
        for (id, member) in members {
            if !self.is_outvoted(id) {
                continue;
            }

            let name = &member.name;
            let majority = self.names(majority_voters());
            let message =
                format!("the data of {name} differs from that of the majority ({majority})");
            let fix = if can_stop {
                format!(
                    "{name} may have writes that the others lack, so first {MANUAL}; to keep the \
                     majority's data, stop the server on {name}, move its data directory aside \
                     and start it again"
                )
            } else {
                let absent = self.names(majority_voters().filter(|id| !is_current(id)));
                format!("first bring back {absent}, and keep {name} running until then; {MANUAL}")
            };
            // A learner's different data does not degrade the cluster's health.
            findings.push(Finding {
                degrades: member.is_voter,
                ..Finding::problem(&Code::DataDiffers, Some(name), message, Some(&fix))
            });
        }
        findings
    }

    /// Returns the finding that lists all groups, because none of them holds a majority of the voters.
    fn no_majority_finding(&self) -> Finding {
        let groups = BTreeSet::from_iter(self.groups.iter().map(|group| self.names(group.iter())));
        let groups = Vec::from_iter(groups).join(" / ");
        let message = format!(
            "the members hold different data, and no majority of the voters agrees: {groups}"
        );
        let fix = format!("keep the data of every host, and stop the clients' writes; {MANUAL}");

        Finding {
            degrades: self.splits_voters(),
            ..Finding::problem(&Code::DataDiffers, None, message, Some(&fix))
        }
    }

    fn is_compared(&self, id: &ServerId) -> bool {
        self.groups.iter().any(|group| group.contains(id))
    }

    /// Returns true if the member's data is known to differ from that of a majority of the voters.
    fn is_outvoted(&self, id: &ServerId) -> bool {
        !self.majority.is_empty() && !self.majority.contains(id) && self.is_compared(id)
    }

    /// Returns true if the voters differ among themselves, and not only from learners.
    fn splits_voters(&self) -> bool {
        let groups_with_voters = self
            .groups
            .iter()
            .filter(|group| voters_in(group, self.observation) > 0);
        groups_with_voters.count() > 1
    }

    fn names<'b>(&self, ids: impl Iterator<Item = &'b ServerId>) -> String {
        let names =
            BTreeSet::from_iter(ids.map(|id| self.observation.list.members[id].name.as_str()));
        Vec::from_iter(names).join(", ")
    }
}

/// Counts the voters in `group`.
fn voters_in(group: &BTreeSet<ServerId>, observation: &ClusterObservation) -> usize {
    observation
        .voters()
        .filter(|(id, _)| group.contains(*id))
        .count()
}
