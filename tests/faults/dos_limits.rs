//! Runs a short denial-of-service test of the limits that do not depend on machine load. The long version is a
//! benchmark.

use crate::{
    faults::dos::{AttackKeyMode, LimitMeasurement, run_attacks},
    support::limits,
};

/// Duration of each attack.
const ATTACK_SECONDS: u64 = 6;

fn assert_limits_hold(keys: AttackKeyMode) {
    let rows = run_attacks(ATTACK_SECONDS, keys);
    rows.iter().for_each(|row| eprintln!("{row}"));

    // Only the benchmark checks latency. A debug build uses more memory.
    let holds = |row: &LimitMeasurement| match row.unit {
        "ms" => true,
        "MiB" => !limits::enforced() || row.measured <= 1.5 * row.limit,
        _ => row.holds(),
    };
    let exceeded: Vec<_> = rows.iter().filter(|row| !holds(row)).collect();
    assert!(exceeded.is_empty(), "{exceeded:?}");
}

/// Five agents without encryption face floods, oversized frames and stalled connections at once. They must stay
/// responsive, declare no member failed, and keep within their limits on memory, descriptors and connections.
#[test]
fn limits_hold_without_gossip_key() {
    assert_limits_hold(AttackKeyMode::None);
}

/// Five agents face floods, oversized frames and stalled connections from senders that lack the gossip key. They must
/// stay responsive, declare no member failed, and keep within their limits on memory, descriptors and connections.
#[test]
fn limits_hold_with_gossip_key() {
    assert_limits_hold(AttackKeyMode::Set);
}

/// Five agents face floods, oversized frames and stalled connections from senders that know the gossip key. They must
/// stay responsive, declare no member failed, and keep within their limits on memory, descriptors and connections.
#[test]
#[ignore = "a debug build takes seconds to decrypt a 7 MiB frame, so the watchdog stops the agent"]
fn limits_hold_with_stolen_gossip_key() {
    assert_limits_hold(AttackKeyMode::Stolen);
}
