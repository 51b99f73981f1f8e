//! Tests bootstrap: servers that start in any order, more or fewer servers than expected, and seeds that never respond.

use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

use chronik_core::{
    bootstrap::{BallotTiming, DisplayList, Reason},
    gossip::Timing,
};

use super::{
    SECOND, ServerBehaviour, all_decided, assert_no_split_brain_or_reversed_decision, group,
    three_founders,
};
use crate::world::{HostIndex, Simulation, servers::SimBootstrapSettings};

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
            let case = format!("seed {seed}, order {order:?}");
            let mut world = Simulation::new(seed);
            let bootstrap_expect = 3;
            let nodes = world.add_servers(3, bootstrap_expect);

            // The last server is between 17 and 102 s late, depending on the seed.
            let seconds_after_each_start = [5, 17 * (seed + 1), 0];
            for (node, pause) in order.into_iter().zip(seconds_after_each_start) {
                world.start(node);
                world.run_for(Duration::from_secs(pause));
            }

            let took = world.run_until(3 * SECOND, |world| all_decided(world, &nodes, "bootstrap"));
            assert!(took.is_some(), "{case}\n{}", world.describe());

            // All agree on the cluster and its founders, and each has its own ordinal.
            let first = group(&world, nodes[0]);
            assert_eq!(first.founders.len(), 3, "{case}");
            assert!(
                first.founders.is_sorted_by_key(|founder| founder.id),
                "{case}"
            );
            for node in &nodes[1..] {
                let other = group(&world, *node);
                assert_eq!(other.cluster_id, first.cluster_id, "{case}, host {node}");
                assert_eq!(other.founders, first.founders, "{case}, host {node}");
            }

            let ordinals: BTreeSet<_> = nodes
                .iter()
                .map(|node| group(&world, *node).me.ordinal)
                .collect();
            assert_eq!(ordinals, [Some(1), Some(2), Some(3)].into(), "{case}");
            assert_no_split_brain_or_reversed_decision(&world);
        }
    }
}

/// Servers may hear of the last one through gossip before it contacts them. That contact then changes no member list,
/// but must still make them check at once whether they can bootstrap.
#[test]
fn three_servers_decide_within_two_seconds_of_last_start() {
    for seed in 0..100 {
        let mut world = Simulation::new(seed);
        let bootstrap_expect = 3;
        let nodes = world.add_servers(3, bootstrap_expect);

        // Each seed starts the servers at another phase of their timers.
        let gap_between_starts = Duration::from_millis(200 + 7 * seed);
        for node in &nodes {
            world.run_for(gap_between_starts);
            world.start(*node);
        }

        let took = world.run_until(2 * SECOND, |world| all_decided(world, &nodes, "bootstrap"));
        assert!(took.is_some(), "seed {seed}\n{}", world.describe());
    }
}

/// Three founders run an established cluster. A fourth server, whose only seed is one of them, must get the decision
/// `join` with the founders as voters. Their own view of the cluster (`group`) must not change.
#[test]
fn fourth_server_joins_via_one_seed() {
    for (seed, known_founder) in [(1, 0), (2, 1), (3, 2)] {
        let (mut world, founders) = three_founders(seed, ServerBehaviour::Attached);
        world.run_for(5 * SECOND);
        let before: Vec<_> = founders
            .iter()
            .map(|node| group(&world, *node).clone())
            .collect();

        let fourth = world.add_server(
            SimBootstrapSettings::expect(3),
            vec![Simulation::addr_of(known_founder)],
        );
        world.start(fourth);

        let all = [founders[0], founders[1], founders[2], fourth];
        let joined = world.run_until(SECOND, |world| {
            world.decision_name(fourth) == "join" && world.all_know_each_other(&all)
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
            founders.iter().map(|node| Some(world.id(*node))).collect(),
            "seed {seed}: only the founders vote"
        );

        world.run_for(10 * SECOND);
        let after: Vec<_> = founders
            .iter()
            .map(|node| group(&world, *node).clone())
            .collect();
        assert_eq!(before, after, "seed {seed}: a founder's decision changed");
        assert_no_split_brain_or_reversed_decision(&world);
    }
}

#[test]
fn more_servers_than_expected_start_at_once() {
    for seed in 0..10 {
        let mut world = Simulation::new(seed);
        let bootstrap_expect = 3;
        let nodes = world.add_servers(5, bootstrap_expect);

        world.start_all(&nodes);

        let count_deciding = |world: &Simulation, decision| {
            nodes
                .iter()
                .filter(|node| world.decision_name(**node) == decision)
                .count()
        };
        let decided = world.run_until(5 * SECOND, |world| {
            count_deciding(world, "bootstrap") == 3 && count_deciding(world, "join") == 2
        });
        assert!(decided.is_some(), "seed {seed}\n{}", world.describe());
        assert_no_split_brain_or_reversed_decision(&world);
    }
}

#[test]
fn differing_bootstrap_expect_waits_and_names_the_node() {
    let mut world = Simulation::new(1);
    let bootstrap_expect = 3;
    let nodes = world.add_servers(3, bootstrap_expect);
    let misconfigured = nodes[2];
    world.change_settings(misconfigured, |plan| {
        *plan = SimBootstrapSettings::expect(2)
    });

    world.start_all(&nodes);
    world.run_for(20 * SECOND);

    let reported_mismatches = |node: HostIndex| {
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
        (nodes[0], named(&["n2 expects 2"])),
        (nodes[1], named(&["n2 expects 2"])),
        (misconfigured, named(&["n0 expects 3", "n1 expects 3"])),
    ] {
        assert_eq!(
            reported_mismatches(node),
            others,
            "host {node}\n{}",
            world.describe()
        );
    }

    world.crash(misconfigured);
    world.change_settings(misconfigured, |plan| {
        *plan = SimBootstrapSettings::expect(3)
    });
    world.start(misconfigured);

    let decided = world.run_until(5 * SECOND, |world| all_decided(world, &nodes, "bootstrap"));
    assert!(decided.is_some(), "\n{}", world.describe());
    assert_no_split_brain_or_reversed_decision(&world);
}

/// The hosts use IPv4, so they must not wait for the IPv6 seeds to answer.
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

#[test]
fn bootstrap_waits_for_every_seed() {
    let mut world = Simulation::new(1);
    let bootstrap_expect = 3;
    let nodes = world.add_servers(3, bootstrap_expect);
    let all: Vec<_> = (0..3).map(Simulation::addr_of).collect();
    for node in &nodes {
        world.set_seeds(*node, [all.clone(), dead_addrs(1)].concat());
    }

    world.start_all(&nodes);
    world.run_for(120 * SECOND);
    for node in &nodes {
        let [
            Reason::UnheardSeeds {
                addrs: DisplayList(unheard),
            },
        ] = world.reasons(*node)
        else {
            panic!("host {node}\n{}", world.describe());
        };
        let unheard: Vec<_> = unheard.iter().map(|silent| silent.addr).collect();
        assert_eq!(unheard, dead_addrs(1), "host {node}");
    }

    // The dead address is no longer listed.
    for node in &nodes {
        world.set_seeds(*node, all.clone());
    }
    let decided = world.run_until(5 * SECOND, |world| all_decided(world, &nodes, "bootstrap"));
    assert!(decided.is_some(), "\n{}", world.describe());
}

#[test]
fn crash_loop_with_new_ids_does_not_block_bootstrap() {
    let mut world = Simulation::new(1);
    let bootstrap_expect = 3;
    let nodes = world.add_servers(3, bootstrap_expect);
    let steady = nodes[0];
    let late = nodes[1];
    let crashing = nodes[2];
    world.start(steady);
    for _ in 0..10 {
        world.start(crashing);
        world.run_for(2 * SECOND);
        world.crash(crashing);
        // Without its state, the agent gets a new id at its next start.
        world.wipe(crashing);
        world.run_for(3 * SECOND);
    }

    world.start(late);
    world.start(crashing);

    let decided = world.run_until(10 * SECOND, |world| all_decided(world, &nodes, "bootstrap"));
    assert!(
        decided.is_some(),
        "{:?}\n{}",
        world.reasons(steady),
        world.describe()
    );
    assert_no_split_brain_or_reversed_decision(&world);
}

/// Each agent has an attached server, which reports the cluster id in its data. From those reports, agents that have
/// lost their own state must resume the same cluster instead of bootstrapping a new one.
#[test]
fn server_with_data_restores_cluster_to_agents_without_state() {
    let seed = 1;
    let (mut world, nodes) = three_founders(seed, ServerBehaviour::Attached);
    world.run_for(5 * SECOND);
    let cluster = group(&world, nodes[0]).cluster_id;

    // The agents lose their state directories, but the servers keep their data.
    for node in &nodes {
        world.crash(*node);
        world.lose_agent_state(*node);
    }
    world.start_all(&nodes);

    let decided = world.run_until(5 * SECOND, |world| all_decided(world, &nodes, "resume"));
    assert!(decided.is_some(), "\n{}", world.describe());
    for node in &nodes {
        assert_eq!(group(&world, *node).cluster_id, cluster, "host {node}");
    }
}

/// Founders are spread across zones. A cloud provider reports an instance's zone, and an operator can override it.
#[test]
fn provider_zone_is_default_zone_tag() {
    let mut world = Simulation::new(1);
    let bootstrap_expect = 3;
    let nodes = world.add_servers(3, bootstrap_expect);
    let configured = nodes[0];
    let from_provider = nodes[1];
    let without_zone = nodes[2];
    world.change_settings(configured, |plan| plan.zone = Some("a"));
    for node in [from_provider, without_zone] {
        world.change_settings(node, |plan| plan.zone = None);
    }

    world.start_all(&nodes);
    let met = world.run_until(3 * SECOND, |world| world.all_know_each_other(&nodes));
    assert!(met.is_some(), "{}", world.describe());

    world.set_provider_zone(configured, "b");
    world.set_provider_zone(from_provider, "b");

    // The zone is the only tag that these hosts have.
    let gossiped_zone = |world: &Simulation, node: HostIndex| {
        let members = &world.machine(without_zone).membership().members;
        let tags = &members.get(&world.id(node))?.metadata.tags;
        tags.values().next().cloned()
    };
    world.run_for(3 * SECOND);
    assert_eq!(gossiped_zone(&world, configured).as_deref(), Some("a"));
    assert_eq!(gossiped_zone(&world, from_provider).as_deref(), Some("b"));
    assert_eq!(gossiped_zone(&world, without_zone), None);
}

/// Counts the ballots that three servers need over forty random seeds, if every link has a round-trip time of
/// `round_trip_ms`.
fn ballots_in_40_runs(round_trip_ms: f64, gossip: Timing, timing: BallotTiming) -> u64 {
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
        assert_no_split_brain_or_reversed_decision(&world);
        world.record(0).bootstrap.promised.unwrap().round
    };
    (0..40).map(ballots).sum()
}

/// Ballot timeouts must follow the profile. With `lan` timeouts on slow links, a response takes longer than the retry
/// interval, and another server starts a new ballot before the current one finishes.
#[test]
fn wan_profile_bootstraps_in_first_ballot_over_slow_links() {
    let fast_round_trip_ms = 0.0;
    let slow_round_trip_ms = 300.0;

    let one_ballot_per_run = 40;
    let on_lan = ballots_in_40_runs(fast_round_trip_ms, Timing::LAN, BallotTiming::LAN);
    assert_eq!(on_lan, one_ballot_per_run);

    let on_wan = ballots_in_40_runs(slow_round_trip_ms, Timing::WAN, BallotTiming::WAN);
    assert_eq!(on_wan, one_ballot_per_run);

    // As a control, `lan` ballot timeouts on the slow links need over a quarter more ballots.
    let with_lan_timeouts = ballots_in_40_runs(slow_round_trip_ms, Timing::WAN, BallotTiming::LAN);
    assert!(
        with_lan_timeouts > one_ballot_per_run * 5 / 4,
        "{with_lan_timeouts}: the ballot count no longer distinguishes the profiles"
    );
}
