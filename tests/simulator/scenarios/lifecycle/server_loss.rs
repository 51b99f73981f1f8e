//! Tests servers that die, return with or without their data, or are replaced, before, during and after bootstrap.

use std::{collections::BTreeSet, time::Duration};

use chronik_core::{
    bootstrap::Reason,
    node::{Epoch, NodeId},
    quorum::QuorumStatus,
};

use super::{
    SECOND, ServerBehaviour, all_decided, assert_decided,
    assert_no_split_brain_or_reversed_decision, bootstrapped_cluster,
    crash_all_and_start_some_months_later, group, three_founders,
};
use crate::{
    support::seed_count,
    world::{HostIndex, Simulation, servers::SimBootstrapSettings},
};

/// The founder whose state directory [`three_founders_and_running_copy_of_one`] copies.
const ORIGINAL: HostIndex = 2;
const OTHER_FOUNDERS: [HostIndex; 2] = [0, 1];

fn assert_quorate_with_two_of_three(world: &Simulation, nodes: &[HostIndex]) {
    for node in nodes {
        let quorum = world.quorum(*node);
        assert_eq!(quorum.status, QuorumStatus::Quorate, "{quorum:?}");
        assert_eq!(quorum.voters, 3, "host {node}: {quorum:?}");
        assert_eq!(quorum.voters_alive, 2, "host {node}: {quorum:?}");
        assert_eq!(quorum.required, 2, "host {node}: {quorum:?}");
    }
}

/// An attached server reports to its agent that the cluster exists, whereas a silent one never reports.
#[test]
fn cluster_restarts_months_after_permanent_founder_loss() {
    for (servers, decision) in [
        (ServerBehaviour::Attached, "resume"),
        (ServerBehaviour::Silent, "bootstrap"),
    ] {
        let (mut world, nodes) = three_founders(1, servers);
        let survivors = &nodes[1..];

        crash_all_and_start_some_months_later(&mut world, &nodes, survivors);

        let up = world.run_until(2 * SECOND, |world| {
            // Agents whose servers never report get the same initial configuration again.
            all_decided(world, survivors, decision)
                && survivors
                    .iter()
                    .all(|node| world.quorum(*node).voters_alive == 2)
        });
        assert!(
            up.is_some(),
            "the survivors do not {decision} without the lost founder\n{}",
            world.describe()
        );
        assert_quorate_with_two_of_three(&world, survivors);
        assert_no_split_brain_or_reversed_decision(&world);
    }
}

/// One founder never returns. The lower setting is met by the other two, but does not change the three recorded voters.
#[test]
fn two_of_three_continue_with_lower_bootstrap_expect() {
    let (mut world, nodes) = three_founders(2, ServerBehaviour::Attached);
    let survivors = &nodes[1..];
    for node in &nodes {
        world.change_settings(*node, |plan| *plan = SimBootstrapSettings::expect(2));
    }

    crash_all_and_start_some_months_later(&mut world, &nodes, survivors);

    let up = world.run_until(3 * SECOND, |world| {
        survivors.iter().all(|node| world.quorum(*node).expect_met)
    });
    assert!(up.is_some(), "{}", world.describe());
    assert_decided(&world, survivors, "resume");
    assert_quorate_with_two_of_three(&world, survivors);
    assert_no_split_brain_or_reversed_decision(&world);
}

/// One founder never returns. A fourth server makes up the expected number, but joining does not give it a vote.
#[test]
fn replacement_joins_two_of_three_months_later() {
    let (mut world, nodes) = three_founders(3, ServerBehaviour::Attached);
    let survivors = &nodes[1..];
    let fourth = world.add_server(
        SimBootstrapSettings::expect(3),
        vec![Simulation::addr_of(survivors[0])],
    );

    let running = [survivors[0], survivors[1], fourth];
    crash_all_and_start_some_months_later(&mut world, &nodes, &running);

    let up = world.run_until(3 * SECOND, |world| {
        running.iter().all(|node| world.quorum(*node).expect_met)
            && world.decision_name(fourth) == "join"
    });
    assert!(up.is_some(), "\n{}", world.describe());
    assert_decided(&world, survivors, "resume");
    assert_quorate_with_two_of_three(&world, survivors);
    assert_no_split_brain_or_reversed_decision(&world);
}

#[test]
fn quorum_requires_majority_of_last_known_voters() {
    for (alive, status) in [(3, QuorumStatus::Quorate), (2, QuorumStatus::Lost)] {
        let seed = 4;
        let servers = 5;
        let bootstrap_expect = 5;
        let (mut world, nodes) =
            bootstrapped_cluster(seed, servers, bootstrap_expect, ServerBehaviour::Attached);

        let restarted = &nodes[..alive];
        crash_all_and_start_some_months_later(&mut world, &nodes, restarted);
        world.run_for(60 * SECOND);

        assert_decided(&world, restarted, "resume");
        for node in restarted {
            assert_eq!(
                world.quorum(*node).status,
                status,
                "{alive} of 5, host {node}"
            );
        }
        assert_no_split_brain_or_reversed_decision(&world);
    }
}

/// Of four servers, three are proposed as founders, and one of those crashes. The others decide without it.
#[test]
fn founder_dies_between_vote_and_bootstrap() {
    for (seed, dying_founder) in (0..20).zip((0..3).cycle()) {
        let mut world = Simulation::new(seed);
        let bootstrap_expect = 3;
        let nodes = world.add_servers(4, bootstrap_expect);
        world.start_all(&nodes);

        let voted =
            |world: &Simulation, node: HostIndex| world.record(node).bootstrap.accepted.is_some();
        let begun = world.run_until(5 * SECOND, |world| {
            nodes.iter().any(|node| voted(world, *node))
        });
        assert!(begun.is_some(), "seed {seed}");

        // The first vote names the proposed founders.
        let voter = nodes
            .iter()
            .copied()
            .find(|node| voted(&world, *node))
            .unwrap();
        let initial_config = &world
            .record(voter)
            .bootstrap
            .accepted
            .as_ref()
            .unwrap()
            .initial_config;
        let founders: BTreeSet<NodeId> = initial_config.ids().collect();
        let founders: Vec<HostIndex> = nodes
            .iter()
            .copied()
            .filter(|node| founders.contains(&world.id(*node)))
            .collect();

        let victim = founders[dying_founder];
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
        assert_no_split_brain_or_reversed_decision(&world);

        world.start(victim);
        let caught_up = world.run_until(3 * SECOND, |world| world.decision_name(victim) != "wait");
        assert!(caught_up.is_some(), "seed {seed}");
        assert_no_split_brain_or_reversed_decision(&world);
    }
}

/// One of three servers crashes in mid-ballot, and stays down. Once a new server starts, none may be left waiting.
#[test]
fn replacement_completes_bootstrap_after_founder_dies() {
    for (seed, victim) in (0..10).zip((0..3).cycle()) {
        let mut world = Simulation::new(seed);
        let bootstrap_expect = 3;
        let nodes = world.add_servers(3, bootstrap_expect);
        world.start_all(&nodes);
        let voted = |world: &Simulation| {
            nodes
                .iter()
                .any(|node| world.record(*node).bootstrap.accepted.is_some())
        };
        assert!(world.run_until(5 * SECOND, voted).is_some(), "seed {seed}");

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
        assert_no_split_brain_or_reversed_decision(&world);
    }
}

/// An attached server reports to its agent that it is empty. It must not start at an endpoint that the voter list still
/// assigns to its old id.
#[test]
fn wiped_founder_that_reports_no_data_waits_without_a_vote() {
    let (mut world, nodes) = three_founders(1, ServerBehaviour::Attached);
    world.run_for(5 * SECOND);
    let wiped = nodes[1];
    let old_id = world.id(wiped);

    world.crash(wiped);
    world.wipe(wiped);
    world.run_for(5 * SECOND);
    world.start(wiped);
    assert_ne!(world.id(wiped), old_id);

    let waits_for_endpoint = |world: &Simulation| {
        let first_reason = world.reasons(wiped).first();
        first_reason.is_some_and(|reason| reason.cause() == "endpoint_in_use")
    };
    let decided = world.run_until(SECOND, waits_for_endpoint);
    assert!(decided.is_some(), "{}", world.describe());

    world.run_for(60 * SECOND);
    assert!(waits_for_endpoint(&world), "{}", world.describe());
    for intact in [nodes[0], nodes[2]] {
        assert_eq!(world.quorum(intact).voters_alive, 2, "host {intact}");
    }
    assert_no_split_brain_or_reversed_decision(&world);
}

/// A silent server never reports its state, so its agent treats the wiped host like any new one.
#[test]
fn wiped_founder_that_reports_nothing_joins_without_a_vote() {
    let (mut world, nodes) = three_founders(2, ServerBehaviour::Silent);
    world.run_for(5 * SECOND);
    let wiped = nodes[1];
    let old_id = world.id(wiped);

    world.crash(wiped);
    world.wipe(wiped);
    world.run_for(5 * SECOND);
    world.start(wiped);
    assert_ne!(world.id(wiped), old_id);

    let joins = |world: &Simulation| {
        world.reasons(wiped).is_empty() && world.decision_name(wiped) == "join"
    };
    let decided = world.run_until(SECOND, joins);
    assert!(decided.is_some(), "{}", world.describe());

    world.run_for(60 * SECOND);
    assert!(joins(&world), "{}", world.describe());
    let own_entry = &group(&world, wiped).me;
    assert_eq!(own_entry.ordinal, None);
    assert!(!own_entry.voter);
    for intact in [nodes[0], nodes[2]] {
        assert_eq!(world.quorum(intact).voters_alive, 2, "host {intact}");
    }
    assert_no_split_brain_or_reversed_decision(&world);
}

#[test]
fn wiped_servers_do_not_bootstrap_while_one_survivor_exists() {
    for (seed, is_survivor_cut_off) in [(1, false), (2, true), (3, false), (4, true)] {
        let (mut world, nodes) = three_founders(seed, ServerBehaviour::Silent);
        world.run_for(5 * SECOND);

        let survivor = nodes[0];
        let wiped = &nodes[1..];
        for node in wiped {
            world.crash(*node);
        }
        for node in wiped {
            world.wipe(*node);
        }
        if is_survivor_cut_off {
            world.cut(&[survivor], wiped);
        }

        world.start_all(wiped);
        world.run_for(60 * SECOND);
        let expected = if is_survivor_cut_off { "wait" } else { "join" };
        assert!(
            all_decided(&world, wiped, expected),
            "seed {seed}\n{}",
            world.describe()
        );

        world.heal();
        let joined = world.run_until(15 * SECOND, |world| all_decided(world, wiped, "join"));
        assert!(joined.is_some(), "seed {seed}\n{}", world.describe());
        // The survivor keeps its original decision, because its silent server never reports that the cluster exists.
        assert_eq!(world.decision_name(survivor), "bootstrap", "seed {seed}");
        assert_no_split_brain_or_reversed_decision(&world);
    }
}

#[test]
fn server_that_lost_data_never_bootstraps_again() {
    let (mut world, nodes) = three_founders(1, ServerBehaviour::Attached);
    let emptied = nodes[1];
    let intact = [nodes[0], nodes[2]];
    world.run_for(5 * SECOND);

    world.crash(emptied);
    world.lose_server_data(emptied);
    world.start(emptied);
    world.run_for(30 * SECOND);

    // The agent has kept its own state, so it notices the loss. Having a reason means that its decision is to wait.
    assert!(
        matches!(world.reasons(emptied), [Reason::ServerStateLost { .. }]),
        "\n{}",
        world.describe()
    );
    assert_decided(&world, &intact, "resume");
    assert_no_split_brain_or_reversed_decision(&world);
}

#[test]
fn all_servers_leave_in_turn_and_restart() {
    let (mut world, nodes) = three_founders(1, ServerBehaviour::Attached);
    for node in &nodes {
        world.leave(*node);
        world.run_for(5 * SECOND);
    }
    for node in &nodes {
        assert!(!world.is_running(*node), "host {node}");
    }

    world.start_all(&nodes);

    let up = world.run_until(5 * SECOND, |world| {
        all_decided(world, &nodes, "resume")
            && nodes
                .iter()
                .all(|node| world.quorum(*node).status == QuorumStatus::Quorate)
    });
    assert!(up.is_some(), "\n{}", world.describe());
    assert_no_split_brain_or_reversed_decision(&world);
}

#[test]
fn all_servers_restart_at_new_addresses() {
    let (mut world, nodes) = three_founders(1, ServerBehaviour::Attached);
    world.run_for(5 * SECOND);

    let bootstrap_expect = 3;
    let moved = world.add_servers(3, bootstrap_expect);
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
    assert_no_split_brain_or_reversed_decision(&world);
}

/// Starts three servers and a copy of the third, until both report the duplicate id. Returns the simulation and the
/// copy's host.
fn three_founders_and_running_copy_of_one(seed: u64) -> (Simulation, HostIndex) {
    let (mut world, _) = three_founders(seed, ServerBehaviour::Silent);
    let copy = world.add_server(
        SimBootstrapSettings::expect(3),
        vec![Simulation::addr_of(0)],
    );
    world.clone_disk(ORIGINAL, copy);
    world.run_for(SECOND);

    world.start(copy);
    let reported = world.run_until(30 * SECOND, |world| {
        all_decided(world, &[ORIGINAL, copy], "conflict")
    });
    assert!(reported.is_some(), "\n{}", world.describe());
    assert_eq!(
        world.decision_name(0),
        "bootstrap",
        "the other servers must be unaffected"
    );
    (world, copy)
}

/// A new host starts with a copy of a running founder's state directory, and so with its id.
#[test]
fn copied_state_directory_puts_only_its_two_holders_in_conflict() {
    let (mut world, founders) = three_founders(1, ServerBehaviour::Silent);
    let unrelated = founders[0];
    let original = founders[2];
    assert_decided(&world, &founders, "bootstrap");
    let copy = world.add_server(
        SimBootstrapSettings::expect(3),
        vec![Simulation::addr_of(unrelated)],
    );
    world.clone_disk(original, copy);
    world.run_for(SECOND);

    world.start(copy);

    let reported = world.run_until(30 * SECOND, |world| {
        all_decided(world, &[original, copy], "conflict")
    });
    assert!(reported.is_some(), "{}", world.describe());
    assert_eq!(world.decision_name(unrelated), "bootstrap");
}

/// If either of two nodes with the same id stops, the other continues without a restart.
#[test]
fn remaining_duplicate_continues_after_other_stops() {
    for (copy_goes, seed) in
        (0..seed_count::scaled(20)).flat_map(|seed| [(true, seed), (false, seed)])
    {
        let (mut world, copy) = three_founders_and_running_copy_of_one(seed);
        let gone = if copy_goes { copy } else { ORIGINAL };
        let stays = if copy_goes { ORIGINAL } else { copy };

        // By now the peers know the latest generation of each.
        world.run_for(3 * SECOND);
        world.crash(gone);

        // Peers may know the stopped node's generation, so they must learn of a later one at the other address.
        let is_known = |world: &Simulation, node: HostIndex| {
            let member = world.member(node, stays).unwrap();
            member.addr == Simulation::addr_of(stays) && world.quorum(node).voters_alive == 3
        };
        // The conflict is over when the remaining node returns to its original decision, "bootstrap".
        let back = world.run_until(30 * SECOND, |world| {
            world.decision_name(stays) == "bootstrap"
                && OTHER_FOUNDERS.iter().all(|node| is_known(world, *node))
        });
        let seen = world.member(OTHER_FOUNDERS[0], stays);
        let quorum = world.quorum(OTHER_FOUNDERS[0]);
        assert!(
            back.is_some(),
            "seed {seed}, copy stopped: {copy_goes}\n{}\n{seen:?}\n{quorum:?}",
            world.describe()
        );
    }
}

/// Two hosts run with the same node id, so the copy withdraws from the gossip. It resumes when the original disappears.
/// The peers must then list that id at the copy's address, instead of keeping it alive at the original's.
#[test]
fn remaining_duplicate_is_reachable_at_its_own_address() {
    for seed in 0..seed_count::scaled(20) {
        let (mut world, copy) = three_founders_and_running_copy_of_one(seed);
        world.run_for(3 * SECOND);
        let has_withdrawn = |node: HostIndex| world.machine(node).gossip().is_duplicate();
        assert!(!has_withdrawn(ORIGINAL), "seed {seed}");
        assert!(has_withdrawn(copy), "seed {seed}");

        // The cut makes the copy believe that the original is gone, while the other nodes still reach that.
        world.cut(&[ORIGINAL], &[copy]);
        // Its conflict then ends, and it returns to the founder's original decision.
        let conflict_ended = world.run_until(10 * SECOND, |world| {
            world.decision_name(copy) == "bootstrap"
        });
        assert!(
            conflict_ended.is_some(),
            "seed {seed}\n{}",
            world.describe()
        );

        world.crash(ORIGINAL);
        let peers_list_address_of_copy = |world: &Simulation| {
            OTHER_FOUNDERS
                .iter()
                .all(|peer| world.member(*peer, copy).unwrap().addr == Simulation::addr_of(copy))
        };
        let known = world.run_until(10 * SECOND, peers_list_address_of_copy);
        assert!(
            known.is_some(),
            "seed {seed}\n{}\n{:?}",
            world.describe(),
            world.member(OTHER_FOUNDERS[0], ORIGINAL)
        );
    }
}

#[test]
fn servers_crashing_at_every_write_bootstrap_once() {
    for seed in 0..20 {
        let mut world = Simulation::new(seed);
        let bootstrap_expect = 3;
        let nodes = world.add_servers(3, bootstrap_expect);
        // Of a thousand writes, this many crash the agent before they are durable, and as many just after.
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
        assert_no_split_brain_or_reversed_decision(&world);
    }
}

/// One of three servers cannot write its state. It must still rejoin the gossip, but casts no vote that it could
/// forget, so the bootstrap waits.
#[test]
fn agent_with_unwritable_state_gossips_but_does_not_vote() {
    let mut world = Simulation::new(1);
    let bootstrap_expect = 3;
    let nodes = world.add_servers(3, bootstrap_expect);
    let late = nodes[0];
    let healthy = nodes[1];
    let unwritable = nodes[2];
    world.start_all(&[healthy, unwritable]);
    world.run_for(60 * SECOND);
    let epoch_known_to_peers = world.epoch_on_disk(unwritable);
    world.crash(unwritable);

    // An epoch is the timestamp of an identity. Both the stored one and the clock are set back, so the agent restarts
    // with an outdated identity. It must renew that, which normally writes to the disk.
    let hour_ms = 3_600_000;
    let day_ms = 86_400_000;
    world.set_epoch_on_disk(unwritable, Epoch(epoch_known_to_peers.0 - hour_ms));
    world.unix_ms -= day_ms;
    world.start(unwritable);
    world.fail_disk(unwritable);
    let stored_at_failure = world.record(unwritable).clone();
    world.start(late);
    world.run_for(30 * SECOND);

    assert!(
        world.gossip(unwritable).me().epoch() > stored_at_failure.epoch,
        "the node must have renewed its identity"
    );
    assert_eq!(*world.record(unwritable), stored_at_failure);
    let waits_because_of_disk = matches!(world.reasons(unwritable), [Reason::Fault { .. }, ..]);
    assert!(waits_because_of_disk, "\n{}", world.describe());

    // Gossip works, since all agree on the members. The bootstrap needs all three votes, so it waits for the missing
    // one.
    assert!(world.all_agree(&nodes), "{}", world.describe());
    assert_decided(&world, &nodes, "wait");

    // Control: with a new, working disk, the third vote is cast.
    world.crash(unwritable);
    world.wipe(unwritable);
    world.start(unwritable);
    let up = world.run_until(20 * SECOND, |world| all_decided(world, &nodes, "bootstrap"));
    assert!(up.is_some(), "\n{}", world.describe());
    assert_no_split_brain_or_reversed_decision(&world);
}

#[test]
fn departed_crash_looping_server_does_not_block_others() {
    let mut world = Simulation::new(2);
    let bootstrap_expect = 3;
    let nodes = world.add_servers(4, bootstrap_expect);
    let steady = nodes[0];
    let crashing = nodes[1];
    let late = [nodes[2], nodes[3]];

    // Each start leaves another id in the steady host's member list.
    world.start(steady);
    for _ in 0..6 {
        world.start(crashing);
        world.run_for(2 * SECOND);
        world.crash(crashing);
        world.wipe(crashing);
        world.run_for(3 * SECOND);
    }

    for node in late {
        world.start(node);
    }

    let alive = [steady, late[0], late[1]];
    let up = world.run_until(20 * SECOND, |world| all_decided(world, &alive, "bootstrap"));
    assert!(
        up.is_some(),
        "{:?}\n{}",
        world.reasons(steady),
        world.describe()
    );
    assert_no_split_brain_or_reversed_decision(&world);
}
