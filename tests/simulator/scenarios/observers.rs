//! Simulates three servers among many observers, which must follow the bootstrap at a cost that stays small.

use std::time::Duration;

use chronik_core::{bootstrap::ClusterId, node::Role};
use serde_json::json;

use crate::{
    scenarios::detector_experiments::print_result,
    world::{HostIndex, Simulation, servers::SimBootstrapSettings},
};

const SECOND: Duration = Duration::from_secs(1);

/// Returns three servers and `count - 3` observers that have not been started.
pub(super) fn cluster(count: usize, seed: u64) -> (Simulation, Vec<HostIndex>) {
    let mut world = Simulation::new(seed);
    world.history.only_failures = true;
    let mut nodes = world.add_servers(3, 3);
    for node in &nodes {
        world.attach_server(*node);
    }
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
        .bootstrap_status()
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

/// Observers store what the servers know of the bootstrap, but leave it out of their metadata while a server is alive.
#[test]
fn observers_follow_the_servers_and_announce_the_cluster_only_without_them() {
    let members = 30;
    let seed = 0;
    let (mut world, nodes) = cluster(members, seed);
    let id = bootstrap(&mut world, &nodes);
    let (servers, observers) = nodes.split_at(3);
    let announced =
        |world: &Simulation, node: HostIndex| world.member(observers[0], node).unwrap().bootstrap;

    world.run_for(30 * SECOND);
    for &observer in observers {
        let summary = announced(&world, observer);
        assert_eq!(summary.cluster_id, None, "n{observer}");
        assert_eq!(summary.replicated_state, None, "n{observer}");
        assert_eq!(
            world.record(observer).bootstrap.replicated_state,
            world.record(servers[0]).bootstrap.replicated_state,
            "n{observer}"
        );
    }

    for server in servers {
        world.crash(*server);
    }
    world.run_for(5 * SECOND);
    for &observer in observers {
        let summary = announced(&world, observer);
        assert_eq!(summary.cluster_id, Some(id), "n{observer}");
        assert!(summary.replicated_state.is_some(), "n{observer}");
    }
}

/// The observers are the only record of the cluster, and have not announced it yet. One of them is a seed.
#[test]
fn observers_stop_a_second_bootstrap_after_all_servers_are_wiped() {
    for wait in [0, 30] {
        for seed in 0..10 {
            let (mut world, nodes) = cluster(20, seed);
            let servers = &nodes[..3];
            let servers_and_one_observer = &nodes[..4];
            let id = bootstrap(&mut world, &nodes);
            world.run_for(wait * SECOND);

            for server in servers {
                world.crash(*server);
                world.wipe(*server);
                world.set_seeds(
                    *server,
                    servers_and_one_observer
                        .iter()
                        .map(|node| Simulation::addr_of(*node))
                        .collect(),
                );
            }
            world.start_all(servers);
            world.run_for(60 * SECOND);

            for server in servers {
                // A second bootstrap would have given the servers a new cluster id.
                let known = world
                    .machine(*server)
                    .bootstrap_status()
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
