//! Tests pauses, and partitions before and after bootstrap: a minority never has quorum, and no second cluster is
//! bootstrapped.

use chronik_core::{bootstrap::Decision, quorum::QuorumStatus};

use super::{
    SECOND, ServerBehaviour, all_decided, assert_no_split_brain_or_reversed_decision,
    bootstrapped_cluster, three_founders,
};
use crate::world::Simulation;

/// The number of hosts on each side of a partition.
const SIDE_SIZES: [(usize, usize); 3] = [(2, 1), (3, 2), (5, 5)];

/// The bootstrap expects the servers of both sides, so neither side has enough.
#[test]
fn partition_before_bootstrap_delays_it_until_healed() {
    for (one, other) in SIDE_SIZES {
        for seed in 0..3 {
            let mut world = Simulation::new(seed);
            let count = one + other;
            let nodes = world.add_servers(count, u16::try_from(count).unwrap());
            let (left, right) = nodes.split_at(one);
            world.cut(left, right);

            world.start_all(&nodes);
            world.run_for(60 * SECOND);
            for node in &nodes {
                let case = format!("{one}|{other}, seed {seed}, host {node}");
                assert_eq!(
                    world.decision_name(*node),
                    "wait",
                    "{case}\n{}",
                    world.describe()
                );
                assert_eq!(world.quorum(*node).status, QuorumStatus::Forming, "{case}");
            }

            world.heal();
            let decided =
                world.run_until(15 * SECOND, |world| all_decided(world, &nodes, "bootstrap"));
            assert!(
                decided.is_some(),
                "{one}|{other}, seed {seed}\n{}",
                world.describe()
            );
            assert_no_split_brain_or_reversed_decision(&world);
        }
    }
}

#[test]
fn partition_after_bootstrap_leaves_quorum_to_majority_only() {
    for (one, other) in SIDE_SIZES {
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
                    let case = format!("{one}|{other}, seed {seed}, host {node}");
                    assert_eq!(quorum.status, expected(side), "{case}");
                    assert_eq!(quorum.voters_alive, side.len(), "{case}");
                    assert_eq!(quorum.required, count / 2 + 1, "{case}");
                    assert!(!quorum.expect_met, "{case}");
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
            assert_eq!(decided, after, "{one}|{other}, seed {seed}");
            assert_no_split_brain_or_reversed_decision(&world);
        }
    }
}

#[test]
fn minority_with_new_servers_does_not_bootstrap_second_cluster() {
    for seed in 0..5 {
        let (mut world, nodes) = three_founders(seed, ServerBehaviour::Silent);
        world.run_for(5 * SECOND);

        // The new servers reach only the isolated founder. Together they are as many as a bootstrap needs.
        let bootstrap_expect = 3;
        let fresh = world.add_servers(2, bootstrap_expect);
        let isolated = nodes[2];
        world.cut(&nodes[..2], &[isolated, fresh[0], fresh[1]]);
        for node in &fresh {
            world.set_seeds(*node, vec![Simulation::addr_of(isolated)]);
        }
        world.start_all(&fresh);
        world.run_for(60 * SECOND);

        assert!(
            all_decided(&world, &fresh, "join"),
            "seed {seed}\n{}",
            world.describe()
        );
        assert_no_split_brain_or_reversed_decision(&world);
    }
}

#[test]
fn isolated_node_reports_no_quorum_after_three_seconds() {
    for seed in 0..10 {
        let (mut world, nodes) = three_founders(seed, ServerBehaviour::Silent);
        world.run_for(5 * SECOND);

        let majority = &nodes[..2];
        let isolated = nodes[2];
        world.cut(majority, &[isolated]);
        world.run_for(3 * SECOND);

        let cut_off = world.quorum(isolated);
        let other = world.quorum(majority[0]);
        assert!(cut_off.stale, "seed {seed}: {cut_off:?}");
        assert!(!cut_off.has_quorum(), "seed {seed}: {cut_off:?}");
        assert!(other.has_quorum(), "seed {seed}: {other:?}");

        // For up to 30 s, its view is stale: it at most suspects the others. It must still not count them as alive.
        for _quarter in 0..120 {
            let settled = world.run_until(SECOND / 4, |world| !world.quorum(isolated).stale);
            if settled.is_some() {
                break;
            }

            let quorum = world.quorum(isolated);
            assert_eq!(quorum.voters_alive, 1, "seed {seed}: {quorum:?}");
            assert_eq!(quorum.missing.len(), 2, "seed {seed}: {quorum:?}");
            assert!(!quorum.expect_met, "seed {seed}: {quorum:?}");
            assert!(!quorum.has_quorum(), "seed {seed}: {quorum:?}");
        }

        let later = world.quorum(isolated);
        assert!(
            !later.stale,
            "seed {seed}: still stale after half a minute: {later:?}"
        );
        assert_eq!(later.voters_alive, 1, "seed {seed}: {later:?}");
        assert_eq!(later.missing.len(), 2, "seed {seed}: {later:?}");

        world.heal();
        let back = world.run_until(15 * SECOND, |world| {
            (0..3)
                .all(|node| world.quorum(node).has_quorum() && world.quorum(node).voters_alive == 3)
        });
        assert!(back.is_some(), "seed {seed}: {:?}", world.quorum(isolated));
        assert_no_split_brain_or_reversed_decision(&world);
    }
}

#[test]
fn new_host_does_not_give_a_lone_survivor_its_quorum_back() {
    for (seed, seconds_alone) in (0..12).zip([4, 10, 20, 60].into_iter().cycle()) {
        let (mut world, nodes) = three_founders(seed, ServerBehaviour::Silent);
        world.run_for(5 * SECOND);
        let bootstrap_expect = 3;
        let new = world.add_servers(1, bootstrap_expect)[0];
        let survivor = nodes[2];
        world.cut(&nodes[..2], &[survivor, new]);
        world.run_for(seconds_alone * SECOND);

        world.set_seeds(new, vec![Simulation::addr_of(survivor)]);
        world.start_all(&[new]);

        let back = world.run_until(40 * SECOND, |world| {
            world.quorum(survivor).has_quorum() || world.quorum(new).has_quorum()
        });
        assert!(
            back.is_none(),
            "seed {seed}: {:?}\n{:?}",
            world.quorum(survivor),
            world.quorum(new)
        );
        assert_eq!(world.quorum(new).voters, 3, "seed {seed}");
        assert_eq!(world.quorum(new).voters_alive, 1, "seed {seed}");
    }
}

/// Three of four expected servers run, so there are no voters yet, and `voters_alive` counts the live servers.
#[test]
fn node_isolated_before_bootstrap_counts_only_itself() {
    let mut world = Simulation::new(1);
    let bootstrap_expect = 4;
    let nodes = world.add_servers(3, bootstrap_expect);
    let connected = &nodes[..2];
    let isolated = nodes[2];
    world.start_all(&nodes);
    let met = world.run_until(5 * SECOND, |world| world.quorum(isolated).voters_alive == 3);
    assert!(met.is_some(), "{}", world.describe());

    world.cut(connected, &[isolated]);
    world.run_for(4 * SECOND);

    let cut_off = world.quorum(isolated);
    assert!(cut_off.stale, "{cut_off:?}");
    assert_eq!(cut_off.voters_alive, 1, "{cut_off:?}");
    let other = world.quorum(connected[0]);
    assert!(!other.stale, "{other:?}");
    assert_eq!(other.voters_alive, 2, "{other:?}");

    // The fourth server completes the bootstrap.
    world.heal();
    let more = world.add_servers(1, bootstrap_expect);
    world.set_seeds(more[0], vec![Simulation::addr_of(connected[0])]);
    world.start_all(&more);

    let all = [&nodes[..], &more].concat();
    let decided = world.run_until(30 * SECOND, |world| all_decided(world, &all, "bootstrap"));
    assert!(decided.is_some(), "{}", world.describe());
    assert_no_split_brain_or_reversed_decision(&world);
}

/// No other node could have made a decision in the meantime.
#[test]
fn sole_voter_keeps_quorum_after_pause() {
    let seed = 1;
    let servers = 1;
    let bootstrap_expect = 1;
    let (mut world, nodes) =
        bootstrapped_cluster(seed, servers, bootstrap_expect, ServerBehaviour::Silent);
    let voter = nodes[0];

    world.pause(voter);
    world.run_for(30 * SECOND);
    world.resume(voter);

    let quorum = world.quorum(voter);
    assert!(!quorum.stale, "it is its own majority: {quorum:?}");
    assert!(quorum.has_quorum(), "{quorum:?}");
}

#[test]
fn paused_agent_marks_quorum_stale_and_recovers() {
    let (mut world, nodes) = three_founders(1, ServerBehaviour::Silent);
    let paused = nodes[2];
    world.run_for(5 * SECOND);
    assert!(!world.quorum(paused).stale);

    world.pause(paused);
    world.run_for(30 * SECOND);
    world.resume(paused);
    assert!(world.quorum(paused).stale, "{:?}", world.quorum(paused));

    // Peers respond again immediately, but the node may have missed changes, so it reports its view as stale until it
    // catches up.
    while world.quorum(paused).stale {
        assert!(
            !world.quorum(paused).has_quorum(),
            "{:?}",
            world.quorum(paused)
        );
        world.run_for(SECOND / 20);
    }

    let fresh = world.run_until(15 * SECOND, |world| {
        !world.quorum(paused).stale
            && nodes
                .iter()
                .all(|node| world.quorum(*node).voters_alive == 3)
    });
    assert!(fresh.is_some(), "{:?}", world.quorum(paused));
    assert_no_split_brain_or_reversed_decision(&world);
}

/// The last host is one of three voters, or one of five servers.
#[test]
fn paused_agent_has_quorum_once_a_majority_answers() {
    for (seed, servers) in (0..6).zip([3, 5].into_iter().cycle()) {
        let (mut world, nodes) = bootstrapped_cluster(seed, servers, 3, ServerBehaviour::Silent);
        let paused = nodes[servers - 1];
        world.run_for(5 * SECOND);

        for seconds in [1, 1, 1, 1, 3, 30] {
            world.pause(paused);
            world.run_for(seconds * SECOND);
            world.resume(paused);
            world.run_for(SECOND / 5);

            let quorum = world.quorum(paused);
            assert!(quorum.has_quorum(), "seed {seed}, {seconds} s: {quorum:?}");
            world.run_for(SECOND);
        }
    }
}

/// The agent's socket holds packets of all five voters, but it can reach only one of them when it resumes.
#[test]
fn paused_agent_takes_no_quorum_from_buffered_packets() {
    for seed in 0..6 {
        let (mut world, nodes) = bootstrapped_cluster(seed, 5, 5, ServerBehaviour::Silent);
        let (minority, majority) = nodes.split_at(2);
        let paused = minority[0];
        world.run_for(5 * SECOND);

        world.pause(paused);
        world.run_for(3 * SECOND);
        world.cut(minority, majority);
        world.resume(paused);

        let quorate = world.run_until(30 * SECOND, |world| world.quorum(paused).has_quorum());
        assert_eq!(quorate, None, "seed {seed}");
        assert!(
            !world.quorum(paused).stale,
            "seed {seed}: the loss is certain by now"
        );
    }
}
