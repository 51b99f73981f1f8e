//! Simulates clusters that form, partition, heal and restart.

use std::time::Duration;

use chronik_core::membership::{
    MemberStatus::{Alive, Failed, Left},
    Reach,
};

use crate::{
    support::seed_count,
    world::{HostIndex, Simulation},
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

/// `add_hosts` gives every host one address to join: that of the first.
#[test]
fn clusters_of_any_size_form_via_one_seed_despite_loss() {
    for count in [1, 2, 3, 5, 10, 50] {
        for (loss, limit_s) in [(0.0, 2), (0.1, 5), (0.3, 20)] {
            for seed in 0..seed_count::scaled(5) {
                let mut world = Simulation::new(seed);
                world.network.loss = loss;
                let nodes = world.add_hosts(count, "chronik");

                world.start_all(&nodes);

                // While packets are lost, some member is under suspicion at almost every moment.
                let formed = world.run_until(limit_s * SECOND, |world| {
                    if loss > 0.0 {
                        world.all_know_each_other(&nodes)
                    } else {
                        world.all_agree(&nodes)
                    }
                });
                assert!(
                    formed.is_some(),
                    "{count} nodes, {loss} lost, seed {seed}: not formed within {limit_s} s"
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

        let (&seed_host, joiners) = nodes.split_first().unwrap();
        world.start_all(&[seed_host]);
        world.run_for(Duration::from_millis(100));

        for &joiner in joiners {
            world.start_all(&[joiner]);
            world.run_for(Duration::from_millis(5));
        }

        let known = world.run_until(timeout, |world| world.all_know_each_other(&nodes));
        assert!(
            known.is_some(),
            "seed {seed}: some don't know each other after {timeout:?}"
        );
    }
}

/// The network numbers all packets from 1, and drops `lost_count` consecutive ones.
#[test]
fn cluster_forms_if_any_early_packet_is_lost() {
    for first_lost in 1..=40 {
        for lost_count in [1, 5, 20] {
            let mut world = Simulation::new(first_lost);
            world.network.dropped_packets = first_lost..=first_lost + lost_count - 1;
            let nodes = world.add_hosts(3, "chronik");

            world.start_all(&nodes);

            // Each lost packet may cost one failed attempt to join.
            let connection_timeout = 3 * SECOND;
            let max_backoff = 8 * SECOND;
            let failed_attempts = u32::try_from(lost_count).unwrap();
            let limit = 5 * SECOND + failed_attempts * (connection_timeout + max_backoff);
            let formed = world.run_until(limit, |world| world.all_agree(&nodes));
            assert!(
                formed.is_some(),
                "{lost_count} lost from number {first_lost} on: not formed within {limit:?}"
            );
        }
    }
}

#[test]
fn same_seed_reproduces_run_exactly() {
    let run_with_seed = |seed| {
        let mut world = Simulation::new(seed);
        world.network.loss = 0.1;
        let nodes = world.add_hosts(10, "chronik");
        world.start_all(&nodes);
        world.run_for(10 * SECOND);
        world.crash(nodes[3]);
        world.run_for(10 * SECOND);

        (
            world.traffic_hash,
            world.traffic.datagrams,
            world.history.changes,
        )
    };

    assert_eq!(run_with_seed(7), run_with_seed(7));

    let (hash, ..) = run_with_seed(7);
    let (hash_of_other_seed, ..) = run_with_seed(8);
    assert_ne!(hash, hash_of_other_seed);
}

#[test]
fn node_started_before_its_seed_joins_later() {
    let mut world = Simulation::new(1);
    let nodes = world.add_hosts(2, "chronik");
    let [seed_host, early_starter] = nodes[..] else {
        unreachable!()
    };
    world.start(early_starter);
    world.run_for(600 * SECOND);

    world.start(seed_host);

    // The backoff between attempts to join is at most 8 s.
    let joined = world.run_until(9 * SECOND, |world| world.all_agree(&nodes));
    assert!(joined.is_some());
}

#[test]
fn all_members_learn_of_crash_and_restart() {
    for seed in 0..20 {
        let (mut world, nodes) = cluster(seed, 3);
        world.run_for(5 * SECOND);
        let others = &nodes[..2];
        let crashed = nodes[2];

        world.crash(crashed);
        let known = world.run_until(5 * SECOND, |world| {
            world.all_report_status(others, crashed, Failed)
        });
        assert!(
            known.is_some_and(|after| after < 3 * SECOND),
            "seed {seed}: {known:?}"
        );

        let id = world.id(crashed);
        world.start(crashed);
        let back = world.run_until(SECOND, |world| world.all_agree(&nodes));
        assert!(back.is_some(), "seed {seed}: not back within 1 s");
        assert_eq!(world.id(crashed), id, "the node id must not change");
    }
}

#[test]
fn leave_spreads_immediately_and_is_not_a_failure() {
    for seed in 0..seed_count::scaled(20) {
        let (mut world, nodes) = cluster(seed, 10);
        let (&leaver, others) = nodes.split_last().unwrap();
        world.network.loss = 0.1;

        world.leave(leaver);
        let left = world.run_until(SECOND, |world| {
            world.all_report_status(others, leaver, Left)
        });
        assert!(left.is_some(), "seed {seed}");

        world.run_for(60 * SECOND);
        assert!(
            world.all_report_status(others, leaver, Left),
            "seed {seed}: the member must stay left"
        );
        let failure = world
            .history
            .failures()
            .find(|change| change.subject == leaver);
        assert_eq!(failure, None, "seed {seed}");

        world.start(leaver);
        let rejoined = world.run_until(2 * SECOND, |world| world.all_agree(&nodes));
        assert!(rejoined.is_some(), "seed {seed}: the member did not rejoin");
    }
}

#[test]
fn leave_before_the_reply_to_a_join_is_not_a_failure() {
    for seed in 0..seed_count::scaled(20) {
        let mut world = Simulation::new(seed);
        let nodes = world.add_hosts(2, "chronik");
        let (first, joiner) = (nodes[0], nodes[1]);
        world.set_seeds(first, Vec::new());
        world.set_seeds(joiner, vec![Simulation::addr_of(first)]);
        world.start_all(&nodes);
        while world.status(first, joiner).is_none() {
            world.run_for(Duration::from_micros(20));
        }
        assert_eq!(world.status(joiner, first), None, "seed {seed}");

        world.leave(joiner);
        world.run_for(10 * SECOND);

        assert_eq!(world.status(first, joiner), Some(Left), "seed {seed}");
        assert_eq!(world.history.failures().next(), None, "seed {seed}");
    }
}

#[test]
fn two_nodes_reconnect_after_one_hour_partition() {
    for seed in 0..10 {
        let (mut world, nodes) = cluster(seed, 2);
        let [one, other] = nodes[..] else {
            unreachable!()
        };

        world.cut(&[one], &[other]);
        world.run_for(3_600 * SECOND);
        assert_eq!(world.status(one, other), Some(Failed), "seed {seed}");
        assert_eq!(world.status(other, one), Some(Failed), "seed {seed}");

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

/// Datagrams from one member to another are lost, so their direct probes of each other go unanswered. The other three
/// can relay probes, and nobody may be declared failed.
#[test]
fn indirect_probes_bypass_one_way_loss() {
    let seed = 4;
    let (mut world, nodes) = cluster(seed, 5);
    let sender = nodes[0];
    let receiver = nodes[1];

    world.network.udp_cuts.insert((sender, receiver));
    world.run_for(120 * SECOND);

    assert_eq!(world.history.failures().next(), None);
    assert!(world.all_agree(&nodes));

    // With TCP cut as well, only a probe that other members relay can succeed.
    world.cut_one_way(sender, receiver);
    let mut probe_paths = Vec::new();
    for _ in 0..30 {
        world.run_for(SECOND);
        probe_paths.push(world.member(sender, receiver).unwrap().reach);
    }

    assert!(
        probe_paths.contains(&Some(Reach::Others)),
        "{probe_paths:?}"
    );
    assert_eq!(world.history.failures().next(), None);
}

#[test]
fn node_with_total_egress_loss_fails_and_recovers() {
    let seed = 5;
    let (mut world, nodes) = cluster(seed, 5);
    let (&mute, others) = nodes.split_first().unwrap();

    for other in others {
        world.cut_one_way(mute, *other);
    }
    let failed = world.run_until(10 * SECOND, |world| {
        world.all_report_status(others, mute, Failed)
    });
    assert!(failed.is_some());

    world.heal();
    let recovered = world.run_until(15 * SECOND, |world| world.all_agree(&nodes));
    assert!(recovered.is_some());
}

/// The clusters are named `a` and `b`, and every host has all six hosts as its seeds.
#[test]
fn clusters_with_shared_seeds_never_merge() {
    let mut world = Simulation::new(6);
    let a: Vec<HostIndex> = (0..3)
        .map(|_| world.add_host("a", (0..6).map(Simulation::addr_of).collect()))
        .collect();
    let b: Vec<HostIndex> = (0..3)
        .map(|_| world.add_host("b", (0..6).map(Simulation::addr_of).collect()))
        .collect();

    world.start_all(&[a.clone(), b.clone()].concat());
    let formed = world.run_until(5 * SECOND, |world| {
        world.all_agree(&a) && world.all_agree(&b)
    });
    assert!(formed.is_some());

    world.run_for(300 * SECOND);
    assert!(world.all_agree(&a), "a must list only its own members");
    assert!(world.all_agree(&b), "b must list only its own members");
    assert!(
        world.gossip(a[0]).counters().foreign > 0,
        "the clusters never exchanged a packet"
    );

    // Attempts to reach a failed member do not merge them either. That member stays listed in its own cluster.
    world.crash(a[2]);
    world.crash(b[2]);
    world.run_for(60 * SECOND);
    for own_cluster in [&a, &b] {
        for &survivor in &own_cluster[..2] {
            let listed = world.gossip(survivor).membership().members.len();
            assert_eq!(listed, own_cluster.len(), "n{survivor}");
        }
    }
}

/// The tag does not fit into a datagram.
#[test]
fn oversized_metadata_reaches_all_members() {
    let seed = 8;
    let (mut world, nodes) = cluster(seed, 10);
    let tagged = nodes[0];
    let long = "v".repeat(5_000);

    world.drive_gossip(tagged, |gossip, now| {
        let mut metadata = gossip.own_metadata().clone();
        metadata.tags.insert("long".parse().unwrap(), long.clone());
        gossip.set_metadata(metadata, now).unwrap();
    });

    let id = world.id(tagged);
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
fn join_with_fifty_dead_seeds_takes_under_one_second() {
    for seed in 0..20 {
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
}
