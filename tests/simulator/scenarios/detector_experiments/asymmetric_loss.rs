//! Simulates Rapid's experiment (Suresh et al., ATC 2018): a few members lose all incoming packets for 20 s of every
//! 40, or most outgoing packets. Healthy members should declare only those members failed, and without flapping.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use chronik_core::membership::MemberStatus::Failed;
use serde_json::json;

use super::{SECOND, print_result};
use crate::{
    scenarios::convergence::{cluster, form_cluster},
    support::seed_count,
    world::{HostIndex, Simulation},
};

/// The lowest value of `--probe-interval`.
const SHORTEST_PERIOD: Duration = Duration::from_millis(300);

/// Failure declarations made by the healthy members.
#[derive(Debug)]
struct FailureDeclarations {
    failed: BTreeSet<HostIndex>,
    /// Highest number of repeated declarations by one healthy member about one faulty member.
    max_repeats_by_one_member: usize,
}

/// One run, with its faulty members.
struct AsymmetricLossRun {
    declared_by_healthy: FailureDeclarations,
    faulty: Vec<HostIndex>,
}

fn collect_declarations(
    world: &Simulation,
    faulty: &[HostIndex],
    from: usize,
) -> FailureDeclarations {
    let by_healthy = world.history.changes[from..]
        .iter()
        .filter(|change| !faulty.contains(&change.observer));
    let mut times = BTreeMap::<_, usize>::new();
    for verdict in by_healthy.filter(|change| change.status == Failed) {
        *times
            .entry((verdict.subject, verdict.observer))
            .or_default() += 1;
    }
    let of_faulty = times
        .iter()
        .filter(|((subject, _), _)| faulty.contains(subject));
    let max_repeats_by_one_member = of_faulty.map(|(_, times)| times - 1).max().unwrap_or(0);
    FailureDeclarations {
        max_repeats_by_one_member,
        failed: times.keys().map(|(subject, _)| *subject).collect(),
    }
}

/// Runs a cluster of `count` in which `faulty` members receive nothing for 20 s of every 40.
fn run_ingress_loss(seed: u64, count: usize, faulty: usize, rounds: u32) -> AsymmetricLossRun {
    let (mut world, nodes) = cluster(seed, count);
    world.run_for(10 * SECOND);
    let (healthy, faulty) = nodes.split_at(count - faulty);
    let from = world.history.changes.len();

    for _ in 0..rounds {
        for to in faulty {
            for node in &nodes {
                world.cut_one_way(*node, *to);
            }
        }
        world.run_for(20 * SECOND);
        world.heal();
        world.run_for(20 * SECOND);
    }

    assert!(
        healthy
            .iter()
            .all(|node| world.gossip(*node).membership().members.len() == count)
    );
    AsymmetricLossRun {
        declared_by_healthy: collect_declarations(&world, faulty, from),
        faulty: faulty.to_vec(),
    }
}

/// Runs a cluster of `count` in which `faulty` members lose 80 % of their outgoing packets.
fn run_egress_loss(seed: u64, count: usize, faulty: usize, seconds: u32) -> AsymmetricLossRun {
    let (mut world, nodes) = cluster(seed, count);
    world.run_for(90 * SECOND);
    let faulty = &nodes[count - faulty..];
    let from = world.history.changes.len();
    world.network.egress_loss = faulty.iter().map(|node| (*node, 0.8)).collect();
    world.run_for(seconds * SECOND);
    AsymmetricLossRun {
        declared_by_healthy: collect_declarations(&world, faulty, from),
        faulty: faulty.to_vec(),
    }
}

/// In each round, the faulty member receives nothing for 20 s, and then works for 20 s.
#[test]
fn only_members_with_ingress_loss_are_declared_failed() {
    let faulty_members = 1;
    // Peers extend the suspicion timeout of a member that has returned from two failures, so each of them may
    // declare it failed once, and repeat that once.
    let max_repeated_failures = 1;

    for &(seed, count, rounds) in seed_count::scaled_prefix(&[(0, 32, 5), (1, 32, 5), (2, 100, 3)])
    {
        let run = run_ingress_loss(seed, count, faulty_members, rounds);

        assert!(
            !run.declared_by_healthy.failed.is_empty(),
            "seed {seed}: no member noticed"
        );
        let declared = &run.declared_by_healthy;
        for member in &declared.failed {
            assert!(run.faulty.contains(member), "seed {seed}: {declared:?}");
        }
        assert!(
            declared.max_repeats_by_one_member <= max_repeated_failures,
            "seed {seed}: {declared:?}"
        );
    }
}

/// One of `count` members loses 80 % of its outgoing packets. Some still arrive, so it need not be declared failed, but
/// no other member may be.
#[test]
fn only_members_with_egress_loss_are_declared_failed() {
    let faulty_members = 1;
    let seconds = 60;
    // Peers extend the suspicion timeout of a member that has returned from two failures, so each of them may
    // declare it failed once, and repeat that once.
    let max_repeated_failures = 1;

    for &(seed, count) in seed_count::scaled_prefix(&[(0, 32), (1, 32), (2, 100)]) {
        let run = run_egress_loss(seed, count, faulty_members, seconds);

        let declared = &run.declared_by_healthy;
        for member in &declared.failed {
            assert!(run.faulty.contains(member), "seed {seed}: {declared:?}");
        }
        assert!(
            declared.max_repeats_by_one_member <= max_repeated_failures,
            "seed {seed}: {declared:?}"
        );
    }
}

/// Timing of the degraded flag for a member that loses 80 % of its outgoing packets for 120 s.
#[derive(Debug)]
struct DegradedFlagTiming {
    /// Seconds until all have marked it degraded.
    time_to_mark_s: f64,
    /// Seconds, after all have marked it degraded, in which at least one member considers it healthy.
    unmarked_s: f64,
}

fn time_degraded_flag_under_egress_loss(
    count: usize,
    seed: u64,
    probe_period: Duration,
) -> DegradedFlagTiming {
    let mut world = Simulation::new(seed);
    world.timing.probe_period = probe_period;
    let (mut world, nodes) = form_cluster(world, seed, count);
    world.run_for(30 * SECOND);
    let (mute, healthy) = nodes.split_last().unwrap();
    world.network.egress_loss = [(*mute, 0.8)].into();
    let marked = |world: &Simulation| {
        let shown = |node: &HostIndex| world.member(*node, *mute).unwrap();
        healthy
            .iter()
            .filter(|node| shown(node).degraded || shown(node).status == Failed)
            .count()
    };

    let begin = world.elapsed();
    let mut all = None;
    let mut lapses = 0_u32;
    while world.elapsed() < begin + 120 * SECOND {
        world.run_for(SECOND);
        if marked(&world) == healthy.len() {
            all.get_or_insert(world.elapsed() - begin);
        } else if all.is_some() {
            lapses += 1;
        }
    }
    eprintln!("{count} members, seed {seed}: all mark it after {all:?}, and {lapses} s of lapses");

    let healthy_marked = |world: &Simulation| {
        healthy.iter().any(|node| {
            healthy
                .iter()
                .any(|of| world.member(*node, *of).unwrap().degraded)
        })
    };
    // In a cluster of three, half of the reports about a healthy member come from the mute one, whose probes are lost.
    assert!(
        count == 3 || !healthy_marked(&world),
        "{count} members, seed {seed}: a healthy member is marked"
    );
    let after = all.unwrap_or_else(|| panic!("{count} members, seed {seed}: not marked by all"));
    DegradedFlagTiming {
        time_to_mark_s: after.as_secs_f64(),
        unmarked_s: lapses.into(),
    }
}

/// One of `count` members loses 80 % of its outgoing packets for 120 s. All others must soon mark it as degraded (or
/// failed). From then on, the mark may be missing somewhere for at most 6 s in total.
#[test]
fn members_with_egress_loss_stay_marked_degraded() {
    for &(seed, count, probe_period, max_time_to_mark_s) in seed_count::scaled_prefix(&[
        (0, 3, SECOND, 10),
        (1, 3, SECOND, 10),
        (2, 10, SECOND, 20),
        (2, 10, SHORTEST_PERIOD, 10),
        (3, 10, SHORTEST_PERIOD, 10),
        (4, 32, SECOND, 20),
        (5, 64, SECOND, 40),
    ]) {
        let DegradedFlagTiming {
            time_to_mark_s,
            unmarked_s,
        } = time_degraded_flag_under_egress_loss(count, seed, probe_period);

        assert!(
            time_to_mark_s <= f64::from(max_time_to_mark_s),
            "{count} members, seed {seed}: {time_to_mark_s} s until all mark it"
        );
        assert!(
            unmarked_s <= 6.0,
            "{count} members, seed {seed}: {unmarked_s} s in which a member considers it healthy"
        );
    }
}

/// One member loses 80 % of its outgoing packets for 120 s. All others must soon mark it degraded, and keep the mark.
/// Checks means over several seeds, because a single lucky seed could hide a regression.
#[test]
fn degraded_flag_is_prompt_and_stable_in_the_mean() {
    for (count, seeds, probe_period, max_time_to_mark_s, max_unmarked_s) in [
        (3, 8, SHORTEST_PERIOD, 4.5, 0.5),
        (10, 40, SHORTEST_PERIOD, 7.0, 0.5),
        (32, 8, SHORTEST_PERIOD, 9.0, 0.5),
        (64, 4, SHORTEST_PERIOD, 11.0, 0.5),
        (3, 8, SECOND, 9.0, 0.5),
        (10, 40, SECOND, 14.0, 0.5),
        (32, 8, SECOND, 18.0, 0.5),
    ] {
        let runs: Vec<_> = (0..seeds)
            .map(|seed| time_degraded_flag_under_egress_loss(count, seed, probe_period))
            .collect();

        let total_time_to_mark_s: f64 = runs.iter().map(|run| run.time_to_mark_s).sum();
        let mean_time_to_mark_s = total_time_to_mark_s / runs.len() as f64;
        assert!(
            mean_time_to_mark_s <= max_time_to_mark_s,
            "{count} members: {mean_time_to_mark_s} s until all mark it: {runs:?}"
        );

        let total_unmarked_s: f64 = runs.iter().map(|run| run.unmarked_s).sum();
        let mean_unmarked_s = total_unmarked_s / runs.len() as f64;
        assert!(
            mean_unmarked_s <= max_unmarked_s,
            "{count} members: a member considers it healthy again for {mean_unmarked_s} s: {runs:?}"
        );
    }
}

fn print_benchmark_result(
    what: &str,
    AsymmetricLossRun {
        declared_by_healthy,
        faulty,
    }: &AsymmetricLossRun,
) {
    let wrong = declared_by_healthy
        .failed
        .iter()
        .filter(|node| !faulty.contains(node))
        .count();
    print_result(&json!({
        "suite": "campaign", "scenario": what, "n": 1_000, "seed": 0, "agent": "chronik",
        "faulty": faulty.len(), "faulty_called_failed": declared_by_healthy.failed.len() - wrong,
        "healthy_called_failed": wrong, "flips": declared_by_healthy.max_repeats_by_one_member,
    }));
}

/// Prints how many faulty and healthy members are declared failed under each kind of one-way loss.
#[test]
#[ignore = "benchmark; takes minutes"]
fn benchmark_1000_members_with_10_faulty() {
    let seed = 0;
    let members = 1_000;
    let faulty = 10;

    let rounds = 5;
    let receiving_nothing = run_ingress_loss(seed, members, faulty, rounds);
    print_benchmark_result("deaf", &receiving_nothing);

    let seconds = 400;
    let losing_most_sent_packets = run_egress_loss(seed, members, faulty, seconds);
    print_benchmark_result("mute", &losing_most_sent_packets);
}
