//! Tests bootstrap with `--bootstrap-expect 3` and six or more servers, among which two sets of three need not overlap.

use chronik_core::bootstrap::Reason;

use super::{SECOND, all_decided, assert_no_split_brain_or_reversed_decision};
use crate::world::{HostIndex, Simulation};

/// In each run, exactly three servers must become the founders, and all others must join them.
#[test]
fn servers_that_start_at_once_bootstrap_one_cluster() {
    let bootstrap_expect = 3;
    for (count, runs) in [(6, 8), (7, 8), (20, 3), (50, 2)] {
        for (seed, loss) in (0..runs).zip([0.0, 0.05].into_iter().cycle()) {
            let mut world = Simulation::new(seed);
            world.network.loss = loss;
            let nodes = world.add_servers(count, bootstrap_expect);

            world.start_all(&nodes);

            assert_three_bootstrap_and_the_rest_join(&mut world, &nodes, seed);
        }
    }
}

/// All servers are each other's seeds. Even two silent ones may be the rest of a cluster.
#[test]
fn two_servers_that_never_start_block_bootstrap_while_they_are_listed() {
    let bootstrap_expect = 3;
    for count in [6, 7, 20] {
        for seed in 0..3 {
            let mut world = Simulation::new(seed);
            let nodes = world.add_servers(count, bootstrap_expect);

            let (_never_started, started) = nodes.split_at(2);
            world.start_all(started);
            world.run_for(30 * SECOND);
            assert!(all_decided(&world, started, "wait"), "{}", world.describe());

            let seeds = Vec::from_iter(started.iter().copied().map(Simulation::addr_of));
            for node in started {
                world.set_seeds(*node, seeds.clone());
            }
            assert_three_bootstrap_and_the_rest_join(&mut world, started, seed);
        }
    }
}

/// Either side is large enough to bootstrap, so neither may.
#[test]
fn partition_with_three_servers_on_each_side_delays_bootstrap_until_healed() {
    let bootstrap_expect = 3;
    for (count, minority, runs) in [(6, 3, 3), (7, 3, 3), (20, 3, 1), (20, 10, 1), (50, 25, 1)] {
        for seed in 0..runs {
            let mut world = Simulation::new(seed);
            let nodes = world.add_servers(count, bootstrap_expect);
            world.cut(&nodes[..minority], &nodes[minority..]);

            world.start_all(&nodes);
            world.run_for(20 * SECOND);

            let too_many = |reason: &Reason| matches!(reason, Reason::TooManyServers { known, .. } if *known == count);
            let case = format!("{minority} of {count} cut off, seed {seed}");
            for node in &nodes {
                let waits = world.reasons(*node).iter().any(too_many);
                assert!(waits, "{case}, host {node}\n{}", world.describe());
            }
            assert!(
                world.invariants.clusters.is_empty(),
                "{case}\n{}",
                world.describe()
            );

            world.heal();
            assert_three_bootstrap_and_the_rest_join(&mut world, &nodes, seed);
        }
    }
}

#[test]
fn two_isolated_servers_delay_bootstrap_until_they_are_reached() {
    let bootstrap_expect = 3;
    for count in [6, 7, 20] {
        for seed in 0..2 {
            let mut world = Simulation::new(seed);
            let nodes = world.add_servers(count, bootstrap_expect);
            let (minority, majority) = nodes.split_at(2);
            world.cut(minority, majority);

            world.start_all(&nodes);
            world.run_for(30 * SECOND);
            assert!(
                all_decided(&world, &nodes, "wait"),
                "{count} servers, seed {seed}\n{}",
                world.describe()
            );

            world.heal();
            assert_three_bootstrap_and_the_rest_join(&mut world, &nodes, seed);
        }
    }
}

/// Ten new servers would be enough for a second cluster. They must wait, because their three silent seeds may have one.
#[test]
fn new_servers_wait_for_listed_cluster_that_is_unreachable() {
    let bootstrap_expect = 3;
    let seed = 1;
    let mut world = Simulation::new(seed);
    let founders = world.add_servers(3, bootstrap_expect);
    world.bootstrap(&founders, 10 * SECOND);

    let fresh = world.add_servers(10, bootstrap_expect);
    let nodes = [&founders[..], &fresh[..]].concat();
    let seeds: Vec<_> = nodes.iter().copied().map(Simulation::addr_of).collect();
    for node in &fresh {
        world.set_seeds(*node, seeds.clone());
    }

    world.cut(&founders, &fresh);
    world.start_all(&fresh);
    world.run_for(60 * SECOND);
    assert!(all_decided(&world, &fresh, "wait"), "{}", world.describe());

    world.heal();
    assert_three_bootstrap_and_the_rest_join(&mut world, &nodes, seed);
}

/// Waits until three of `nodes` are founders and the others join them.
#[track_caller]
fn assert_three_bootstrap_and_the_rest_join(
    world: &mut Simulation,
    nodes: &[HostIndex],
    seed: u64,
) {
    let count = |world: &Simulation, name| {
        nodes
            .iter()
            .filter(|node| world.decision_name(**node) == name)
            .count()
    };
    let took = world.run_until(60 * SECOND, |world| {
        (count(world, "bootstrap"), count(world, "join")) == (3, nodes.len() - 3)
    });
    assert!(
        took.is_some(),
        "{} servers, seed {seed}\n{}",
        nodes.len(),
        world.describe()
    );

    eprintln!("{} servers, seed {seed}: {took:?}", nodes.len());
    assert_no_split_brain_or_reversed_decision(world);
    assert_eq!(world.invariants.clusters.len(), 1);
}
