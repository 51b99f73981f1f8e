//! Simulates clusters that form, partition, heal and restart.

use std::time::Duration;

use chronik_core::membership::MemberStatus::{Alive, Failed, Left};

use crate::{
    sim::{HostIndex, Simulation},
    support::seed_count,
};
use chronik_core::gossip::Timing;

const SECOND: Duration = Duration::from_secs(1);

/// Returns a simulated cluster of `count` members that has converged.
pub(crate) fn cluster(seed: u64, count: usize) -> (Simulation, Vec<HostIndex>) {
    form_cluster(Simulation::new(seed), seed, count)
}

/// Starts `count` members in `world` and waits until they converge. `seed` is only used in the failure message.
pub(crate) fn form_cluster(
    mut world: Simulation,
    seed: u64,
    count: usize,
) -> (Simulation, Vec<HostIndex>) {
    let nodes = world.add_hosts(count, "chronik");
    world.start_all(&nodes);
    assert!(
        world
            .run_until(30 * SECOND, |world| world.all_agree(&nodes))
            .is_some(),
        "seed {seed}: did not form"
    );
    (world, nodes)
}

#[test]
fn clusters_of_any_size_form_via_one_seed_despite_loss() {
    for count in [1, 2, 3, 5, 10, 50] {
        for (loss, limit) in [(0.0, 2), (0.1, 5), (0.3, 20)] {
            for seed in 0..seed_count::scaled(5) {
                let mut world = Simulation::new(seed);
                world.network.loss = loss;
                let nodes = world.add_hosts(count, "chronik");
                world.start_all(&nodes);
                // While packets are lost, some member is under suspicion at almost every moment.
                let formed = world.run_until(limit * SECOND, |world| {
                    if loss > 0.0 {
                        world.all_know_each_other(&nodes)
                    } else {
                        world.all_agree(&nodes)
                    }
                });
                assert!(
                    formed.is_some(),
                    "{count} nodes, {loss} lost, seed {seed}: not formed within {limit} s"
                );
            }
        }
    }
}

/// Rumours reach most members immediately, and anti-entropy syncs reach the rest soon after.
#[test]
fn thirty_sequential_joins_converge_in_three_gossip_rounds() {
    let timeout = 3 * Timing::LAN.gossip_period;
    for seed in 0..20 {
        let mut world = Simulation::new(seed);
        let nodes = world.add_hosts(30, "chronik");
        for node in &nodes {
            world.start_all(&[*node]);
            world.run_for(if *node == nodes[0] {
                SECOND / 10
            } else {
                SECOND / 200
            });
        }
        let known = world.run_until(timeout, |world| world.all_know_each_other(&nodes));
        assert!(
            known.is_some(),
            "seed {seed}: some don't know each other after {timeout:?}"
        );
    }
}

#[test]
fn cluster_forms_if_any_early_packet_is_lost() {
    for first in 1..=40 {
        for many in [1, 5, 20] {
            let mut world = Simulation::new(first);
            world.network.dropped_packets = first..=first + many - 1;
            let nodes = world.add_hosts(3, "chronik");
            world.start_all(&nodes);
            // Each lost packet may cost a 3 s connection timeout and up to 8 s of backoff.
            let limit = (5 + 11 * u32::try_from(many).unwrap()) * SECOND;
            let formed = world.run_until(limit, |world| world.all_agree(&nodes));
            assert!(
                formed.is_some(),
                "{many} lost from number {first} on: not formed within {limit:?}"
            );
        }
    }
}

#[test]
fn same_seed_reproduces_run_exactly() {
    let run = |seed| {
        let mut world = Simulation::new(seed);
        world.network.loss = 0.1;
        let nodes = world.add_hosts(10, "chronik");
        world.start_all(&nodes);
        world.run_for(10 * SECOND);
        world.crash(3);
        world.run_for(10 * SECOND);
        (
            world.traffic_hash,
            world.traffic.datagrams,
            world.history.changes,
        )
    };
    assert_eq!(run(7), run(7));
    assert_ne!(run(7).0, run(8).0);
}

#[test]
fn node_started_before_its_seed_joins_later() {
    let mut world = Simulation::new(1);
    let nodes = world.add_hosts(2, "chronik");
    world.start(1);
    world.run_for(600 * SECOND);
    world.start(0);
    assert!(
        world
            .run_until(9 * SECOND, |world| world.all_agree(&nodes))
            .is_some()
    );
}

fn crash_and_restart(seed: u64) {
    let (mut world, nodes) = cluster(seed, 3);
    world.run_for(5 * SECOND);
    let others = &nodes[..2];
    world.crash(2);
    let known = world.run_until(5 * SECOND, |world| {
        world.all_report_status(others, 2, Failed)
    });
    assert!(
        known.is_some_and(|after| after < 3 * SECOND),
        "seed {seed}: {known:?}"
    );
    let id = world.id(2);
    world.start(2);
    let back = world.run_until(SECOND, |world| world.all_agree(&nodes));
    assert!(back.is_some(), "seed {seed}: not back within 1 s");
    assert_eq!(world.id(2), id, "the node id must not change");
}

#[test]
fn all_members_learn_of_crash_and_restart() {
    for seed in 0..20 {
        crash_and_restart(seed);
    }
}

fn check_leave(seed: u64) {
    let (mut world, nodes) = cluster(seed, 10);
    world.network.loss = 0.1;
    world.leave(9);
    let left = world.run_until(SECOND, |world| {
        world.all_report_status(&nodes[..9], 9, Left)
    });
    assert!(left.is_some(), "seed {seed}");
    world.run_for(60 * SECOND);
    assert!(
        world.all_report_status(&nodes[..9], 9, Left),
        "seed {seed}: the member must stay left"
    );
    assert!(
        !world
            .history
            .changes
            .iter()
            .any(|change| change.subject == 9 && change.status == Failed),
        "seed {seed}"
    );
    world.start(9);
    assert!(
        world
            .run_until(2 * SECOND, |world| world.all_agree(&nodes))
            .is_some(),
        "seed {seed}: the member did not rejoin"
    );
}

#[test]
fn leave_spreads_immediately_and_is_not_a_failure() {
    for seed in 0..seed_count::scaled(20) {
        check_leave(seed);
    }
}

#[test]
fn two_nodes_reconnect_after_one_hour_partition() {
    for seed in 0..10 {
        let (mut world, nodes) = cluster(seed, 2);
        world.cut(&[0], &[1]);
        world.run_for(3_600 * SECOND);
        assert_eq!(
            (world.status(0, 1), world.status(1, 0)),
            (Some(Failed), Some(Failed))
        );
        world.heal();
        let healed = world.run_until(15 * SECOND, |world| world.all_agree(&nodes));
        assert!(healed.is_some(), "seed {seed}: not healed within 15 s");
    }
}

#[test]
fn partitions_heal_without_same_side_failures() {
    for (count, split) in [(3, 2), (10, 5)] {
        for seed in 0..10 {
            let (mut world, nodes) = cluster(seed, count);
            let (one, other) = nodes.split_at(split);
            world.cut(one, other);
            world.run_for(90 * SECOND);
            for (side, lost) in [(one, other), (other, one)] {
                assert!(
                    lost.iter()
                        .all(|subject| world.all_report_status(side, *subject, Failed)),
                    "seed {seed}"
                );
                assert!(
                    side.iter()
                        .all(|subject| world.all_report_status(side, *subject, Alive)),
                    "seed {seed}"
                );
            }
            let same_side = |a: HostIndex, b: HostIndex| one.contains(&a) == one.contains(&b);
            let wrong = world
                .history
                .failures()
                .find(|change| same_side(change.observer, change.subject));
            assert_eq!(wrong, None, "seed {seed}: failed on its own side");
            world.heal();
            let healed = world.run_until(15 * SECOND, |world| world.all_agree(&nodes));
            assert!(
                healed.is_some(),
                "{split} against {}, seed {seed}: not healed",
                count - split
            );
        }
    }
}

fn check_one_way_loss(seed: u64) {
    let (mut world, nodes) = cluster(seed, 5);
    world.network.udp_cuts.insert((0, 1));
    world.run_for(120 * SECOND);
    assert!(
        !world
            .history
            .changes
            .iter()
            .any(|change| change.status == Failed),
        "{:?}",
        world.history.changes
    );
    assert!(world.all_agree(&nodes));
}

#[test]
fn indirect_probes_bypass_one_way_loss() {
    check_one_way_loss(4);
}

fn check_total_egress_loss(seed: u64) {
    let (mut world, nodes) = cluster(seed, 5);
    for other in 1..5 {
        world.cut_one_way(0, other);
    }
    assert!(
        world
            .run_until(10 * SECOND, |world| world.all_report_status(
                &nodes[1..],
                0,
                Failed
            ))
            .is_some()
    );
    world.heal();
    assert!(
        world
            .run_until(15 * SECOND, |world| world.all_agree(&nodes))
            .is_some()
    );
}

#[test]
fn node_with_total_egress_loss_fails_and_recovers() {
    check_total_egress_loss(5);
}

fn two_clusters(seed: u64) {
    let mut world = Simulation::new(seed);
    let a: Vec<HostIndex> = (0..3)
        .map(|_| world.add_host("a", (0..6).map(Simulation::addr_of).collect()))
        .collect();
    let b: Vec<HostIndex> = (0..3)
        .map(|_| world.add_host("b", (0..6).map(Simulation::addr_of).collect()))
        .collect();
    world.start_all(&[a.clone(), b.clone()].concat());
    assert!(
        world
            .run_until(5 * SECOND, |world| world.all_agree(&a)
                && world.all_agree(&b))
            .is_some()
    );
    world.run_for(300 * SECOND);
    assert!(
        world.all_agree(&a) && world.all_agree(&b),
        "each cluster must list only its own members"
    );
    assert!(
        world.gossip(0).counters().foreign > 0,
        "the clusters never exchanged a packet"
    );
    // Two hosts are down, and the others go on dialling them: the members stay listed.
    world.crash(2);
    world.crash(5);
    world.run_for(60 * SECOND);
    for nodes in [&a, &b] {
        assert!(
            nodes[..2]
                .iter()
                .all(|node| world.gossip(*node).membership().members.len() == 3)
        );
    }
}

#[test]
fn clusters_with_shared_seeds_never_merge() {
    two_clusters(6);
}

fn check_oversized_metadata(seed: u64) {
    let (mut world, nodes) = cluster(seed, 10);
    let long = "v".repeat(5_000);
    world.drive_gossip(0, |gossip, now| {
        let mut metadata = gossip.own_metadata().clone();
        metadata.tags.insert("long".parse().unwrap(), long.clone());
        gossip.set_metadata(metadata, now).unwrap();
    });
    let id = world.id(0);
    let everywhere = world.run_until(15 * SECOND, |world| {
        nodes.iter().all(|node| {
            world.gossip(*node).membership().members[&id]
                .tags
                .values()
                .any(|value| *value == long)
        })
    });
    assert!(everywhere.is_some());
}

#[test]
fn oversized_metadata_reaches_all_members() {
    check_oversized_metadata(8);
}

fn dead_seeds(seed: u64) {
    let mut world = Simulation::new(seed);
    let live = world.add_host("chronik", vec![]);
    // Half of the dead hosts refuse, half are silent.
    let refusing: Vec<_> = (0..25)
        .map(|_| world.add_host("chronik", vec![]))
        .map(Simulation::addr_of)
        .collect();
    let silent = (1..26_u8).map(|last| ([192, 0, 2, last], 7946).into());
    let seeds = refusing
        .into_iter()
        .chain(silent)
        .chain([Simulation::addr_of(live)])
        .collect();
    let joiner = world.add_host("chronik", seeds);
    world.start(live);
    world.start(joiner);
    let joined = world.run_until(SECOND, |world| world.all_agree(&[live, joiner]));
    assert!(joined.is_some(), "seed {seed}");
}

#[test]
fn join_with_fifty_dead_seeds_takes_under_one_second() {
    for seed in 0..20 {
        dead_seeds(seed);
    }
}
