//! Simulates large clusters: all nodes join through one seed within 50 ms, and then one crashes. Each run prints a line
//! of raw results, and adds it to the file that `SIM_RESULTS` names; ../README.md has the commands.

use std::{fs, process, time::Duration};

use chronik_core::{gossip::Backlog, membership::MemberStatus::Failed};
use serde_json::json;

use crate::{
    scenarios::detector_experiments,
    support::{environment, memory::peak_kb, seed_count},
    world::{
        HostIndex, Simulation, history::ObservedStatusChange, member_views::come_to_know_each_other,
    },
};

const SECOND: Duration = Duration::from_secs(1);
/// Limit on the bytes sent per member that a node learns of. One entry in a state exchange takes about 125.
const MAX_BYTES_PER_MEMBER: u64 = 720;

/// Prints a simulated duration and the cost so far: bytes sent per member, CPU seconds and peak memory.
fn print_result(scenario: &str, count: usize, seed: u64, took: Duration, world: &Simulation) {
    let seconds = (took.as_secs_f64() * 1_000.0).round() / 1_000.0;
    let SimulationCost { cpu_s, peak_mb } = cost();
    detector_experiments::print_result(&json!({
        "suite": "sim", "scenario": scenario, "n": count, "seed": seed, "seconds": seconds,
        "sent_kb": world.traffic.bytes / count as u64 / 1_000, "cpu_s": cpu_s, "peak_mb": peak_mb,
    }));
}

#[derive(Debug)]
struct SimulationCost {
    /// Processor time of this thread.
    cpu_s: u64,
    /// Peak of this process's memory.
    peak_mb: u64,
}

/// The cost so far, as the kernel counts it.
fn cost() -> SimulationCost {
    SimulationCost {
        cpu_s: cpu_time().as_secs(),
        peak_mb: peak_kb(process::id()) / 1_000,
    }
}

/// Returns the processor time that this thread has used.
pub(super) fn cpu_time() -> Duration {
    let stat = fs::read_to_string("/proc/thread-self/schedstat").unwrap();
    Duration::from_nanos(stat.split_whitespace().next().unwrap().parse().unwrap())
}

/// Starts `count` nodes within 50 ms, which know one seed; returns how long it takes until each lists all.
fn start_together_until_all_joined(
    count: usize,
    seed: u64,
) -> (Simulation, Vec<HostIndex>, Duration) {
    let mut world = Simulation::new(seed);
    world.history.only_failures = true;
    let nodes = world.add_hosts(count, "chronik");
    let begin = world.elapsed();
    world.start_all(&nodes);
    while world
        .run_until(SECOND / 4, come_to_know_each_other(&nodes))
        .is_none()
    {
        // Progress is shown, since ten thousand take an hour.
        eprintln!(
            "{:?} after the start: {:?}, {} bytes",
            world.elapsed() - begin,
            cost(),
            world.traffic.bytes
        );
        assert!(
            world.elapsed() - begin < 60 * SECOND,
            "{count} nodes, seed {seed}: did not converge"
        );
    }

    let took = world.elapsed() - begin;
    print_result("join", count, seed, took, &world);
    let each = world.traffic.bytes / (count * count) as u64;
    eprintln!("{each} bytes sent per pair of nodes");
    // Without the signature, which adds 104 bytes to each record, 200 clusters of 100 nodes used at most 541 bytes, and
    // larger ones fewer. Exchanging full state to fetch missing metadata took 809 for 100 nodes, and more for larger
    // clusters.
    assert!(
        count < 100 || each <= MAX_BYTES_PER_MEMBER,
        "{count} nodes, seed {seed}: {each} bytes"
    );
    (world, nodes, took)
}

/// Crashes the last node; returns how long it takes until all others know.
fn crash_last_node_and_time_detection(
    world: &mut Simulation,
    nodes: &[HostIndex],
    seed: u64,
) -> Duration {
    let (gone, others) = nodes.split_last().unwrap();
    world.crash(*gone);
    let known = world.run_until(60 * SECOND, |world| {
        world.all_report_status(others, *gone, Failed)
    });
    let known = known.unwrap_or_else(|| panic!("seed {seed}: not detected after a minute"));
    print_result("crash", nodes.len(), seed, known, world);
    known
}

/// Measures the time until no node has a rumour left to pass on, which is 10 s at most.
fn wait_for_quiet(
    world: &mut Simulation,
    nodes: &[HostIndex],
    count: usize,
    seed: u64,
    after: &str,
) {
    let begin = world.elapsed();
    while !is_quiet(world, nodes) {
        assert!(
            world.elapsed() < begin + 10 * SECOND,
            "seed {seed}: rumours are still circulating"
        );
        world.run_for(SECOND / 4);
    }
    print_result(
        &format!("quiet after a {after}"),
        count,
        seed,
        world.elapsed() - begin,
        world,
    );
}

fn is_quiet(world: &Simulation, nodes: &[HostIndex]) -> bool {
    nodes
        .iter()
        .all(|node| world.gossip(*node).backlog() == Backlog::default())
}

/// Leaves a settled cluster idle, asserts that no rumours restart, and prints each member's final send rate (payload
/// only). Clusters of over 2,000 nodes idle only briefly, because they are slow to simulate.
fn measure_idle_traffic(
    world: &mut Simulation,
    nodes: &[HostIndex],
    count: usize,
    seed: u64,
    scenario: &str,
) {
    world.run_for(if count <= 2_000 { 27 * SECOND } else { SECOND });
    let sent = world.traffic.bytes;
    let lasts = 3 * SECOND;
    world.run_for(lasts);

    assert!(
        is_quiet(world, nodes),
        "seed {seed}: rumours restarted in an idle cluster"
    );
    let bytes_per_s = (world.traffic.bytes - sent) / nodes.len() as u64 / lasts.as_secs();
    detector_experiments::print_result(&json!({
        "suite": "sim", "scenario": scenario, "n": count, "seed": seed, "bytes_per_s": bytes_per_s,
    }));
}

#[derive(Debug)]
struct JoinAndCrashTimes {
    until_all_joined: Duration,
    until_all_know_of_crash: Duration,
}

/// Also asserts that the rumours about both events end, and that no other member is declared failed.
fn time_mass_join_then_one_crash(members: usize, seed: u64) -> JoinAndCrashTimes {
    let (mut world, nodes, until_all_joined) = start_together_until_all_joined(members, seed);
    assert_gossip_settles_after_join(&mut world, &nodes, seed);

    let until_all_know_of_crash = crash_last_node_and_time_detection(&mut world, &nodes, seed);
    assert_gossip_settles_after_crash(&mut world, &nodes, seed);
    assert_no_survivor_declared_failed(&world, &nodes, seed);

    JoinAndCrashTimes {
        until_all_joined,
        until_all_know_of_crash,
    }
}

fn assert_gossip_settles_after_join(world: &mut Simulation, nodes: &[HostIndex], seed: u64) {
    let count = nodes.len();
    wait_for_quiet(world, nodes, count, seed, "join");
    measure_idle_traffic(world, nodes, count, seed, "rest");
}

fn assert_gossip_settles_after_crash(world: &mut Simulation, nodes: &[HostIndex], seed: u64) {
    let count = nodes.len();
    wait_for_quiet(world, &nodes[..count - 1], count, seed, "crash");
    measure_idle_traffic(
        world,
        &nodes[..count - 1],
        count,
        seed,
        "rest after a crash",
    );
}

fn assert_no_survivor_declared_failed(world: &Simulation, nodes: &[HostIndex], seed: u64) {
    let count = nodes.len();
    let failed =
        |change: &&ObservedStatusChange| change.status == Failed && change.subject != count - 1;
    assert_eq!(
        world.history.changes.iter().find(failed),
        None,
        "seed {seed}: a healthy member was declared failed"
    );
}

/// For each random seed, all members start at once, and must list each other in time. One then crashes, and all others
/// must list it as failed in time.
#[test]
fn join_and_crash_100_members() {
    let members = 100;
    let limit = 5 * SECOND;

    for seed in 0..seed_count::scaled(2) {
        let (mut world, nodes, time_to_join) = start_together_until_all_joined(members, seed);

        assert!(time_to_join <= limit, "seed {seed}: {time_to_join:?}");
        assert_gossip_settles_after_join(&mut world, &nodes, seed);

        let time_to_detect = crash_last_node_and_time_detection(&mut world, &nodes, seed);

        assert!(time_to_detect <= limit, "seed {seed}: {time_to_detect:?}");
        assert_gossip_settles_after_crash(&mut world, &nodes, seed);
        assert_no_survivor_declared_failed(&world, &nodes, seed);
    }
}

/// Ten of a hundred nodes fail at once. Three confirmations of each suspicion are enough, and they spread quickly.
/// Without a limit on forwarded confirmations this takes 160,000 bytes per node, and traffic continues for two seconds
/// after all nodes know.
#[test]
fn suspicion_confirmations_are_forwarded_up_to_limit() {
    let seed = 0;
    let (mut world, nodes, _) = start_together_until_all_joined(100, seed);
    world.run_for(10 * SECOND);
    let (others, silent) = nodes.split_at(90);

    world.cut(others, silent);
    let begin = world.elapsed();
    let sent_before = world.traffic.bytes;
    let all_know = |world: &Simulation| {
        silent
            .iter()
            .all(|node| world.all_report_status(others, *node, Failed))
    };
    world
        .run_until(60 * SECOND, all_know)
        .expect("all ten are declared failed");
    let known = world.elapsed() - begin;

    let is_quiet = |world: &Simulation| {
        others
            .iter()
            .all(|node| world.gossip(*node).backlog().items == 0)
    };
    world
        .run_until(60 * SECOND, is_quiet)
        .expect("the rumours stop");

    let quiet = world.elapsed() - begin;
    let bytes_per_node = (world.traffic.bytes - sent_before) / 100;
    eprintln!("known after {known:?}, quiet after {quiet:?}, {bytes_per_node} bytes a node");
    // Over eight seeds all know after 2.8 to 4.3 s, 3.2 in the median.
    assert!(quiet < 5 * SECOND, "quiet after {quiet:?}");
    assert!(bytes_per_node < 60_000, "{bytes_per_node} bytes a node");
}

/// When 300 nodes join at once, most metadata arrives over TCP. If each node queued those records for gossip too, the
/// queues would not be empty 5 s after the join.
#[test]
fn metadata_received_over_tcp_is_not_gossiped_again() {
    let seed = 4;
    let (mut world, nodes, _) = start_together_until_all_joined(300, seed);

    world.run_for(5 * SECOND);

    let waiting = nodes
        .iter()
        .filter(|node| world.gossip(**node).backlog() != Backlog::default())
        .count();
    assert_eq!(waiting, 0, "nodes with queued rumours after convergence");
}

/// For each random seed, all members start at once, and must list each other in time. One then crashes, and all others
/// must list it as failed in time.
#[test]
fn join_and_crash_25_members_in_40_clusters() {
    let members = 25;
    let limit = 3 * SECOND;

    for seed in 0..seed_count::scaled(40) {
        let (mut world, nodes, time_to_join) = start_together_until_all_joined(members, seed);

        assert!(time_to_join <= limit, "seed {seed}: {time_to_join:?}");
        assert_gossip_settles_after_join(&mut world, &nodes, seed);

        let time_to_detect = crash_last_node_and_time_detection(&mut world, &nodes, seed);

        assert!(time_to_detect <= limit, "seed {seed}: {time_to_detect:?}");
        assert_gossip_settles_after_crash(&mut world, &nodes, seed);
        assert_no_survivor_declared_failed(&world, &nodes, seed);
    }
}

/// For each random seed, all members start at once, and must list each other in time. One then crashes, and all others
/// must list it as failed in time.
#[test]
#[ignore = "benchmark"]
fn join_and_crash_10_members_in_20_clusters() {
    let members = 10;
    let join_limit = 3 * SECOND;
    let detection_limit = 3 * SECOND;

    for seed in 0..seed_count::scaled(20) {
        let times = time_mass_join_then_one_crash(members, seed);

        assert!(
            times.until_all_joined <= join_limit,
            "seed {seed}: {times:?}"
        );
        assert!(
            times.until_all_know_of_crash <= detection_limit,
            "seed {seed}: {times:?}"
        );
    }
}

/// For each random seed, all members start at once, and must list each other in time. One then crashes, and all others
/// must list it as failed in time.
#[test]
#[ignore = "benchmark; takes a minute"]
fn join_and_crash_100_members_in_200_clusters() {
    let members = 100;
    let join_limit = 5 * SECOND;
    let detection_limit = 5 * SECOND;

    for seed in 0..seed_count::scaled(200) {
        let times = time_mass_join_then_one_crash(members, seed);

        assert!(
            times.until_all_joined <= join_limit,
            "seed {seed}: {times:?}"
        );
        assert!(
            times.until_all_know_of_crash <= detection_limit,
            "seed {seed}: {times:?}"
        );
    }
}

/// For each random seed, all members start at once, and must list each other in time. One then crashes, and all others
/// must list it as failed in time.
#[test]
#[ignore = "benchmark; takes minutes"]
fn join_and_crash_300_members() {
    let members = 300;
    let join_limit = 5 * SECOND;
    let detection_limit = 5 * SECOND;

    for seed in 0..seed_count::scaled(8) {
        let times = time_mass_join_then_one_crash(members, seed);

        assert!(
            times.until_all_joined <= join_limit,
            "seed {seed}: {times:?}"
        );
        assert!(
            times.until_all_know_of_crash <= detection_limit,
            "seed {seed}: {times:?}"
        );
    }
}

/// For each random seed, all members start at once, and must list each other in time. One then crashes, and all others
/// must list it as failed in time.
#[test]
#[ignore = "benchmark; takes minutes"]
fn join_and_crash_1000_members() {
    let members = 1_000;
    let join_limit = 5 * SECOND;
    let detection_limit = 5 * SECOND;

    for seed in 0..seed_count::scaled(1) {
        let times = time_mass_join_then_one_crash(members, seed);

        assert!(
            times.until_all_joined <= join_limit,
            "seed {seed}: {times:?}"
        );
        assert!(
            times.until_all_know_of_crash <= detection_limit,
            "seed {seed}: {times:?}"
        );
    }
}

/// For each random seed, all members start at once, and must list each other in time. One then crashes, and all others
/// must list it as failed in time.
#[test]
#[ignore = "benchmark; takes many minutes"]
fn join_and_crash_2000_members() {
    let members = 2_000;
    let join_limit = 5 * SECOND;
    let detection_limit = 5 * SECOND;

    for seed in 0..seed_count::scaled(1) {
        let times = time_mass_join_then_one_crash(members, seed);

        assert!(
            times.until_all_joined <= join_limit,
            "seed {seed}: {times:?}"
        );
        assert!(
            times.until_all_know_of_crash <= detection_limit,
            "seed {seed}: {times:?}"
        );
    }
}

/// For each random seed, all members start at once, and must list each other in time. One then crashes, and all others
/// must list it as failed in time.
#[test]
#[ignore = "benchmark; takes an hour and 18 GB"]
fn join_and_crash_10000_members() {
    let members = 10_000;
    let join_limit = Duration::from_millis(2_720);
    let detection_limit = Duration::from_millis(1_350);

    for seed in 0..seed_count::scaled(1) {
        let times = time_mass_join_then_one_crash(members, seed);

        assert!(
            times.until_all_joined <= join_limit,
            "seed {seed}: {times:?}"
        );
        assert!(
            times.until_all_know_of_crash <= detection_limit,
            "seed {seed}: {times:?}"
        );
    }
}

/// Fifty hosts restart, ten a second, and then a third of all is lost. The hosts run only gossip, because 5,000 whole
/// agents need more than 24 GB. `FLEET_SIZE` sets another size.
#[test]
#[ignore = "benchmark; takes many minutes"]
fn rolling_restart_and_loss_of_a_zone_among_5000_members() {
    let size = environment::text("FLEET_SIZE").map_or(5_000, |size| size.parse().unwrap());
    let seed = 0;
    let (mut world, nodes, _) = start_together_until_all_joined(size, seed);
    wait_for_quiet(&mut world, &nodes, size, seed, "join");

    for batch in nodes[1..=50].chunks(10) {
        for node in batch {
            world.leave(*node);
        }
        world.run_for(SECOND);
        world.start_all(batch);
    }
    let took = time_until_all_list_active(&mut world, &nodes);
    print_result("rolling restart", size, seed, took, &world);

    let (survivors, zone) = nodes.split_at(size * 2 / 3);
    world.cut(survivors, zone);
    for node in zone {
        world.crash(*node);
    }
    let took = time_until_all_list_active(&mut world, survivors);
    print_result("loss of a zone", size, seed, took, &world);

    let false_failure = world
        .history
        .failures()
        .find(|change| (51..survivors.len()).contains(&change.subject));
    assert_eq!(false_failure, None);
}

/// Runs until each of `nodes` lists as many active members as there are `nodes`.
fn time_until_all_list_active(world: &mut Simulation, nodes: &[HostIndex]) -> Duration {
    let began = world.now;
    let is_right = |world: &Simulation, node: HostIndex| {
        let active = world
            .gossip(node)
            .statuses()
            .filter(|status| status.is_active());
        active.count() == nodes.len()
    };

    while !nodes.iter().all(|node| is_right(world, *node)) {
        assert!(world.now < began + 120 * SECOND, "the lists still differ");
        world.run_for(SECOND / 2);
    }
    world.now - began
}

#[derive(Debug)]
struct JoinCost {
    longest_time_to_reach_all: Duration,
    bytes_per_member: u64,
}

/// Adds ten members to a settled cluster of 50, one at a time.
fn join_one_by_one(seed: u64, loss: f64, has_relays: bool) -> JoinCost {
    let mut world = Simulation::new(seed);
    world.history.only_failures = true;
    let nodes = world.add_hosts(60, "chronik");
    if !has_relays {
        for &node in &nodes {
            world.disable_sweeps(node);
        }
    }
    world.start_all(&nodes[..50]);
    world.network.loss = loss;
    world.run_for(30 * SECOND);

    let sent = world.traffic.bytes;
    let mut longest_time_to_reach_all = Duration::ZERO;
    for node in 50..60 {
        world.start(node);
        let took = world
            .run_until(60 * SECOND, come_to_know_each_other(&nodes[..=node]))
            .unwrap();
        world.run_for((SECOND / 2).saturating_sub(took));
        longest_time_to_reach_all = longest_time_to_reach_all.max(took);
    }

    let result = JoinCost {
        longest_time_to_reach_all,
        bytes_per_member: (world.traffic.bytes - sent) / 10 / 55,
    };
    eprintln!("seed {seed}, {loss} lost: {result:?}");
    result
}

/// Ten members join a cluster of 50. Agents relay the news of a join, whereas the mutants gossip it.
#[test]
fn relayed_joins_reach_everyone_at_less_than_half_the_cost() {
    let no_loss = 0.0;

    for seed in 0..seed_count::scaled(4) {
        let relayed = join_one_by_one(seed, no_loss, true);
        let gossiped = join_one_by_one(seed, no_loss, false);
        assert!(
            relayed.longest_time_to_reach_all < SECOND / 2,
            "seed {seed}"
        );
        assert!(
            relayed.bytes_per_member * 2 < gossiped.bytes_per_member,
            "seed {seed}"
        );
    }
}

/// Ten members join a cluster of 50, one at a time.
#[test]
fn joins_reach_everyone_within_two_seconds_despite_packet_loss() {
    let packet_loss = 0.02;

    for seed in 0..seed_count::scaled(4) {
        let joins = join_one_by_one(seed, packet_loss, true);

        assert!(joins.longest_time_to_reach_all < 2 * SECOND, "seed {seed}");
    }
}
