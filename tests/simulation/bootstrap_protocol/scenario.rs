//! Runs bootstrap scenarios on simulated state machines, each with many seeds. A failure prints its seed.

use std::time::Duration;

use rand::RngExt;

use super::cluster::BootstrapSimulation;
use crate::support::seed_count;

const SEEDS: u64 = 1_000;

/// Runs `scenario` under each of `seeds` seeds, or the share of them that this run takes.
fn run_seeds(seeds: u64, scenario: impl Fn(&mut BootstrapSimulation)) {
    for seed in 0..seed_count::scaled(seeds) {
        let mut world = BootstrapSimulation::new(seed);
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| scenario(&mut world)));
        assert!(outcome.is_ok(), "seed {seed}");
    }
}

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Asserts that exactly one cluster was bootstrapped and that no running server is still waiting.
fn assert_bootstrapped(world: &BootstrapSimulation) {
    let reasons: Vec<_> = (0..world.servers.len()).map(|server| world.reasons(server)).collect();
    assert_eq!(
        world.decided_clusters.len(),
        1,
        "clusters: {:?}, waiting: {reasons:?}",
        world.decided_clusters
    );
    assert!(!world.decisions().contains("wait"), "waiting: {reasons:?}");
}

#[test]
fn three_servers_bootstrap_one_cluster() {
    run_seeds(SEEDS, |world| {
        world.add_all(&[3; 3]);
        world.run(seconds(8));
        assert_bootstrapped(world);
        assert_eq!(world.decisions(), ["bootstrap"].into());
    });
}

#[test]
fn surplus_servers_join_single_bootstrapped_cluster() {
    run_seeds(SEEDS / 4, |world| {
        world.add_all(&[3; 5]);
        world.run(seconds(30));
        assert_bootstrapped(world);
        assert_eq!(world.decisions(), ["bootstrap", "join"].into());
        let founders = world.decided_clusters.values().next().unwrap();
        let zones = |zone| founders.iter().filter(|f| f.name.as_str().ends_with(zone)).count();
        assert!(zones("1") + zones("3") >= 1, "founders are spread over the zones");
    });
}

#[test]
fn one_cluster_bootstraps_within_30_seconds_after_faults() {
    run_seeds(SEEDS, |world| {
        let expect = world.rng.random_range(2..=3);
        let count = usize::from(world.rng.random_range(expect..=2 * expect - 1));
        world.add_all(&vec![expect; count]);
        let mut spare_ids = usize::from(2 * expect - 1) - count;
        world.loss = 30;
        world.crashes = 30;
        for _ in 0..world.rng.random_range(5..40) {
            let server = world.rng.random_range(0..count);
            match world.rng.random_range(0..7) {
                0 => world.kill(server),
                1 if spare_ids > 0 => {
                    spare_ids -= 1;
                    world.wipe(server);
                }
                2 => world.servers[server].mute ^= true,
                3 | 4 => world.servers[server].side ^= 1,
                _ => world.start(server),
            }
            let pause = world.rng.random_range(50..3_000);
            world.run(Duration::from_millis(pause));
        }
        world.loss = 10;
        world.crashes = 0;
        for server in 0..count {
            world.servers[server].side = 0;
            world.servers[server].mute = false;
            if world.servers[server].machine.is_none() {
                world.start(server);
            }
        }
        world.run(seconds(30));
        assert_bootstrapped(world);
    });
}

#[test]
fn founder_crash_during_bootstrap_does_not_block_others() {
    run_seeds(SEEDS, |world| {
        world.add_all(&[3; 4]);
        let moment = world.rng.random_range(900..1_800);
        world.run(Duration::from_millis(moment));
        let victim = world.rng.random_range(0..4);
        world.kill(victim);
        world.run(seconds(30));
        assert_bootstrapped(world);
    });
}

#[test]
fn twice_the_expected_servers_bootstrap_one_cluster() {
    run_seeds(SEEDS / 4, |world| {
        world.add_all(&[3; 6]);
        world.run(seconds(30));
        assert_bootstrapped(world);
    });
}

#[test]
fn many_servers_that_know_each_other_bootstrap_one_cluster_despite_faults() {
    run_seeds(SEEDS / 40, |world| {
        let count = world.rng.random_range(6..=9);
        world.add_all(&vec![3; count]);
        // Long enough to discover every server, but shorter than the settle time.
        world.run(Duration::from_millis(900));
        world.loss = 30;
        for _ in 0..world.rng.random_range(5..40) {
            let server = world.rng.random_range(0..count);
            match world.rng.random_range(0..3) {
                0 => world.servers[server].mute ^= true,
                _ => world.servers[server].side ^= 1,
            }
            let pause = world.rng.random_range(10..1_000);
            world.run(Duration::from_millis(pause));
        }
        world.loss = 10;
        for server in &mut world.servers {
            (server.side, server.mute) = (0, false);
        }
        world.run(seconds(60));
        assert_bootstrapped(world);
    });
}

#[test]
fn differing_bootstrap_expect_waits_until_fixed() {
    run_seeds(SEEDS / 4, |world| {
        world.add_all(&[3, 3, 2]);
        world.run(seconds(20));
        assert!(world.decided_clusters.is_empty());
        assert!((0..3).all(|server| world.reasons(server).contains(&"expect_mismatch")));
        world.change_expect(2, 3);
        world.run(seconds(30));
        assert_bootstrapped(world);
    });
}

#[test]
fn isolated_halves_bootstrap_twice_and_report_split_brain() {
    // A count cannot prevent this; a provider that lists all six can, and so can named founders.
    run_seeds(SEEDS / 10, |world| {
        world.add_all(&[3; 6]);
        (3..6).for_each(|server| world.servers[server].side = 1);
        world.run(seconds(20));
        let clusters: Vec<_> = world.decided_clusters.values().collect();
        assert_eq!(clusters.len(), 2);
        assert!(clusters[0].iter().all(|founder| !clusters[1].contains(founder)));
        (3..6).for_each(|server| world.servers[server].side = 0);
        world.run(seconds(10));
        assert_eq!(world.decisions(), ["conflict"].into());
    });
}
