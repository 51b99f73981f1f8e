//! Simulates clusters that span several datacenters, with default timing, slow links, jitter and packet loss.

use std::time::Duration;

use chronik_core::{
    bootstrap::Decision,
    gossip::Backlog,
    membership::MemberStatus::{Failed, Suspect},
};
use serde_json::json;

use crate::{
    scenarios::detector_experiments::print_result,
    support::seed_count,
    world::{
        HostIndex, Simulation, member_views::come_to_know_each_other, servers::SimBootstrapSettings,
    },
};

const SECOND: Duration = Duration::from_secs(1);
/// Positions with round trips of 80, 140 and 200 ms between the first three, and of at most 200 ms between any two.
const POSITIONS: [[f64; 2]; 10] = [
    [0.0, 0.0],
    [80.0, 0.0],
    [-87.5, 109.3],
    [0.0, 80.0],
    [80.0, 80.0],
    [-80.0, 20.0],
    [40.0, 140.0],
    [-30.0, 150.0],
    [30.0, -40.0],
    [-40.0, -40.0],
];

/// Places hosts in datacenters of `size` members each, and returns the hosts of each datacenter.
fn spread_over_datacenters(
    world: &mut Simulation,
    nodes: &[HostIndex],
    size: usize,
) -> Vec<Vec<HostIndex>> {
    world.network.link_loss = 0.01;
    world.network.link_jitter = 0.1;
    for (at, node) in nodes.iter().enumerate() {
        world.network.datacenters.insert(*node, at / size);
        world.network.positions.insert(*node, POSITIONS[at / size]);
    }
    nodes.chunks(size).map(<[_]>::to_vec).collect()
}

/// Returns a settled cluster of `count` datacenters with `size` members each.
fn settled_datacenters(count: usize, size: usize, seed: u64) -> (Simulation, Vec<Vec<HostIndex>>) {
    let mut world = Simulation::new(seed);
    let nodes = world.add_hosts(count * size, "chronik");
    world.history.only_failures = nodes.len() > 100;
    let sites = spread_over_datacenters(&mut world, &nodes, size);
    world.start_all(&nodes);
    world
        .run_until(60 * SECOND, come_to_know_each_other(&nodes))
        .expect("the members join");
    world.run_for(20 * SECOND);
    (world, sites)
}

fn failures(world: &Simulation) -> usize {
    world.history.failures().count()
}

/// Returns the times until the victim's own datacenter and until all members know that it has failed.
fn local_and_global_detection_times(
    world: &mut Simulation,
    sites: &[Vec<HostIndex>],
    victim: HostIndex,
) -> [Duration; 2] {
    let begin = world.elapsed();
    let own = sites
        .iter()
        .find(|site| site.contains(&victim))
        .unwrap()
        .clone();
    [own, sites.concat()].map(|mut observers| {
        observers.retain(|node| *node != victim);
        world
            .run_until(60 * SECOND, |world| {
                world.all_report_status(&observers, victim, Failed)
            })
            .unwrap();
        world.elapsed() - begin
    })
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times[times.len() / 2]
}

/// Returns the share of the bytes that cross between datacenters while the cluster is idle for `time`.
#[expect(clippy::cast_precision_loss, reason = "the counts are far below 2^52")]
fn cross_site_share(world: &mut Simulation, time: Duration) -> f64 {
    let all = world.traffic.bytes;
    let crossing = world.network.cross_site_bytes;
    world.run_for(time);
    (world.network.cross_site_bytes - crossing) as f64 / (world.traffic.bytes - all) as f64
}

/// Compares three datacenters of three members with one LAN of nine, by the median of 15 crashes. A host that is down
/// is silent, whereas one that is up refuses connections.
#[test]
fn failure_is_known_locally_at_lan_speed_and_everywhere_within_two_seconds() {
    const MEMBERS: usize = 9;
    const ONE_DATACENTER: usize = 1;
    const THREE_DATACENTERS: usize = 3;

    for is_host_down in [false, true] {
        let time_detection = |datacenters: usize, victim: usize, seed: u64| {
            let (mut world, sites) = settled_datacenters(datacenters, MEMBERS / datacenters, seed);
            // Each seed crashes the member at another phase of the probes.
            world.run_for(SECOND / 15 * u32::try_from(seed).unwrap());

            world.crash(victim);
            if is_host_down {
                world.cut(&[victim], &sites.concat());
            }
            local_and_global_detection_times(&mut world, &sites, victim)
        };

        let mut lan_times = Vec::new();
        let mut local_times = Vec::new();
        let mut global_times = Vec::new();
        for (seed, victim) in (0..15).zip((1..MEMBERS).cycle()) {
            let [_, in_whole_lan] = time_detection(ONE_DATACENTER, victim, seed);
            lan_times.push(in_whole_lan);

            let [in_own_datacenter, everywhere] = time_detection(THREE_DATACENTERS, victim, seed);
            local_times.push(in_own_datacenter);
            global_times.push(everywhere);
        }

        let lan = median(lan_times);
        let local = median(local_times);
        let all = median(global_times);
        eprintln!("host down: {is_host_down}; LAN {lan:?}, locally {local:?}, everywhere {all:?}");
        assert!(local <= lan * 3 / 2, "host down: {is_host_down}");
        assert!(all <= 2 * SECOND, "host down: {is_host_down}");
    }
}

/// If a link loses the request for a confirmation, the third member gives it with its next probe of the victim.
#[test]
fn crash_of_a_datacenters_only_member_is_known_within_three_seconds() {
    for (seed, victim) in seed_count::each_case(30, &[0, 1, 2]) {
        let datacenters = 3;
        let members_each = 1;
        let (mut world, sites) = settled_datacenters(datacenters, members_each, seed);

        world.crash(victim);

        let [_, known_everywhere] = local_and_global_detection_times(&mut world, &sites, victim);
        assert!(
            known_everywhere <= 3 * SECOND,
            "seed {seed}: {known_everywhere:?}"
        );
    }
}

/// The links between three datacenters of `size` members each lose 1 % of their packets.
#[test]
fn lossy_links_cause_no_false_failure_in_half_an_hour() {
    for size in [1, 3, 8] {
        for seed in 0..2 {
            let datacenters = 3;
            let (mut world, _) = settled_datacenters(datacenters, size, seed);
            assert_eq!(world.network.link_loss, 0.01);

            world.run_for(1_800 * SECOND);

            let suspicions = world
                .history
                .changes
                .iter()
                .filter(|change| change.status == Suspect)
                .count();
            eprintln!("{size} per datacenter: {suspicions} suspicions");
            assert_eq!(failures(&world), 0, "{size} per datacenter, seed {seed}");
        }
    }
}

#[test]
fn one_broken_link_causes_no_failure_while_a_third_datacenter_reaches_both() {
    for size in [1, 3] {
        for seed in 0..4 {
            let datacenters = 3;
            let (mut world, sites) = settled_datacenters(datacenters, size, seed);

            world.cut(&sites[0], &sites[1]);
            world.run_for(300 * SECOND);

            assert_eq!(failures(&world), 0, "{size} per datacenter, seed {seed}");
        }
    }
}

/// One of three datacenters is cut off. Whether it has 3 or 20 members, the others must list all of them as failed
/// within the same 10 s, and nobody may be declared failed by its own side.
#[test]
fn datacenter_outage_is_detected_together_and_heals_within_five_seconds() {
    for size in [3, 20] {
        for (seed, lost_site) in (0..).zip([0, 1, 2, 0]) {
            let datacenters = 3;
            let (mut world, mut sites) = settled_datacenters(datacenters, size, seed);
            let nodes = sites.concat();
            let lost = sites.remove(lost_site);
            let rest = sites.concat();

            world.cut(&lost, &rest);
            let are_failed = |world: &Simulation| {
                lost.iter()
                    .all(|node| world.all_report_status(&rest, *node, Failed))
            };
            let detected = world
                .run_until(30 * SECOND, are_failed)
                .expect("the outage is detected");

            world.run_for(20 * SECOND);
            let same_side_failure = world
                .history
                .failures()
                .find(|change| lost.contains(&change.subject) == lost.contains(&change.observer));
            assert_eq!(same_side_failure, None, "size {size}, seed {seed}");

            world.heal();
            let healed = world
                .run_until(60 * SECOND, |world| world.all_agree(&nodes))
                .expect("the partition heals");

            eprintln!(
                "{size} per datacenter, seed {seed}: detected after {detected:?}, healed after {healed:?}"
            );
            assert!(detected <= 10 * SECOND, "size {size}, seed {seed}");
            assert!(healed <= 5 * SECOND, "size {size}, seed {seed}");
        }
    }
}

/// Three datacenters have `size` servers each. Three servers become founders, which get the decision `Bootstrap`.
#[test]
fn bootstrap_takes_under_five_seconds_and_puts_a_founder_in_each_datacenter() {
    for size in [1, 3] {
        for seed in 0..10 {
            let mut world = Simulation::new(seed);
            let seeds: Vec<_> = (0..3 * size).map(Simulation::addr_of).collect();
            let nodes: Vec<_> = seeds
                .iter()
                .map(|_| world.add_server(SimBootstrapSettings::expect(3), seeds.clone()))
                .collect();
            let sites = spread_over_datacenters(&mut world, &nodes, size);

            world.start_all(&nodes);

            let founds = |world: &Simulation, node: &HostIndex| {
                matches!(world.decision(*node), Decision::Bootstrap(_))
            };
            let has_founders = |world: &Simulation| {
                sites
                    .iter()
                    .all(|site| site.iter().any(|node| founds(world, node)))
            };
            let took = world.run_until(30 * SECOND, has_founders);
            eprintln!("{size} per datacenter, seed {seed}: {took:?}");
            assert!(
                took.is_some_and(|took| took <= 5 * SECOND),
                "seed {seed}: {took:?}\n{}",
                world.describe()
            );
        }
    }
}

#[test]
fn at_most_a_fifth_of_the_idle_traffic_crosses_datacenters() {
    let datacenters = 10;
    let members_each = 10;
    let seed = 0;
    let (mut world, _) = settled_datacenters(datacenters, members_each, seed);

    let share = cross_site_share(&mut world, 60 * SECOND);

    assert!(share <= 0.2, "{share}");
}

/// When 600 members start at once, the joins and refuted suspicions cause a burst of rumours, which must end in 10 s.
#[test]
fn rumours_end_soon_after_a_mass_join() {
    let mut world = Simulation::new(0);
    let nodes = world.add_hosts(600, "chronik");
    world.history.only_failures = true;
    let members_per_datacenter = 60;
    spread_over_datacenters(&mut world, &nodes, members_per_datacenter);

    world.start_all(&nodes);
    world.run_for(10 * SECOND);

    assert!(world.all_know_each_other(&nodes));
    assert_eq!(failures(&world), 0);
    // The backlog counts the rumours that a node has yet to send. The default is none.
    for node in nodes {
        assert_eq!(world.gossip(node).backlog(), Backlog::default(), "n{node}");
    }
}

/// Prints how long the news of a crash takes, in its own datacenter and in all. Before the crash, nobody may be
/// declared failed, and at most a fifth of the traffic may cross between datacenters.
#[test]
#[ignore = "benchmark; takes minutes"]
fn ten_datacenters_of_200_members() {
    let datacenters = 10;
    let members_each = 200;
    let seed = 0;
    let (mut world, sites) = settled_datacenters(datacenters, members_each, seed);
    world.run_for(10 * SECOND);

    let share = cross_site_share(&mut world, 10 * SECOND);
    let mut false_failures = world.history.changes.clone();
    false_failures.retain(|change| change.status == Failed);

    let victim = datacenters * members_each - 1;
    world.crash(victim);
    let [local, all] =
        local_and_global_detection_times(&mut world, &sites, victim).map(|time| time.as_secs_f64());

    print_result(&json!({
        "suite": "sim", "scenario": "datacenters", "n": 2_000, "datacenters": 10, "seed": 0,
        "cross_site_share": share, "crash_local_s": local, "crash_all_s": all,
        "false_failures": false_failures.len(),
    }));
    assert_eq!(false_failures, []);
    assert!(share <= 0.2, "{share}");
}
