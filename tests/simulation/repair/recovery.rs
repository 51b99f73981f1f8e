//! Runs disasters against a deployment with `--auto-recover`. `RECOVERY_SEEDS=0..500` runs more of the random ones.

use std::time::Duration;

use chronik_core::disaster_recovery::{Request, Wanted};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

use super::{
    random_case, random_fault,
    scenarios::{FOREVER, SECOND, check, reaches},
};
use crate::{
    sim::deployment::{
        Deployment, LONG_TIMEOUT, Recovery, ServerKind, Setup,
        faults::{Fault, FaultKind},
        oracle::Property,
        raft::TICK,
        space::QUOTA,
        store::StoreMutant,
    },
    support::{environment, seed_count},
};

/// Number of seeds in a full test run.
const SEEDS: u64 = 8;
/// The time from a proven loss until the cluster must be writable.
const RECOVERY_LIMIT: Duration = Duration::from_secs(60);
/// The time within which a recovery that makes no progress must be cancelled.
const LAPSE_LIMIT: Duration = Duration::from_secs(160);

#[test]
fn backup_is_restored_each_time_that_all_hosts_are_terminated() {
    check(&setup(3, 0), |run| {
        [0..3, 3..6].into_iter().all(|hosts| {
            hosts.for_each(|host| run.inject(FaultKind::Termination, host, SECOND));
            recovers(run) && source(run) == "backup"
        })
    });
}

#[test]
fn last_voter_or_spare_is_restored() {
    for (spares, survivor) in [(0, "n2"), (1, "n3")] {
        check(&setup(3, spares), |run| {
            (0..2 + spares).for_each(|host| run.inject(FaultKind::Termination, host, SECOND));
            recovers(run) && source(run) == survivor
        });
    }
}

#[test]
fn most_advanced_survivor_is_restored_after_a_majority_loses_its_disks() {
    for (fault, lagging, best) in [
        (FaultKind::DiskLoss, 3, "n4"),
        (FaultKind::Reimage, 4, "n3"),
    ] {
        check(&setup(5, 0), |run| {
            run.inject(FaultKind::PowerCut, lagging, 20 * SECOND);
            run.run_for(5 * SECOND);
            (0..3).for_each(|host| run.inject(fault, host, SECOND));
            recovers(run) && source(run) == best
        });
    }
}

#[test]
fn long_partition_starts_no_recovery() {
    check(&setup(3, 0), |run| {
        run.inject(FaultKind::Termination, 0, SECOND);
        run.inject(FaultKind::Isolation, 1, 5 * LONG_TIMEOUT);
        reaches(run, &[1, 2, 3], 7 * LONG_TIMEOUT) && run.record().last_recovery.is_none()
    });
}

#[test]
fn voter_that_the_store_missed_is_restored_once_the_store_is_back() {
    check(&setup(3, 0), |run| {
        (0..6).for_each(|host| run.inject(FaultKind::StoreOutage, host, 100 * SECOND));
        run.inject(FaultKind::Termination, 2, SECOND);
        run.run_for(60 * SECOND);
        (0..2).for_each(|host| run.inject(FaultKind::Termination, host, SECOND));
        run.run_for(40 * SECOND);
        recovers(run) && source(run) == "n3"
    });
}

#[test]
fn former_voter_in_an_outdated_record_does_not_prevent_recovery() {
    check(&setup(3, 1), |run| {
        (0..4).for_each(|host| run.inject(FaultKind::StoreOutage, host, 100 * SECOND));
        run.inject(FaultKind::PowerCut, 2, 30 * SECOND);
        run.run_for(95 * SECOND);
        let is_spare = run.voters() == [0, 1, 3] && run.has_data(2);
        for host in [1, 3] {
            run.inject(FaultKind::Termination, host, SECOND);
        }
        is_spare && recovers(run)
    });
}

#[test]
fn isolated_newcomer_does_not_replace_voters_that_the_store_missed() {
    let scenario = |run: &mut Deployment| {
        (0..6).for_each(|host| run.inject(FaultKind::StoreOutage, host, FOREVER));
        let are_replaced = (0..3).all(|host| {
            run.inject(FaultKind::Termination, host, SECOND);
            reaches(run, &[host + 1, host + 2, host + 3], 2 * LONG_TIMEOUT)
        });
        run.inject(FaultKind::Isolation, 6, FOREVER);
        run.add_host();
        run.run_for(RECOVERY_LIMIT);
        are_replaced
    };
    check(&setup(3, 0), scenario);
    let mutant = &mut Deployment::new(
        1,
        &Setup {
            recovery: Recovery::WithoutInventory,
            ..setup(3, 0)
        },
    );
    scenario(mutant);
    for property in [
        Property::SingleCluster,
        Property::NeededRecovery,
        Property::BestCopy,
    ] {
        assert!(
            mutant.oracle.violations.contains_key(&property),
            "{property:?}\n{}",
            mutant.log
        );
    }
}

#[test]
fn spare_takes_over_from_a_restorer_that_is_lost_at_any_step() {
    for step in ["n2 stages", "n2 commits", "n2 installs"] {
        check(&setup(3, 1), |run| {
            run.inject(FaultKind::PeerPortBlocked, 3, 5 * SECOND);
            run.run_for(2 * SECOND);
            (0..2).for_each(|host| run.inject(FaultKind::Termination, host, SECOND));
            let has_begun = run
                .run_until(RECOVERY_LIMIT, |run| run.log.contains(step))
                .is_some();
            run.inject(FaultKind::Termination, 2, SECOND);
            has_begun && recovers(run) && source(run) == "n3"
        });
    }
}

#[test]
fn learner_that_has_copied_nothing_from_a_lost_restorer_is_not_restored() {
    check(
        &Setup {
            snapshot_time: 20 * SECOND,
            ..setup(3, 0)
        },
        |run| {
            (0..2).for_each(|host| run.inject(FaultKind::Termination, host, SECOND));
            run.run_until(RECOVERY_LIMIT, |run| run.record().last_recovery.is_some());
            run.inject(FaultKind::StoreOutage, 2, FOREVER);
            let has_joined = run
                .run_until(RECOVERY_LIMIT, |run| run.has_data(3) || run.has_data(4))
                .is_some();
            run.inject(FaultKind::Termination, 2, SECOND);
            has_joined && recovers(run) && source(run) == "backup"
        },
    );
}

/// Checks that a scenario passes, and that it fails with an `exec` that can neither prepare nor export.
fn check_needs_launcher(scenario: impl Fn(&mut Deployment) -> bool) {
    check(&setup(3, 0), &scenario);
    let mutant = &mut Deployment::new(1, &setup(3, 0));
    mutant.site.can_prepare = false;
    mutant.run_for(3 * SECOND);
    assert!(!scenario(mutant), "{}", mutant.log);
}

#[test]
fn orderly_shutdown_loses_nothing() {
    for (order, pause) in [([0, 1, 2], 0), ([0, 1, 2], 5), ([2, 1, 0], 1)] {
        check_needs_launcher(|run| {
            for host in order {
                run.inject(FaultKind::OrderlyStop, host, FOREVER);
                run.run_for(pause * SECOND);
            }
            run.run_for(5 * SECOND);
            let writes = (0..3).map(|host| run.contents_on(host).writes).max();
            (0..3).for_each(|host| run.inject(FaultKind::Termination, host, SECOND));
            recovers(run) && Some(run.restored_writes()) == writes
        });
    }
}

#[test]
fn restart_beside_a_serving_majority_takes_no_backup() {
    check(&setup(3, 0), |run| {
        run.inject(FaultKind::OrderlyStop, 2, 5 * SECOND);
        run.run_for(10 * SECOND);
        run.site.store.list().iter().all(|backup| !backup.is_final)
    });
}

#[test]
fn oldest_server_restores_the_data_of_an_upgraded_survivor() {
    check_needs_launcher(|run| {
        run.inject(FaultKind::NewerServer, 2, FOREVER);
        (0..2).for_each(|host| run.inject(FaultKind::DiskLoss, host, SECOND));
        recovers(run) && run.record().last_recovery.unwrap().host != "n2"
    });
}

fn first_backup(run: &Deployment) -> Request {
    Request {
        wanted: Wanted::Backup(run.site.store.list().remove(0).id),
        ..Request::default()
    }
}

#[test]
fn restore_that_cannot_be_staged_stops_no_server() {
    check_needs_launcher(|run| {
        (0..3).for_each(|host| run.inject(FaultKind::BrokenRestoreTool, host, FOREVER));
        let is_refused = run.restore(1, first_backup(run)).is_err();
        run.run_until(20 * SECOND, |run| run.working_voters().len() < 3)
            .is_none()
            && is_refused
    });
}

#[test]
fn restore_of_the_wrong_backup_can_be_undone() {
    check(&setup(3, 0), |run| {
        run.restore(1, first_backup(run)).unwrap();
        run.run_until(RECOVERY_LIMIT, |run| run.working_voters().is_empty());
        let writes = (0..3).map(|host| run.contents_on(host).writes).max();
        run.run_for(RECOVERY_LIMIT);
        let wanted = Wanted::Backup(run.record().last_recovery.unwrap().undo_backup.unwrap());
        run.restore(
            1,
            Request {
                wanted,
                ..Request::default()
            },
        )
        .unwrap();
        run.run_for(RECOVERY_LIMIT);
        run.working_voters().len() == 3 && Some(run.restored_writes()) == writes
    });
}

/// Returns true if the recovery ends in time, and whether it was committed.
fn ends(run: &mut Deployment, limit: Duration) -> Option<bool> {
    run.run_until(limit, |run| {
        run.record().order.is_none() && run.held_hosts().is_empty()
    })?;
    Some(run.record().last_recovery.is_some())
}

#[test]
fn restore_is_finished_only_if_every_copy_is_accounted_for() {
    for (fault, hosts, is_committed) in [
        (FaultKind::Reimage, 2..3, true),
        (FaultKind::Termination, 1..2, true),
        (FaultKind::HostLoss, 1..2, false),
        (FaultKind::StoreOutage, 3..4, false),
        (FaultKind::BrokenExport, 0..3, false),
    ] {
        check(
            &Setup {
                recovery: Recovery::OnRequest,
                ..setup(3, 0)
            },
            |run| {
                run.site.copy_time = 10 * SECOND;
                run.restore(1, first_backup(run)).unwrap();
                hosts
                    .clone()
                    .for_each(|host| run.inject(fault, host, FOREVER));
                run.add_host();
                ends(run, LAPSE_LIMIT) == Some(is_committed)
                    && run
                        .run_until(RECOVERY_LIMIT, |run| run.working_voters().len() >= 2)
                        .is_some()
            },
        );
    }
}

#[test]
fn slow_recovery_is_not_cancelled_by_a_host_that_reaches_only_the_store() {
    check_catches(
        StoreMutant::NoRenewals,
        &Setup {
            recovery: Recovery::OnRequest,
            ..setup(3, 0)
        },
        |run| {
            run.site.copy_time = LAPSE_LIMIT;
            run.inject(FaultKind::Isolation, 0, FOREVER);
            run.inject(FaultKind::Termination, 1, FOREVER);
            run.run_for(40 * SECOND);
            run.restore(2, Request::default()).unwrap();
            ends(run, LAPSE_LIMIT + RECOVERY_LIMIT) == Some(true)
        },
    );
}

#[test]
fn automatic_recovery_that_cannot_be_staged_pauses_and_is_repeated() {
    check(&setup(3, 0), |run| {
        run.inject(FaultKind::BrokenRestoreTool, 2, LAPSE_LIMIT);
        (0..2).for_each(|host| run.inject(FaultKind::Termination, host, FOREVER));
        run.run_until(RECOVERY_LIMIT, |run| run.record().order.is_some());
        ends(run, LAPSE_LIMIT) == Some(false)
            && run
                .run_until(20 * SECOND, |run| run.record().order.is_some())
                .is_none()
            && run
                .run_until(LAPSE_LIMIT, |run| run.working_voters() == [2])
                .is_some()
    });
}

/// Checks that a scenario passes, and that it fails with `mutant`.
fn check_catches(mutant: StoreMutant, setup: &Setup, scenario: impl Fn(&mut Deployment) -> bool) {
    check(setup, &scenario);
    let run = &mut Deployment::new(1, setup);
    run.site.mutant = Some(mutant);
    assert!(!scenario(run), "{}", run.log);
}

#[test]
fn copy_that_differed_from_the_majority_is_restored_only_on_request() {
    check_catches(StoreMutant::HiddenDifference, &setup(3, 0), |run| {
        run.site.odd_voters = vec![2];
        (0..2).for_each(|host| run.inject(FaultKind::Termination, host, SECOND));
        if run
            .run_until(RECOVERY_LIMIT, |run| run.record().order.is_some())
            .is_some()
        {
            return false;
        }
        let plan = run.restore(2, Request::default()).unwrap();
        plan.warnings
            .iter()
            .any(|it| it.contains("differed from the majority's"))
            && recovers(run)
    });
}

#[test]
fn recovery_ends_the_turn_of_a_lost_host() {
    check(&setup(3, 0), |run| {
        run.ask_to_reboot(1, FaultKind::HostLoss, FOREVER);
        run.run_until(RECOVERY_LIMIT, |run| run.working_voters().len() == 2)
            .unwrap();
        run.inject(FaultKind::Termination, 0, SECOND);
        run.run_for(40 * SECOND);
        run.restore(2, Request::default()).unwrap();
        assert!(recovers(run), "{}", run.describe());
        run.ask_to_reboot(2, FaultKind::Shutdown, 5 * SECOND);
        run.run_until(RECOVERY_LIMIT, |run| run.has_turn(2))
            .is_some()
    });
}

/// Gives each host its keys, and returns the keys of the backups that follow; "-" for none.
fn keys_in_use(run: &mut Deployment, files: [&str; 3], time: Duration) -> Vec<String> {
    let files = files
        .into_iter()
        .map(|file| Vec::from_iter(file.chars().map(String::from)));
    run.site.keys = files
        .enumerate()
        .filter(|(_, keys)| !keys.is_empty())
        .collect();
    run.run_for(10 * SECOND);
    let before = run.site.store.list().len();
    run.run_for(time);
    let backups = run.site.store.list().split_off(before);
    let mut keys: Vec<_> = backups
        .iter()
        .map(|it| it.encoding.key().unwrap_or("-").to_owned())
        .collect();
    keys.dedup();
    keys
}

#[test]
fn recovery_waits_for_the_key_of_the_latest_backup() {
    check_catches(StoreMutant::SkipsUnreadableBackups, &setup(3, 0), |run| {
        assert_eq!(keys_in_use(run, [""; 3], 70 * SECOND), ["-"]);
        assert_eq!(keys_in_use(run, ["a"; 3], 70 * SECOND), ["a"]);
        (0..3).for_each(|host| run.inject(FaultKind::Termination, host, SECOND));
        let has_waited = run
            .run_until(RECOVERY_LIMIT, |run| run.record().order.is_some())
            .is_none();
        run.site.keys.insert(4, vec!["a".to_owned()]);
        has_waited && recovers(run) && run.record().last_recovery.unwrap().host == "n4"
    });
}

#[test]
fn key_changes_only_once_all_hosts_have_the_new_one() {
    check_catches(StoreMutant::IgnoresRecordedKey, &setup(3, 0), |run| {
        let steps: [(_, &[&str]); 6] = [
            (["a", "a", "a"], &["a"]),
            (["", "", ""], &[]),
            (["x", "x", "x"], &[]),
            (["ba", "ba", "a"], &["a"]),
            (["a", "ca", "ca"], &["a"]),
            (["da", "da", "da"], &["d"]),
        ];
        steps
            .into_iter()
            .all(|(files, expected)| keys_in_use(run, files, 70 * SECOND) == expected)
    });
}

#[test]
fn host_without_data_polls_only_while_no_voter_can() {
    check_catches(StoreMutant::AlwaysWatching, &setup(3, 1), |run| {
        run.add_host();
        run.run_for(30 * SECOND);
        run.site.polls.clear();
        run.run_for(120 * SECOND);
        assert_eq!(
            Vec::from_iter(run.site.polls.keys().copied()),
            [0, 1, 2, 3],
            "{}",
            run.log
        );

        // Only that host can object to a request from behind a partition.
        run.inject(FaultKind::Isolation, 5, FOREVER);
        run.add_host();
        run.run_for(20 * SECOND);
        (0..4).for_each(|host| run.inject(FaultKind::StoreOutage, host, FOREVER));
        let request = Request {
            replace: Some(run.record().cluster_id),
            force: true,
            ..Request::default()
        };
        run.restore(5, request).unwrap();
        run.run_until(RECOVERY_LIMIT, |run| run.record().order.is_none())
            .is_some()
            && run.record().last_recovery.is_none()
    });
}

/// Every other seed also destroys the data of a majority of the founders.
#[test]
fn recovery_is_safe_among_random_faults() {
    let fails = |seed: &u64| {
        let ((setup, mut faults), rng) = (random_case(*seed), &mut StdRng::seed_from_u64(!seed));
        let (losses, start) = (
            [
                FaultKind::Termination,
                FaultKind::DiskLoss,
                FaultKind::Reimage,
            ],
            faults[1].at,
        );
        for host in (0..=setup.voters / 2).filter(|_| seed % 2 == 1) {
            let at = start + SECOND * rng.random_range(0..20);
            faults.push(Fault {
                kind: *losses.choose(rng).unwrap(),
                host,
                at,
                lasts: SECOND,
            });
        }
        let setup = Setup {
            kind: ServerKind::Etcd,
            recovery: Recovery::Automatic,
            ..setup
        };
        let run = &mut Deployment::new(*seed, &setup);
        run.run_schedule(&faults);
        let is_unproven = faults
            .iter()
            .any(|it| [FaultKind::HostLoss, FaultKind::Corruption].contains(&it.kind));
        let has_data = run
            .run_until(2 * RECOVERY_LIMIT, |run| run.has_majority_of_data())
            .is_some();
        run.converge();
        let has_passed = (has_data || is_unproven) && run.oracle.violations.is_empty();
        if !has_passed {
            eprintln!("seed {seed} fails: {setup:?}\n{}", run.describe());
        }
        !has_passed
    };
    let seeds = environment::range("RECOVERY_SEEDS", 0..seed_count::scaled(SEEDS));
    let failed: Vec<_> = seeds.filter(fails).collect();
    assert!(failed.is_empty(), "failed seeds: {failed:?}");
}

/// Begins a recovery of any kind, and overlaps it with two to four faults and operations. Some faults never end.
#[test]
fn every_recovery_ends() {
    let fails = |seed: &u64| {
        let rng = &mut StdRng::seed_from_u64(!seed);
        let recovery = if rng.random() {
            Recovery::Automatic
        } else {
            Recovery::OnRequest
        };
        let setup = Setup {
            kind: ServerKind::Etcd,
            recovery,
            ..random_case(*seed).0
        };
        let run = &mut Deployment::new(*seed, &setup);
        run.site.copy_time = SECOND * *[0, 3, 10, 30, 150].choose(rng).unwrap();
        let problem = overlap_recovery(run, &setup, rng).err().or(run
            .oracle
            .violations
            .values()
            .next()
            .cloned());
        if let Some(problem) = &problem {
            eprintln!(
                "seed {seed} fails: {problem}\n{setup:?}\n{}",
                run.describe()
            );
        }
        let (commits, cancels) = (
            run.log.matches("commits the").count(),
            run.log.matches("cancels the").count(),
        );
        println!("seed {seed}: {commits} committed, {cancels} cancelled");
        problem.is_some()
    };
    let seeds = environment::range("RECOVERY_SEEDS", 0..seed_count::scaled(SEEDS));
    let failed: Vec<_> = seeds.filter(fails).collect();
    assert!(failed.is_empty(), "failed seeds: {failed:?}");
}

fn overlap_recovery(run: &mut Deployment, setup: &Setup, rng: &mut StdRng) -> Result<(), String> {
    let (hosts, mut is_majority_lost) = (setup.voters + setup.spares, rng.random_bool(0.4));
    let mut calm_in = Duration::ZERO;
    if rng.random_bool(0.4) {
        calm_in = disturb(run, hosts, rng);
        run.run_for(SECOND * rng.random_range(0..10));
    }
    if is_majority_lost {
        let losses = [
            FaultKind::Termination,
            FaultKind::DiskLoss,
            FaultKind::Reimage,
            FaultKind::HostLoss,
        ];
        (0..=setup.voters / 2)
            .for_each(|host| run.inject(*losses.choose(rng).unwrap(), host, SECOND));
        is_majority_lost = run
            .run_until(40 * SECOND, |run| run.record().order.is_some())
            .is_none();
    }
    if let (Some(host), None) = (run.hosts_with_agent().choose(rng), run.record().order) {
        let backup = run.site.store.list().pop().filter(|_| !is_majority_lost);
        let wanted = backup.map_or(Wanted::MostAdvanced, |it| Wanted::Backup(it.id));
        run.request_restore(
            *host,
            Request {
                wanted,
                ..Request::default()
            },
        );
    }
    if rng.random_bool(0.8) {
        run.run_until(run.site.copy_time + 10 * SECOND, |run| {
            run.record().order.is_some()
        });
    }
    for _ in 0..rng.random_range(2..=4) {
        calm_in = calm_in.max(disturb(run, hosts, rng));
        run.run_for(TICK * rng.random_range(0..24));
    }
    // An export and a staging can each be repeated once on another host.
    let limit = calm_in + LAPSE_LIMIT + 4 * run.site.copy_time;
    run.run_for(calm_in);
    ends(run, limit).ok_or("the recovery has not ended")?;
    run.end_lasting_faults();
    // A request may have been waiting for that, and a second recovery follows a lost restorer.
    for _ in 0..2 {
        run.run_for(30 * SECOND);
        ends(run, limit).ok_or("the next recovery has not ended")?;
    }
    run.converge();
    Ok(())
}

/// Begins a fault or an operation. Returns its duration, or zero if the recovery must end in spite of it.
fn disturb(run: &mut Deployment, hosts: usize, rng: &mut StdRng) -> Duration {
    let (host, lasts) = (
        rng.random_range(0..hosts),
        SECOND * *[3, 10, 40, 150].choose(rng).unwrap(),
    );
    let asked = run.hosts_with_agent().choose(rng).copied();
    let backup = run.site.store.list().choose(rng).map(|it| it.id.clone());
    let lasting = [
        FaultKind::BrokenRestoreTool,
        FaultKind::BrokenExport,
        FaultKind::Maintenance,
        FaultKind::NewerServer,
    ];
    match (rng.random_range(0..20), asked, backup) {
        (0, Some(asked), backup) => {
            let wanted = backup
                .filter(|_| rng.random())
                .map_or(Wanted::MostAdvanced, Wanted::Backup);
            run.request_restore(
                asked,
                Request {
                    wanted,
                    ..Request::default()
                },
            );
        }
        (1, Some(asked), _) => run.request_cancellation(asked),
        (2, _, Some(any)) => run
            .site
            .store
            .lose(&run.record().order.and_then(|it| it.backup).unwrap_or(any)),
        (3, ..) => {
            (0..hosts).for_each(|host| run.ask_to_reboot(host, FaultKind::Shutdown, 10 * SECOND))
        }
        (4, ..) => {
            run.store_data(QUOTA / 2);
            run.compact(QUOTA / 20);
        }
        (5, ..) => {
            let kind = *lasting.choose(rng).unwrap();
            (0..hosts).for_each(|host| run.inject(kind, host, FOREVER));
        }
        (6, ..) => run.inject(*lasting.choose(rng).unwrap(), host, FOREVER),
        (7, ..) => {
            let kind = *[FaultKind::StoreOutage, FaultKind::EarlierAgent]
                .choose(rng)
                .unwrap();
            run.next_host()
                .into_iter()
                .for_each(|host| run.inject(kind, host, FOREVER));
            run.add_host();
        }
        (roll, ..) => {
            let own = [
                FaultKind::StoreOutage,
                FaultKind::OrderlyStop,
                FaultKind::EarlierAgent,
            ];
            let kind = if roll < 10 {
                *own.choose(rng).unwrap()
            } else {
                random_fault(rng, hosts)
            };
            run.inject(kind, host, lasts);
            return lasts;
        }
    }
    Duration::ZERO
}

pub(super) fn setup(voters: usize, spares: usize) -> Setup {
    Setup {
        recovery: Recovery::Automatic,
        ..Setup::etcd(voters, spares)
    }
}

/// Returns true if exactly one more recovery makes the cluster writable in time. It must then grow to its full size.
pub(super) fn recovers(run: &mut Deployment) -> bool {
    let next = run.record().generations.len() + 1;
    let took = run.run_until(RECOVERY_LIMIT, |run| {
        run.has_majority_of_data() && !run.working_voters().is_empty()
    });
    run.converge();
    took.is_some() && run.has_majority_of_data() && run.record().generations.len() == next
}

/// Returns the name of the host whose data was last restored, or "backup".
fn source(run: &Deployment) -> String {
    let recovery = run.record().last_recovery.unwrap();
    if recovery.backup.is_some() {
        "backup".to_owned()
    } else {
        recovery.host
    }
}
