//! Simulates the loss of much of a fleet. The quorum must be right within 5 s, and the member lists soon after.

use std::{collections::BTreeSet, time::Duration};

use chronik_core::membership::MemberStatus::Failed;

use crate::{
    scenarios::observers,
    support::seed_count,
    world::{HostIndex, Simulation, member_views::come_to_know_each_other},
};

const SECOND: Duration = Duration::from_secs(1);
/// Limit on the datagrams that the average survivor sends in any second, whatever the size of the fleet.
const MAX_DATAGRAMS: u64 = 2_000;

#[derive(Debug, Clone, Copy)]
enum Fault {
    /// The processes end, and their hosts refuse connections.
    Crash,
    /// The processes end, and their hosts answer nothing.
    Silence,
    Partition,
}

impl Fault {
    fn inject(self, world: &mut Simulation, survivors: &[HostIndex], lost: &[HostIndex]) {
        if !matches!(self, Self::Crash) {
            world.cut(survivors, lost);
        }
        if !matches!(self, Self::Partition) {
            for node in lost {
                world.crash(*node);
            }
        }
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Clocks {
    Equal,
    /// Up to 20 s apart.
    Skewed,
}

impl Clocks {
    const ALL: [Self; 2] = [Self::Equal, Self::Skewed];
}

/// Starts the hosts, and waits until they know each other.
fn settle(world: &mut Simulation, nodes: &[HostIndex], clocks: Clocks, seed: u64) {
    if clocks == Clocks::Skewed {
        for (number, node) in (0..).zip(nodes) {
            world.set_skew(*node, number * 7_919 % 20_000);
        }
    }
    world.start_all(nodes);
    world
        .run_until(60 * SECOND, come_to_know_each_other(nodes))
        .expect("the members join");
    world.run_for(12 * SECOND + Duration::from_millis(seed * 137));
}

fn fleet(
    count: usize,
    mutants: &[HostIndex],
    clocks: Clocks,
    seed: u64,
) -> (Simulation, Vec<HostIndex>) {
    let mut world = Simulation::new(seed);
    world.history.only_failures = true;
    let nodes = world.add_hosts(count, "chronik");
    for node in mutants {
        world.disable_sweeps(*node);
    }
    settle(&mut world, &nodes, clocks, seed);
    (world, nodes)
}

/// A fleet that loses all but its first members.
#[derive(Debug, Clone, Copy)]
struct MemberLoss<'a> {
    members: usize,
    survivors: usize,
    /// The hosts that do not sweep, as a mutant.
    mutant_hosts: &'a [HostIndex],
}

/// Returns the whole seconds until all survivors but the mutants list exactly the others as failed; `None` if over 30.
fn seconds_until_lost_members_are_failed(
    loss: MemberLoss<'_>,
    fault: Fault,
    clocks: Clocks,
    seed: u64,
) -> Option<u32> {
    let MemberLoss {
        members: count,
        survivors: left,
        mutant_hosts: mutants,
    } = loss;
    let (mut world, nodes) = fleet(count, mutants, clocks, seed);
    let (survivors, lost) = nodes.split_at(left);
    let judges = Vec::from_iter(
        survivors
            .iter()
            .copied()
            .filter(|it| *it == 0 || !mutants.contains(it)),
    );

    fault.inject(&mut world, survivors, lost);
    let mut peak = 0;
    let mut took = None;
    for second in 1..=30 {
        let before = world.traffic.datagrams;
        world.run_for(SECOND);
        peak = peak.max((world.traffic.datagrams - before) / left as u64);

        let is_known = lost
            .iter()
            .all(|node| world.all_report_status(&judges, *node, Failed));
        if is_known {
            took = Some(second);
            break;
        }
    }

    eprintln!(
        "{left} of {count} left, {fault:?}, seed {seed}: known after {took:?} s, {peak} datagrams/s"
    );
    assert!(peak <= MAX_DATAGRAMS);
    assert_eq!(world.history.failures().find(|it| it.subject < left), None);
    took
}

/// All other members crash or fall silent at once. The survivors must list every one of them as failed in time.
#[test]
fn survivors_of_60_know_within_10_seconds() {
    for survivors in [2, 3, 30] {
        let loss = MemberLoss {
            members: 60,
            survivors,
            mutant_hosts: &[],
        };

        for (seed, clocks) in seed_count::each_case(4, &Clocks::ALL) {
            for fault in [Fault::Crash, Fault::Silence] {
                let seconds = seconds_until_lost_members_are_failed(loss, fault, clocks, seed);

                assert!(
                    seconds.is_some_and(|seconds| seconds <= 10),
                    "{loss:?}, {fault:?}, seed {seed}: {seconds:?}"
                );
            }
        }
    }
}

/// All other members crash or fall silent at once. The survivors must list every one of them as failed in time.
#[test]
#[ignore = "benchmark; takes minutes"]
fn survivors_of_1000_know_within_30_seconds() {
    let loss = MemberLoss {
        members: 1_000,
        survivors: 100,
        mutant_hosts: &[],
    };

    for (seed, clocks) in seed_count::each_case(2, &Clocks::ALL) {
        for fault in [Fault::Crash, Fault::Silence] {
            let seconds = seconds_until_lost_members_are_failed(loss, fault, clocks, seed);

            assert!(
                seconds.is_some_and(|seconds| seconds <= 30),
                "{loss:?}, {fault:?}, seed {seed}: {seconds:?}"
            );
        }
    }
}

/// This is the control for the 10 s limit on detecting a mass failure: survivors that do not sweep must miss
/// it.
#[test]
fn fleet_without_sweeps_needs_over_30_seconds_to_detect_a_mass_failure() {
    let seed = 0;
    let clocks = Clocks::Equal;
    let all_survivors = [0, 1, 2];
    let loss = MemberLoss {
        members: 60,
        survivors: 3,
        mutant_hosts: &all_survivors,
    };

    let seconds = seconds_until_lost_members_are_failed(loss, Fault::Silence, clocks, seed);

    // The measurement gives up after 30 s.
    assert_eq!(seconds, None, "the survivors must need over 30 s");
}

/// This is the control for the 5 s limit on counting lost voters towards the quorum: a fleet that does not sweep
/// must miss it with at least one seed.
#[test]
fn fleet_without_sweeps_can_count_lost_voters_for_5_seconds_or_more() {
    let all_hosts = Vec::from_iter(0..60);
    let loss = VoterLoss {
        members: 60,
        voters_left: 1,
        observers_left: 2,
        mutant_hosts: &all_hosts,
    };

    let misses_limit = (0..).zip(Clocks::ALL.repeat(2)).any(|(seed, clocks)| {
        time_until_lost_voters_stop_counting(loss, Fault::Silence, clocks, seed) >= 5 * SECOND
    });

    assert!(misses_limit);
}

/// An agent that hears from nobody marks its own view as stale, instead of declaring the whole fleet failed.
#[test]
fn isolated_agent_waits_and_causes_no_failure() {
    let cases = [
        (false, Clocks::Equal),
        (false, Clocks::Skewed),
        (true, Clocks::Equal),
        (true, Clocks::Skewed),
    ];

    for (seed, (can_send, clocks)) in (0..).zip(cases) {
        let members = 60;
        let mutant_hosts: &[HostIndex] = &[];
        let (mut world, nodes) = fleet(members, mutant_hosts, clocks, seed);
        let (&isolated, others) = nodes.split_first().unwrap();

        for other in others {
            world.cut_one_way(*other, isolated);
        }
        if !can_send {
            world.cut(&[isolated], others);
        }
        world.run_for(20 * SECOND);
        assert!(world.gossip(isolated).is_stale(world.now), "seed {seed}");

        world.heal();
        world.run_for(15 * SECOND);
        assert_eq!(
            world.history.failures().find(|it| it.subject != isolated),
            None,
            "seed {seed}"
        );
        assert!(world.all_agree(&nodes), "seed {seed}");
    }
}

/// A fleet of three voters and their observers that loses all but some of each.
#[derive(Debug, Clone, Copy)]
struct VoterLoss<'a> {
    members: usize,
    voters_left: usize,
    observers_left: usize,
    /// The hosts that do not sweep, as a mutant. The voters are hosts 0 to 2.
    mutant_hosts: &'a [HostIndex],
}

/// Leaves some of the three voters and of the observers. Returns the last time, up to 8 s, at which one of those agents
/// counts a lost voter. A side with a majority must report its quorum throughout.
fn time_until_lost_voters_stop_counting(
    loss: VoterLoss<'_>,
    fault: Fault,
    clocks: Clocks,
    seed: u64,
) -> Duration {
    let VoterLoss {
        members: count,
        voters_left: voters,
        observers_left: others,
        mutant_hosts: mutants,
    } = loss;
    let (mut world, nodes) = observers::cluster(count, seed);
    world.history.is_paused = true;
    for node in mutants {
        world.disable_sweeps(*node);
    }
    settle(&mut world, &nodes, clocks, seed);
    assert!(nodes.iter().all(|node| world.quorum(*node).has_quorum()));

    let (survivors, lost): (Vec<_>, Vec<_>) = nodes
        .iter()
        .partition(|node| (3 - voters..3 + others).contains(*node));
    fault.inject(&mut world, &survivors, &lost);
    let judges = Vec::from_iter(
        survivors
            .iter()
            .filter(|it| **it == 2 || !mutants.contains(it)),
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
        assert!(world.all_agree(&nodes));
        assert!(nodes.iter().all(|node| world.quorum(*node).has_quorum()));
    }
    SECOND / 10 * last_wrong
}

/// A fleet of three voters and 57 observers loses members. The survivors must count only the voters that are left.
#[test]
fn lost_voters_stop_counting_within_5_seconds() {
    for (voters_left, observers_left) in [(1, 2), (1, 1), (0, 3), (2, 1), (1, 27), (2, 50)] {
        let loss = VoterLoss {
            members: 60,
            voters_left,
            observers_left,
            mutant_hosts: &[],
        };

        for (seed, fault, clocks) in [
            (0, Fault::Silence, Clocks::Equal),
            (1, Fault::Partition, Clocks::Skewed),
            (2, Fault::Crash, Clocks::Equal),
        ] {
            let counted_for = time_until_lost_voters_stop_counting(loss, fault, clocks, seed);

            assert!(
                counted_for < 5 * SECOND,
                "{loss:?}, {fault:?}: {counted_for:?}"
            );
        }
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Detector {
    Shipped,
    WithoutSweeps,
}

/// Cuts one of three voters off three times. Returns, for each time, the numbers of live voters that the hosts of the
/// majority count after 5 s. Stops after the first wrong count.
fn live_voter_counts_5_seconds_after_each_cut(
    detector: Detector,
    clocks: Clocks,
    seed: u64,
) -> Vec<BTreeSet<usize>> {
    let (mut world, nodes) = observers::cluster(22, seed);
    world.history.is_paused = true;
    if detector == Detector::WithoutSweeps {
        for node in &nodes {
            world.disable_sweeps(*node);
        }
    }
    settle(&mut world, &nodes, clocks, seed);
    let (minority, majority): (Vec<_>, Vec<_>) =
        nodes.iter().partition(|node| (2..5).contains(*node));

    let mut counts = Vec::new();
    for _ in 0..3 {
        world.cut(&minority, &majority);
        world.run_for(5 * SECOND);
        let voters_alive = majority.iter().map(|node| world.quorum(*node).voters_alive);
        let voters_alive = BTreeSet::from_iter(voters_alive);
        let is_right = voters_alive == BTreeSet::from([2]);
        counts.push(voters_alive);

        world.run_for(4 * SECOND);
        world.heal();
        world.run_for(8 * SECOND);
        assert!(
            nodes
                .iter()
                .all(|node| world.quorum(*node).voters_alive == 3),
            "seed {seed}"
        );
        if !is_right {
            break;
        }
    }
    counts
}

/// One of three voters is cut off three times in a row, which lengthens its suspicion timeout. Each time, every host of
/// the majority must still count only two live voters after 5 s.
#[test]
fn longer_timeout_of_a_flapping_voter_does_not_delay_the_quorum() {
    let two_after_each_cut = vec![BTreeSet::from([2]); 3];

    for (seed, clocks) in seed_count::each_case(4, &Clocks::ALL) {
        let counts = live_voter_counts_5_seconds_after_each_cut(Detector::Shipped, clocks, seed);

        assert_eq!(counts, two_after_each_cut, "seed {seed}");
    }

    // Control: a fleet without sweeps is too slow with at least one seed.
    let is_mutant_late = (0..).zip(Clocks::ALL.repeat(2)).any(|(seed, clocks)| {
        live_voter_counts_5_seconds_after_each_cut(Detector::WithoutSweeps, clocks, seed)
            != two_after_each_cut
    });
    assert!(is_mutant_late);
}

/// A fleet of three voters and 297 observers loses members. The survivors must count only the voters that are left.
#[test]
#[ignore = "benchmark; takes minutes"]
fn lost_voters_stop_counting_within_5_seconds_among_300() {
    for (seed, voters_left, observers_left, clocks) in [
        (0, 1, 2, Clocks::Equal),
        (1, 2, 2, Clocks::Skewed),
        (2, 1, 30, Clocks::Equal),
        (3, 1, 270, Clocks::Skewed),
    ] {
        let loss = VoterLoss {
            members: 300,
            voters_left,
            observers_left,
            mutant_hosts: &[],
        };

        let counted_for = time_until_lost_voters_stop_counting(loss, Fault::Silence, clocks, seed);

        assert!(counted_for < 5 * SECOND, "{loss:?}: {counted_for:?}");
    }
}
