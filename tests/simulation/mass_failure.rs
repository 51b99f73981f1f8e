//! Simulates the loss of much of a fleet. The quorum must be right within 5 s, and the member lists soon after.

use std::time::Duration;

use chronik_core::membership::MemberStatus::Failed;

use crate::{
    sim::{HostIndex, Simulation, member_views::come_to_know_each_other},
    simulation::observers,
    support::seed_count,
};

const SECOND: Duration = Duration::from_secs(1);
/// Limit on the datagrams that the average survivor sends in any second, whatever the size of the fleet.
const MAX_DATAGRAMS: u64 = 2_000;

#[derive(Debug, Clone, Copy)]
enum Fault {
    Crash,
    Silence,
    Partition,
}

impl Fault {
    fn inject(self, world: &mut Simulation, survivors: &[HostIndex], lost: &[HostIndex]) {
        if !matches!(self, Self::Crash) {
            world.cut(survivors, lost);
        }
        if !matches!(self, Self::Partition) {
            lost.iter().for_each(|node| world.crash(*node));
        }
    }
}

/// Starts the hosts. With odd seeds, their clocks are up to 20 s apart.
fn settle(world: &mut Simulation, nodes: &[HostIndex], seed: u64) {
    for (number, node) in (0..).zip(nodes).filter(|_| seed % 2 == 1) {
        world.set_skew(*node, number * 7_919 % 20_000);
    }
    world.start_all(nodes);
    world
        .run_until(60 * SECOND, come_to_know_each_other(nodes))
        .expect("the members join");
    world.run_for(12 * SECOND + Duration::from_millis(seed * 137));
}

fn fleet(count: usize, older: &[HostIndex], seed: u64) -> (Simulation, Vec<HostIndex>) {
    let mut world = Simulation::new(seed);
    world.history.only_failures = true;
    let nodes = world.add_hosts(count, "chronik");
    older.iter().for_each(|node| world.use_older_gossip(*node));
    settle(&mut world, &nodes, seed);
    (world, nodes)
}

/// Returns the whole seconds until all survivors but the `older` ones list exactly the others as failed; `None` if over 30.
fn seconds_to_know(
    count: usize,
    left: usize,
    older: &[HostIndex],
    fault: Fault,
    seed: u64,
) -> Option<u32> {
    let (mut world, nodes) = fleet(count, older, seed);
    let (survivors, lost) = nodes.split_at(left);
    let judges = Vec::from_iter(
        survivors
            .iter()
            .copied()
            .filter(|it| *it == 0 || !older.contains(it)),
    );
    fault.inject(&mut world, survivors, lost);
    let mut peak = 0;
    let took = (1..=30).find(|_| {
        let before = world.traffic.datagrams;
        world.run_for(SECOND);
        peak = peak.max((world.traffic.datagrams - before) / left as u64);
        lost.iter()
            .all(|node| world.all_report_status(&judges, *node, Failed))
    });
    eprintln!(
        "{left} of {count} left, {fault:?}, seed {seed}: known after {took:?} s, {peak} datagrams/s"
    );
    assert!(peak <= MAX_DATAGRAMS);
    assert_eq!(world.history.failures().find(|it| it.subject < left), None);
    took
}

fn assert_known_within(seconds: u32, count: usize, left: usize, older: &[HostIndex], seeds: u64) {
    for seed in 0..seed_count::scaled(seeds) {
        for fault in [Fault::Crash, Fault::Silence] {
            assert!(
                seconds_to_know(count, left, older, fault, seed)
                    .is_some_and(|took| took <= seconds)
            );
        }
    }
}

#[test]
fn survivors_of_60_know_within_10_seconds() {
    for left in [2, 3, 30] {
        assert_known_within(10, 60, left, &[], 4);
    }
}

#[test]
fn older_survivors_do_not_delay_the_others() {
    assert_known_within(10, 60, 4, &[2, 3], 4);
}

#[test]
#[ignore = "benchmark; takes minutes"]
fn survivors_of_1000_know_within_30_seconds() {
    assert_known_within(30, 1_000, 100, &[], 2);
}

#[test]
fn mutant_without_sweeps_is_caught() {
    assert_eq!(seconds_to_know(60, 3, &[0, 1, 2], Fault::Silence, 0), None);
    let older = Vec::from_iter(0..60);
    assert!((0..4).any(|seed| !is_quorum_right(60, 1, 2, &older, Fault::Silence, seed)));
}

#[test]
fn isolated_agent_waits_and_causes_no_failure() {
    for seed in 0..seed_count::scaled(4) {
        let (mut world, nodes) = fleet(60, &[], seed);
        // With the later seeds, it can still send.
        nodes[1..]
            .iter()
            .for_each(|node| world.cut_one_way(*node, 0));
        if seed < 2 {
            world.cut(&[0], &nodes[1..]);
        }
        world.run_for(20 * SECOND);
        assert!(world.gossip(0).is_stale(world.now));
        world.heal();
        world.run_for(15 * SECOND);
        assert_eq!(
            world.history.failures().find(|it| it.subject != 0),
            None,
            "seed {seed}"
        );
        assert!(world.all_agree(&nodes), "seed {seed}");
    }
}

/// Leaves some of the three voters and of the observers. Returns true if from 5 s on, those agents count no other voter.
/// A side with a majority must report its quorum throughout.
fn is_quorum_right(
    count: usize,
    voters: usize,
    others: usize,
    older: &[HostIndex],
    fault: Fault,
    seed: u64,
) -> bool {
    let (mut world, nodes) = observers::cluster(count, seed);
    world.history.is_paused = true;
    older.iter().for_each(|node| world.use_older_gossip(*node));
    settle(&mut world, &nodes, seed);
    assert!(nodes.iter().all(|node| world.quorum(*node).has_quorum()));
    let (survivors, lost): (Vec<_>, Vec<_>) = nodes
        .iter()
        .partition(|node| (3 - voters..3 + others).contains(*node));
    fault.inject(&mut world, &survivors, &lost);
    let judges = Vec::from_iter(
        survivors
            .iter()
            .filter(|it| **it == 2 || !older.contains(it)),
    );
    let mut last_wrong = 0;
    for tenths in 1..=80 {
        world.run_for(SECOND / 10);
        if judges
            .iter()
            .any(|node| world.quorum(**node).voters_alive > voters)
        {
            last_wrong = tenths;
        }
        assert!(
            voters < 2 || judges.iter().all(|node| world.quorum(**node).has_quorum()),
            "after {tenths}00 ms"
        );
    }
    eprintln!(
        "{voters} + {others} of {count} left, {fault:?}, seed {seed}: wrong for {last_wrong}00 ms"
    );
    if matches!(fault, Fault::Partition) {
        world.heal();
        world.run_for(15 * SECOND);
        assert!(
            world.all_agree(&nodes) && nodes.iter().all(|node| world.quorum(*node).has_quorum())
        );
    }
    last_wrong < 50
}

#[test]
fn lost_voters_stop_counting_within_5_seconds() {
    for (voters, others) in [(1, 2), (1, 1), (0, 3), (2, 1), (1, 27), (2, 50)] {
        for (seed, fault) in (0..).zip([Fault::Silence, Fault::Partition, Fault::Crash]) {
            assert!(is_quorum_right(60, voters, others, &[], fault, seed));
        }
    }
    assert!(is_quorum_right(60, 1, 4, &[3, 4], Fault::Partition, 3));
}

/// Returns true if a voter that is cut off three times in a row stops counting within 5 s each time.
fn is_flapping_voter_discounted(has_older_gossip: bool, seed: u64) -> bool {
    let (mut world, nodes) = observers::cluster(22, seed);
    world.history.is_paused = true;
    nodes
        .iter()
        .filter(|_| has_older_gossip)
        .for_each(|node| world.use_older_gossip(*node));
    settle(&mut world, &nodes, seed);
    let (minority, majority): (Vec<_>, Vec<_>) =
        nodes.iter().partition(|node| (2..5).contains(*node));
    (0..3).all(|_| {
        world.cut(&minority, &majority);
        world.run_for(5 * SECOND);
        let is_right = majority
            .iter()
            .all(|node| world.quorum(*node).voters_alive == 2);
        world.run_for(4 * SECOND);
        world.heal();
        world.run_for(8 * SECOND);
        assert!(
            nodes
                .iter()
                .all(|node| world.quorum(*node).voters_alive == 3),
            "seed {seed}"
        );
        is_right
    })
}

#[test]
fn longer_timeout_of_a_flapping_voter_does_not_delay_the_quorum() {
    for seed in 0..seed_count::scaled(4) {
        assert!(is_flapping_voter_discounted(false, seed), "seed {seed}");
    }
    assert!(
        (0..4).any(|seed| !is_flapping_voter_discounted(true, seed)),
        "the mutant is caught"
    );
}

#[test]
#[ignore = "benchmark; takes minutes"]
fn lost_voters_stop_counting_within_5_seconds_among_300() {
    for (seed, (voters, others)) in (0..).zip([(1, 2), (2, 2), (1, 30), (1, 270)]) {
        assert!(is_quorum_right(
            300,
            voters,
            others,
            &[],
            Fault::Silence,
            seed
        ));
    }
}
