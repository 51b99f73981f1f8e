//! Simulates providers that list thousands of dead addresses.

use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

use crate::world::Simulation;

/// Returns the address of an unresponsive host. The agent dials 56 of these at a time, for 1.5 s.
fn unresponsive_addr(number: u16) -> SocketAddr {
    let [high, low] = number.to_be_bytes();
    ([192, 0, high, low], 7946).into()
}

/// The agent dials 56 seeds at a time, and each dial times out after 1.5 s. One pass over 4,000 seeds thus takes 107 s.
#[test]
fn thousands_of_unresponsive_seeds_are_all_dialled_and_retried() {
    let seeds: Vec<_> = (0..4_000).map(unresponsive_addr).collect();
    let mut world = Simulation::new(1);
    let alone = world.add_host("chronik", seeds.clone());
    world.traffic.recording = Some(Vec::new());
    world.start(alone);

    let pass_with_margin = Duration::from_secs(160);
    // A pass skips a seed that is still being dialled, so a retry may take two passes.
    for (round, time) in [
        ("first dial", pass_with_margin),
        ("first retry", 2 * pass_with_margin),
        ("second retry", 2 * pass_with_margin),
    ] {
        world.run_for(time);

        let dialled: BTreeSet<_> = world.dialled().collect();
        let missed = seeds.iter().filter(|seed| !dialled.contains(seed)).count();
        assert_eq!(missed, 0, "seeds without a {round}");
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

/// Each change of the seeds starts a retry loop that dials every 1.5 s. At most four such loops may remain after 200
/// changes, or else there would be thousands of dials a minute.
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

    let dials_per_loop = 60_000 / 1_500;
    // Apart from the loops, the agent dials one missing address a second.
    let background_dials = 60;
    let margin = 100;
    let dials = world.dialled().count();
    assert!(
        dials <= 4 * dials_per_loop + background_dials + margin,
        "{dials} in a minute"
    );
    let half_of_one_loop = dials_per_loop / 2;
    assert!(
        dials >= half_of_one_loop,
        "the agent must keep trying: {dials}"
    );
}
