//! Follows clusters of complete agents through bootstrap, partitions and the loss of servers.

use std::time::Duration;

use chronik_core::bootstrap::{Decision, Group};

use crate::world::{HostIndex, Simulation};

pub(crate) mod bootstrap;
mod followers;
pub(crate) mod many_servers;
pub(crate) mod partitions;
pub(crate) mod server_loss;

const SECOND: Duration = Duration::from_secs(1);

/// Returns the cluster in this node's bootstrap decision.
fn group(world: &Simulation, node: HostIndex) -> &Group {
    let group = match world.decision(node) {
        Decision::Bootstrap(group) | Decision::Resume(group) | Decision::Join(group) => Some(group),
        Decision::Wait { .. } | Decision::Conflict(_) => None,
    };
    group.unwrap()
}

/// True if the decision of each of `nodes` is `word`.
fn all_decided(world: &Simulation, nodes: &[HostIndex], word: &str) -> bool {
    nodes.iter().all(|node| world.decision_name(*node) == word)
}

/// Asserts that the decision of each of `nodes` is `word`.
#[track_caller]
fn assert_decided(world: &Simulation, nodes: &[HostIndex], word: &str) {
    for node in nodes {
        assert_eq!(
            world.decision_name(*node),
            word,
            "host {node}\n{}",
            world.describe()
        );
    }
}

/// Asserts that at most one cluster was bootstrapped and that no decision was reversed.
fn assert_no_split_brain_or_reversed_decision(world: &Simulation) {
    assert_eq!(
        world.invariants.violations,
        [""; 0],
        "\n{}",
        world.describe()
    );
}

/// How the agents' local servers behave.
#[derive(Clone, Copy, PartialEq)]
enum ServerBehaviour {
    /// The servers send heartbeats, and report that the cluster exists.
    Attached,
    /// The servers never send anything.
    Silent,
}

/// Returns a cluster of three founders, as [`bootstrapped_cluster`] does.
fn three_founders(seed: u64, servers: ServerBehaviour) -> (Simulation, Vec<HostIndex>) {
    bootstrapped_cluster(seed, 3, 3, servers)
}

/// Returns agents that have bootstrapped a cluster. With attached servers, the cluster is also established.
fn bootstrapped_cluster(
    seed: u64,
    count: usize,
    expect: u16,
    servers: ServerBehaviour,
) -> (Simulation, Vec<HostIndex>) {
    let mut world = Simulation::new(seed);
    let nodes = world.add_servers(count, expect);
    if servers == ServerBehaviour::Attached {
        nodes.iter().for_each(|node| world.attach_server(*node));
    }

    world.start_all(&nodes);
    let settled = world.run_until(20 * SECOND, |world| {
        let done = |node: &HostIndex| match world.decision(*node) {
            Decision::Bootstrap(_) => servers == ServerBehaviour::Silent,
            Decision::Resume(_) | Decision::Join(_) => true,
            Decision::Wait { .. } | Decision::Conflict(_) => false,
        };
        nodes.iter().all(done)
    });
    assert!(
        settled.is_some(),
        "seed {seed}: not bootstrapped\n{}",
        world.describe()
    );
    (world, nodes)
}

/// Crashes `all`, advances the wall clock by three months, and starts `those`.
fn crash_all_and_start_some_months_later(
    world: &mut Simulation,
    all: &[HostIndex],
    those: &[HostIndex],
) {
    world.run_for(5 * SECOND);
    all.iter().for_each(|node| world.crash(*node));
    world.unix_ms += 90 * 86_400_000;
    world.run_for(SECOND);
    world.start_all(those);
}
