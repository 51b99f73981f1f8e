//! Checks the membership changes for every way in which a small cluster's data can differ.

use std::time::Duration;

use super::*;
use crate::admission::{
    Change, Decider, ObservedHealth,
    fixture::{self, ETCD, mark_down, member, member_entry},
};

/// The version of a member that could not be compared.
const UNKNOWN: usize = 3;

fn comparison(versions: &[usize]) -> Comparison {
    let group = |version| {
        BTreeSet::from_iter(
            (0..versions.len())
                .filter(|it| versions[*it] == version)
                .map(member),
        )
    };
    Comparison {
        groups: (0..UNKNOWN).map(group).collect(),
        learners: BTreeSet::new(),
        unix_ms: 0,
        serial: 0,
    }
}

/// Returns the changes that become due within an hour, with `a` as the leader.
fn changes(observation: &ClusterObservation, divergence: Option<&Divergence<'_>>) -> Vec<Change> {
    let (mut decider, start) = (Decider::default(), fixture::start());
    let mut observation = observation.clone();
    observation.facts.layout.shrink_targets =
        observation.agents.keys().map(|node| (*node, 3)).collect();
    divergence.inspect(|it| it.restrict(&mut observation.facts, Some(&member(0))));
    decider.schedule(&observation, start);
    let schedule = decider.schedule(&observation, start + Duration::from_secs(3600));
    schedule.into_iter().map(|it| it.candidate.change).collect()
}

/// Returns the kinds of change that favour a minority's data, and the number of those that remove such data.
fn explore(is_restricted: bool) -> (BTreeSet<&'static str>, usize) {
    let (mut violations, mut repairs) = (BTreeSet::new(), 0);
    for (voters, learners) in [(1, 1), (2, 0), (2, 1), (3, 0), (3, 1), (4, 0)] {
        let size = voters + learners;
        for (code, down) in
            (0..4_usize.pow(size)).flat_map(|code| (0..size).map(move |down| (code, down)))
        {
            let (voters, versions) = (
                voters as usize,
                Vec::from_iter((0..size).map(|it| code >> (2 * it) & 3)),
            );
            let mut observation = fixture::look(ETCD, voters, learners as usize + 1);
            observation.settings.voters = Some(3.try_into().unwrap());
            let learner = (
                member(voters),
                member_entry(voters, false, ObservedHealth::CaughtUp),
            );
            observation
                .list
                .members
                .extend((learners > 0).then_some(learner));
            if down > 0 {
                mark_down(&mut observation, down as usize, true);
            }
            let Some(divergence) = Divergence::of(&comparison(&versions), &observation) else {
                continue;
            };
            let votes = |version| {
                versions[..voters]
                    .iter()
                    .filter(|it| **it == version)
                    .count()
            };
            let majority = (0..UNKNOWN).find(|it| votes(*it) > voters / 2);
            let voters_differ = (0..UNKNOWN).filter(|it| votes(*it) > 0).count() > 1;
            let version = |id: &ServerId| versions[(0..).position(|it| member(it) == *id).unwrap()];
            let is_odd = |id: &_| majority.is_some_and(|it| ![it, UNKNOWN].contains(&version(id)));
            let is_doubtful =
                |id: &_| Some(version(id)) != majority && (voters_differ || version(id) != UNKNOWN);
            let named = divergence
                .findings(|_| true)
                .into_iter()
                .filter_map(|it| it.node);
            assert!(
                named.eq(observation
                    .list
                    .members
                    .keys()
                    .filter(|id| is_odd(id))
                    .map(ToString::to_string))
            );
            for change in changes(&observation, is_restricted.then_some(&divergence)) {
                violations.extend(match change {
                    Change::AdmitLearner(_) => is_doubtful(&member(0)).then_some("copy"),
                    Change::Promote(it) => is_doubtful(&it.id).then_some("promotion"),
                    Change::Remove(it, _) => {
                        repairs += usize::from(is_odd(&it.id));
                        let is_copy =
                            observation.list.members[&it.id].is_voter || version(&it.id) != UNKNOWN;
                        (voters_differ && is_copy && !is_odd(&it.id)).then_some("removal")
                    }
                    Change::AdmitVoter(_)
                    | Change::RemoveAndPromote { .. }
                    | Change::UpdateAddress { .. } => Some("other"),
                });
            }
        }
    }
    (violations, repairs)
}

#[test]
fn no_change_favours_a_minority() {
    let (violations, repairs) = explore(true);
    assert_eq!(violations, BTreeSet::new());
    assert!(repairs > 0);
}

#[test]
fn mutant_without_the_restrictions_is_caught() {
    assert_eq!(explore(false).0, ["copy", "promotion", "removal"].into());
}

#[test]
fn odd_voter_is_to_be_stopped_only_beside_a_working_majority() {
    let observation = fixture::look(ETCD, 3, 0);
    let fix = |versions: &[usize], down| {
        let findings = Divergence::of(&comparison(versions), &observation)
            .unwrap()
            .findings(|id| *id != member(down));
        assert!(findings.len() == 1 && findings[0].degrades);
        findings[0].fix.clone().unwrap()
    };
    assert!(fix(&[0, 1, 0], 1).contains("stop the server on b, move its data directory aside"));
    assert!(fix(&[0, 1, 0], 2).starts_with("first bring back c, and keep b running"));
    assert!(fix(&[0, 1, 2], 9).starts_with("keep the data of every host"));
    assert!(fix(&[0, 1, UNKNOWN], 9).starts_with("keep the data of every host"));
}
