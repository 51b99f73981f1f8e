//! Model checks of the choice among three survivors, and of what a recovery means for the data that it leaves behind.

use std::{sync::Arc, time::Instant};

use chronik_core::{
    bootstrap::{Cluster, Voter},
    membership::{MemberStatus, Metadata, ReservedTag},
    node::{Endpoints, Epoch},
};

use super::*;

/// A survivor's real committed index, what its agent announces, and whether its server runs.
type Disk = (u64, Option<Position>, bool);

#[test]
fn accepted_survivor_is_the_most_advanced_and_the_offered_one_is_accepted() {
    assert!(choice_holds(|disk| disk));
    let mutants: [fn(Disk) -> Disk; 4] = [
        |(index, _, runs)| (index, Some(Position::Committed(1)), runs),
        |(index, position, _)| (index, position, false),
        |(index, position, runs)| (index, position.or(Some(Position::NoData)), runs),
        |disk| {
            if disk.1 == Some(Position::Unmounted) {
                (0, Some(Position::NoData), false)
            } else {
                disk
            }
        },
    ];
    assert_eq!(mutants.map(choice_holds), [false; 4]);
}

fn choice_holds(mutate: fn(Disk) -> Disk) -> bool {
    let mut disks = vec![(0, Some(Position::NoData), false)];
    for index in [1, 2] {
        disks.extend([
            (index, Some(Position::Unmounted), false),
            (index, Some(Position::Unchecked), true),
        ]);
        for position in [
            Some(Position::Committed(index)),
            Some(Position::Unread),
            None,
        ] {
            disks.extend([(index, position, false), (index, position, true)]);
        }
    }
    sequences(&disks, 3).all(|world| {
        let members: Vec<_> = (0..)
            .zip(&world)
            .map(|(number, disk)| member(number, mutate(*disk)))
            .collect();
        let voters: Vec<_> = members.iter().collect();
        let accepted: Vec<_> = (0..3)
            .filter(|it| compare(&voters, Some(voters[*it]), true).is_ok())
            .collect();
        let is_safe = |kept: &usize| {
            world[*kept].0 > 0
                && (0..3).all(|it| it == *kept || world[it].0 <= world[*kept].0 && !world[it].2)
        };
        let is_settled = world
            .iter()
            .all(|(index, position, runs)| !runs && *position == Some(Position::Committed(*index)));
        accepted.iter().all(is_safe)
            && match compare(&voters, None, true) {
                Ok(offered) => accepted.iter().any(|it| voters[*it].id == offered.id),
                Err(_) => accepted.is_empty() && !is_settled,
            }
    })
}

/// An event on a voter of the old configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// Its server has a leader, and acknowledges a write.
    Serve,
    /// Contact with the survivor ends or returns.
    ToggleContact,
    Recover,
    /// Its agent receives the survivor's replicated state.
    Learn,
    /// The old configuration removes the survivor.
    Replace,
    Restart,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    NotStored,
    ContactSuffices,
    IgnoresReplacement,
    IgnoresSecondCluster,
}

#[test]
fn data_with_writes_from_after_a_recovery_is_kept() {
    let steps = [
        Step::Serve,
        Step::ToggleContact,
        Step::Recover,
        Step::Learn,
        Step::Replace,
        Step::Restart,
    ];
    let violation = |mutant| sequences(&steps, 6).find(|trace| !divergence_holds(trace, mutant));
    assert_eq!(violation(None), None);
    for mutant in [
        Mutant::NotStored,
        Mutant::ContactSuffices,
        Mutant::IgnoresReplacement,
        Mutant::IgnoresSecondCluster,
    ] {
        assert!(violation(Some(mutant)).is_some(), "{mutant:?}");
    }
}

/// The data is kept if it has writes from after the recovery, and released if the server only served beside the survivor.
fn divergence_holds(trace: &[Step], mutant: Option<Mutant>) -> bool {
    let mut outlived = Outlived::default();
    let [mut is_cut, mut is_recovered, mut knows, mut is_replaced] = [false; 4];
    let [mut has_late_writes, mut has_served_apart] = [false; 2];
    for step in trace {
        match step {
            Step::ToggleContact => is_cut = !is_cut,
            Step::Recover => is_recovered |= is_cut,
            Step::Learn => knows |= is_recovered && !is_cut,
            Step::Replace => is_replaced = true,
            Step::Restart if mutant == Some(Mutant::NotStored) => outlived = Outlived::default(),
            Step::Restart => {}
            // A server that was stopped throughout passes the rollback guard, which asks every live voter's agent.
            Step::Serve if is_recovered && !is_cut && !knows && !has_late_writes => {}
            Step::Serve => {
                let is_second = knows && mutant != Some(Mutant::IgnoresSecondCluster);
                let me = member(0, (0, is_second.then_some(Position::SecondCluster), true));
                let mut survivor = member(1, (0, None, true));
                survivor.status = if is_cut {
                    MemberStatus::Failed
                } else {
                    MemberStatus::Alive
                };
                let differs = is_recovered && !knows && mutant != Some(Mutant::ContactSuffices);
                Arc::make_mut(&mut survivor.metadata)
                    .bootstrap
                    .replicated_state = differs.then_some(1);
                let voters = if knows {
                    1..2
                } else {
                    0..2 - u8::from(is_replaced)
                };
                let voter = |number| Voter {
                    id: Some(id(number)),
                    ordinal: None,
                    name: None,
                    endpoints: Endpoints::new(),
                };
                let cluster = Cluster {
                    voters: voters.map(voter).collect(),
                    id: [1; 16].into(),
                    initial_config: None,
                    config_index: 1,
                    established: true,
                };
                let members = [(me.id, me.clone()), (survivor.id, survivor)].into();
                outlived.observe(&me, &cluster, &Membership { index: 1, members });
                has_late_writes |= is_recovered;
                has_served_apart |= is_cut;
            }
        }
    }
    let was_peer = !is_replaced || mutant == Some(Mutant::IgnoresReplacement);
    let is_kept = outlived.after_recovery(id(1), was_peer).has_diverged();
    if has_late_writes {
        is_kept
    } else {
        !is_kept || has_served_apart || is_replaced
    }
}

fn sequences<T: Copy>(values: &[T], length: u32) -> impl Iterator<Item = Vec<T>> {
    let base = values.len();
    (0..base.pow(length)).map(move |number| {
        (0..length)
            .map(|place| values[number / base.pow(place) % base])
            .collect()
    })
}

fn id(number: u8) -> NodeId {
    [number + 1; 16].try_into().unwrap()
}

fn member(number: u8, (_, position, runs): Disk) -> Member {
    let mut metadata = Metadata::placeholder(id(number));
    metadata.bootstrap.server_up = Some(runs);
    ReservedTag::Position.write(
        &mut metadata.tags,
        position.map(Position::encode).as_deref(),
    );
    Member {
        id: id(number),
        addr: ([10, 0, 0, number], 7946).into(),
        status: MemberStatus::Alive,
        metadata: metadata.into(),
        epoch: Epoch(1),
        #[expect(clippy::disallowed_methods, reason = "an arbitrary time")]
        since: Instant::now(),
        last_heard: None,
        degraded: false,
        rtt: None,
        reach: None,
        coordinate: None,
    }
}
