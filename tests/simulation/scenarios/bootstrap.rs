//! Tests bootstrap: servers that start in any order, more or fewer servers than expected, and seeds that never respond.

use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

use chronik_core::{
    bootstrap::{BallotTiming, DisplayList, Reason, SeedGate},
    gossip::Timing,
};

use super::{SECOND, ServerBehaviour, all_decided, assert_invariants, bootstrapped_cluster, group};
use crate::sim::{HostIndex, Simulation, servers::SimBootstrapSettings};

/// Returns addresses that belong to no host.
fn dead_addrs(count: u8) -> Vec<SocketAddr> {
    (1..=count)
        .map(|last| ([192, 0, 2, last], 7946).into())
        .collect()
}

#[test]
fn three_servers_start_in_any_order() {
    for seed in 0..6 {
        for order in [
            [0, 1, 2],
            [0, 2, 1],
            [1, 0, 2],
            [1, 2, 0],
            [2, 0, 1],
            [2, 1, 0],
        ] {
            let mut world = Simulation::new(seed);
            let nodes = world.add_servers(3, 3);
            for (node, pause) in order.into_iter().zip([5, 17 * (seed + 1), 0]) {
                world.start(node);
                world.run_for(Duration::from_secs(pause));
            }
            let took = world.run_until(3 * SECOND, |world| all_decided(world, &nodes, "bootstrap"));
            assert!(
                took.is_some(),
                "seed {seed}, {order:?}: not within 3 s\n{}",
                world.describe()
            );
            let first = group(&world, 0);
            assert_eq!(first.founders.len(), 3);
            assert!(first.founders.is_sorted_by_key(|founder| founder.id));
            for node in [1, 2] {
                let group = group(&world, node);
                assert_eq!(
                    (group.cluster_id, &group.founders),
                    (first.cluster_id, &first.founders)
                );
            }
            let ordinals: BTreeSet<_> = nodes
                .iter()
                .map(|node| group(&world, *node).me.ordinal)
                .collect();
            assert_eq!(ordinals, [Some(1), Some(2), Some(3)].into());
            assert_invariants(&world);
        }
    }
}

/// The last server may first be known only by rumour. Its first direct message changes no membership, but must still be
/// evaluated.
#[test]
fn three_servers_decide_within_two_seconds_of_last_start() {
    for seed in 0..100 {
        let mut world = Simulation::new(seed);
        let nodes = world.add_servers(3, 3);
        for node in &nodes {
            world.run_for(Duration::from_millis(200 + 7 * seed));
            world.start(*node);
        }
        let took = world.run_until(2 * SECOND, |world| all_decided(world, &nodes, "bootstrap"));
        assert!(took.is_some(), "seed {seed}\n{}", world.describe());
    }
}

#[test]
fn fourth_server_joins_via_one_seed() {
    for (seed, member) in [(1, 0), (2, 1), (3, 2)] {
        let (mut world, nodes) = bootstrapped_cluster(seed, 3, 3, ServerBehaviour::Attached);
        world.run_for(5 * SECOND);
        let before: Vec<_> = nodes
            .iter()
            .map(|node| group(&world, *node).clone())
            .collect();
        let fourth = world.add_server(
            SimBootstrapSettings::expect(3),
            vec![Simulation::addr_of(member)],
        );
        world.start(fourth);
        let joined = world.run_until(SECOND, |world| {
            world.decision_name(fourth) == "join" && world.all_know_each_other(&[0, 1, 2, fourth])
        });
        assert!(
            joined.is_some(),
            "seed {seed}: not within a second\n{}",
            world.describe()
        );
        let voters: BTreeSet<_> = group(&world, fourth)
            .voters
            .iter()
            .map(|voter| voter.id)
            .collect();
        assert_eq!(
            voters,
            nodes.iter().map(|node| Some(world.id(*node))).collect()
        );
        world.run_for(10 * SECOND);
        let after: Vec<_> = nodes
            .iter()
            .map(|node| group(&world, *node).clone())
            .collect();
        assert_eq!(before, after, "the founders' decisions must not change");
        assert_invariants(&world);
    }
}

fn more_than_expected(seed: u64) {
    let mut world = Simulation::new(seed);
    let nodes = world.add_servers(5, 3);
    world.start_all(&nodes);
    let matching = |world: &Simulation, word| {
        nodes
            .iter()
            .filter(|node| world.decision_name(**node) == word)
            .count()
    };
    let decided = world.run_until(5 * SECOND, |world| {
        (matching(world, "bootstrap"), matching(world, "join")) == (3, 2)
    });
    assert!(decided.is_some(), "seed {seed}\n{}", world.describe());
    assert_invariants(&world);
}

#[test]
fn more_servers_than_expected_start_at_once() {
    for seed in 0..10 {
        more_than_expected(seed);
    }
}

fn different_expects(seed: u64) {
    let mut world = Simulation::new(seed);
    let nodes = world.add_servers(3, 3);
    world.change_settings(2, |plan| *plan = SimBootstrapSettings::expect(2));
    world.start_all(&nodes);
    world.run_for(20 * SECOND);
    let differs = |node: HostIndex| {
        let mismatch = |reason: &Reason| {
            let Reason::ExpectMismatch { others, .. } = reason else {
                return None;
            };
            Some(others.0.iter().map(ToString::to_string).collect())
        };
        world.reasons(node).iter().find_map(mismatch)
    };
    let named = |names: &[&str]| {
        Some(
            names
                .iter()
                .map(ToString::to_string)
                .collect::<BTreeSet<_>>(),
        )
    };
    for (node, others) in [
        (0, named(&["n2 expects 2"])),
        (1, named(&["n2 expects 2"])),
        (2, named(&["n0 expects 3", "n1 expects 3"])),
    ] {
        assert_eq!(differs(node), others, "\n{}", world.describe());
    }
    world.crash(2);
    world.change_settings(2, |plan| *plan = SimBootstrapSettings::expect(3));
    world.start(2);
    let decided = world.run_until(5 * SECOND, |world| all_decided(world, &nodes, "bootstrap"));
    assert!(decided.is_some(), "\n{}", world.describe());
    assert_invariants(&world);
}

#[test]
fn differing_bootstrap_expect_waits_and_names_the_node() {
    different_expects(1);
}

#[test]
fn seeds_of_both_address_families_do_not_block() {
    let mut world = Simulation::new(1);
    let mut seeds: Vec<SocketAddr> = (0..3).map(Simulation::addr_of).collect();
    seeds.extend(
        [
            "[2001:db8::1]:7946",
            "[2001:db8::2]:7946",
            "[2001:db8::3]:7946",
        ]
        .map(|v6| v6.parse::<SocketAddr>().unwrap()),
    );
    let nodes: Vec<HostIndex> = (0..3)
        .map(|_| world.add_server(SimBootstrapSettings::expect(3), seeds.clone()))
        .collect();
    world.start_all(&nodes);
    let decided = world.run_until(3 * SECOND, |world| all_decided(world, &nodes, "bootstrap"));
    assert!(decided.is_some(), "\n{}", world.describe());
}

fn check_unresponsive_seed(seed: u64) {
    let mut world = Simulation::new(seed);
    let nodes = world.add_servers(3, 3);
    let mut seeds: Vec<_> = (0..3).map(Simulation::addr_of).collect();
    seeds.extend(dead_addrs(1));
    nodes
        .iter()
        .for_each(|node| world.set_seeds(*node, seeds.clone()));
    world.start_all(&nodes);
    world.run_for(9 * SECOND);
    let is_unheard = |reason: &Reason| matches!(reason, Reason::UnheardSeeds { addrs: DisplayList(addrs) } if addrs.iter().map(|silent| silent.addr).eq(dead_addrs(1)));
    let all_wait = nodes
        .iter()
        .all(|node| matches!(world.reasons(*node), [reason] if is_unheard(reason)));
    assert!(all_wait, "\n{}", world.describe());
    let decided = world.run_until(5 * SECOND, |world| all_decided(world, &nodes, "bootstrap"));
    assert!(decided.is_some(), "\n{}", world.describe());
    assert_invariants(&world);
}

#[test]
fn unresponsive_seed_delays_bootstrap_only_until_timeout() {
    check_unresponsive_seed(1);
}

#[test]
fn strict_seed_gate_waits_for_every_seed() {
    let mut world = Simulation::new(1);
    let nodes = world.add_servers(3, 3);
    let all: Vec<_> = (0..3).map(Simulation::addr_of).collect();
    for node in &nodes {
        world.change_settings(*node, |plan| plan.seed_gate = SeedGate::Strict);
        world.set_seeds(*node, [all.clone(), dead_addrs(1)].concat());
    }
    world.start_all(&nodes);
    world.run_for(120 * SECOND);
    assert!(
        nodes
            .iter()
            .all(|node| world.reason_codes(*node) == ["unheard_seeds"]),
        "\n{}",
        world.describe()
    );
    nodes
        .iter()
        .for_each(|node| world.set_seeds(*node, all.clone()));
    let decided = world.run_until(5 * SECOND, |world| all_decided(world, &nodes, "bootstrap"));
    assert!(decided.is_some(), "\n{}", world.describe());
}

fn crash_loop(seed: u64) {
    let mut world = Simulation::new(seed);
    let nodes = world.add_servers(3, 3);
    world.start(0);
    for _ in 0..10 {
        world.start(2);
        world.run_for(2 * SECOND);
        world.crash(2);
        world.wipe(2);
        world.run_for(3 * SECOND);
    }
    world.start(1);
    world.start(2);
    let decided = world.run_until(10 * SECOND, |world| all_decided(world, &nodes, "bootstrap"));
    assert!(
        decided.is_some(),
        "{:?}\n{}",
        world.reasons(0),
        world.describe()
    );
    assert_invariants(&world);
}

#[test]
fn crash_loop_with_new_ids_does_not_block_bootstrap() {
    crash_loop(1);
}

fn check_lost_agent_state(seed: u64) {
    let (mut world, nodes) = bootstrapped_cluster(seed, 3, 3, ServerBehaviour::Attached);
    world.run_for(5 * SECOND);
    let cluster = group(&world, 0).cluster_id;
    // The agents lose their state directories, but the servers keep their data.
    for node in &nodes {
        world.crash(*node);
        world.lose_agent_state(*node);
    }
    world.start_all(&nodes);
    let decided = world.run_until(5 * SECOND, |world| all_decided(world, &nodes, "resume"));
    assert!(decided.is_some(), "\n{}", world.describe());
    assert!(
        nodes
            .iter()
            .all(|node| group(&world, *node).cluster_id == cluster)
    );
}

#[test]
fn server_with_data_restores_cluster_to_agents_without_state() {
    check_lost_agent_state(1);
}

/// Founders are spread across zones. A cloud provider reports an instance's zone, and an operator can override it.
#[test]
fn provider_zone_is_default_zone_tag() {
    let mut world = Simulation::new(1);
    let nodes = world.add_servers(3, 3);
    nodes[1..]
        .iter()
        .for_each(|node| world.change_settings(*node, |plan| plan.zone = None));
    world.start_all(&nodes);
    let met = world.run_until(3 * SECOND, |world| world.all_know_each_other(&nodes));
    assert!(met.is_some(), "{}", world.describe());
    nodes[..2]
        .iter()
        .for_each(|node| world.set_provider_zone(*node, "b"));
    let zones = |world: &Simulation| {
        let members = &world.machine(2).membership().members;
        let zone = |node: &HostIndex| {
            members
                .get(&world.id(*node))?
                .metadata
                .tags
                .values()
                .next()
                .cloned()
        };
        nodes.iter().map(zone).collect::<Vec<_>>()
    };
    let matching = world.run_until(3 * SECOND, |world| {
        zones(world) == [Some("a".to_owned()), Some("b".to_owned()), None]
    });
    assert!(matching.is_some(), "{:?}", zones(&world));
}

/// Counts the ballots that three servers need over forty random seeds, if every link has a round-trip time of
/// `round_trip_ms`.
fn ballots(round_trip_ms: f64, gossip: Timing, timing: BallotTiming) -> u64 {
    let corners = [[0.0, 0.0], [1.0, 0.0], [0.5, 0.75_f64.sqrt()]];
    let ballots = |seed| {
        let mut world = Simulation::new(seed);
        world.timing = gossip;
        let nodes = world.add_servers(3, 3);
        world.network.positions = nodes
            .iter()
            .copied()
            .zip(corners.map(|at| at.map(|x| x * round_trip_ms)))
            .collect();
        nodes
            .iter()
            .for_each(|node| world.change_settings(*node, |plan| plan.timing = timing));
        world.start_all(&nodes);
        let decided = world.run_until(30 * SECOND, |world| all_decided(world, &nodes, "bootstrap"));
        assert!(decided.is_some(), "seed {seed}\n{}", world.describe());
        assert_invariants(&world);
        world.record(0).founding.promised.unwrap().round
    };
    (0..40).map(ballots).sum()
}

/// Ballot timeouts must follow the profile. With `lan` timeouts on slow links, a response takes longer than the retry
/// interval, and another server starts a new ballot before the current one finishes.
#[test]
fn wan_profile_bootstraps_in_first_ballot_over_slow_links() {
    assert_eq!(ballots(0.0, Timing::LAN, BallotTiming::LAN), 40);
    assert_eq!(ballots(300.0, Timing::WAN, BallotTiming::WAN), 40);
    let overtaken = ballots(300.0, Timing::WAN, BallotTiming::LAN);
    assert!(
        overtaken > 50,
        "{overtaken}: the ballot count no longer distinguishes the profiles"
    );
}
