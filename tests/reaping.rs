//! Tests that members that have long been failed or left are permanently removed from every member list.

use std::time::Duration;

use chronik_agent::membership::MemberStatus::{Alive, Failed, Left};

use crate::{
    convergence::form,
    sim::{Node, World, servers::Plan},
};

const SECOND: Duration = Duration::from_secs(1);
/// Reap timeouts for the test, in place of the default of one day.
const FAILED: Duration = Duration::from_secs(60);
const LEFT: Duration = Duration::from_secs(30);

/// Creates a simulation that uses the test's reap timeouts.
fn world(seed: u64) -> World {
    let mut world = World::new(seed);
    (world.timing.reap_failed, world.timing.reap_left) = (FAILED, LEFT);
    world
}

/// True if none of `observers` lists `subject`.
fn is_gone(world: &World, observers: &[Node], subject: Node) -> bool {
    observers.iter().all(|observer| world.status(*observer, subject).is_none())
}

#[test]
fn who_is_away_for_long_is_taken_off_every_view_and_nobody_brings_it_back() {
    for seed in 0..10 {
        let (mut world, nodes) = form(world(seed), seed, 6);
        let [others @ .., left, failed] = &nodes[..] else { unreachable!() };
        let (left, failed) = (*left, *failed);
        world.leave(left);
        world.crash(failed);
        let is_seen =
            |world: &World| world.all_say(others, left, Left) && world.all_say(others, failed, Failed);
        assert!(world.run_until(10 * SECOND, is_seen).is_some(), "seed {seed}");
        // A host that joins now learns of both members from its peers, including how long they have been gone.
        world.run_for(LEFT - 10 * SECOND);
        let late = world.add_host("chronik", vec![World::addr_of(others[0])]);
        world.start(late);
        let all = [others, &[late]].concat();
        assert!(
            world.run_until(5 * SECOND, |world| world.all_say(&all, failed, Failed)).is_some(),
            "seed {seed}"
        );
        let took = world.run_until(LEFT, |world| is_gone(world, &all, left));
        assert!(took.is_some_and(|took| took < 15 * SECOND), "seed {seed}: {took:?}");
        assert!(world.all_say(&all, failed, Failed), "seed {seed}: it has its own time");
        let took = world.run_until(FAILED, |world| is_gone(world, &all, failed));
        assert!(took.is_some_and(|took| took < FAILED - LEFT + 10 * SECOND), "seed {seed}: {took:?}");
        // Long enough for many anti-entropy rounds between every pair.
        for _ in 0..600 {
            world.run_for(SECOND);
            assert!(is_gone(&world, &all, left) && is_gone(&world, &all, failed), "seed {seed}: one is back");
        }
        world.start(failed);
        assert!(
            world.run_until(10 * SECOND, |world| world.all_say(&all, failed, Alive)).is_some(),
            "seed {seed}"
        );
    }
}

#[test]
fn two_sides_that_have_forgotten_each_other_meet_again_by_their_seeds() {
    for seed in 0..10 {
        let (mut world, nodes) = form(world(seed), seed, 5);
        let (one, other) = nodes.split_at(2);
        world.cut(one, other);
        world.run_for(FAILED * 3);
        assert!(other.iter().all(|gone| is_gone(&world, one, *gone)), "seed {seed}");
        world.mend();
        let healed = world.run_until(60 * SECOND, |world| world.all_agree(&nodes));
        assert!(healed.is_some(), "seed {seed}: they do not find each other");
    }
}

#[test]
fn a_voter_that_has_failed_stays_on_the_list_as_long_as_it_votes() {
    for seed in 0..5 {
        let mut world = world(seed);
        let voters = world.add_servers(3, 3);
        world.found(&voters, 60 * SECOND);
        let surplus = world.add_server(Plan::expect(3), vec![World::addr_of(voters[0])]);
        world.start(surplus);
        let is_there = world.run_until(10 * SECOND, |world| world.all_say(&voters, surplus, Alive));
        assert!(is_there.is_some(), "seed {seed}");
        let failed = voters[2];
        world.crash(failed);
        world.crash(surplus);
        world.run_for(FAILED * 3);
        let alive = &voters[..2];
        assert!(world.all_say(alive, failed, Failed) && is_gone(&world, alive, surplus), "seed {seed}");
    }
}
