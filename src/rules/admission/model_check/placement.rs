//! Model check of the guard's rules on data placement, against the shipped rules.
//!
//! One group is replicated among five voters. Members stop, return and lose their disks, and followers fall behind. A
//! removed member's replica is assigned to another member, empty, as NATS does. No removal may cost an acknowledged write.

use std::collections::BTreeSet;

use crate::{
    admission::{
        AgentServerState, Change, Decider, OperatorRequest, Placement, Redundancy, ReplicaGroup,
        RequestEvaluation,
        fixture::{self, CHRONIK, id, member},
    },
    state_search::StateSearch,
};

const VOTERS: usize = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    None,
    /// Only a running member's data is protected.
    IgnoreDownMembers,
    /// A replica that answers counts as current.
    RunningIsCurrent,
    /// A member without data is replaced whatever the state of its groups.
    IgnoreEmptySuccessor,
    /// A group that no running member reports does not exist.
    IgnoreUnlisted,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Replica {
    Up { is_current: bool },
    Down { is_current: bool },
    DiskLost,
}

const CURRENT: Replica = Replica::Up { is_current: true };
const BEHIND: Replica = Replica::Up { is_current: false };

/// The replicas, which are on the first voters.
type Group = Vec<Replica>;

fn count(group: &Group, states: &[Replica]) -> usize {
    group.iter().filter(|it| states.contains(it)).count()
}

fn quorum(group: &Group) -> usize {
    group.len() / 2 + 1
}

fn has_leader(group: &Group) -> bool {
    count(group, &[CURRENT, BEHIND]) >= quorum(group)
}

fn copies(group: &Group) -> usize {
    count(group, &[CURRENT, Replica::Down { is_current: true }])
}

/// Returns the replicas that the rules would remove, automatically or on request.
fn removable(group: &Group, mutant: Mutant) -> BTreeSet<usize> {
    let mut observation = fixture::look(CHRONIK, VOTERS, 1);
    let (mut holders, mut current) = (BTreeSet::new(), BTreeSet::new());
    for (server, replica) in group.iter().enumerate() {
        let is_hidden = match replica {
            Replica::Up { is_current } => {
                let counts =
                    (*is_current || mutant == Mutant::RunningIsCurrent) && has_leader(group);
                current.extend(counts.then(|| member(server)));
                false
            }
            Replica::Down { .. } => {
                fixture::mark_down(&mut observation, server, true);
                mutant == Mutant::IgnoreDownMembers
            }
            Replica::DiskLost => {
                fixture::mark_down(&mut observation, server, false);
                observation.agents.get_mut(&id(server)).unwrap().server = AgentServerState::Lost;
                mutant == Mutant::IgnoreEmptySuccessor
            }
        };
        holders.extend((!is_hidden).then(|| member(server)));
    }
    let redundancy = if group.len() == 1 {
        Redundancy::Fixed
    } else {
        Redundancy::Replicated(quorum(group))
    };
    let mut decider = Decider::default();
    observation.facts.safeguards.replication_pending =
        (current.len() < group.len()).then(String::new);
    observation.facts.placement = match count(group, &[CURRENT, BEHIND]) {
        0 if mutant == Mutant::IgnoreUnlisted => Placement::default(),
        0 => Placement::unknown(holders, String::new()),
        _ => Placement::new(
            vec![ReplicaGroup::new(
                "stream".to_owned(),
                redundancy,
                holders,
                current,
            )],
            None,
        ),
    };
    let now = fixture::start();
    let mut changes = Vec::from_iter(
        decider
            .schedule(&observation, now)
            .into_iter()
            .map(|it| it.candidate.change),
    );
    for server in 0..group.len() {
        for request in [
            OperatorRequest::Remove(member(server)),
            OperatorRequest::Replace(member(server)),
        ] {
            if let Ok(Ok(RequestEvaluation::Does(plan))) =
                decider.request(&request, &observation, now)
            {
                changes.push(plan.step.change);
            }
        }
    }
    let is_removed = |server: &usize| {
        changes
            .iter()
            .any(|it| matches!(it, Change::Remove(voter, _) if voter.id == member(*server)))
    };
    (0..group.len()).filter(is_removed).collect()
}

/// Returns the states that one replica can reach without the agents.
fn events(group: &Group, replica: Replica) -> Vec<Replica> {
    let can_write_without =
        count(group, &[CURRENT]) - usize::from(replica == CURRENT) >= quorum(group);
    match replica {
        Replica::Up { is_current } => [Replica::Down { is_current }, Replica::DiskLost]
            .into_iter()
            .chain(has_leader(group).then_some(CURRENT))
            .chain(can_write_without.then_some(BEHIND))
            .collect(),
        Replica::Down { is_current } => [Replica::Up { is_current }]
            .into_iter()
            .chain(can_write_without.then_some(Replica::Down { is_current: false }))
            .collect(),
        Replica::DiskLost => Vec::new(),
    }
}

/// Returns a history in which a removal loses a write that an intact disk still had.
fn find_loss(replicas: usize, mutant: Mutant) -> Option<Vec<Group>> {
    let mut search = StateSearch::new(vec![CURRENT; replicas]);
    while let Some(group) = &search.pop() {
        if copies(group) == 0 {
            continue;
        }
        if has_leader(group) && !group.contains(&CURRENT) {
            return Some(search.trace());
        }
        let with = |server: usize, replica| {
            let mut next = group.clone();
            next[server] = replica;
            next
        };
        for next in removable(group, mutant)
            .into_iter()
            .map(|server| with(server, BEHIND))
        {
            if copies(&next) == 0 {
                return Some([search.trace(), vec![next]].concat());
            }
            search.push(next.clone(), next);
        }
        for (server, replica) in group.iter().enumerate() {
            for next in events(group, *replica)
                .into_iter()
                .map(|next| with(server, next))
            {
                search.push(next.clone(), next);
            }
        }
    }
    None
}

#[test]
fn no_removal_loses_an_acknowledged_write() {
    for replicas in 1..=VOTERS {
        assert_eq!(find_loss(replicas, Mutant::None), None);
    }
    for (replicas, mutant) in [
        (1, Mutant::IgnoreUnlisted),
        (3, Mutant::IgnoreDownMembers),
        (3, Mutant::RunningIsCurrent),
        (3, Mutant::IgnoreEmptySuccessor),
    ] {
        assert!(find_loss(replicas, mutant).is_some(), "{mutant:?}");
    }
}

#[test]
fn data_that_is_gone_or_safe_elsewhere_blocks_nothing() {
    for group in [
        vec![Replica::DiskLost],
        vec![Replica::DiskLost, CURRENT],
        vec![Replica::DiskLost, Replica::DiskLost, CURRENT],
        vec![Replica::Down { is_current: true }, CURRENT, CURRENT],
        vec![CURRENT; 3],
    ] {
        assert!(removable(&group, Mutant::None).contains(&0), "{group:?}");
    }
}
