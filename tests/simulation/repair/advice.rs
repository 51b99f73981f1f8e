//! Leaves faults in place until an operator, who follows the status of a random host, has ended them.
//! `ADVICE_SEEDS=0..2000` runs more cases.

use std::{collections::BTreeMap, time::Duration};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

use super::scenarios::{FOREVER, SECOND};
use crate::{
    sim::{
        HostIndex,
        deployment::{
            Deployment, Recovery, Setup, faults::FaultKind, operator::Mutant, oracle::Property,
        },
    },
    support::{environment, seed_count},
};

/// The number of looks at the status within which the cluster must be healthy.
const VISITS: usize = 60;
const CURABLE: [FaultKind; 4] = [
    FaultKind::LateVolume,
    FaultKind::FullDisk,
    FaultKind::ServerStop,
    FaultKind::BrokenServer,
];

/// A fault, its hosts, and the time until the next one.
type Strike = (FaultKind, Vec<HostIndex>, Duration);

#[test]
fn same_fault_on_every_host_is_cured_without_a_recovery() {
    for fault in CURABLE {
        let run = operate(
            1,
            &Setup::etcd(3, 0),
            &[(fault, vec![0, 1, 2], SECOND)],
            None,
        );
        assert!(
            run.oracle.violations.is_empty() && run.operator.steps.keys().eq(&["harmless"]),
            "{}",
            run.log
        );
    }
    for (mutant, property) in [
        (Mutant::HiddenObstacles, Property::Convergence),
        (Mutant::ObstaclesAsDamage, Property::SafeAdvice),
    ] {
        let run = operate(
            1,
            &Setup::etcd(3, 0),
            &[(FaultKind::FullDisk, vec![1, 2], SECOND)],
            Some(mutant),
        );
        assert!(
            run.oracle.violations.contains_key(&property),
            "{mutant:?}\n{}",
            run.log
        );
    }
}

#[test]
fn most_advanced_survivor_is_advised() {
    let strikes = [
        (FaultKind::PowerCut, vec![1], 5 * SECOND),
        (FaultKind::PowerCut, vec![2], Duration::ZERO),
        (FaultKind::HostLoss, vec![0, 3, 4], SECOND),
        (FaultKind::LateVolume, vec![2], SECOND),
    ];
    let run = operate(1, &Setup::etcd(5, 1), &strikes, None);
    assert!(
        run.oracle.violations.is_empty() && run.operator.steps["recover"] == 1,
        "{}",
        run.log
    );
    let run = operate(
        1,
        &Setup::etcd(5, 1),
        &strikes,
        Some(Mutant::EqualPositions),
    );
    assert!(
        run.oracle.violations.contains_key(&Property::BestCopy),
        "{}",
        run.log
    );
}

#[test]
fn newer_backup_is_waited_for_and_does_not_outrank_the_writes_after_it_was_given_up() {
    let setup = Setup {
        recovery: Recovery::Automatic,
        ..Setup::etcd(3, 0)
    };
    let strikes = [
        (FaultKind::PowerCut, vec![2], 400 * SECOND),
        (FaultKind::StoreOutage, vec![0, 1, 2], SECOND),
        (FaultKind::DiskLoss, vec![0, 1], SECOND),
    ];
    let run = operate(2, &setup, &strikes, None);
    assert!(
        run.oracle.violations.is_empty() && !run.operator.steps.contains_key("recover"),
        "{}",
        run.log
    );
    // Only seed 3 lacks the restore tool, and so keeps the cluster id.
    for (seed, mutant) in [(1, None), (3, None), (3, Some(Mutant::NoBranches))] {
        let mut run = operate(seed, &setup, &strikes, mutant);
        (0..2).for_each(|host| run.inject(FaultKind::DiskLoss, host, SECOND));
        run.run_for(30 * SECOND);
        run.repair_store();
        run.run_for(90 * SECOND);
        let used_backup = run.record().last_recovery.map(|it| it.backup.is_some());
        assert_eq!(used_backup, Some(mutant.is_some()), "{}", run.describe());
    }
}

#[test]
fn outdated_report_of_a_crash_loop_or_a_live_host_leads_to_no_recovery() {
    for seed in [527, 669, 714, 1206] {
        let (setup, strikes) = random_case(seed);
        let run = operate(seed, &setup, &strikes, None);
        assert!(run.oracle.violations.is_empty(), "{}", run.log);
    }
}

#[test]
fn spare_with_a_full_disk_is_not_named_as_the_successor() {
    let (setup, strikes) = random_case(92);
    let run = operate(92, &setup, &strikes, None);
    assert!(run.oracle.violations.is_empty(), "{}", run.log);
}

#[test]
fn obedient_operator_loses_nothing_and_is_never_refused() {
    let seeds = environment::range("ADVICE_SEEDS", 0..seed_count::scaled(24));
    let (mut failed, mut steps) = (Vec::new(), BTreeMap::<_, u32>::new());
    for seed in seeds.clone() {
        let (setup, strikes) = random_case(seed);
        let mut run = operate(seed, &setup, &strikes, None);
        run.operator
            .steps
            .iter()
            .for_each(|(step, count)| *steps.entry(*step).or_default() += count);
        if let Some(problem) = run.oracle.violations.values().next() {
            eprintln!("seed {seed} fails: {problem}");
            failed.push(seed);
        }
        if seeds.end - seeds.start == 1 {
            eprintln!("{setup:?}\n{}", run.describe());
        }
    }
    eprintln!("{} seeds: {steps:?}", seeds.count());
    assert!(failed.is_empty(), "failed seeds: {failed:?}");
}

fn operate(seed: u64, setup: &Setup, strikes: &[Strike], mutant: Option<Mutant>) -> Deployment {
    let (mut run, rng) = (
        Deployment::new(seed, setup),
        &mut StdRng::seed_from_u64(!seed),
    );
    (run.operator.mutant, run.operator.is_store_lost) = (mutant, seed % 2 == 1);
    run.operator.lacks_restore_tool = seed % 4 == 3;
    for (fault, hosts, pause) in strikes {
        hosts
            .iter()
            .for_each(|host| run.inject(*fault, *host, FOREVER));
        run.run_for(*pause);
    }
    let (is_intact, has_survivor) = (
        run.has_majority_of_data() && !run.has_lost_writes(),
        run.has_intact_voter(),
    );
    for _ in 0..VISITS {
        run.run_for(SECOND * *[4, 10, 27].choose(rng).unwrap());
        // Without any voter's data, only the manual can help, or a store that the case may have cut off.
        if run.is_complete()
            || !run.oracle.violations.is_empty()
            || !has_survivor && !run.can_reach_store()
        {
            if is_intact && run.has_lost_writes() {
                run.violate(Property::SafeAdvice, "a write is lost");
            }
            return run;
        }
        match run.hosts_with_agent().choose(rng) {
            Some(host) => run.obey(*host),
            None => run.start_any_agent(),
        }
    }
    run.violate(
        Property::Convergence,
        "the advice has not led to a healthy cluster",
    );
    run
}

fn random_case(seed: u64) -> (Setup, Vec<Strike>) {
    let rng = &mut StdRng::seed_from_u64(seed);
    let has_store = rng.random_bool(0.25);
    let setup = Setup {
        repairs: has_store || rng.random_bool(0.7),
        recovery: if has_store {
            Recovery::Automatic
        } else {
            [Recovery::Off, Recovery::WithoutStore][seed as usize % 2]
        },
        ..Setup::etcd(
            if rng.random_bool(0.9) { 3 } else { 5 },
            rng.random_bool(0.25).into(),
        )
    };
    let all = Vec::from_iter(0..setup.voters + setup.spares);
    let others = [
        FaultKind::PowerCut,
        FaultKind::AgentCrash,
        FaultKind::Isolation,
        FaultKind::HostLoss,
        FaultKind::HostLoss,
        FaultKind::DiskLoss,
        FaultKind::Corruption,
    ];
    let outage =
        (has_store && rng.random_bool(0.3)).then(|| (FaultKind::StoreOutage, all.clone(), SECOND));
    let strikes = (0..rng.random_range(1..=3)).map(|_| {
        let fault = *[&CURABLE[..], &others].concat().choose(rng).unwrap();
        let most = if fault == FaultKind::HostLoss {
            2
        } else {
            all.len()
        };
        let count = *[1, 1, 2, most].choose(rng).unwrap();
        (
            fault,
            all.sample(rng, count).copied().collect(),
            SECOND * rng.random_range(1..12),
        )
    });
    let strikes = outage.into_iter().chain(strikes).collect();
    (setup, strikes)
}
