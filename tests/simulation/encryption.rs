//! Simulates encrypted clusters: they form, rotate their keys, and ignore nodes that lack the key.

use std::time::Duration;

use chronik_core::{
    membership::MemberStatus::Failed,
    wire::{Key, KeyChange, Keyring},
};

use crate::sim::{HostIndex, Simulation};

const SECOND: Duration = Duration::from_secs(1);

fn key(number: u8) -> Key {
    Key::new([number; 32].into())
}

fn keyring(sends: u8, others: &[u8]) -> Keyring {
    let mut keyring = Keyring::single(key(sends));
    others
        .iter()
        .for_each(|other| keyring.install(key(*other)).unwrap());
    keyring
}

fn cluster(seed: u64, count: usize) -> (Simulation, Vec<HostIndex>) {
    let mut world = Simulation::new(seed);
    world.keyring = Some(keyring(1, &[]));
    let nodes = world.add_hosts(count, "chronik");
    world.start_all(&nodes);
    let formed = world.run_until(10 * SECOND, |world| world.all_agree(&nodes));
    assert!(
        formed.is_some(),
        "{count} nodes, seed {seed}: did not form within 10 s"
    );
    (world, nodes)
}

#[test]
fn encrypted_clusters_form_despite_loss() {
    for (count, seeds) in [(2, 5), (3, 5), (10, 3), (30, 1)] {
        for (loss, limit) in [(0.0, 3), (0.1, 10), (0.3, 30)] {
            for seed in 0..seeds {
                let mut world = Simulation::new(seed);
                (world.network.loss, world.keyring) = (loss, Some(keyring(1, &[])));
                let nodes = world.add_hosts(count, "chronik");
                world.start_all(&nodes);
                let formed = world.run_until(limit * SECOND, |world| {
                    if loss > 0.0 {
                        world.all_know_each_other(&nodes)
                    } else {
                        world.all_agree(&nodes)
                    }
                });
                assert!(
                    formed.is_some(),
                    "{count} nodes, {loss} lost, seed {seed}: not within {limit} s"
                );
            }
        }
    }
}

#[test]
fn missing_proof_causes_no_suspicion_in_healthy_cluster() {
    let (mut world, nodes) = cluster(7, 20);
    world.run_for(60 * SECOND);
    assert!(world.all_agree(&nodes));
    assert!(
        !world
            .history
            .changes
            .iter()
            .any(|change| change.status == Failed),
        "a member was declared failed"
    );
}

fn crash_and_restart(seed: u64) {
    let (mut world, nodes) = cluster(seed, 5);
    world.crash(4);
    let failed = |world: &Simulation| {
        nodes[..4]
            .iter()
            .all(|node| world.status(*node, 4) == Some(Failed))
    };
    assert!(
        world.run_until(20 * SECOND, failed).is_some(),
        "the crash is not noticed"
    );
    world.start(4);
    assert!(
        world
            .run_until(10 * SECOND, |world| world.all_agree(&nodes))
            .is_some(),
        "the member did not rejoin"
    );
}

#[test]
fn crashed_member_fails_and_rejoins_after_restart() {
    crash_and_restart(3);
}

fn check_partition_heals(seed: u64) {
    let (mut world, nodes) = cluster(seed, 6);
    world.cut(&nodes[..3], &nodes[3..]);
    world.run_for(60 * SECOND);
    assert_eq!(world.status(0, 5), Some(Failed));
    world.heal();
    assert!(
        world
            .run_until(30 * SECOND, |world| world.all_agree(&nodes))
            .is_some(),
        "the partition did not heal"
    );
}

#[test]
fn partition_heals() {
    check_partition_heals(4);
}

fn check_foreign_key(seed: u64, theirs: Option<u8>) {
    let theirs = theirs.map(|key| keyring(key, &[]));
    let (mut world, nodes) = cluster(seed, 3);
    world.keyring = theirs.clone();
    let outsider = world.add_host("chronik", vec![Simulation::addr_of(0)]);
    world.start(outsider);
    world.run_for(60 * SECOND);
    assert!(
        world.all_agree(&nodes),
        "the members must list only each other"
    );
    assert!(
        nodes
            .iter()
            .all(|node| world.status(*node, outsider).is_none())
    );
    assert_eq!(world.gossip(outsider).membership().members.len(), 1);
    let seen = world
        .gossip(0)
        .stranger()
        .expect("a rejected peer is recorded")
        .why
        .to_string();
    match theirs {
        Some(keys) => assert!(seen.contains(&keys.sending().id().to_string()), "{seen}"),
        None => assert!(seen.starts_with("it is not encrypted"), "{seen}"),
    }
}

#[test]
fn node_with_wrong_or_no_key_is_excluded_and_both_sides_report_it() {
    for theirs in [Some(2), None] {
        check_foreign_key(5, theirs);
    }
}

/// Rotates the key while one member is down. That member can rejoin as long as the others keep the old key, but is not
/// given the new one. Once they remove the old key, both sides report the mismatch.
fn check_down_during_rotation(seed: u64) {
    let (mut world, nodes) = cluster(seed, 8);
    world.crash(7);
    for step in [keyring(1, &[2]), keyring(2, &[1])] {
        for node in 0..7 {
            world.set_keyring(node, &step);
            // Members rotate one after the other, not in one moment.
            world.run_for(SECOND);
        }
    }
    world.run_for(100 * SECOND);
    assert!(
        world.all_agree(&nodes[..7]),
        "the rotation split the running members"
    );
    world.keyring = Some(keyring(1, &[]));
    world.start(7);
    let back = world.run_until(10 * SECOND, |world| world.all_agree(&nodes));
    assert!(back.is_some(), "seed {seed}: the member did not rejoin");
    let changes = world.history.changes.len();
    world.run_for(60 * SECOND);
    assert!(world.all_agree(&nodes), "seed {seed}");
    assert!(
        !world.history.changes[changes..]
            .iter()
            .any(|change| change.status == Failed),
        "seed {seed}: a member was declared failed"
    );
    let keys = world.gossip(7).keyring().unwrap().ids().count();
    assert_eq!(keys, 1, "a member with the old key has learnt the new one");
    for node in 0..7 {
        world.set_keyring(node, &keyring(2, &[]));
    }
    assert!(
        world
            .run_until(30 * SECOND, |world| world.status(0, 7) == Some(Failed))
            .is_some()
    );
    let why = |node, key: u8| {
        let why = world
            .gossip(node)
            .stranger()
            .expect("a rejected peer is recorded")
            .why
            .to_string();
        assert!(
            why.starts_with(&format!(
                "wrong key: it is encrypted under key {}",
                self::key(key).id()
            )),
            "{why}"
        );
    };
    why(0, 1);
    why(7, 2);
    world.set_keyring(7, &keyring(2, &[]));
    assert!(
        world
            .run_until(60 * SECOND, |world| world.all_agree(&nodes))
            .is_some(),
        "seed {seed}: the member did not rejoin with the new key"
    );
}

#[test]
fn member_down_during_rotation_can_rejoin() {
    for seed in 0..2 {
        check_down_during_rotation(seed);
    }
}

fn replay(seed: u64, restarted: bool) {
    let (mut world, nodes) = cluster(seed, 4);
    world.traffic.recording = Some(Vec::new());
    world.run_for(20 * SECOND);
    // The recording also includes this node's leave message and shutdown.
    world.leave(3);
    world.run_for(40 * SECOND);
    let tape = world.traffic.recording.take().unwrap();
    assert!(tape.len() > 100, "{} packets", tape.len());
    if restarted {
        world.crash(0);
        world.start(0);
        world.crash(1);
        world.start(1);
        assert!(
            world
                .run_until(10 * SECOND, |world| world.all_agree(&nodes[..3]))
                .is_some()
        );
    }
    let before: Vec<_> = (0..3)
        .map(|node| world.gossip(node).membership().index)
        .collect();
    assert_eq!(world.replay(&tape), 0, "old requests were answered");
    let after: Vec<_> = (0..3)
        .map(|node| world.gossip(node).membership().index)
        .collect();
    assert_eq!(before, after, "restarted: {restarted}");
    let replayed: u64 = (0..3)
        .map(|node| world.gossip(node).counters().replayed)
        .sum();
    assert!(replayed > 100, "only {replayed} were recognised");
}

#[test]
fn replayed_datagrams_have_no_effect() {
    for restarted in [false, true] {
        replay(8, restarted);
    }
}

/// Rotates the key under 10 % packet loss, with one member that is down at first and is updated once it is back.
fn check_key_rotation(seed: u64) {
    let (mut world, nodes) = cluster(seed, 10);
    world.network.loss = 0.1;
    world.crash(9);
    let settle = |world: &mut Simulation, change: Option<&KeyChange>| {
        for _ in 0..20 {
            let answers = world.query_keys(0, change.cloned());
            if answers.iter().all(|answer| {
                answer
                    .state
                    .as_ref()
                    .is_ok_and(|state| change.is_none_or(|change| change.is_done(&state.keys)))
            }) {
                return;
            }
        }
        panic!("{change:?} is not done");
    };
    let (new, old) = (key(2), key(1).id());
    world.run_for(30 * SECOND);
    let answers = world.query_keys(0, Some(KeyChange::Install(new.clone())));
    let missing: Vec<_> = answers
        .iter()
        .filter(|answer| answer.state.is_err())
        .collect();
    assert_eq!(missing.len(), 1, "{missing:?}");
    world.keyring = Some(keyring(1, &[]));
    world.start(9);
    assert!(
        world
            .run_until(20 * SECOND, |world| world.all_know_each_other(&nodes))
            .is_some()
    );
    for change in [
        KeyChange::Install(new.clone()),
        KeyChange::Use(new.id()),
        KeyChange::Remove(old),
    ] {
        settle(&mut world, Some(&change));
    }
    world.network.loss = 0.0;
    assert!(
        world
            .run_until(30 * SECOND, |world| world.all_agree(&nodes))
            .is_some()
    );
    for node in nodes {
        assert_eq!(world.gossip(node).key_state().unwrap().keys, [new.id()]);
    }
}

#[test]
fn key_rotation_reaches_all_members() {
    check_key_rotation(9);
}
