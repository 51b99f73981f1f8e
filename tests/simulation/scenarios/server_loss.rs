//! Tests servers that die, return with or without their data, or are replaced, before, during and after bootstrap.

use std::{collections::BTreeSet, time::Duration};

use chronik_core::{
    bootstrap::Reason,
    node::{Epoch, NodeId},
    quorum::QuorumStatus,
};

use super::{
    SECOND, ServerBehaviour, all_decided, assert_invariants, bootstrapped_cluster, group,
    restart_months_later,
};
use crate::{
    sim::{HostIndex, Simulation, servers::SimBootstrapSettings},
    support::seed_count,
};

fn assert_two_of_three(world: &Simulation, nodes: &[HostIndex]) {
    for node in nodes {
        let quorum = world.quorum(*node);
        assert_eq!(quorum.status, QuorumStatus::Quorate, "{quorum:?}");
        assert_eq!(
            (quorum.voters, quorum.voters_alive, quorum.required),
            (3, 2, 2),
            "{quorum:?}"
        );
    }
}

#[test]
fn cluster_restarts_months_after_permanent_founder_loss() {
    for (servers, word) in [
        (ServerBehaviour::Attached, "resume"),
        (ServerBehaviour::Silent, "bootstrap"),
    ] {
        let (mut world, nodes) = bootstrapped_cluster(1, 3, 3, servers);
        restart_months_later(&mut world, &nodes, &nodes[1..]);
        let up = world.run_until(2 * SECOND, |world| {
            // Agents whose servers never report get the same initial configuration again.
            all_decided(world, &nodes[1..], word)
                && nodes[1..]
                    .iter()
                    .all(|node| world.quorum(*node).voters_alive == 2)
        });
        assert!(
            up.is_some(),
            "the survivors wait for the lost founder\n{}",
            world.describe()
        );
        assert_two_of_three(&world, &nodes[1..]);
        assert_invariants(&world);
    }
}

#[test]
fn two_of_three_continue_with_lower_bootstrap_expect() {
    let (mut world, nodes) = bootstrapped_cluster(2, 3, 3, ServerBehaviour::Attached);
    nodes.iter().for_each(|node| {
        world.change_settings(*node, |plan| *plan = SimBootstrapSettings::expect(2))
    });
    restart_months_later(&mut world, &nodes, &nodes[1..]);
    let up = world.run_until(3 * SECOND, |world| {
        nodes[1..].iter().all(|node| world.quorum(*node).expect_met)
    });
    assert!(up.is_some());
    assert!(
        all_decided(&world, &nodes[1..], "resume"),
        "\n{}",
        world.describe()
    );
    assert_two_of_three(&world, &nodes[1..]);
    assert_invariants(&world);
}

fn replaced_months_later(seed: u64) {
    let (mut world, nodes) = bootstrapped_cluster(seed, 3, 3, ServerBehaviour::Attached);
    let fourth = world.add_server(
        SimBootstrapSettings::expect(3),
        vec![Simulation::addr_of(1)],
    );
    restart_months_later(&mut world, &nodes, &[1, 2, fourth]);
    let up = world.run_until(3 * SECOND, |world| {
        [1, 2, fourth]
            .iter()
            .all(|node| world.quorum(*node).expect_met)
            && world.decision_name(fourth) == "join"
    });
    assert!(up.is_some(), "\n{}", world.describe());
    assert!(all_decided(&world, &nodes[1..], "resume"));
    assert_two_of_three(&world, &nodes[1..]);
    assert_invariants(&world);
}

#[test]
fn replacement_joins_two_of_three_months_later() {
    replaced_months_later(3);
}

#[test]
fn quorum_requires_majority_of_last_known_voters() {
    for (alive, status) in [(3, QuorumStatus::Quorate), (2, QuorumStatus::Lost)] {
        let (mut world, nodes) = bootstrapped_cluster(4, 5, 5, ServerBehaviour::Attached);
        restart_months_later(&mut world, &nodes, &nodes[..alive]);
        world.run_for(60 * SECOND);
        let alive = &nodes[..alive];
        assert!(
            all_decided(&world, alive, "resume"),
            "\n{}",
            world.describe()
        );
        assert!(
            alive
                .iter()
                .all(|node| world.quorum(*node).status == status)
        );
        assert_invariants(&world);
    }
}

fn founder_dies_after_the_vote(seed: u64) {
    let mut world = Simulation::new(seed);
    let nodes = world.add_servers(4, 3);
    world.start_all(&nodes);
    let voted =
        |world: &Simulation, node: HostIndex| world.record(node).founding.accepted.is_some();
    let begun = world.run_until(5 * SECOND, |world| {
        nodes.iter().any(|node| voted(world, *node))
    });
    assert!(begun.is_some(), "seed {seed}");
    let voter = nodes
        .iter()
        .copied()
        .find(|node| voted(&world, *node))
        .unwrap();
    let initial_config = &world
        .record(voter)
        .founding
        .accepted
        .as_ref()
        .unwrap()
        .founding;
    let founders: BTreeSet<NodeId> = initial_config.ids().collect();
    let founders: Vec<HostIndex> = nodes
        .iter()
        .copied()
        .filter(|node| founders.contains(&world.id(*node)))
        .collect();
    let victim = founders[usize::try_from(seed).unwrap() % founders.len()];
    world.crash(victim);
    let others: Vec<HostIndex> = nodes
        .iter()
        .copied()
        .filter(|node| *node != victim)
        .collect();
    let decided = world.run_until(25 * SECOND, |world| {
        others
            .iter()
            .all(|node| world.decision_name(*node) != "wait")
    });
    assert!(
        decided.is_some(),
        "seed {seed}: blocked\n{}",
        world.describe()
    );
    assert_invariants(&world);
    world.start(victim);
    assert!(
        world
            .run_until(3 * SECOND, |world| world.decision_name(victim) != "wait")
            .is_some(),
        "seed {seed}"
    );
    assert_invariants(&world);
}

#[test]
fn founder_dies_between_vote_and_bootstrap() {
    for seed in 0..20 {
        founder_dies_after_the_vote(seed);
    }
}

fn replaced_founder(seed: u64) {
    let mut world = Simulation::new(seed);
    let nodes = world.add_servers(3, 3);
    world.start_all(&nodes);
    let voted = |world: &Simulation| {
        nodes
            .iter()
            .any(|node| world.record(*node).founding.accepted.is_some())
    };
    assert!(world.run_until(5 * SECOND, voted).is_some(), "seed {seed}");
    let victim = usize::try_from(seed).unwrap() % 3;
    world.crash(victim);
    world.run_for(40 * SECOND);
    let replacement = world.add_server(
        SimBootstrapSettings::expect(3),
        (0..3).map(Simulation::addr_of).collect(),
    );
    world.start(replacement);
    let alive: Vec<HostIndex> = nodes
        .iter()
        .copied()
        .chain([replacement])
        .filter(|node| *node != victim)
        .collect();
    let decided = world.run_until(30 * SECOND, |world| {
        alive
            .iter()
            .all(|node| world.decision_name(*node) != "wait")
    });
    assert!(
        decided.is_some(),
        "seed {seed}: blocked\n{}",
        world.describe()
    );
    assert_invariants(&world);
}

#[test]
fn replacement_completes_bootstrap_after_founder_dies() {
    for seed in 0..10 {
        replaced_founder(seed);
    }
}

#[test]
fn server_returns_with_wiped_disk() {
    for (seed, servers) in [(1, ServerBehaviour::Attached), (2, ServerBehaviour::Silent)] {
        let (mut world, nodes) = bootstrapped_cluster(seed, 3, 3, servers);
        world.run_for(5 * SECOND);
        let before = world.id(1);
        world.crash(1);
        world.wipe(1);
        world.run_for(5 * SECOND);
        world.start(1);
        assert_ne!(world.id(1), before, "a wiped server must get a new id");
        // Only a server that reports itself is known to be empty.
        let is_decided = |world: &Simulation| match world.reasons(1) {
            [] => servers == ServerBehaviour::Silent && world.decision_name(1) == "join",
            [reason, ..] => {
                servers == ServerBehaviour::Attached && reason.cause() == "endpoint_in_use"
            }
        };
        assert!(
            world.run_until(SECOND, is_decided).is_some(),
            "\n{}",
            world.describe()
        );
        world.run_for(60 * SECOND);
        assert!(is_decided(&world), "\n{}", world.describe());
        if servers == ServerBehaviour::Silent {
            assert!(group(&world, 1).me.ordinal.is_none() && !group(&world, 1).me.voter);
        }
        assert!(
            nodes
                .iter()
                .all(|node| *node == 1 || world.quorum(*node).voters_alive == 2)
        );
        assert_invariants(&world);
    }
}

#[test]
fn wiped_servers_do_not_bootstrap_while_one_survivor_exists() {
    for (seed, hidden) in [(1, false), (2, true), (3, false), (4, true)] {
        let (mut world, nodes) = bootstrapped_cluster(seed, 3, 3, ServerBehaviour::Silent);
        world.run_for(5 * SECOND);
        world.crash(1);
        world.crash(2);
        world.wipe(1);
        world.wipe(2);
        if hidden {
            world.cut(&[0], &[1, 2]);
        }
        world.start_all(&nodes[1..]);
        world.run_for(60 * SECOND);
        assert!(
            all_decided(&world, &nodes[1..], if hidden { "wait" } else { "join" }),
            "\n{}",
            world.describe()
        );
        world.heal();
        let joined = world.run_until(15 * SECOND, |world| all_decided(world, &nodes[1..], "join"));
        assert!(joined.is_some(), "seed {seed}\n{}", world.describe());
        assert_eq!(world.decision_name(0), "bootstrap");
        assert_invariants(&world);
    }
}

fn lost_data(seed: u64) {
    let (mut world, nodes) = bootstrapped_cluster(seed, 3, 3, ServerBehaviour::Attached);
    world.run_for(5 * SECOND);
    world.crash(1);
    world.lose_server_data(1);
    world.start(1);
    world.run_for(30 * SECOND);
    assert!(
        matches!(world.reasons(1), [Reason::ServerStateLost { .. }]),
        "\n{}",
        world.describe()
    );
    assert!(all_decided(&world, &[nodes[0], nodes[2]], "resume"));
    assert_invariants(&world);
}

#[test]
fn server_that_lost_data_never_bootstraps_again() {
    lost_data(1);
}

fn all_leave(seed: u64) {
    let (mut world, nodes) = bootstrapped_cluster(seed, 3, 3, ServerBehaviour::Attached);
    for node in &nodes {
        world.leave(*node);
        world.run_for(5 * SECOND);
    }
    assert!(nodes.iter().all(|node| !world.is_running(*node)));
    world.start_all(&nodes);
    let up = world.run_until(5 * SECOND, |world| {
        all_decided(world, &nodes, "resume")
            && nodes
                .iter()
                .all(|node| world.quorum(*node).status == QuorumStatus::Quorate)
    });
    assert!(up.is_some(), "\n{}", world.describe());
    assert_invariants(&world);
}

#[test]
fn all_servers_leave_in_turn_and_restart() {
    all_leave(1);
}

fn other_addresses(seed: u64) {
    let (mut world, nodes) = bootstrapped_cluster(seed, 3, 3, ServerBehaviour::Attached);
    world.run_for(5 * SECOND);
    let moved = world.add_servers(3, 3);
    for (from, to) in nodes.iter().zip(&moved) {
        world.crash(*from);
        world.clone_disk(*from, *to);
    }
    world.start_all(&moved);
    let up = world.run_until(5 * SECOND, |world| {
        moved.iter().all(|node| {
            world.decision_name(*node) == "resume" && world.quorum(*node).voters_alive == 3
        })
    });
    assert!(up.is_some(), "\n{}", world.describe());
    assert_invariants(&world);
}

#[test]
fn all_servers_restart_at_new_addresses() {
    other_addresses(1);
}

/// Starts three servers and a copy of the third, until both report the duplicate id. Returns the simulation and the
/// copy's host.
fn copied_record(seed: u64) -> (Simulation, HostIndex) {
    let (mut world, _) = bootstrapped_cluster(seed, 3, 3, ServerBehaviour::Silent);
    let copy = world.add_server(
        SimBootstrapSettings::expect(3),
        vec![Simulation::addr_of(0)],
    );
    world.clone_disk(2, copy);
    world.run_for(SECOND);
    world.start(copy);
    let reported = world.run_until(30 * SECOND, |world| {
        all_decided(world, &[2, copy], "conflict")
    });
    assert!(reported.is_some(), "\n{}", world.describe());
    assert_eq!(
        world.decision_name(0),
        "bootstrap",
        "the other servers must be unaffected"
    );
    (world, copy)
}

#[test]
fn copied_state_directory_blocks_further_decisions() {
    copied_record(1);
}

/// If either of two nodes with the same id stops, the other continues without a restart.
#[test]
fn remaining_duplicate_continues_after_other_stops() {
    for (copy_goes, seed) in
        (0..seed_count::scaled(20)).flat_map(|seed| [(true, seed), (false, seed)])
    {
        let (mut world, copy) = copied_record(seed);
        let (gone, stays) = if copy_goes { (copy, 2) } else { (2, copy) };
        // By now the peers know the latest generation of each.
        world.run_for(3 * SECOND);
        world.crash(gone);
        // Peers may know the stopped node's generation, so they must learn of a later one at the other address.
        let is_known = |world: &Simulation, node: HostIndex| {
            let member = world.member(node, stays).unwrap();
            member.addr == Simulation::addr_of(stays) && world.quorum(node).voters_alive == 3
        };
        let back = world.run_until(30 * SECOND, |world| {
            world.decision_name(stays) == "bootstrap"
                && [0, 1].iter().all(|node| is_known(world, *node))
        });
        let (seen, quorum) = (world.member(0, stays), world.quorum(0));
        assert!(
            back.is_some(),
            "seed {seed}, copy stopped: {copy_goes}\n{}\n{seen:?}\n{quorum:?}",
            world.describe()
        );
    }
}

/// The node that stopped because of the duplicate must not resume with the generation that peers know at the departed
/// node's address: it would refute their suspicions while being unreachable.
#[test]
fn remaining_duplicate_is_reachable_at_its_own_address() {
    for seed in 0..seed_count::scaled(20) {
        let (mut world, copy) = copied_record(seed);
        world.run_for(3 * SECOND);
        let has_stopped = [2, copy].map(|node| world.machine(node).gossip().is_duplicate());
        assert_eq!(
            has_stopped,
            [false, true],
            "seed {seed}: only the copy must stop"
        );
        // It notices that the original is gone before the other nodes do.
        world.cut(&[2], &[copy]);
        let goes_on = world.run_until(10 * SECOND, |world| {
            world.decision_name(copy) == "bootstrap"
        });
        assert!(goes_on.is_some(), "seed {seed}\n{}", world.describe());
        world.crash(2);
        let is_reached = |world: &Simulation| {
            let at = |node: HostIndex| world.member(node, copy).unwrap().addr;
            at(0) == Simulation::addr_of(copy) && at(1) == Simulation::addr_of(copy)
        };
        let known = world.run_until(10 * SECOND, is_reached);
        assert!(
            known.is_some(),
            "seed {seed}\n{}\n{:?}",
            world.describe(),
            world.member(0, 2)
        );
    }
}

fn crashes_at_every_write(seed: u64) {
    let mut world = Simulation::new(seed);
    let nodes = world.add_servers(3, 3);
    world.disk.crashes = 150;
    world.start_all(&nodes);
    for _ in 0..60 {
        world.run_for(Duration::from_millis(500));
        for node in &nodes {
            if !world.is_running(*node) {
                world.start(*node);
            }
        }
    }
    world.disk.crashes = 0;
    let up = world.run_until(20 * SECOND, |world| all_decided(world, &nodes, "bootstrap"));
    assert!(up.is_some(), "seed {seed}\n{}", world.describe());
    assert_invariants(&world);
}

#[test]
fn servers_crashing_at_every_write_bootstrap_once() {
    for seed in 0..20 {
        crashes_at_every_write(seed);
    }
}

#[test]
fn agent_with_unwritable_state_gossips_but_does_not_vote() {
    let mut world = Simulation::new(1);
    let nodes = world.add_servers(3, 3);
    world.start_all(&nodes[1..]);
    world.run_for(60 * SECOND);
    let before = world.epoch_on_disk(2);
    world.crash(2);
    // Its epoch is behind the one that its peers know, so it must renew its identity, which needs a disk write.
    world.set_epoch_on_disk(2, Epoch(before.0 - 3_600_000));
    world.unix_ms -= 86_400_000;
    world.start(2);
    world.fail_disk(2);
    let kept = world.record(2).clone();
    world.start(0);
    world.run_for(30 * SECOND);
    assert!(
        world.gossip(2).me().epoch() > kept.epoch,
        "the node must have renewed its identity"
    );
    assert_eq!(*world.record(2), kept);
    assert!(
        matches!(world.reasons(2), [Reason::Fault { .. }, ..]),
        "\n{}",
        world.describe()
    );
    assert!(
        world.all_agree(&nodes) && all_decided(&world, &nodes, "wait"),
        "\n{}",
        world.describe()
    );
    // The two others and a fresh server are enough.
    world.crash(2);
    world.wipe(2);
    world.start(2);
    let up = world.run_until(20 * SECOND, |world| all_decided(world, &nodes, "bootstrap"));
    assert!(up.is_some(), "\n{}", world.describe());
    assert_invariants(&world);
}

#[test]
fn departed_crash_looping_server_does_not_block_others() {
    let mut world = Simulation::new(2);
    let nodes = world.add_servers(4, 3);
    world.start(0);
    for _ in 0..6 {
        world.start(1);
        world.run_for(2 * SECOND);
        world.crash(1);
        world.wipe(1);
        world.run_for(3 * SECOND);
    }
    world.start(2);
    world.start(3);
    let alive = [nodes[0], nodes[2], nodes[3]];
    let up = world.run_until(20 * SECOND, |world| all_decided(world, &alive, "bootstrap"));
    assert!(up.is_some(), "{:?}\n{}", world.reasons(0), world.describe());
    assert_invariants(&world);
}
