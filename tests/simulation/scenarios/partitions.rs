//! Tests pauses, and partitions before and after bootstrap: a minority never has quorum, and no second cluster is
//! bootstrapped.

use chronik_core::{bootstrap::Decision, quorum::QuorumStatus};

use super::{SECOND, ServerBehaviour, all_decided, assert_invariants, bootstrapped_cluster};
use crate::sim::Simulation;

const SPLITS: [(usize, usize); 3] = [(2, 1), (3, 2), (5, 5)];

#[test]
fn partition_before_bootstrap_delays_it_until_healed() {
    for (one, other) in SPLITS {
        for seed in 0..3 {
            let mut world = Simulation::new(seed);
            let count = one + other;
            let nodes = world.add_servers(count, u16::try_from(count).unwrap());
            let (left, right) = nodes.split_at(one);
            world.cut(left, right);
            world.start_all(&nodes);
            world.run_for(60 * SECOND);
            assert!(
                all_decided(&world, &nodes, "wait"),
                "{one}|{other}\n{}",
                world.describe()
            );
            assert!(
                nodes
                    .iter()
                    .all(|node| world.quorum(*node).status == QuorumStatus::Forming)
            );
            world.heal();
            let decided =
                world.run_until(15 * SECOND, |world| all_decided(world, &nodes, "bootstrap"));
            assert!(
                decided.is_some(),
                "{one}|{other}, seed {seed}\n{}",
                world.describe()
            );
            assert_invariants(&world);
        }
    }
}

#[test]
fn partition_after_bootstrap_leaves_quorum_to_majority_only() {
    for (one, other) in SPLITS {
        for (seed, servers) in [(1, ServerBehaviour::Silent), (2, ServerBehaviour::Attached)] {
            let count = one + other;
            let (mut world, nodes) =
                bootstrapped_cluster(seed, count, u16::try_from(count).unwrap(), servers);
            world.run_for(5 * SECOND);
            let decided: Vec<Decision> = nodes
                .iter()
                .map(|node| world.decision(*node).clone())
                .collect();
            let (left, right) = nodes.split_at(one);
            world.cut(left, right);
            world.run_for(60 * SECOND);
            let expected = |side: &[usize]| {
                if side.len() > count / 2 {
                    QuorumStatus::Quorate
                } else {
                    QuorumStatus::Lost
                }
            };
            for side in [left, right] {
                for node in side {
                    let quorum = world.quorum(*node);
                    assert_eq!(quorum.status, expected(side), "{one}|{other}, host {node}");
                    assert_eq!(
                        (quorum.voters_alive, quorum.required),
                        (side.len(), count / 2 + 1)
                    );
                    assert!(!quorum.expect_met);
                }
            }
            world.heal();
            let healed = world.run_until(15 * SECOND, |world| {
                nodes
                    .iter()
                    .all(|node| world.quorum(*node).status == QuorumStatus::Quorate)
                    && world.all_agree(&nodes)
            });
            assert!(healed.is_some(), "{one}|{other}, seed {seed}");
            let after: Vec<Decision> = nodes
                .iter()
                .map(|node| world.decision(*node).clone())
                .collect();
            assert_eq!(decided, after, "no decision may change");
            assert_invariants(&world);
        }
    }
}

fn minority_with_new_servers(seed: u64) {
    let (mut world, nodes) = bootstrapped_cluster(seed, 3, 3, ServerBehaviour::Silent);
    world.run_for(5 * SECOND);
    let fresh = world.add_servers(2, 3);
    // The new servers reach only the one that is cut off.
    world.cut(&nodes[..2], &[nodes[2], fresh[0], fresh[1]]);
    fresh
        .iter()
        .for_each(|node| world.set_seeds(*node, vec![Simulation::addr_of(nodes[2])]));
    world.start_all(&fresh);
    world.run_for(60 * SECOND);
    assert!(
        all_decided(&world, &fresh, "join"),
        "seed {seed}\n{}",
        world.describe()
    );
    assert_invariants(&world);
}

#[test]
fn minority_with_new_servers_does_not_bootstrap_second_cluster() {
    for seed in 0..5 {
        minority_with_new_servers(seed);
    }
}

#[test]
fn isolated_node_reports_no_quorum_after_three_seconds() {
    for seed in 0..10 {
        let (mut world, nodes) = bootstrapped_cluster(seed, 3, 3, ServerBehaviour::Silent);
        world.run_for(5 * SECOND);
        world.cut(&nodes[..2], &nodes[2..]);
        world.run_for(3 * SECOND);
        let (cut_off, other) = (world.quorum(2), world.quorum(0));
        assert!(
            cut_off.stale && !cut_off.has_quorum(),
            "seed {seed}: {cut_off:?}"
        );
        assert!(other.has_quorum(), "seed {seed}: {other:?}");
        // By now it at most suspects the others, but it must still not count them as alive.
        for _quarter in 0..120 {
            if world
                .run_until(SECOND / 4, |world| !world.quorum(2).stale)
                .is_some()
            {
                break;
            }
            let quorum = world.quorum(2);
            assert_eq!(
                (quorum.voters_alive, quorum.missing.len()),
                (1, 2),
                "seed {seed}: {quorum:?}"
            );
            assert!(
                !quorum.expect_met && !quorum.has_quorum(),
                "seed {seed}: {quorum:?}"
            );
        }
        let later = world.quorum(2);
        assert!(
            !later.stale,
            "seed {seed}: still stale after half a minute: {later:?}"
        );
        assert_eq!(
            (later.voters_alive, later.missing.len()),
            (1, 2),
            "seed {seed}: {later:?}"
        );
        world.heal();
        let back = world.run_until(15 * SECOND, |world| {
            (0..3)
                .all(|node| world.quorum(node).has_quorum() && world.quorum(node).voters_alive == 3)
        });
        assert!(back.is_some(), "seed {seed}: {:?}", world.quorum(2));
        assert_invariants(&world);
    }
}

#[test]
fn new_host_does_not_give_a_lone_survivor_its_quorum_back() {
    for (seed, seconds) in (0..12).zip([4, 10, 20, 60].into_iter().cycle()) {
        let (mut world, nodes) = bootstrapped_cluster(seed, 3, 3, ServerBehaviour::Silent);
        world.run_for(5 * SECOND);
        let new = world.add_servers(1, 3)[0];
        world.cut(&nodes[..2], &[2, new]);
        world.run_for(seconds * SECOND);
        world.set_seeds(new, vec![Simulation::addr_of(2)]);
        world.start_all(&[new]);
        let back = world.run_until(40 * SECOND, |world| {
            world.quorum(2).has_quorum() || world.quorum(new).has_quorum()
        });
        assert!(
            back.is_none(),
            "seed {seed}: {:?}\n{:?}",
            world.quorum(2),
            world.quorum(new)
        );
        assert_eq!(
            (world.quorum(new).voters, world.quorum(new).voters_alive),
            (3, 1),
            "seed {seed}"
        );
    }
}

#[test]
fn node_isolated_before_bootstrap_counts_only_itself() {
    let mut world = Simulation::new(1);
    let nodes = world.add_servers(3, 4);
    world.start_all(&nodes);
    assert!(
        world
            .run_until(5 * SECOND, |world| world.quorum(2).voters_alive == 3)
            .is_some()
    );
    world.cut(&nodes[..2], &nodes[2..]);
    world.run_for(4 * SECOND);
    let (cut_off, other) = (world.quorum(2), world.quorum(0));
    assert!(cut_off.stale && cut_off.voters_alive == 1, "{cut_off:?}");
    assert!(!other.stale && other.voters_alive == 2, "{other:?}");
    world.heal();
    let more = world.add_servers(1, 4);
    world.set_seeds(more[0], vec![Simulation::addr_of(0)]);
    world.start_all(&more);
    let all = [&nodes[..], &more].concat();
    let decided = world.run_until(30 * SECOND, |world| all_decided(world, &all, "bootstrap"));
    assert!(decided.is_some(), "{}", world.describe());
    assert_invariants(&world);
}

/// No other node could have made a decision in the meantime.
#[test]
fn sole_voter_keeps_quorum_after_pause() {
    let (mut world, _) = bootstrapped_cluster(1, 1, 1, ServerBehaviour::Silent);
    world.pause(0);
    world.run_for(30 * SECOND);
    world.resume(0);
    assert!(
        world.quorum(0).stale && world.quorum(0).has_quorum(),
        "{:?}",
        world.quorum(0)
    );
}

fn paused_agent(seed: u64) {
    let (mut world, nodes) = bootstrapped_cluster(seed, 3, 3, ServerBehaviour::Silent);
    world.run_for(5 * SECOND);
    assert!(!world.quorum(2).stale);
    world.pause(2);
    world.run_for(30 * SECOND);
    world.resume(2);
    assert!(world.quorum(2).stale, "{:?}", world.quorum(2));
    // Peers respond again immediately, but the node may have missed changes, so it reports its view as stale until it
    // catches up.
    while world.quorum(2).stale {
        assert!(!world.quorum(2).has_quorum(), "{:?}", world.quorum(2));
        world.run_for(SECOND / 20);
    }
    let fresh = world.run_until(15 * SECOND, |world| {
        !world.quorum(2).stale
            && nodes
                .iter()
                .all(|node| world.quorum(*node).voters_alive == 3)
    });
    assert!(fresh.is_some(), "{:?}", world.quorum(2));
    assert_invariants(&world);
}

#[test]
fn paused_agent_marks_quorum_stale_and_recovers() {
    paused_agent(1);
}
