//! Reports members whose data differs, and keeps the other rules from favouring a minority's copy.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use super::{
    comparison::{Round, Subject},
    inputs::WriteCheck,
    observation::Observer,
    space::is_defragmenting,
};
use crate::{
    admission::{ClusterObservation, Facts, Hold},
    bootstrap::ServerId,
    problem_code::Code,
    shared_state::{
        comparison::Comparison,
        verdict::{Finding, MemberState},
    },
};

const MANUAL: &str = "see \"Voters with different data\" in runbook.md";

/// A comparison that found a difference, applied to the present members.
#[derive(Debug)]
pub(super) struct Divergence<'a> {
    observation: &'a ClusterObservation,
    groups: Vec<BTreeSet<ServerId>>,
    /// The members that hold the same data as a majority of all voters. Empty if there is no such majority.
    majority: BTreeSet<ServerId>,
}

/// Returns the comparator's inputs.
pub(super) fn round(
    Observer {
        inputs,
        evidence,
        progress,
    }: Observer<'_>,
) -> Round<'_> {
    let members = inputs.server.members.iter().map(|(id, member)| {
        let is_busy = member
            .node
            .and_then(|node| inputs.agents.members.get(&node))
            .is_some_and(is_defragmenting);
        let is_ready = progress.state(id) == MemberState::Current && !is_busy;
        (
            id,
            Subject {
                is_voter: member.is_voter,
                is_ready,
                applied: progress.index(id),
            },
        )
    });
    Round {
        me: &inputs.server.me,
        members: BTreeMap::from_iter(members),
        commits: evidence.writes == WriteCheck::Committed,
        is_periodic: !inputs.desired.skips_periodic_comparison,
        hashes: evidence.hashes.as_ref(),
        now: inputs.now,
        unix_ms: inputs.unix_ms,
    }
}

impl<'a> Divergence<'a> {
    /// Returns `None` unless members that are still listed differ.
    pub(super) fn of(comparison: &Comparison, observation: &'a ClusterObservation) -> Option<Self> {
        let groups = comparison.among(|id| observation.list.members.contains_key(id));
        let votes = |group: &BTreeSet<_>| {
            observation
                .voters()
                .filter(|(id, _)| group.contains(*id))
                .count()
        };
        let majority = groups
            .iter()
            .find(|it| votes(it) > observation.voters().count() / 2);
        (groups.len() > 1).then_some(Self {
            observation,
            majority: majority.cloned().unwrap_or_default(),
            groups,
        })
    }

    /// Returns true unless the member is known to have the majority's data, or only learners differ from it.
    pub(super) fn is_in_doubt(&self, id: &ServerId) -> bool {
        !self.majority.contains(id) && (self.splits_voters() || self.is_compared(id))
    }

    /// Holds back the changes that would copy or promote doubtful data, or give up any other copy.
    pub(super) fn restrict(&self, facts: &mut Facts, leader: Option<&ServerId>) {
        let observation = self.observation;
        let unfit = observation
            .agents
            .keys()
            .filter(|node| match observation.member_of(**node) {
                Some((id, member)) => !member.is_voter && self.is_in_doubt(id),
                // A new member gets its data from the leader.
                None => leader.is_none_or(|id| self.is_in_doubt(id)),
            });
        facts
            .unfit
            .extend(unfit.map(|node| (*node, Hold::DataDiffers)));
        let kept = observation.list.members.iter().filter(|(id, it)| {
            self.splits_voters() && !self.is_odd(id) && (it.is_voter || self.is_compared(id))
        });
        facts.safeguards.disputed = kept.map(|(id, _)| id.clone()).collect();
    }

    /// Returns a finding for each member that a majority outvotes, or else one that names none.
    pub(super) fn findings(&self, is_current: impl Fn(&ServerId) -> bool) -> Vec<Finding> {
        let members = &self.observation.list.members;
        if self.majority.is_empty() {
            let groups = BTreeSet::from_iter(self.groups.iter().map(|it| self.names(it.iter())));
            let groups = Vec::from_iter(groups).join(" / ");
            let message = format!(
                "the members hold different data, and no majority of the voters agrees: {groups}"
            );
            let fix =
                format!("keep the data of every host, and stop the clients' writes; {MANUAL}");
            let finding = Finding::problem(&Code::DataDiffers, None, message, Some(&fix));
            return vec![Finding {
                degrades: self.splits_voters(),
                ..finding
            }];
        }
        let voters = || self.majority.iter().filter(|id| members[*id].is_voter);
        let can_stop =
            voters().filter(|id| is_current(id)).count() > self.observation.voters().count() / 2;
        let odd = members.iter().filter(|(id, _)| self.is_odd(id)).map(|(_, member)| {
            let name = &member.name;
            let message = format!("the data of {name} differs from that of the majority ({})", self.names(voters()));
            let fix = if can_stop {
                format!(
                    "{name} may have writes that the others lack, so first {MANUAL}; to keep the majority's data, stop \
                     the server on {name}, move its data directory aside and start it again"
                )
            } else {
                let absent = self.names(voters().filter(|id| !is_current(id)));
                format!("first bring back {absent}, and keep {name} running until then; {MANUAL}")
            };
            let finding = Finding::problem(&Code::DataDiffers, Some(name), message, Some(&fix));
            Finding { degrades: member.is_voter, ..finding }
        });
        odd.collect()
    }

    fn is_compared(&self, id: &ServerId) -> bool {
        self.groups.iter().any(|it| it.contains(id))
    }

    fn is_odd(&self, id: &ServerId) -> bool {
        !self.majority.is_empty() && !self.majority.contains(id) && self.is_compared(id)
    }

    fn splits_voters(&self) -> bool {
        self.groups
            .iter()
            .filter(|it| self.observation.voters().any(|(id, _)| it.contains(id)))
            .count()
            > 1
    }

    fn names<'b>(&self, ids: impl Iterator<Item = &'b ServerId>) -> String {
        let names =
            BTreeSet::from_iter(ids.map(|id| self.observation.list.members[id].name.as_str()));
        Vec::from_iter(names).join(", ")
    }
}
