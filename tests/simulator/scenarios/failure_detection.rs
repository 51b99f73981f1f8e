//! Tests failure detection in simulation, over several seeds. Crashed and unreachable hosts must be detected quickly.
//! Packet loss, pauses, flapping hosts and a single faulty prober must not get healthy members declared failed.

use std::time::Duration;

use chronik_core::{
    gossip::Timing,
    membership::{
        MemberStatus::{Alive, Failed},
        Reach,
    },
};

use crate::{
    scenarios::convergence::cluster,
    support::seed_count,
    world::{HostIndex, Simulation, history::ObservedStatusChange},
};

const SECOND: Duration = Duration::from_secs(1);

/// Returns a cluster that has run long enough to know its round-trip times.
fn settled_cluster(seed: u64, count: usize) -> (Simulation, Vec<HostIndex>) {
    let (mut world, nodes) = cluster(seed, count);
    world.run_for(20 * SECOND);
    (world, nodes)
}

/// Summary of the durations of several runs, in seconds.
#[derive(Debug)]
struct DurationSummary {
    median: f64,
    worst: f64,
}

fn summarize(what: &str, mut took: Vec<Duration>) -> DurationSummary {
    took.sort_unstable();
    let median = took[took.len() / 2].as_secs_f64();
    let worst = took[took.len() - 1].as_secs_f64();
    eprintln!(
        "{what}: median {median:.2} s, worst {worst:.2} s of {}",
        took.len()
    );
    DurationSummary { median, worst }
}

/// Returns, for each seed, the time from `end` taking the last member down until all others have marked it failed.
fn detection_times(
    count: usize,
    seeds: u64,
    end: impl Fn(&mut Simulation, &[HostIndex], HostIndex),
) -> Vec<Duration> {
    let one = |seed| {
        let (mut world, nodes) = settled_cluster(seed, count);
        // Use a different phase of the probe cycle for each seed.
        world.run_for(Timing::LAN.probe_period.mul_f64(seed as f64 / seeds as f64));
        let (gone, others) = nodes.split_last().unwrap();
        end(&mut world, others, *gone);
        let known = world.run_until(20 * SECOND, |world| {
            world.all_report_status(others, *gone, Failed)
        });
        known.unwrap_or_else(|| panic!("seed {seed}: not detected after 20 s"))
    };
    (0..seeds).map(one).collect()
}

/// Returns all transitions to `Failed` so far.
fn failures(world: &Simulation) -> Vec<ObservedStatusChange> {
    world.history.failures().copied().collect()
}

/// Each seed measures the time until all other members list the lost one as failed.
#[test]
fn crash_is_detected_within_target_time() {
    for (count, seeds, max_median_s, max_worst_s) in [
        (2, 20, 1.0, 1.6),
        (3, 20, 0.25, 0.4),
        (10, 20, 0.25, 0.4),
        (60, 9, 0.25, 0.4),
    ] {
        let took = detection_times(count, seeds, |world, _, gone| world.crash(gone));

        let measured = summarize(&format!("a crash, {count} members"), took);
        assert!(
            measured.median <= max_median_s,
            "{count} members: {measured:?}"
        );
        assert!(
            measured.worst <= max_worst_s,
            "{count} members: {measured:?}"
        );
    }
}

/// Each seed measures the time until all other members list the lost one as failed.
#[test]
fn unreachable_host_is_detected_within_target_time() {
    for (count, seeds, max_median_s, max_worst_s) in
        [(3, 20, 1.5, 2.0), (10, 20, 1.5, 2.0), (60, 6, 1.5, 2.0)]
    {
        let took = detection_times(count, seeds, |world, others, gone| {
            world.cut(others, &[gone])
        });

        let measured = summarize(&format!("an unreachable host, {count} members"), took);
        assert!(
            measured.median <= max_median_s,
            "{count} members: {measured:?}"
        );
        assert!(
            measured.worst <= max_worst_s,
            "{count} members: {measured:?}"
        );
    }
}

/// Slow round trips lengthen the probes' timeouts, and must not linger.
#[test]
fn detection_time_recovers_soon_after_overload() {
    let count = 10;
    let seeds = 10;
    let mut took = Vec::new();
    for seed in 0..seeds {
        let (mut world, nodes) = settled_cluster(seed, count);
        let (&gone, others) = nodes.split_last().unwrap();
        // Each seed starts at another phase of the probes.
        world.run_for(Duration::from_millis(seed * 100));

        // Moving the hosts apart slows their round trips, as an overload does.
        for distance_ms in [40.0, 80.0] {
            world.network.positions = (0..=gone)
                .map(|node| (node, [distance_ms * node as f64, 0.0]))
                .collect();
            world.run_for(15 * SECOND);
        }

        // The overload ends.
        world.network.positions.clear();
        world.run_for(45 * SECOND);
        assert_eq!(failures(&world), []);

        world.cut(others, &[gone]);
        let detected = world.run_until(20 * SECOND, |world| {
            world.all_report_status(others, gone, Failed)
        });
        took.push(detected.unwrap_or_else(|| panic!("seed {seed}: not detected after 20 s")));
    }

    let measured = summarize("an unreachable host after an overload", took);
    // In seconds. Without an overload, the limits are the same.
    assert!(measured.median <= 1.5, "{measured:?}");
    assert!(measured.worst <= 2.0, "{measured:?}");
}

/// Disconnects the last member for `lasts`, reconnects it, and runs for another 5 s.
pub(crate) fn disconnect_last_member_for(
    world: &mut Simulation,
    nodes: &[HostIndex],
    lasts: Duration,
) {
    let (away, others) = nodes.split_last().unwrap();
    world.cut(others, &[*away]);
    world.run_for(lasts);
    world.heal();
    world.run_for(5 * SECOND);
}

/// One member is cut off for 0.5 s. After the members have seen packet loss, they wait longer, and tolerate 0.8 s.
#[test]
fn short_outage_is_tolerated_and_longer_under_packet_loss() {
    for count in [3, 10] {
        for seed in 0..20 {
            let (mut world, nodes) = settled_cluster(seed, count);
            // Each seed stops at another phase of the probes.
            world.run_for(Duration::from_millis(seed * 37));

            let short_outage = Duration::from_millis(500);
            disconnect_last_member_for(&mut world, &nodes, short_outage);
            assert_eq!(failures(&world), [], "{count} members, seed {seed}");

            // For five seconds, each member's datagrams to the next one are dropped, so all of them see packet loss.
            for &node in &nodes {
                let next = (node + 1) % count;
                world.network.udp_cuts.insert((node, next));
            }
            world.run_for(5 * SECOND);
            world.heal();

            let longer_outage = Duration::from_millis(800);
            disconnect_last_member_for(&mut world, &nodes, longer_outage);
            assert_eq!(
                failures(&world),
                [],
                "after loss, {count} members, seed {seed}"
            );
        }
    }
}

/// When loss starts suddenly, nodes have no history of it and could mistake a failed connection for an unreachable
/// host.
#[test]
fn sudden_packet_loss_causes_no_failures() {
    for (count, loss) in [(3, 0.25), (3, 0.5), (5, 0.5), (10, 0.5)] {
        let fails = |seed: &u64| {
            let (mut world, _) = settled_cluster(*seed, count);
            world.network.loss = loss;
            world.run_for(5 * SECOND);
            !failures(&world).is_empty()
        };

        let failing: Vec<_> = (0..100).filter(fails).collect();
        assert!(
            failing.is_empty(),
            "{count} members, {loss} lost: seeds {failing:?}"
        );
    }
}

/// Ten healthy members run for three minutes. Only at 50 % loss are up to two false failures tolerated.
#[test]
fn packet_loss_causes_no_failures() {
    for (loss, max_false_failures) in [(0.1, 0), (0.25, 0), (0.4, 0), (0.5, 2)] {
        for seed in 0..seed_count::scaled(5) {
            let (mut world, _) = cluster(seed, 10);

            world.network.loss = loss;
            world.run_for(180 * SECOND);

            let failed = failures(&world);
            eprintln!("{loss} lost, seed {seed}: {} false failures", failed.len());
            assert!(
                failed.len() <= max_false_failures,
                "{loss} lost, seed {seed}: {failed:?}"
            );
        }
    }
}

/// Returns every combination of cluster size, loss rate and seed. Size matters: a cluster of two has no member for
/// indirect probes, and a cluster of three has only one.
fn packet_loss_cases(seeds: u64) -> Vec<(usize, f64, u64)> {
    let mut cases = Vec::new();
    for size in [2, 3, 5, 10] {
        for loss in [0.0, 0.01, 0.05, 0.1, 0.2] {
            for seed in 0..seeds {
                cases.push((size, loss, seed));
            }
        }
    }
    cases
}

/// Counts how often the nodes have renewed their identities.
fn total_renewals(world: &Simulation, nodes: &[HostIndex]) -> u64 {
    nodes
        .iter()
        .map(|node| world.gossip(*node).counters().renewals)
        .sum()
}

/// Clusters of two to ten healthy members run with up to 20 % loss, once for each seed. No member may be declared
/// failed, or renew its identity, which it does to rejoin when it believes that it was.
#[test]
fn packet_loss_causes_no_failure_or_renewal_at_any_size() {
    for (size, loss, seed) in packet_loss_cases(seed_count::scaled(2)) {
        let case = format!("{loss} lost, {size} members, seed {seed}");
        let (mut world, nodes) = cluster(seed, size);

        world.network.loss = loss;
        world.run_for(240 * SECOND);
        world.network.loss = 0.0;

        assert_eq!(failures(&world), [], "{case}");
        assert_eq!(total_renewals(&world, &nodes), 0, "{case}");
        let converged = world.run_until(15 * SECOND, |world| world.all_agree(&nodes));
        assert!(converged.is_some(), "{case}: did not converge");
    }
}

/// Clusters of two to ten healthy members run with up to 20 % loss, once for each seed. No member may be declared
/// failed, or renew its identity, which it does to rejoin when it believes that it was.
#[test]
#[ignore = "takes minutes"]
fn packet_loss_causes_no_failure_or_renewal_for_one_hour() {
    let seeds = 10;
    for (size, loss, seed) in packet_loss_cases(seeds) {
        let case = format!("{loss} lost, {size} members, seed {seed}");
        let (mut world, nodes) = cluster(seed, size);

        world.network.loss = loss;
        world.run_for(3_600 * SECOND);
        world.network.loss = 0.0;

        assert_eq!(failures(&world), [], "{case}");
        assert_eq!(total_renewals(&world, &nodes), 0, "{case}");
        let converged = world.run_until(15 * SECOND, |world| world.all_agree(&nodes));
        assert!(converged.is_some(), "{case}: did not converge");
    }
}

/// Only the paused member may be declared failed, and only if the pause lasts longer than a second.
#[test]
fn pause_fails_no_peer_and_short_pause_is_tolerated() {
    for (pause_ms, seeds) in [(500, 20), (950, 20), (1_000, 20), (5_000, 10), (20_000, 5)] {
        for seed in 0..seed_count::scaled(seeds) {
            let (mut world, nodes) = settled_cluster(seed, 10);
            let paused = nodes[3];
            // Each seed stops at another phase of the probes.
            world.run_for(Duration::from_millis(seed * 53));

            world.pause(paused);
            world.run_for(Duration::from_millis(pause_ms));
            world.resume(paused);
            world.run_for(10 * SECOND);

            let mut unexpected = failures(&world);
            if pause_ms > 1_000 {
                unexpected.retain(|failure| failure.subject != paused);
            }
            assert_eq!(unexpected, [], "{pause_ms} ms, seed {seed}");
            assert!(
                world.all_agree(&nodes),
                "{pause_ms} ms, seed {seed}: did not converge again"
            );
        }
    }
}

/// The member repeatedly stalls for 2 s and runs for 250 ms.
#[test]
fn repeatedly_stalling_member_is_degraded_without_flapping() {
    for seed in 0..seed_count::scaled(20) {
        let (mut world, nodes) = settled_cluster(seed, 10);
        let stalling = nodes[4];
        let healthy: Vec<_> = nodes
            .iter()
            .copied()
            .filter(|node| *node != stalling)
            .collect();

        let begin = world.elapsed();
        let mut degraded_after = None;
        for _ in 0..30 {
            world.pause(stalling);
            world.run_for(2 * SECOND);
            world.resume(stalling);
            world.run_for(SECOND / 4);

            let is_degraded_everywhere = healthy.iter().all(|node| {
                world
                    .member(*node, stalling)
                    .is_some_and(|member| member.degraded)
            });
            if is_degraded_everywhere && degraded_after.is_none() {
                degraded_after = Some(world.elapsed() - begin);
            }
        }

        let failed = failures(&world);
        assert!(
            degraded_after.is_some_and(|after| after <= 10 * SECOND),
            "seed {seed}: {degraded_after:?}"
        );
        assert!(
            failed.iter().all(|failure| failure.subject == stalling),
            "seed {seed}: {failed:?}"
        );
        // It may be declared failed once, before the others learn that it is flapping.
        let late = failed
            .iter()
            .filter(|failure| failure.at > begin + 10 * SECOND)
            .count();
        assert_eq!(late, 0, "seed {seed}: it flaps: {failed:?}");

        world.run_for(30 * SECOND);
        assert!(
            !world.member(healthy[0], stalling).unwrap().degraded,
            "seed {seed}: the degraded flag was never cleared"
        );
    }
}

/// A member that was wrongly declared failed twice gets a thirty times longer suspicion timeout. The extension expires
/// after a minute in which it was not needed, even if packet loss causes occasional suspicions. A later failure is then
/// detected as fast as any other.
#[test]
fn extended_suspicion_timeout_expires_after_one_minute() {
    for seed in 0..8 {
        let (mut world, nodes) = settled_cluster(seed, 5);
        let (flapping, others) = nodes.split_last().unwrap();
        let failures_in_pause = |world: &mut Simulation, lasts: Duration| {
            let before = failures(world).len();
            world.pause(*flapping);
            world.run_for(lasts);
            world.resume(*flapping);
            world.run_for(5 * SECOND);
            failures(world).len() - before
        };

        for pause in ["first", "second"] {
            let declared = failures_in_pause(&mut world, 6 * SECOND);
            assert!(
                declared > 0,
                "seed {seed}: no member noticed the {pause} pause"
            );
        }
        assert_eq!(
            failures_in_pause(&mut world, 15 * SECOND),
            0,
            "seed {seed}: the third pause must be tolerated"
        );

        // A minute passes without a pause, but with enough loss to cause suspicions.
        world.network.loss = 0.2;
        world.run_for(60 * SECOND);
        world.network.loss = 0.0;
        // Open suspicions are refuted.
        world.run_for(2 * SECOND);

        // The extended timeout outlasted a pause of 15 s, so detection within 3 s shows that it has expired.
        world.cut(others, &[*flapping]);
        let known = world.run_until(30 * SECOND, |world| {
            world.all_report_status(others, *flapping, Failed)
        });
        eprintln!("seed {seed}: known after {known:?}");
        assert!(
            known.is_some_and(|after| after <= 3 * SECOND),
            "seed {seed}: {known:?}"
        );
    }
}

/// One member receives nothing, so all its probes go unanswered and it suspects healthy peers. It can still send those
/// suspicions, but they must not make any other member declare a healthy one failed.
#[test]
fn single_faulty_prober_causes_no_failures() {
    for seed in 0..10 {
        let (mut world, nodes) = settled_cluster(seed, 10);
        let (&deaf, others) = nodes.split_first().unwrap();

        for other in others {
            world.cut_one_way(*other, deaf);
        }
        world.run_for(30 * SECOND);

        let is_among_others =
            |failure: &&ObservedStatusChange| failure.observer != deaf && failure.subject != deaf;
        assert_eq!(
            failures(&world).iter().find(is_among_others),
            None,
            "seed {seed}"
        );
    }
}

#[test]
fn tcp_probes_keep_members_alive_if_udp_is_blocked() {
    let seed = 1;
    let (mut world, nodes) = settled_cluster(seed, 3);
    let [prober, blocked, third] = nodes[..] else {
        unreachable!()
    };

    world.network.udp_cuts.insert((prober, blocked));
    world.network.udp_cuts.insert((blocked, prober));
    world.run_for(60 * SECOND);

    assert_eq!(failures(&world), [], "indirect or TCP probes must succeed");
    // `reach` tells how a member answers probes: over TCP (`Stream`), through `Others`, or over UDP (`Datagram`).
    let reach = world.member(prober, blocked).unwrap().reach;
    assert!(
        matches!(reach, Some(Reach::Stream | Reach::Others)),
        "{reach:?}"
    );
    let reach = world.member(prober, third).unwrap().reach;
    assert_eq!(reach, Some(Reach::Datagram));

    // Once the third member cannot relay probes either, only TCP is left.
    world.network.udp_cuts.insert((third, blocked));
    world.network.udp_cuts.insert((blocked, third));
    world.run_for(60 * SECOND);

    assert_eq!(failures(&world), [], "TCP probes must succeed");
    let reach = world.member(prober, blocked).unwrap().reach;
    assert_eq!(reach, Some(Reach::Stream));
}

/// There is no third member for indirect probes.
#[test]
fn tcp_probes_alone_keep_two_members_alive_if_udp_is_blocked() {
    let seed = 2;
    let (mut world, nodes) = settled_cluster(seed, 2);
    let [prober, blocked] = nodes[..] else {
        unreachable!()
    };

    world.network.udp_cuts.insert((prober, blocked));
    world.network.udp_cuts.insert((blocked, prober));
    world.run_for(60 * SECOND);

    assert_eq!(failures(&world), []);
    let reach = world.member(prober, blocked).unwrap().reach;
    assert_eq!(reach, Some(Reach::Stream));
    assert_eq!(world.status(prober, blocked), Some(Alive));
}

#[test]
fn round_trip_times_are_measured() {
    let seed = 1;
    let (world, nodes) = settled_cluster(seed, 5);
    let (&prober, others) = nodes.split_first().unwrap();
    let simulated_lan_rtt = Duration::from_micros(400)..Duration::from_millis(3);

    for other in others {
        let rtt = world.member(prober, *other).unwrap().rtt.unwrap();
        assert!(simulated_lan_rtt.contains(&rtt), "n{other}: {rtt:?}");
    }
}

/// When all links lose packets equally, no member is worse than the rest, so few should be marked degraded. Clusters of
/// three are excluded, because there a single peer makes half of the reports about a member.
#[test]
fn uniform_loss_rarely_marks_members_degraded() {
    for (count, loss, max_percent) in [
        (10, 0.1, 0.0),
        (40, 0.1, 0.0),
        (10, 0.25, 6.0),
        (40, 0.25, 7.0),
    ] {
        let mut samples = 0_u32;
        let mut degraded_samples = 0_u32;
        for seed in 0..12 {
            let (mut world, nodes) = settled_cluster(seed, count);
            world.network.loss = loss;

            // Every second for a minute, sample each member's view of each other member.
            for _ in 0..60 {
                world.run_for(SECOND);
                for &observer in &nodes {
                    for &subject in nodes.iter().filter(|node| **node != observer) {
                        samples += 1;
                        let view = world.member(observer, subject);
                        if view.is_some_and(|member| member.degraded) {
                            degraded_samples += 1;
                        }
                    }
                }
            }
        }

        let percent = f64::from(degraded_samples) * 100.0 / f64::from(samples);
        assert!(
            percent <= max_percent,
            "{count} members, {loss} lost: {percent} %"
        );
    }
}

/// A node sends its own probe when a peer's probe wakes it, and wakes again for the reply. A separate timer would make
/// three wake-ups per period. They matter because they are half of an idle agent's cost.
#[test]
fn idle_node_wakes_about_twice_per_probe_period() {
    for (count, clocks_differ_ms) in [(3, 0), (10, 0), (60, 0), (10, 100)] {
        let mut world = Simulation::new(1);
        let nodes = world.add_hosts(count, "chronik");
        for node in &nodes {
            let skew_ms = if node % 2 == 0 { clocks_differ_ms } else { 0 };
            world.set_skew(*node, skew_ms);
        }
        world.start_all(&nodes);
        world.run_for(30 * SECOND);

        let before = world.traffic.wakes;
        world.run_for(60 * SECOND);

        let periods = 60.0 / Timing::LAN.probe_period.as_secs_f64();
        let wakes = f64::from(u32::try_from(world.traffic.wakes - before).unwrap());
        let per_period = wakes / periods / f64::from(u32::try_from(count).unwrap());
        eprintln!("{count} nodes, clocks {clocks_differ_ms} ms apart: {per_period:.2} times");
        assert!(
            per_period < 2.8,
            "{count} nodes, clocks {clocks_differ_ms} ms apart: {per_period:.2} times"
        );
    }
}
