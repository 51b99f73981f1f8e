//! Summarises how long the unattended scenarios took to repair each kind of fault.

use std::collections::BTreeMap;

use crate::{
    fault_schedule::FaultTarget,
    unattended_scenario::{HostFault, Interruption, UnattendedPhase, VictimRole},
};

/// Returns the line with which a scenario reports a repair to the parent process.
pub(crate) fn line(phase: &UnattendedPhase, has_spare: bool, ms: u64) -> String {
    let fault = match phase.faults[..] {
        _ if phase.victim == VictimRole::Spare => "fault on the spare",
        _ if phase.kills_leader_agent => "fault while the leader's agent is dead",
        [HostFault::Return(Interruption::HungDisk)] => "disk hung until removed",
        [
            HostFault::Outage {
                how: Interruption::LateMount,
                ..
            },
        ] => "late mount",
        [HostFault::Outage { .. }] => "outage that ends by itself",
        [
            HostFault::Lose {
                part: FaultTarget::Agent,
                ..
            },
        ] => "agent state lost",
        [HostFault::Lose { .. }] => "disk lost",
        [HostFault::Replace] => "host lost",
        [
            HostFault::Return(
                Interruption::Crash(FaultTarget::Server)
                | Interruption::Restart(FaultTarget::Server)
                | Interruption::Pause(FaultTarget::Server),
            ),
        ] => "server down",
        [HostFault::Return(_)] => "host down until removed",
        _ => "several faults",
    };
    let spare = if has_spare {
        "with a spare"
    } else {
        "without a spare"
    };
    format!("repaired in {ms} ms: {fault}, {spare}")
}

/// Returns the minimum, median and maximum time for each kind of fault in the scenarios' outputs.
pub(crate) fn summary<'a>(outputs: impl Iterator<Item = &'a str>) -> String {
    let mut times: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    let repairs = outputs
        .flat_map(str::lines)
        .filter_map(|line| line.strip_prefix("repaired in "));
    for (ms, fault) in repairs.filter_map(|repair| repair.split_once(" ms: ")) {
        times.entry(fault).or_default().push(ms.parse().unwrap());
    }
    let row = |(fault, mut times): (&str, Vec<u64>)| {
        times.sort_unstable();
        let count = times.len();
        let [min, median, max] = [0, count / 2, count - 1].map(|at| (times[at] + 500) / 1_000);
        format!("{fault}: {count} repairs, min {min} s, median {median} s, max {max} s\n")
    };
    times.into_iter().map(row).collect()
}

#[test]
fn summary_groups_repairs_by_fault() {
    let outputs = [
        "repaired in 9600 ms: a\nother\nrepaired in 1000 ms: b",
        "repaired in 2000 ms: a\nrepaired in 3000 ms: a",
    ];
    assert_eq!(
        summary(outputs.into_iter()),
        "a: 3 repairs, min 2 s, median 3 s, max 10 s\nb: 1 repairs, min 1 s, median 1 s, max 1 s\n"
    );
}
