//! Tests that members that have long been failed or left are permanently removed from every member list.

use std::time::Duration;

use chronik_core::membership::MemberStatus::{Alive, Failed, Left};

use crate::{
    scenarios::convergence::form_cluster,
    world::{HostIndex, Simulation, servers::SimBootstrapSettings},
};

const SECOND: Duration = Duration::from_secs(1);
/// Reap timeouts for the test, in place of the default of one day.
const REAP_FAILED_AFTER: Duration = Duration::from_secs(60);
const REAP_LEFT_AFTER: Duration = Duration::from_secs(30);

/// Creates a simulation that uses the test's reap timeouts.
fn world_with_short_reap_timeouts(seed: u64) -> Simulation {
    let mut world = Simulation::new(seed);
    world.timing.reap_failed = REAP_FAILED_AFTER;
    world.timing.reap_left = REAP_LEFT_AFTER;
    world
}

/// True if none of `observers` lists `subject`.
fn is_gone(world: &Simulation, observers: &[HostIndex], subject: HostIndex) -> bool {
    observers
        .iter()
        .all(|observer| world.status(*observer, subject).is_none())
}

#[test]
fn long_absent_member_is_reaped_everywhere_permanently() {
    for seed in 0..10 {
        let (mut world, nodes) = form_cluster(world_with_short_reap_timeouts(seed), seed, 6);
        let others = &nodes[..4];
        let left = nodes[4];
        let failed = nodes[5];

        world.leave(left);
        world.crash(failed);
        let is_seen = |world: &Simulation| {
            world.all_report_status(others, left, Left)
                && world.all_report_status(others, failed, Failed)
        };
        assert!(
            world.run_until(10 * SECOND, is_seen).is_some(),
            "seed {seed}"
        );

        // A host that joins now learns of both members from its peers, including how long they have been gone.
        world.run_for(REAP_LEFT_AFTER - 10 * SECOND);
        let late = world.add_host("chronik", vec![Simulation::addr_of(others[0])]);
        world.start(late);
        let all = [others, &[late]].concat();
        let learnt = world.run_until(5 * SECOND, |world| {
            world.all_report_status(&all, failed, Failed)
        });
        assert!(learnt.is_some(), "seed {seed}");

        // The timeout for a member that left is the shorter one, and has 10 s to go, also on the late host.
        let took = world.run_until(REAP_LEFT_AFTER, |world| is_gone(world, &all, left));
        assert!(
            took.is_some_and(|took| took < 15 * SECOND),
            "seed {seed}: {took:?}"
        );
        assert!(
            world.all_report_status(&all, failed, Failed),
            "seed {seed}: the failed member was reaped too early"
        );

        let took = world.run_until(REAP_FAILED_AFTER, |world| is_gone(world, &all, failed));
        assert!(
            took.is_some_and(|took| took < REAP_FAILED_AFTER - REAP_LEFT_AFTER + 10 * SECOND),
            "seed {seed}: {took:?}"
        );

        // Long enough for many anti-entropy rounds between every pair.
        for _ in 0..600 {
            world.run_for(SECOND);
            for reaped in [left, failed] {
                assert!(
                    is_gone(&world, &all, reaped),
                    "seed {seed}: n{reaped} reappeared"
                );
            }
        }

        world.start(failed);
        let rejoined = world.run_until(10 * SECOND, |world| {
            world.all_report_status(&all, failed, Alive)
        });
        assert!(rejoined.is_some(), "seed {seed}");
    }
}

#[test]
fn sides_that_reaped_each_other_rejoin_via_seeds() {
    for seed in 0..10 {
        let (mut world, nodes) = form_cluster(world_with_short_reap_timeouts(seed), seed, 5);
        let (one, other) = nodes.split_at(2);

        world.cut(one, other);
        world.run_for(REAP_FAILED_AFTER * 3);
        assert!(
            other.iter().all(|gone| is_gone(&world, one, *gone)),
            "seed {seed}"
        );

        // With the other side reaped, the only link left is the first node, which every node has as its seed.
        world.heal();
        let healed = world.run_until(60 * SECOND, |world| world.all_agree(&nodes));
        assert!(healed.is_some(), "seed {seed}: the sides did not reconnect");
    }
}

#[test]
fn failed_voter_is_not_reaped() {
    for seed in 0..5 {
        let mut world = world_with_short_reap_timeouts(seed);
        let bootstrap_expect = 3;
        let voters = world.add_servers(3, bootstrap_expect);
        world.bootstrap(&voters, 60 * SECOND);
        let non_voter = world.add_server(
            SimBootstrapSettings::expect(3),
            vec![Simulation::addr_of(voters[0])],
        );
        world.start(non_voter);
        let is_there = world.run_until(10 * SECOND, |world| {
            world.all_report_status(&voters, non_voter, Alive)
        });
        assert!(is_there.is_some(), "seed {seed}");

        let failed_voter = voters[2];
        world.crash(failed_voter);
        world.crash(non_voter);
        world.run_for(REAP_FAILED_AFTER * 3);

        let alive = &voters[..2];
        assert!(
            world.all_report_status(alive, failed_voter, Failed),
            "seed {seed}"
        );
        assert!(is_gone(&world, alive, non_voter), "seed {seed}");
    }
}

#[test]
fn failed_voters_stay_listed_without_a_quorum_and_reach_later_hosts() {
    let mut world = world_with_short_reap_timeouts(0);
    let bootstrap_expect = 3;
    let voters = world.add_servers(3, bootstrap_expect);
    world.bootstrap(&voters, 60 * SECOND);
    let [survivor, first_lost, second_lost] = voters[..] else {
        unreachable!()
    };

    world.crash(first_lost);
    world.crash(second_lost);
    world.run_for(REAP_FAILED_AFTER * 3);
    let newcomer = world.add_server(
        SimBootstrapSettings::expect(3),
        vec![Simulation::addr_of(survivor)],
    );
    world.start(newcomer);
    world.run_for(10 * SECOND);

    for host in [survivor, newcomer] {
        assert_eq!(world.status(host, first_lost), Some(Failed), "n{host}");
        assert_eq!(world.status(host, second_lost), Some(Failed), "n{host}");
    }
}
