//! Runs scenarios in which a fault strikes most or all hosts at once, usually while an operator follows the status.

use std::{ops::Range, path::Path, sync::mpsc};

use rand::{
    RngExt as _, SeedableRng as _,
    rngs::StdRng,
    seq::{IndexedRandom as _, SliceRandom as _},
};

use crate::{
    background_threads::{BackgroundThreads, Pace},
    fault_schedule::{AgentMode, FaultSchedule, FaultTarget, NemesisFault, ScheduledFault},
    obedient_operator::ObedientOperator,
    run::NemesisRun,
    unattended::{PHASE_TIMEOUT_MS, STABLE_MS, UnattendedCluster},
    unattended_scenario::Interruption,
};

/// The duration of a fault on one host. A lone agent takes about 30 s to declare the others failed.
const FAULT_MS: Range<u64> = 10_000..60_000;
/// Time before a power cut in which a survivor may not have learnt or synced that a write was committed.
const UNSYNCED_MS: u64 = 3_000;
/// Time by which one of two survivors fails before the other hosts.
const STALE_MS: u64 = 10_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outage {
    PowerCut,
    MissingVolume,
    /// The disk fills, and the server restarts.
    FullDisk(FaultTarget),
    StoppedServer,
    Isolation,
    /// All hosts lose power, and only a minority returns. New hosts replace the others.
    LostMajority,
}

const OUTAGES: [Outage; 7] = [
    Outage::LostMajority,
    Outage::PowerCut,
    Outage::MissingVolume,
    Outage::FullDisk(FaultTarget::Server),
    Outage::FullDisk(FaultTarget::Agent),
    Outage::StoppedServer,
    Outage::Isolation,
];

/// Runs a seed in its own directory; on failure, prints the violations and the history.
pub(crate) fn run_scenario(seed: u64, place: &Path) {
    let mut rng = StdRng::seed_from_u64(seed);
    let last = OUTAGES[usize::try_from(seed).unwrap() % OUTAGES.len()];
    let outages = [*OUTAGES[1..].choose(&mut rng).unwrap(), last];
    let loses_majority = last == Outage::LostMajority;
    let has_operator = loses_majority || rng.random_bool(0.75);
    let expect = if loses_majority && seed.is_multiple_of(2) || rng.random_bool(0.1) {
        5
    } else {
        3
    };
    let hosts = expect + if loses_majority { expect / 2 + 1 } else { 0 };
    let plan =
        format!("outage scenario {seed}: {expect} voters, {outages:?}, operator: {has_operator}\n");
    print!("{plan}");
    let (mode, starts) = (AgentMode::Outages, vec![0; hosts]);
    let schedule = FaultSchedule {
        seed,
        hosts,
        expect,
        keyed: true,
        mode,
        starts,
        steps: vec![],
    };
    let (events, incoming) = mpsc::sync_channel(10_000);
    let mut cluster = UnattendedCluster::new(NemesisRun::new(&schedule, place, incoming));
    cluster.operator = has_operator.then(ObedientOperator::default);
    let threads = BackgroundThreads::start(&cluster.run, &events, Pace::SLOW);
    (0..expect).for_each(|_| cluster.start_new_host());
    let mut excused = 0..0;
    let settle = |cluster: &mut UnattendedCluster<'_>| {
        cluster
            .await_recovery(PHASE_TIMEOUT_MS, STABLE_MS)
            .map(drop)
    };
    let outcome = settle(&mut cluster).and_then(|()| {
        outages.into_iter().try_for_each(|outage| {
            excused = strike(&mut cluster, outage, &mut rng);
            settle(&mut cluster)
        })
    });
    let mut writes = threads.stop();
    writes.retain(|write| !excused.contains(&write.at));
    crate::writes::carry_over(&mut writes, excused.start, &cluster.live_hosts);
    let findings = outcome.map_or_else(|finding| vec![finding], |()| cluster.check_writes(&writes));
    let commands = cluster.operator.map_or(0, |operator| operator.commands);
    cluster.run.finish(
        &plan,
        &format!("{commands} commands"),
        writes.len(),
        findings,
    );
}

/// Begins an outage, and returns the time whose writes it may destroy.
fn strike(cluster: &mut UnattendedCluster<'_>, outage: Outage, rng: &mut StdRng) -> Range<u64> {
    let mut hosts = Vec::from_iter(cluster.live_hosts.iter().copied());
    hosts.shuffle(rng);
    let struck = if rng.random() {
        &hosts[..]
    } else {
        &hosts[hosts.len() / 2..]
    };
    if matches!(outage, Outage::PowerCut | Outage::MissingVolume) {
        cut_power(&mut cluster.run, struck);
    }
    let (at, count) = (cluster.run.at(), cluster.run.nodes.len());
    for host in struck.iter().copied() {
        let down = |part| NemesisFault::Down {
            host,
            part,
            term: false,
        };
        let fault = match outage {
            Outage::LostMajority => return lose_majority(cluster, &hosts),
            Outage::PowerCut => down(FaultTarget::Both),
            Outage::MissingVolume => NemesisFault::LateMount { host },
            Outage::FullDisk(part) => {
                cluster.schedule(host, down(FaultTarget::Server), at + 3_000, Some(0));
                NemesisFault::DiskFull { host, part }
            }
            Outage::StoppedServer => down(FaultTarget::Server),
            Outage::Isolation => Interruption::Partition { both_ways: true }.on(host, host, count),
        };
        cluster.schedule(host, fault, at, Some(rng.random_range(FAULT_MS)));
    }
    0..0
}

fn lose_majority(cluster: &mut UnattendedCluster<'_>, hosts: &[usize]) -> Range<u64> {
    let (survivors, lost) = hosts.split_at(hosts.len() / 2);
    if let [host, _] = *survivors {
        let fault = NemesisFault::Down {
            host,
            part: FaultTarget::Both,
            term: false,
        };
        cluster.run.execute_steps(
            &[ScheduledFault {
                at_ms: 0,
                for_ms: STALE_MS,
                fault,
            }],
            cluster.run.at(),
        );
    }
    let at = cluster.run.at();
    cut_power(&mut cluster.run, hosts);
    for host in lost {
        cluster.run.nodes[*host].hold(FaultTarget::Both);
        cluster.live_hosts.remove(host);
        cluster.start_new_host();
    }
    cluster.operator.as_mut().unwrap().is_majority_lost = true;
    at - UNSYNCED_MS..cluster.run.at()
}

/// Cuts the power of these hosts at once. They boot again unless another fault holds them.
fn cut_power(run: &mut NemesisRun<'_>, hosts: &[usize]) {
    hosts
        .iter()
        .for_each(|host| run.nodes[*host].pause(FaultTarget::Both, true));
    for host in hosts {
        run.nodes[*host].kill(FaultTarget::Both);
        run.nodes[*host].disks.cut_power();
        run.note(*host, "loses power");
    }
}
