//! Simulates encrypted clusters: they form, rotate their keys, and ignore nodes that lack the key.

use std::time::Duration;

use chronik_core::{
    membership::MemberStatus::Failed,
    wire::{Key, KeyChange, Keyring},
};

use crate::world::{HostIndex, Simulation};

const SECOND: Duration = Duration::from_secs(1);
/// The number of the key with which every cluster starts.
const FIRST_KEY: u8 = 1;
const SECOND_KEY: u8 = 2;

pub(super) fn key(number: u8) -> Key {
    Key::new([number; 32].into())
}

/// Returns a keyring that sends with the key numbered `sends`, and also accepts `others`.
fn keyring(sends: u8, others: &[u8]) -> Keyring {
    let mut keyring = Keyring::single(key(sends));
    for other in others {
        keyring.install(key(*other)).unwrap();
    }
    keyring
}

fn encrypted_cluster(seed: u64, count: usize) -> (Simulation, Vec<HostIndex>) {
    let mut world = Simulation::new(seed);
    world.keyring = Some(keyring(FIRST_KEY, &[]));
    let nodes = world.add_hosts(count, "chronik");
    world.start_all(&nodes);
    let formed = world.run_until(10 * SECOND, |world| world.all_agree(&nodes));
    assert!(
        formed.is_some(),
        "{count} nodes, seed {seed}: did not form within 10 s"
    );
    (world, nodes)
}

/// Returns why `node` last rejected a peer's packet.
fn last_rejection_reason(world: &Simulation, node: HostIndex) -> String {
    let rejected = world.gossip(node).stranger();
    rejected
        .expect("a rejected peer is recorded")
        .why
        .to_string()
}

#[test]
fn encrypted_clusters_form_despite_loss() {
    for (count, seeds) in [(2, 5), (3, 5), (10, 3), (30, 1)] {
        for (loss, limit_s) in [(0.0, 3), (0.1, 10), (0.3, 30)] {
            for seed in 0..seeds {
                let mut world = Simulation::new(seed);
                world.network.loss = loss;
                world.keyring = Some(keyring(FIRST_KEY, &[]));
                let nodes = world.add_hosts(count, "chronik");

                world.start_all(&nodes);

                // While packets are lost, some member is under suspicion at almost every moment.
                let formed = world.run_until(limit_s * SECOND, |world| {
                    if loss > 0.0 {
                        world.all_know_each_other(&nodes)
                    } else {
                        world.all_agree(&nodes)
                    }
                });
                assert!(
                    formed.is_some(),
                    "{count} nodes, {loss} lost, seed {seed}: not within {limit_s} s"
                );
            }
        }
    }
}

/// To rule out replays, a member challenges an unknown peer to prove that its packets are fresh. That delays the first
/// contacts in a new cluster, but must not get anyone declared failed.
#[test]
fn missing_proof_causes_no_failure_in_healthy_cluster() {
    let seed = 7;
    let (mut world, nodes) = encrypted_cluster(seed, 20);

    world.run_for(60 * SECOND);

    let challenges: u64 = nodes
        .iter()
        .map(|node| world.gossip(*node).counters().challenged)
        .sum();
    assert!(challenges > 0, "no member lacked a proof");
    assert!(world.all_agree(&nodes));
    assert_eq!(world.history.failures().next(), None);
}

#[test]
fn crashed_member_fails_and_rejoins_after_restart() {
    let seed = 3;
    let (mut world, nodes) = encrypted_cluster(seed, 5);
    let (&crashed, others) = nodes.split_last().unwrap();

    world.crash(crashed);
    let noticed = world.run_until(20 * SECOND, |world| {
        world.all_report_status(others, crashed, Failed)
    });
    assert!(noticed.is_some(), "the crash is not noticed");

    world.start(crashed);
    let rejoined = world.run_until(10 * SECOND, |world| world.all_agree(&nodes));
    assert!(rejoined.is_some(), "the member did not rejoin");
}

#[test]
fn partition_heals() {
    let seed = 4;
    let (mut world, nodes) = encrypted_cluster(seed, 6);
    let (one_side, other_side) = nodes.split_at(3);

    world.cut(one_side, other_side);
    world.run_for(60 * SECOND);
    assert_eq!(world.status(one_side[0], other_side[2]), Some(Failed));

    world.heal();
    let healed = world.run_until(30 * SECOND, |world| world.all_agree(&nodes));
    assert!(healed.is_some(), "the partition did not heal");
}

#[test]
fn node_with_wrong_or_no_key_is_excluded_and_reported() {
    let seed = 5;
    for (case, outsiders_keys) in [
        ("wrong key", Some(keyring(SECOND_KEY, &[]))),
        ("no key", None),
    ] {
        let (mut world, nodes) = encrypted_cluster(seed, 3);
        let contacted = nodes[0];
        world.keyring = outsiders_keys.clone();
        let outsider = world.add_host("chronik", vec![Simulation::addr_of(contacted)]);

        world.start(outsider);
        world.run_for(60 * SECOND);

        assert!(
            world.all_agree(&nodes),
            "{case}: the members must list only each other"
        );
        for node in &nodes {
            assert_eq!(world.status(*node, outsider), None, "{case}: n{node}");
        }
        assert_eq!(
            world.gossip(outsider).membership().members.len(),
            1,
            "{case}"
        );

        let reason = last_rejection_reason(&world, contacted);
        match outsiders_keys {
            Some(keys) => assert!(
                reason.contains(&keys.sending().id().to_string()),
                "{reason}"
            ),
            None => assert!(reason.starts_with("it is not encrypted"), "{reason}"),
        }
    }
}

/// Rotates the key while one member is down. That member can rejoin as long as the others keep the old key, but is not
/// given the new one. Once they remove the old key, both sides report the mismatch.
/// `keyring` takes the key to send with, and then the other keys to accept.
#[test]
fn member_down_during_rotation_can_rejoin() {
    for seed in 0..2 {
        let (mut world, nodes) = encrypted_cluster(seed, 8);
        let (&absent, others) = nodes.split_last().unwrap();
        world.crash(absent);

        let new_key_installed = keyring(FIRST_KEY, &[SECOND_KEY]);
        let new_key_in_use = keyring(SECOND_KEY, &[FIRST_KEY]);
        for step in [new_key_installed, new_key_in_use] {
            for &node in others {
                world.set_keyring(node, &step);
                // Members rotate one after the other, not in one moment.
                world.run_for(SECOND);
            }
        }
        world.run_for(100 * SECOND);
        assert!(
            world.all_agree(others),
            "the rotation split the running members"
        );

        // The absent member restarts with only the old key.
        world.keyring = Some(keyring(FIRST_KEY, &[]));
        world.start(absent);
        let back = world.run_until(10 * SECOND, |world| world.all_agree(&nodes));
        assert!(back.is_some(), "seed {seed}: the member did not rejoin");

        let changes_until_rejoin = world.history.changes.len();
        world.run_for(60 * SECOND);
        assert!(world.all_agree(&nodes), "seed {seed}");
        assert!(
            !world.history.changes[changes_until_rejoin..]
                .iter()
                .any(|change| change.status == Failed),
            "seed {seed}: a member was declared failed"
        );
        let keys = world.gossip(absent).keyring().unwrap().ids().count();
        assert_eq!(keys, 1, "a member with the old key has learnt the new one");

        let only_new_key = keyring(SECOND_KEY, &[]);
        for &node in others {
            world.set_keyring(node, &only_new_key);
        }
        let excluded = world.run_until(30 * SECOND, |world| {
            world.status(others[0], absent) == Some(Failed)
        });
        assert!(excluded.is_some(), "seed {seed}");
        for (node, rejected_key) in [(others[0], FIRST_KEY), (absent, SECOND_KEY)] {
            let reason = last_rejection_reason(&world, node);
            let key_id = key(rejected_key).id();
            let expected = format!("wrong key: it is encrypted under key {key_id}");
            assert!(reason.starts_with(&expected), "seed {seed}: {reason}");
        }

        world.set_keyring(absent, &only_new_key);
        let back = world.run_until(60 * SECOND, |world| world.all_agree(&nodes));
        assert!(
            back.is_some(),
            "seed {seed}: the member did not rejoin with the new key"
        );
    }
}

/// Records a minute of traffic and sends it again, also to members that have restarted since.
#[test]
fn replayed_datagrams_have_no_effect() {
    // Enough traffic to make the test meaningful.
    let min_packets: u8 = 100;
    let seed = 8;
    for restarted in [false, true] {
        let (mut world, nodes) = encrypted_cluster(seed, 4);
        let (&leaver, others) = nodes.split_last().unwrap();
        world.traffic.recording = Some(Vec::new());
        world.run_for(20 * SECOND);
        // The recording also includes this node's leave message and shutdown.
        world.leave(leaver);
        world.run_for(40 * SECOND);
        let recorded = world.traffic.recording.take().unwrap();
        assert!(
            recorded.len() > usize::from(min_packets),
            "{} packets",
            recorded.len()
        );

        if restarted {
            for node in &others[..2] {
                world.crash(*node);
                world.start(*node);
            }
            let rejoined = world.run_until(10 * SECOND, |world| world.all_agree(others));
            assert!(rejoined.is_some());
        }

        let list_versions_before: Vec<_> = others
            .iter()
            .map(|node| world.gossip(*node).membership().index)
            .collect();
        let requests_served = world.replay(&recorded);

        assert_eq!(requests_served, 0, "restarted: {restarted}");
        let list_versions_after: Vec<_> = others
            .iter()
            .map(|node| world.gossip(*node).membership().index)
            .collect();
        assert_eq!(
            list_versions_before, list_versions_after,
            "restarted: {restarted}"
        );
        let dropped_as_replays: u64 = others
            .iter()
            .map(|node| world.gossip(*node).counters().replayed)
            .sum();
        assert!(
            dropped_as_replays > u64::from(min_packets),
            "only {dropped_as_replays} were recognised"
        );
    }
}

/// Rotates the key under 10 % packet loss, with one member that is down at first and is updated once it is back.
#[test]
fn key_rotation_reaches_all_members() {
    let seed = 9;
    let (mut world, nodes) = encrypted_cluster(seed, 10);
    let coordinator = nodes[0];
    let absent = nodes[9];
    // All members start with this key.
    let old = key(FIRST_KEY).id();
    let new = key(SECOND_KEY);
    world.network.loss = 0.1;
    world.crash(absent);
    world.run_for(30 * SECOND);

    // The coordinator asks every member to install the new key.
    let answers = world.query_keys(coordinator, Some(KeyChange::Install(new.clone())));
    let missing: Vec<_> = answers
        .iter()
        .filter(|answer| answer.state.is_err())
        .collect();
    assert_eq!(
        missing.len(),
        1,
        "only the absent member may fail to answer: {missing:?}"
    );

    // The absent member restarts with only the old key.
    world.keyring = Some(keyring(FIRST_KEY, &[]));
    world.start(absent);
    let rejoined = world.run_until(20 * SECOND, |world| world.all_know_each_other(&nodes));
    assert!(rejoined.is_some());

    for change in [
        KeyChange::Install(new.clone()),
        KeyChange::Use(new.id()),
        KeyChange::Remove(old),
    ] {
        repeat_until_all_confirm(&mut world, coordinator, &change);
    }
    world.network.loss = 0.0;

    let converged = world.run_until(30 * SECOND, |world| world.all_agree(&nodes));
    assert!(converged.is_some());
    for node in nodes {
        assert_eq!(
            world.gossip(node).key_state().unwrap().keys,
            [new.id()],
            "n{node}"
        );
    }
}

fn repeat_until_all_confirm(world: &mut Simulation, coordinator: HostIndex, change: &KeyChange) {
    for _ in 0..20 {
        let answers = world.query_keys(coordinator, Some(change.clone()));
        let is_done = answers.iter().all(|answer| {
            answer
                .state
                .as_ref()
                .is_ok_and(|state| change.is_done(&state.keys))
        });
        if is_done {
            return;
        }
    }
    panic!("{change:?} is not done");
}
