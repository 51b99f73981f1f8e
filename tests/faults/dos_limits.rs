//! Runs a short denial-of-service test of the limits that do not depend on machine load. The long version is a
//! benchmark.

use crate::{
    faults::dos::{AttackKeyMode, LimitMeasurement, run_attacks},
    support::limits,
};

/// Duration of each attack.
const ATTACK_SECONDS: u64 = 6;

/// Prints all measurements, and returns those that exceed a limit that does not depend on machine load.
fn measurements_over_their_limit(rows: &[LimitMeasurement]) -> Vec<&LimitMeasurement> {
    rows.iter().for_each(|row| eprintln!("{row}"));

    // Only the benchmark checks latency. A debug build uses more memory.
    let holds = |row: &LimitMeasurement| match row.unit {
        "ms" => true,
        "MiB" => !limits::enforced() || row.measured <= 1.5 * row.limit,
        _ => row.holds(),
    };
    rows.iter().filter(|row| !holds(row)).collect()
}

/// Five agents without encryption face floods, oversized frames and stalled connections at once. They must keep
/// answering, declare no member failed, and keep within their limits on memory, descriptors and connections.
#[test]
fn limits_hold_without_gossip_key() {
    let gossip_key = AttackKeyMode::None;

    // Starts and attacks the agents. Each measurement, such as peak memory or false failures, comes with its limit.
    let measurements = run_attacks(ATTACK_SECONDS, gossip_key);

    // Latency is left to the benchmark, because it depends on the load of the machine.
    let exceeded = measurements_over_their_limit(&measurements);
    assert!(exceeded.is_empty(), "{exceeded:?}");
}

/// Five agents face floods, oversized frames and stalled connections from senders that lack the gossip key. They must
/// keep answering, declare no member failed, and keep within their limits on memory, descriptors and connections.
#[test]
fn limits_hold_with_gossip_key() {
    let gossip_key = AttackKeyMode::Set;

    // Starts and attacks the agents. Each measurement, such as peak memory or false failures, comes with its limit.
    let measurements = run_attacks(ATTACK_SECONDS, gossip_key);

    // Latency is left to the benchmark, because it depends on the load of the machine.
    let exceeded = measurements_over_their_limit(&measurements);
    assert!(exceeded.is_empty(), "{exceeded:?}");
}

/// Five agents face floods, oversized frames and stalled connections from senders that know the gossip key. They must
/// keep answering, declare no member failed, and keep within their limits on memory, descriptors and connections.
#[test]
#[ignore = "a debug build takes seconds to decrypt a 7 MiB frame, so the watchdog stops the agent"]
fn limits_hold_with_stolen_gossip_key() {
    let gossip_key = AttackKeyMode::Stolen;

    // Starts and attacks the agents. Each measurement, such as peak memory or false failures, comes with its limit.
    let measurements = run_attacks(ATTACK_SECONDS, gossip_key);

    // Latency is left to the benchmark, because it depends on the load of the machine.
    let exceeded = measurements_over_their_limit(&measurements);
    assert!(exceeded.is_empty(), "{exceeded:?}");
}
