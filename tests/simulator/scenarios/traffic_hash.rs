//! Pins the simulator's traffic for fixed seeds, so that a refactoring can show that it changes no packet.
//!
//! The hash covers the bytes, sender, destination and order of every packet. It does not depend on the commit, the
//! build profile or the enabled features. It does depend on the package version, which agents gossip in their
//! metadata, and on the generator behind `rand`'s `StdRng`.

use std::{fmt::Write as _, fs, path::Path, time::Duration};

use chronik_core::{
    membership::MemberStatus,
    wire::{Key, Keyring},
};

use crate::{
    support::environment,
    world::{HostIndex, Simulation},
};

const GOLDEN: &str = "tests/golden/traffic.txt";
const SECOND: Duration = Duration::from_secs(1);

/// Runs scripted gossip and bootstrap scenarios, and compares a hash of all their packets with a committed file.
#[test]
fn traffic_for_fixed_seeds_is_unchanged() {
    let mut actual = format!("version {}\n", env!("CARGO_PKG_VERSION"));
    for seed in 1..=3 {
        let keyring = Keyring::single(Key::new([1; 32].into()));
        let runs = [
            ("plain gossip", gossip(seed, None)),
            ("encrypted gossip", gossip(seed, Some(keyring))),
            ("bootstrap", bootstrap(seed)),
        ];
        for (name, world) in runs {
            let datagrams = world.traffic.datagrams;
            let hash = world.traffic_hash.hash();
            writeln!(
                actual,
                "{name}, seed {seed}: {datagrams} datagrams, hash {hash:016x}"
            )
            .unwrap();
        }
    }

    let path = Path::new("../..").join(GOLDEN);
    if environment::text("UPDATE_TRAFFIC").is_some() {
        fs::write(&path, &actual).unwrap();
    }

    let expected = fs::read_to_string(&path).unwrap();
    assert!(
        actual == expected,
        "the simulator's traffic differs from {GOLDEN}. A refactoring must not change it. After a deliberate \
         change to the protocol, the simulator, the package version or `rand`, run this test once with \
         UPDATE_TRAFFIC=1 and commit the file.\n\nexpected:\n{expected}\nactual:\n{actual}"
    );
}

/// Runs seven members through packet loss, a crash, a restart, a partition, a pause, a leave and reaping.
fn gossip(seed: u64, keyring: Option<Keyring>) -> Simulation {
    let mut world = Simulation::new(seed);
    world.keyring = keyring;
    world.timing.reap_left = 5 * SECOND;
    world.network.loss = 0.1;
    let nodes = world.add_hosts(7, "chronik");
    let (&last, others) = nodes.split_last().unwrap();
    world.start_all(&nodes);
    world.run_for(10 * SECOND);
    world.network.loss = 0.0;
    converge(&mut world, &nodes);

    world.crash(last);
    await_status(&mut world, others, last, MemberStatus::Failed);
    world.start(last);
    converge(&mut world, &nodes);

    world.cut(&nodes[..4], &nodes[4..]);
    await_status(&mut world, &nodes[..4], 4, MemberStatus::Failed);
    world.run_for(5 * SECOND);
    world.heal();
    converge(&mut world, &nodes);

    world.pause(last);
    await_status(&mut world, others, last, MemberStatus::Failed);
    world.resume(last);
    converge(&mut world, &nodes);

    world.leave(last);
    await_status(&mut world, others, last, MemberStatus::Left);
    world.run_for(10 * SECOND);
    assert_eq!(
        world.gossip(0).statuses().count(),
        6,
        "the member that left was not reaped"
    );
    world
}

/// Bootstraps a cluster of three servers under packet loss.
fn bootstrap(seed: u64) -> Simulation {
    let mut world = Simulation::new(seed);
    world.network.loss = 0.05;
    let nodes = world.add_servers(3, 3);
    world.bootstrap(&nodes, 60 * SECOND);
    world
}

#[track_caller]
fn converge(world: &mut Simulation, nodes: &[HostIndex]) {
    let took = world.run_until(60 * SECOND, |world| world.all_agree(nodes));
    assert!(took.is_some(), "the members did not converge");
}

#[track_caller]
fn await_status(
    world: &mut Simulation,
    observers: &[HostIndex],
    subject: HostIndex,
    status: MemberStatus,
) {
    let took = world.run_until(60 * SECOND, |world| {
        world.all_report_status(observers, subject, status)
    });
    assert!(took.is_some(), "node {subject} did not become {status:?}");
}
