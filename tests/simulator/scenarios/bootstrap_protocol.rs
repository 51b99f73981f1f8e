//! Runs bootstrap scenarios over a network that drops, duplicates and reorders bootstrap messages, each with many
//! seeds. A failure prints its seed.

use std::{collections::BTreeSet, num::NonZeroU16, time::Duration};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use crate::{
    support::seed_count,
    world::{HostIndex, Simulation},
};

/// Runs `scenario` under each of `seeds` seeds, or the share of them that this run takes.
fn run_on_lossy_network(seeds: u64, scenario: impl Fn(&mut Simulation, &mut StdRng)) {
    for seed in 0..seed_count::scaled(seeds) {
        let mut world = Simulation::new(seed);
        let mut rng = StdRng::seed_from_u64(!seed);
        world.network.bootstrap_loss = Some(0.1);

        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            scenario(&mut world, &mut rng)
        }));
        assert!(outcome.is_ok(), "seed {seed}\n{}", world.describe());
        assert!(
            world.network.bootstrap_messages > 0,
            "no bootstrap message was recognised"
        );
    }
}

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Starts one server for each `--bootstrap-expect` value, in two zones, with each other as seeds.
fn start_servers(world: &mut Simulation, expects: &[u16]) -> Vec<HostIndex> {
    let nodes = world.add_servers(expects.len(), 0);
    for (node, expect) in nodes.iter().zip(expects) {
        world.change_settings(*node, |settings| {
            settings.expect = NonZeroU16::new(*expect);
            settings.zone = Some(["a", "b"][node % 2]);
        });
    }
    nodes.iter().for_each(|node| world.start(*node));
    nodes
}

/// Cuts the links between the two sides, and everything that a mute server sends. All other links work.
fn set_partition(world: &mut Simulation, side: &[bool], mute: &[bool]) {
    world.heal();
    for (from, is_mute) in mute.iter().enumerate() {
        let unreachable =
            (0..side.len()).filter(|to| *to != from && (*is_mute || side[from] != side[*to]));
        unreachable.for_each(|to| world.cut_one_way(from, to));
    }
}

fn decisions(world: &Simulation, nodes: &[HostIndex]) -> BTreeSet<&'static str> {
    nodes
        .iter()
        .map(|node| world.decision_name(*node))
        .collect()
}

/// Asserts that exactly one cluster was bootstrapped and that no running server is still waiting.
fn assert_one_cluster_and_nobody_waits(world: &Simulation, nodes: &[HostIndex]) {
    assert_eq!(world.invariants.violations, [""; 0]);
    assert_eq!(world.invariants.clusters.len(), 1);
    assert!(!decisions(world, nodes).contains("wait"));
}

/// Three servers expect three, so each is a founder and gets the decision `bootstrap`.
#[test]
fn three_servers_bootstrap_one_cluster() {
    let runs = 1_000;
    run_on_lossy_network(runs, |world, _| {
        let bootstrap_expect = 3;
        let nodes = start_servers(world, &[bootstrap_expect; 3]);

        world.run_for(seconds(8));

        assert_one_cluster_and_nobody_waits(world, &nodes);
        assert_eq!(decisions(world, &nodes), ["bootstrap"].into());
    });
}

/// Five servers expect three. They are named n0 to n4, and alternate between the zones "a" and "b".
#[test]
fn surplus_servers_join_single_bootstrapped_cluster() {
    let runs = 250;
    run_on_lossy_network(runs, |world, _| {
        let bootstrap_expect = 3;
        let nodes = start_servers(world, &[bootstrap_expect; 5]);

        world.run_for(seconds(30));

        assert_one_cluster_and_nobody_waits(world, &nodes);
        assert_eq!(decisions(world, &nodes), ["bootstrap", "join"].into());

        // Zone "a" has three of the five servers, but must not get all the founders.
        let zone_b = ["n1", "n3"];
        let founders = world.invariants.founders.values().next().unwrap();
        let has_founder_in_zone_b = founders
            .iter()
            .any(|founder| zone_b.contains(&founder.name.as_str()));
        assert!(has_founder_in_zone_b);
    });
}

/// Between N and 2N − 1 servers run with `--bootstrap-expect N`, which is too few for two clusters.
#[test]
fn one_cluster_bootstraps_within_30_seconds_after_faults() {
    let runs = 1_000;
    run_on_lossy_network(runs, |world, rng| {
        let expect: u16 = rng.random_range(2..=3);
        let max_ids = 2 * expect - 1;
        let count = usize::from(rng.random_range(expect..=max_ids));
        let nodes = start_servers(world, &vec![expect; count]);
        // A wiped server gets a new id, and one cluster is guaranteed only among 2N − 1 ids.
        let mut spare_ids = usize::from(max_ids) - count;
        let mut is_on_far_side = vec![false; count];
        let mut cannot_send = vec![false; count];

        // Servers crash, lose their disks, are unable to send, and change sides in a partition.
        world.network.bootstrap_loss = Some(0.3);
        // Of a thousand writes, this many crash the agent before they are durable, and as many just after.
        world.disk.crashes = 30;
        for _ in 0..rng.random_range(5..40) {
            let server = rng.random_range(0..count);
            match rng.random_range(0..7) {
                0 => world.crash(server),
                1 if spare_ids > 0 => {
                    spare_ids -= 1;
                    world.crash(server);
                    world.wipe(server);
                    world.start(server);
                }
                2 => cannot_send[server] = !cannot_send[server],
                3 | 4 => is_on_far_side[server] = !is_on_far_side[server],
                _ => world.start(server),
            }
            set_partition(world, &is_on_far_side, &cannot_send);
            let pause = rng.random_range(50..3_000);
            world.run_for(Duration::from_millis(pause));
        }

        // The faults end, except for the usual 10 % loss of bootstrap messages.
        world.heal();
        world.network.bootstrap_loss = Some(0.1);
        world.disk.crashes = 0;
        for server in 0..count {
            if !world.is_running(server) {
                world.start(server);
            }
        }
        world.run_for(seconds(30));

        assert_one_cluster_and_nobody_waits(world, &nodes);
    });
}

/// Four servers expect three, so enough remain whichever one crashes. It stays down, and only the running servers must
/// reach a decision.
#[test]
fn crash_of_any_server_around_the_ballot_does_not_block_others() {
    let runs = 1_000;
    run_on_lossy_network(runs, |world, rng| {
        let bootstrap_expect = 3;
        let nodes = start_servers(world, &[bootstrap_expect; 4]);

        // The ballot takes place around this time.
        let moment = rng.random_range(900..1_800);
        world.run_for(Duration::from_millis(moment));
        let victim = rng.random_range(0..4);
        world.crash(victim);
        world.run_for(seconds(30));

        assert_one_cluster_and_nobody_waits(world, &nodes);
    });
}

/// Four servers expect three. One of the three proposed founders crashes as soon as any server has accepted the
/// proposal. It stays down, and only the running servers must reach a decision.
#[test]
fn founder_crash_during_bootstrap_does_not_block_others() {
    let runs = 50;
    run_on_lossy_network(runs, |world, _| {
        let bootstrap_expect = 3;
        let nodes = start_servers(world, &[bootstrap_expect; 4]);
        let proposal = loop {
            assert!(world.elapsed() < seconds(30), "no proposal was accepted");
            world.run_for(Duration::from_millis(1));
            let accepted = nodes
                .iter()
                .find_map(|node| world.record(*node).bootstrap.accepted.clone());
            if let Some(proposal) = accepted {
                break proposal;
            }
        };
        let founder_id = proposal.initial_config.founders()[0].id;
        let founder = nodes.iter().find(|node| world.id(**node) == founder_id);

        world.crash(*founder.unwrap());
        world.run_for(seconds(30));

        assert_one_cluster_and_nobody_waits(world, &nodes);
    });
}

/// Six servers that each expect three would be enough for two clusters, but they discover each other and form one.
#[test]
fn twice_the_expected_servers_bootstrap_one_cluster() {
    let runs = 250;
    run_on_lossy_network(runs, |world, _| {
        let bootstrap_expect = 3;
        let nodes = start_servers(world, &[bootstrap_expect; 6]);

        world.run_for(seconds(30));

        assert_one_cluster_and_nobody_waits(world, &nodes);
    });
}

/// Six to nine servers expect three, so each side of a partition could have enough for a cluster of its own.
#[test]
fn many_servers_that_know_each_other_bootstrap_one_cluster_despite_faults() {
    let runs = 25;
    run_on_lossy_network(runs, |world, rng| {
        let count = rng.random_range(6..=9);
        let bootstrap_expect = 3;
        let nodes = start_servers(world, &vec![bootstrap_expect; count]);
        // Long enough to discover every server, but no ballot starts until the set of servers has been stable for a
        // second.
        world.run_for(Duration::from_millis(900));

        // Servers become unable to send, and change sides in a partition.
        let mut is_on_far_side = vec![false; count];
        let mut cannot_send = vec![false; count];
        world.network.bootstrap_loss = Some(0.3);
        for _ in 0..rng.random_range(5..40) {
            let server = rng.random_range(0..count);
            match rng.random_range(0..3) {
                0 => cannot_send[server] = !cannot_send[server],
                _ => is_on_far_side[server] = !is_on_far_side[server],
            }
            set_partition(world, &is_on_far_side, &cannot_send);
            let pause = rng.random_range(10..1_000);
            world.run_for(Duration::from_millis(pause));
        }

        // The faults end, except for the usual 10 % loss of bootstrap messages.
        world.heal();
        world.network.bootstrap_loss = Some(0.1);
        world.run_for(seconds(60));

        assert_one_cluster_and_nobody_waits(world, &nodes);
    });
}

#[test]
fn differing_bootstrap_expect_waits_until_fixed() {
    let runs = 250;
    run_on_lossy_network(runs, |world, _| {
        let bootstrap_expects = [3, 3, 2];
        let nodes = start_servers(world, &bootstrap_expects);
        let misconfigured = nodes[2];

        world.run_for(seconds(20));
        assert!(world.invariants.clusters.is_empty());
        for node in &nodes {
            let reasons = world.reason_codes(*node);
            assert!(
                reasons.contains(&"expect_mismatch"),
                "host {node}: {reasons:?}"
            );
        }

        world.change_settings(misconfigured, |settings| {
            settings.expect = NonZeroU16::new(3)
        });
        // Starting a running host restarts it, with the corrected setting.
        world.start(misconfigured);
        world.run_for(seconds(30));
        assert_one_cluster_and_nobody_waits(world, &nodes);
    });
}

/// Two groups of three servers each expect three, and do not know of each other. `--bootstrap-expect` cannot prevent
/// two clusters then, but every agent must report the conflict once the groups meet. Named founders, or a provider that
/// lists all six, would prevent it.
#[test]
fn isolated_halves_bootstrap_twice_and_report_split_brain() {
    let runs = 100;
    run_on_lossy_network(runs, |world, _| {
        let bootstrap_expect = 3;
        // Each half has only its own hosts as seeds.
        let one_half = start_servers(world, &[bootstrap_expect; 3]);
        let other_half = start_servers(world, &[bootstrap_expect; 3]);
        let nodes = [one_half, other_half].concat();

        world.run_for(seconds(20));
        let founders_by_cluster = &world.invariants.founders;
        assert_eq!(
            founders_by_cluster.len(),
            2,
            "each half must form a cluster"
        );
        let founder_lists: Vec<_> = founders_by_cluster.values().collect();
        let share_a_founder = founder_lists[0]
            .iter()
            .any(|founder| founder_lists[1].contains(founder));
        assert!(!share_a_founder);

        // The halves discover each other.
        for node in &nodes {
            world.set_seeds(*node, (0..6).map(Simulation::addr_of).collect());
        }
        world.run_for(seconds(10));

        assert_eq!(decisions(world, &nodes), ["conflict"].into());
        // The simulator checks its safety invariants throughout. No other one may be broken.
        for violation in &world.invariants.violations {
            assert!(violation.starts_with("split brain"), "{violation}");
        }
    });
}
