//! Simulates Lifeguard's experiment (Dadgar, Phillips and Currey, DSN 2018): some of 128 members stall, once or
//! repeatedly, and false failures of healthy members are counted. The agent is compared with its bare engine (SWIM with
//! suspicion), using both the agent's constants and memberlist's.

use std::{collections::BTreeSet, num::NonZeroU8, time::Duration};

use chronik_core::{gossip::Timing, membership::MemberStatus::Failed};
use foca::Config;
use serde_json::json;

use super::{SECOND, print_result};
use crate::{
    support::environment,
    world::{HostIndex, Simulation, plain_foca::memberlist_config},
};

/// The failure detector under test.
#[derive(Debug, Clone, Copy)]
enum DetectorVariant {
    /// The agent's full failure detector.
    Shipped,
    /// The bare SWIM engine with the agent's constants.
    Swim,
    /// The bare SWIM engine with memberlist's constants.
    Memberlist,
}

impl DetectorVariant {
    const ALL: [Self; 3] = [Self::Shipped, Self::Swim, Self::Memberlist];

    /// Returns the name used in the results.
    fn name(self) -> &'static str {
        match self {
            Self::Shipped => "chronik",
            Self::Swim => "SWIM",
            Self::Memberlist => "SWIM, memberlist's constants",
        }
    }

    /// Returns all detectors, or only the one that `SIM_AGENT` names.
    fn measured() -> impl Iterator<Item = Self> {
        let only = environment::text("SIM_AGENT");
        Self::ALL
            .into_iter()
            .filter(move |variant| only.as_ref().is_none_or(|only| only == variant.name()))
    }
}

/// The injected fault: members that stall.
#[derive(Debug, Clone, Copy)]
struct StallAnomaly {
    /// Number of anomalous members.
    members: usize,
    /// Duration of each stall.
    stall: Duration,
    /// Time between stalls; `None` for a single stall.
    between: Option<Duration>,
}

/// The failure declarations and network traffic of one run.
#[derive(Debug, Default, Clone, Copy)]
struct LifeguardResult {
    /// Times that any member declared a healthy one failed; the paper's FP.
    false_failed: usize,
    /// Times that a healthy member declared a healthy one failed; the paper's FP-.
    false_failed_by_healthy: usize,
    /// Times that any member declared a stalled (but not crashed) member failed.
    anomalous_failed: usize,
    /// Seconds from a crash until the first healthy member knows.
    first_s: Option<f64>,
    /// Seconds from a crash until all healthy members know.
    all_s: Option<f64>,
    datagrams: u64,
    bytes: u64,
}

/// Returns an engine configuration with the agent's probe, suspicion, gossip and retransmission constants.
fn config_with_agent_constants(size: u32) -> Config {
    let timing = Timing::LAN;
    let mut config = memberlist_config(size);
    config.probe_period = timing.probe_deadline;
    config.probe_rtt = timing.probe_rtt;
    // In plain SWIM a suspect learns of the suspicion only by rumour, which takes longer in a larger cluster.
    config.suspect_to_down_after = timing.suspicion.mul_f64(f64::from(size).log10().max(1.0));
    config.max_transmissions = NonZeroU8::new(15).unwrap();
    if let Some(gossip) = &mut config.periodic_gossip {
        gossip.frequency = timing.gossip_period;
    }
    config
}

fn converged_cluster(
    variant: DetectorVariant,
    seed: u64,
    count: usize,
) -> (Simulation, Vec<HostIndex>) {
    let mut world = Simulation::new(seed);
    let size = u32::try_from(count).unwrap();
    let nodes = match variant {
        DetectorVariant::Shipped => {
            let nodes = world.add_hosts(count, "chronik");
            world.start_all(&nodes);
            assert!(
                world
                    .run_until(30 * SECOND, |world| world.all_agree(&nodes))
                    .is_some(),
                "did not converge"
            );
            nodes
        }
        DetectorVariant::Swim => {
            world.add_plain_foca_hosts(count, config_with_agent_constants(size))
        }
        DetectorVariant::Memberlist => world.add_plain_foca_hosts(count, memberlist_config(size)),
    };
    world.run_for(10 * SECOND);
    (world, nodes)
}

/// Stalls the first members and crashes the last one, and returns the outcome.
fn run_stalls_and_crash(
    variant: DetectorVariant,
    seed: u64,
    count: usize,
    anomaly: StallAnomaly,
    lasts: Duration,
) -> LifeguardResult {
    let (mut world, nodes) = converged_cluster(variant, seed, count);
    let anomalous: BTreeSet<_> = nodes[..anomaly.members].iter().copied().collect();
    let (crashed, others) = nodes.split_last().unwrap();
    let healthy = &others[anomaly.members..];
    let begin = world.elapsed();
    let datagrams = world.traffic.datagrams;
    let bytes = world.traffic.bytes;
    let seen = world.history.changes.len();

    world.crash(*crashed);
    loop {
        for node in &anomalous {
            world.block(*node);
        }
        world.run_for(anomaly.stall);
        for node in &anomalous {
            world.unblock(*node);
        }
        let Some(between) = anomaly.between else {
            break;
        };
        if world.elapsed() - begin >= lasts {
            break;
        }
        world.run_for(between);
    }
    // All consequences show within half a minute.
    world.run_for(30 * SECOND);

    let changes = &world.history.changes[seen..];
    let failed = || {
        changes
            .iter()
            .filter(|change| change.status == Failed && change.subject != *crashed)
    };
    let wrong = || failed().filter(|change| !anomalous.contains(&change.subject));
    let known: Vec<_> = healthy
        .iter()
        .filter_map(|node| {
            let mut known = changes
                .iter()
                .filter(|change| change.observer == *node && change.subject == *crashed);
            Some((known.find(|change| change.status == Failed)?.at - begin).as_secs_f64())
        })
        .collect();
    let all_s = if known.len() == healthy.len() {
        known.iter().copied().reduce(f64::max)
    } else {
        None
    };
    LifeguardResult {
        false_failed: wrong().count(),
        false_failed_by_healthy: wrong()
            .filter(|change| !anomalous.contains(&change.observer))
            .count(),
        anomalous_failed: failed().count() - wrong().count(),
        first_s: known.iter().copied().reduce(f64::min),
        all_s,
        datagrams: world.traffic.datagrams - datagrams,
        bytes: world.traffic.bytes - bytes,
    }
}

fn run_and_print_result(
    scenario: &str,
    variant: DetectorVariant,
    seed: u64,
    count: usize,
    anomaly: StallAnomaly,
) -> LifeguardResult {
    let outcome = run_stalls_and_crash(variant, seed, count, anomaly, 120 * SECOND);
    let rounded =
        |seconds: Option<f64>| seconds.map(|seconds| (seconds * 1_000.0).round() / 1_000.0);
    print_result(&json!({
        "suite": "campaign", "scenario": scenario, "n": count, "seed": seed,
        "agent": variant.name(),
        "anomalous": anomaly.members, "still_ms": anomaly.stall.as_millis() as u64,
        "between_ms": anomaly.between.map(|between| between.as_millis() as u64),
        "false_failed": outcome.false_failed, "false_failed_by_healthy": outcome.false_failed_by_healthy,
        "anomalous_failed": outcome.anomalous_failed,
        "first_s": rounded(outcome.first_s), "all_s": rounded(outcome.all_s),
        "datagrams": outcome.datagrams, "bytes": outcome.bytes,
    }));
    outcome
}

/// Some of 32 members stall, once or repeatedly, and another one crashes. The agent must detect the crash, and declare
/// healthy members failed at most 1.5 % as often as plain SWIM does.
#[test]
fn stalled_members_cause_few_false_failures() {
    let cluster_size = 32;
    let repeat_stalls_for = 10 * SECOND;
    let mut agent_false_failures = 0_usize;
    let mut swim_false_failures = 0_usize;
    // The number of stalling members, the length of a stall, and the time between stalls if they repeat.
    let anomalies = [(8, 4_096, None), (8, 8_192, None), (4, 2_048, Some(64))];

    for (seed, (members, stall_ms, between_ms)) in (0..).zip(anomalies) {
        let anomaly = StallAnomaly {
            members,
            stall: Duration::from_millis(stall_ms),
            between: between_ms.map(Duration::from_millis),
        };

        for (variant, sum) in [
            (DetectorVariant::Shipped, &mut agent_false_failures),
            (DetectorVariant::Swim, &mut swim_false_failures),
        ] {
            let outcome =
                run_stalls_and_crash(variant, seed, cluster_size, anomaly, repeat_stalls_for);
            eprintln!("{variant:?} {anomaly:?}: {outcome:?}");
            *sum += outcome.false_failed;
            let crash_detection_time = outcome.all_s;
            assert!(
                crash_detection_time.is_some(),
                "{variant:?}: the crash was not detected"
            );
        }
    }

    // Lifeguard's published share is 1.53 %.
    let allowed = swim_false_failures * 15 / 1_000;
    assert!(
        allowed >= 1,
        "too few false failures in plain SWIM to compare: {swim_false_failures}"
    );
    assert!(
        agent_false_failures <= allowed,
        "{agent_false_failures} of SWIM's {swim_false_failures}"
    );
}

/// Some of 128 members stall once. Prints each detector's false failures and its time to detect a real crash.
#[test]
#[ignore = "benchmark; takes an hour"]
fn benchmark_lifeguard_threshold_experiment() {
    let cluster_size = 128;
    for stall_ms in [128, 512, 2_048, 8_192, 16_384, 32_768] {
        for members in [1, 4, 8, 12, 16, 20, 24, 28, 32] {
            let anomaly = StallAnomaly {
                members,
                stall: Duration::from_millis(stall_ms),
                between: None,
            };
            let seed = stall_ms + members as u64;

            for variant in DetectorVariant::measured() {
                run_and_print_result("threshold", variant, seed, cluster_size, anomaly);
            }
        }
    }
}

/// Some of 128 members stall repeatedly. Prints each detector's false failures and its time to detect a real crash.
#[test]
#[ignore = "benchmark; takes an hour"]
fn benchmark_lifeguard_interval_experiment() {
    let cluster_size = 128;
    for stall_ms in [128, 512, 2_048, 8_192, 16_384, 32_768] {
        for between_ms in [1, 4, 16, 64, 256, 1_024, 4_096, 16_384] {
            for members in [4, 16] {
                let between = Some(Duration::from_millis(between_ms));
                let anomaly = StallAnomaly {
                    members,
                    stall: Duration::from_millis(stall_ms),
                    between,
                };
                let seed = stall_ms + between_ms;

                for variant in DetectorVariant::measured() {
                    run_and_print_result("interval", variant, seed, cluster_size, anomaly);
                }
            }
        }
    }
}
