//! Runs a short denial-of-service test of the limits that do not depend on machine load. The long version is a
//! benchmark.

use crate::siege::{Keys, Row, besiege};

/// Duration of each attack.
const SECONDS: u64 = 6;

fn assert_bounds(keys: Keys) {
    let rows = besiege(SECONDS, keys);
    rows.iter().for_each(|row| eprintln!("{row}"));
    // Latency depends on machine load, and a debug build uses more memory.
    let holds = |row: &Row| match row.unit {
        "ms" => true,
        "MiB" => row.measured <= 1.5 * row.bound,
        _ => row.holds(),
    };
    let exceeded: Vec<_> = rows.iter().filter(|row| !holds(row)).collect();
    assert!(exceeded.is_empty(), "{exceeded:?}");
}

#[test]
fn without_keys_the_bounds_hold() {
    assert_bounds(Keys::None);
}

#[test]
fn with_keys_the_bounds_hold() {
    assert_bounds(Keys::Set);
}

#[test]
#[ignore = "without optimisation a sealed frame of 7 MiB takes seconds to open, and the watchdog ends the agent"]
fn with_a_stolen_key_the_bounds_hold() {
    assert_bounds(Keys::Stolen);
}
