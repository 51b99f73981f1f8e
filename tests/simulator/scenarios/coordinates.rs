//! Tests network coordinates, which each node computes for itself, in simulation.

use std::time::Duration;

use chronik_core::membership::Coordinate;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use crate::world::{HostIndex, Simulation, network::CoordinateForger};

/// The number of probes after which the estimates are checked.
const PROBES: u32 = 200;
const SECOND: Duration = Duration::from_secs(1);
/// Mean round-trip delay that the two hosts add to the network latency, in seconds.
const HOST_DELAY_S: f64 = 0.0012;

/// Starts twenty nodes at random positions in a square, 1 to 80 ms apart.
fn cluster_on_plane(seed: u64) -> (Simulation, Vec<HostIndex>) {
    let mut world = Simulation::new(seed);
    let nodes = world.add_hosts(20, "chronik");
    let mut rng = StdRng::seed_from_u64(seed);
    let mut places: Vec<[f64; 2]> = Vec::new();
    while places.len() < nodes.len() {
        let place = [rng.random_range(0.0..56.0), rng.random_range(0.0..56.0)];
        if places
            .iter()
            .all(|[x, y]| (x - place[0]).hypot(y - place[1]) >= 1.0)
        {
            places.push(place);
        }
    }
    world.network.positions = places.into_iter().enumerate().collect();
    world.start_all(&nodes);
    (world, nodes)
}

/// Returns the relative errors of every node's round-trip estimates for every pair of `nodes`, in ascending order.
fn sorted_relative_rtt_errors(world: &mut Simulation, nodes: &[HostIndex]) -> Vec<f64> {
    let mut errors = Vec::new();
    for observer in nodes {
        let seen: Vec<_> = nodes
            .iter()
            .map(|node| world.member(*observer, *node).unwrap().coordinate)
            .collect();
        for (at, one) in nodes.iter().enumerate() {
            for (to, other) in nodes.iter().enumerate().skip(at + 1) {
                let truth =
                    world.network.distance(*one, *other).unwrap().as_secs_f64() + HOST_DELAY_S;
                let estimate = seen[at]
                    .unwrap()
                    .round_trip(&seen[to].unwrap())
                    .as_secs_f64();
                errors.push((estimate - truth).abs() / truth);
            }
        }
    }
    errors.sort_by(f64::total_cmp);
    errors
}

/// Twenty nodes are 1 to 80 ms apart. An error of 0.15 means that an estimate is 15 % off the true round trip.
#[test]
fn rtt_estimates_converge_within_200_probes() {
    for seed in 0..5 {
        let (mut world, nodes) = cluster_on_plane(seed);

        world.run_for(world.timing.probe_period * PROBES);

        let errors = sorted_relative_rtt_errors(&mut world, &nodes);
        let median = errors[errors.len() / 2];
        let p90 = errors[errors.len() * 9 / 10];
        println!("seed {seed}: median {median:.3}, 90th percentile {p90:.3}");
        assert!(median < 0.15, "seed {seed}: the median is {median}");
        assert!(p90 < 0.5, "seed {seed}: the 90th percentile is {p90}");
    }
}

/// One of twenty nodes lies about its position. The median error of the round-trip estimates among the others must
/// stay below 20 %.
#[test]
fn false_coordinates_do_not_distort_other_nodes() {
    let encode = |position, height| {
        let claimed_error = 0.0;
        Coordinate::new(position, height, claimed_error)
            .unwrap()
            .to_bytes()
    };
    // Positions are in seconds. These are valid, but the true round trips are at most 80 ms.
    let far = encode([1.9, 1.9, -1.9], 0.6);
    let elsewhere = encode([-1.9, 0.0, 1.9], 0.0);
    let out_of_range = [0x7f; 12];

    for (lies, is_valid) in [
        (vec![far], true),
        (vec![far, elsewhere], true),
        (vec![out_of_range], false),
    ] {
        for seed in 0..3 {
            let (mut world, nodes) = cluster_on_plane(seed);
            let (&liar, honest) = nodes.split_last().unwrap();
            world.network.liar = Some(CoordinateForger {
                node: liar,
                false_coordinates: lies.clone(),
            });

            world.run_for(world.timing.probe_period * PROBES);

            let received = world.member(honest[0], liar).unwrap().coordinate;
            assert_eq!(
                received.is_some(),
                is_valid,
                "seed {seed}: only invalid coordinates are rejected"
            );
            assert!(
                world.all_agree(&nodes),
                "seed {seed}: false coordinates must not cause failures"
            );

            let errors = sorted_relative_rtt_errors(&mut world, honest);
            let median = errors[errors.len() / 2];
            println!(
                "seed {seed}, {} false coordinates: median {median:.3}",
                lies.len()
            );
            assert!(median < 0.2, "seed {seed}: the median is {median}");
        }
    }
}

/// Bytes that a coordinate takes in a datagram: two of length, one of kind, twelve of coordinate.
const COORDINATE_BYTES: f64 = 15.0;

#[test]
fn coordinates_add_little_idle_traffic() {
    let mut world = Simulation::new(1);
    let nodes = world.add_hosts(10, "chronik");
    world.start_all(&nodes);
    world.run_for(120 * SECOND);

    // Count the coordinates that the ten nodes send in a minute.
    world.traffic.coordinates = Some(0);
    world.run_for(60 * SECOND);

    let count = u32::try_from(world.traffic.coordinates.unwrap()).unwrap();
    let bytes_per_node = f64::from(count) * COORDINATE_BYTES / nodes.len() as f64;
    let bytes_per_second = bytes_per_node / 60.0;
    println!("{bytes_per_second:.1} B/s");
    assert!(count > 0);
    assert!(bytes_per_second < 15.0, "{bytes_per_second} B/s per node");
}
