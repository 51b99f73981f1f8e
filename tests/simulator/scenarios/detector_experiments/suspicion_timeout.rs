//! Measures the trade-off in the suspicion timeout: detection time for crashed and unreachable hosts, against tolerated
//! pauses and false failures under packet loss. Each data point scales the LAN profile's suspicion timeout or probe
//! period.

use std::time::Duration;

use chronik_core::{gossip::Timing, membership::MemberStatus::Failed};
use serde_json::json;

use super::{SECOND, print_result};
use crate::{
    scenarios::failure_detection::disconnect_last_member_for,
    world::{HostIndex, Simulation},
};

const COUNT: usize = 10;

fn settled(timing: Timing, seed: u64) -> (Simulation, Vec<HostIndex>) {
    let mut world = Simulation::new(seed);
    world.timing = timing;
    let nodes = world.add_hosts(COUNT, "chronik");
    world.start_all(&nodes);
    assert!(
        world
            .run_until(60 * SECOND, |world| world.all_agree(&nodes))
            .is_some()
    );
    world.run_for(20 * SECOND + Duration::from_millis(seed * 37));
    (world, nodes)
}

/// Time until all know that a member is gone.
struct DetectionTime {
    median_s: f64,
    worst_s: f64,
}

/// Measures the detection time in ten clusters, in each of which `end` takes one member down.
fn measure_detection_time(
    timing: Timing,
    end: impl Fn(&mut Simulation, &[HostIndex], HostIndex),
) -> DetectionTime {
    let mut took: Vec<_> = (0..10)
        .map(|seed| {
            let (mut world, nodes) = settled(timing, seed);
            let (gone, others) = nodes.split_last().unwrap();
            end(&mut world, others, *gone);
            world
                .run_until(120 * SECOND, |world| {
                    world.all_report_status(others, *gone, Failed)
                })
                .unwrap()
        })
        .collect();
    took.sort_unstable();
    DetectionTime {
        median_s: took[took.len() / 2].as_secs_f64(),
        worst_s: took[took.len() - 1].as_secs_f64(),
    }
}

fn count_failures(world: &Simulation) -> usize {
    world.history.failures().count()
}

/// Stops the process of a member for a while.
fn pause(world: &mut Simulation, _: &[HostIndex], lasts: Duration) {
    world.pause(3);
    world.run_for(lasts);
    world.resume(3);
}

/// Returns the longest absence, in steps of 100 ms, that causes no failure declaration in ten runs.
fn longest_tolerated_absence(
    timing: Timing,
    absence: fn(&mut Simulation, &[HostIndex], Duration),
) -> Duration {
    let mut longest = Duration::ZERO;
    for step in 1..=100 {
        let lasts = Duration::from_millis(100 * step);
        let fails = (0..10).any(|seed| {
            let (mut world, nodes) = settled(timing, seed);
            absence(&mut world, &nodes, lasts);
            world.run_for(5 * SECOND);
            count_failures(&world) > 0
        });
        if fails {
            break;
        }
        longest = lasts;
    }
    longest
}

/// Returns the number of false failures in 30 simulated minutes at this packet loss rate.
fn false_failures(timing: Timing, loss: f64) -> usize {
    let one = |seed| {
        let (mut world, _) = settled(timing, seed);
        world.network.loss = loss;
        world.run_for(360 * SECOND);
        count_failures(&world)
    };
    (0..5).map(one).sum()
}

/// Measures and prints one point.
fn measure_and_print(suspicion: f64, period: f64) {
    let lan = Timing::LAN;
    let timing = Timing {
        suspicion: lan.suspicion.mul_f64(suspicion),
        unreached: lan.unreached.mul_f64(suspicion),
        probe_period: lan.probe_period.mul_f64(period),
        probe_deadline: lan.probe_deadline.mul_f64(period),
        probe_rtt: lan.probe_rtt.mul_f64(period),
        ..lan
    };
    let crash = measure_detection_time(timing, |world, _, gone| world.crash(gone));
    let silent = measure_detection_time(timing, |world, others, gone| world.cut(others, &[gone]));
    let [quarter, two_fifths, half] = [0.25, 0.4, 0.5].map(|loss| false_failures(timing, loss));
    print_result(&json!({
        "suite": "tradeoff", "scenario": "tradeoff", "n": COUNT, "agent": "chronik",
        "suspicion_ms": timing.suspicion.as_millis() as u64, "probe_ms": timing.probe_period.as_millis() as u64,
        "crash_s": crash.median_s, "crash_worst_s": crash.worst_s,
        "silent_s": silent.median_s, "silent_worst_s": silent.worst_s,
        "pause_ms": longest_tolerated_absence(timing, pause).as_millis() as u64,
        "outage_ms": longest_tolerated_absence(timing, disconnect_last_member_for).as_millis() as u64,
        "false_25": quarter, "false_40": two_fifths, "false_50": half,
    }));
}

/// Scales the LAN profile's suspicion timeout, and then its probe period. Prints the detection times, the longest
/// tolerated absences and the false failures for each setting.
#[test]
#[ignore = "benchmark; takes minutes"]
fn benchmark_suspicion_timeout_and_probe_period() {
    let unscaled = 1.0;

    for suspicion_factor in [0.25, 0.5, 1.0, 2.0, 4.0] {
        measure_and_print(suspicion_factor, unscaled);
    }

    for period_factor in [0.5, 2.0, 4.0] {
        measure_and_print(unscaled, period_factor);
    }
}
