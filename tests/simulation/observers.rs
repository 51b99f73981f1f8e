//! Simulates three servers among many observers, which must follow the bootstrap at a cost that stays small.

use std::time::Duration;

use chronik_core::{bootstrap::ClusterId, node::Role};
use serde_json::json;

use crate::{
    sim::{HostIndex, Simulation, servers::SimBootstrapSettings},
    simulation::detector_experiments::print_result,
};

const SECOND: Duration = Duration::from_secs(1);

/// Returns three servers and `count - 3` observers that have not been started.
pub(super) fn cluster(count: usize, seed: u64) -> (Simulation, Vec<HostIndex>) {
    let mut world = Simulation::new(seed);
    world.history.only_failures = true;
    let mut nodes = world.add_servers(3, 3);
    nodes.iter().for_each(|node| world.attach_server(*node));
    let seeds: Vec<_> = nodes
        .iter()
        .map(|node| Simulation::addr_of(*node))
        .collect();
    let observer = SimBootstrapSettings {
        role: Role::Observer,
        ..SimBootstrapSettings::expect(0)
    };
    nodes.extend((3..count).map(|_| world.add_server(observer.clone(), seeds.clone())));
    (world, nodes)
}

fn established(world: &Simulation, node: HostIndex) -> Option<ClusterId> {
    world
        .machine(node)
        .founding()
        .cluster
        .as_ref()
        .filter(|cluster| cluster.established)
        .map(|cluster| cluster.id)
}

fn bootstrap(world: &mut Simulation, nodes: &[HostIndex]) -> ClusterId {
    world.start_all(nodes);
    let all_know =
        |world: &Simulation| nodes.iter().all(|node| established(world, *node).is_some());
    world
        .run_until(20 * SECOND, all_know)
        .expect("every member learns of the cluster");
    established(world, 0).unwrap()
}

#[test]
fn observers_follow_the_servers_and_announce_the_cluster_only_without_them() {
    let (mut world, nodes) = cluster(30, 0);
    let id = bootstrap(&mut world, &nodes);
    let announced = |world: &Simulation, node: &HostIndex| world.member(3, *node).unwrap().founding;
    world.run_for(30 * SECOND);
    for node in &nodes[3..] {
        let summary = announced(&world, node);
        assert_eq!((summary.cluster_id, summary.knowledge), (None, None));
        assert_eq!(
            world.record(*node).founding.knowledge,
            world.record(0).founding.knowledge
        );
    }
    nodes[..3].iter().for_each(|server| world.crash(*server));
    world.run_for(5 * SECOND);
    for summary in nodes[3..].iter().map(|node| announced(&world, node)) {
        assert!(
            summary.cluster_id == Some(id) && summary.knowledge.is_some(),
            "{summary:?}"
        );
    }
}

/// The observers are the only record of the cluster, and have not announced it yet. One of them is a seed.
#[test]
fn observers_stop_a_second_bootstrap_after_all_servers_are_wiped() {
    for (wait, seed) in [0, 30]
        .into_iter()
        .flat_map(|wait| (0..10).map(move |seed| (wait, seed)))
    {
        let (mut world, nodes) = cluster(20, seed);
        let id = bootstrap(&mut world, &nodes);
        world.run_for(wait * SECOND);
        for server in &nodes[..3] {
            world.crash(*server);
            world.wipe(*server);
            world.set_seeds(
                *server,
                nodes[..4]
                    .iter()
                    .map(|node| Simulation::addr_of(*node))
                    .collect(),
            );
        }
        world.start_all(&nodes[..3]);
        world.run_for(60 * SECOND);
        for server in &nodes[..3] {
            let known = world
                .machine(*server)
                .founding()
                .cluster
                .as_ref()
                .map(|cluster| cluster.id);
            assert_eq!(
                known,
                Some(id),
                "seed {seed}, after {wait} s\n{}",
                world.describe()
            );
        }
    }
}

/// Measures the 30 s after a simultaneous start, which include the join and the bootstrap.
#[test]
#[ignore = "benchmark; takes minutes"]
fn bootstrap_cost_per_agent() {
    for count in [60_u32, 200, 600] {
        let (mut world, nodes) = cluster(usize::try_from(count).unwrap(), 0);
        world.verifies_every_record = true;
        world.history.is_paused = true;
        let begin = super::scale::cpu_time();
        bootstrap(&mut world, &nodes);
        world.run_for((30 * SECOND).saturating_sub(world.elapsed()));
        let cpu = (super::scale::cpu_time() - begin) / count;
        print_result(&json!({
            "suite": "sim", "scenario": "bootstrap_cost", "n": count, "seed": 0,
            "cpu_ms_per_agent": cpu.as_millis(), "kb_per_agent": world.traffic.bytes / u64::from(count) / 1_000,
        }));
    }
}
