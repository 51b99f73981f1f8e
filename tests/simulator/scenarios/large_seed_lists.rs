//! Simulates providers that list thousands of dead addresses.

use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

use crate::world::Simulation;

/// Returns the address of an unresponsive host. The agent dials 56 of these at a time, for 1.5 s.
fn unresponsive_addr(number: u16) -> SocketAddr {
    let [high, low] = number.to_be_bytes();
    ([192, 0, high, low], 7946).into()
}

#[test]
fn thousands_of_unresponsive_seeds_are_all_dialled_and_retried() {
    let seeds: Vec<_> = (0..4_000).map(unresponsive_addr).collect();
    let mut world = Simulation::new(1);
    let alone = world.add_host("chronik", seeds.clone());
    world.traffic.recording = Some(Vec::new());
    world.start(alone);

    // Each round takes 4,000 / 56 * 1.5 s = 107 s, and some for its beginning; an address
    // that is still being dialled when the next one begins is left to the one after that.
    for round in 0..3 {
        world.run_for(Duration::from_secs(if round == 0 { 160 } else { 320 }));

        let dialled: BTreeSet<_> = world.dialled().collect();
        let missed = seeds.iter().filter(|seed| !dialled.contains(seed)).count();
        assert_eq!(
            missed, 0,
            "seeds not dialled in round {round}, out of 4,000"
        );
        world.traffic.recording = Some(Vec::new());
    }
}

#[test]
fn new_live_seed_is_found_promptly_among_unresponsive_ones() {
    let mut world = Simulation::new(2);
    let live_seed = world.add_host("chronik", vec![]);
    let alone = world.add_host("chronik", (0..4_000).map(unresponsive_addr).collect());
    let nodes = [live_seed, alone];
    world.start(live_seed);
    world.start(alone);
    world.run_for(Duration::from_secs(10));

    world.drive_gossip(alone, |gossip, now| {
        gossip.set_seeds(
            (0..4_000)
                .map(unresponsive_addr)
                .chain([Simulation::addr_of(live_seed)]),
            now,
        );
    });

    // The dials under way have to end first.
    let joined = world.run_until(Duration::from_secs(2), |world| world.all_agree(&nodes));
    assert!(joined.is_some());
}

/// Each change of the seeds starts a sequence of join rounds. These sequences must not pile up.
#[test]
fn dial_rate_stays_bounded_as_seeds_are_added() {
    let mut world = Simulation::new(3);
    // None of their processes runs, and their hosts refuse connections.
    let hosts = world.add_hosts(201, "chronik");
    let alone = hosts[200];
    world.start(alone);

    for seed in &hosts[..200] {
        world.drive_gossip(alone, |gossip, now| {
            gossip.set_seeds([Simulation::addr_of(*seed)], now)
        });
        world.run_for(Duration::from_secs(1));
    }

    world.traffic.recording = Some(Vec::new());
    world.run_for(Duration::from_secs(60));

    // Only four sequences may go on, each with a dial every 1.5 s, and once a second a missing address is dialled. That
    // makes about 220 dials, whereas 200 sequences would make thousands.
    let dials = world.dialled().count();
    assert!((20..=320).contains(&dials), "{dials} in a minute");
}
