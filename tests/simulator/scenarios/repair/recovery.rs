//! Runs disasters against a deployment with `--auto-recover`. `RECOVERY_SEEDS=0..500` runs more of the random ones.

use std::time::Duration;

use chronik_rules::disaster_recovery::{Request, Wanted};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

use super::{
    directed::{FOREVER, RELAUNCH_IN_A_SECOND, SECOND, check},
    expectations::{Checked, ensure, ensure_eq},
    random_case, random_fault,
    roles::{FOLLOWER, FOUNDERS, LEADER, NEWCOMER, OTHER_FOLLOWER, SPARE},
};
use crate::{
    support::{environment, seed_count},
    world::deployment::{
        Deployment, LONG_TIMEOUT, Recovery, ServerKind, Setup,
        faults::{DirContents, Fault, FaultKind},
        oracle::Property,
        raft::TICK,
        space::QUOTA,
        store::StoreMutant,
    },
};

/// Number of seeds in a full test run.
const SEEDS: u64 = 8;
/// The time from a proven loss until the cluster must be writable.
const RECOVERY_LIMIT: Duration = Duration::from_secs(60);
/// The time within which a recovery that makes no progress must be cancelled.
const STALLED_RECOVERY_LIMIT: Duration = Duration::from_secs(160);

#[test]
fn backup_is_restored_each_time_that_all_hosts_are_terminated() {
    let replacements = [NEWCOMER, NEWCOMER + 1, NEWCOMER + 2];
    check(&auto_recovering(3, 0), |run| {
        for hosts in [FOUNDERS, replacements] {
            // A second later, an empty host is launched in place of each.
            run.inject_all(FaultKind::Termination, hosts, RELAUNCH_IN_A_SECOND);

            expect_recovery_from_backup(run)?;
        }
        Ok(())
    });
}

/// Only one host survives, which is a voter or the spare. The cluster must be recovered from its data, not from a
/// backup.
#[test]
fn last_voter_or_spare_is_restored() {
    for (spares, terminated, survivor) in [
        (0, vec![LEADER, FOLLOWER], OTHER_FOLLOWER),
        (1, vec![LEADER, FOLLOWER, OTHER_FOLLOWER], SPARE),
    ] {
        check(&auto_recovering(3, spares), |run| {
            run.inject_all(
                FaultKind::Termination,
                terminated.clone(),
                RELAUNCH_IN_A_SECOND,
            );

            expect_recovery_from(run, survivor)
        });
    }
}

#[test]
fn most_advanced_survivor_is_restored_after_a_majority_loses_its_disks() {
    let majority = [0, 1, 2];
    for (fault, lagging, most_advanced) in [(FaultKind::DiskLoss, 3, 4), (FaultKind::Reimage, 4, 3)]
    {
        check(&auto_recovering(5, 0), |run| {
            // One of the two survivors misses the last 5 s of writes.
            run.inject(FaultKind::PowerCut, lagging, 20 * SECOND);
            run.run_for(5 * SECOND);

            run.inject_all(fault, majority, SECOND);

            expect_recovery_from(run, most_advanced)
        });
    }
}

/// A reimaged host is recognised by its recorded data directory, which a mistyped one must not replace.
#[test]
fn mistyped_data_directory_does_not_block_a_later_recovery() {
    for contents in [
        DirContents::Nothing,
        DirContents::UnreadableFiles,
        DirContents::ForeignData,
    ] {
        let mutant = StoreMutant::DataInEveryDirectory;
        assert_passes_only_without_bug(mutant, &auto_recovering(3, 0), |run| {
            // The other two voters keep serving, and can write the record.
            run.inject(FaultKind::OtherDataDir(contents), FOLLOWER, FOREVER);
            run.run_for(5 * SECOND);

            // The hosts are reinstalled with the right directory.
            run.end_lasting_faults();
            run.inject_all(FaultKind::Reimage, FOUNDERS, SECOND);

            expect_recovery_from_backup(run)
        });
    }
}

#[test]
fn reimaged_host_is_recognised_by_the_directory_to_which_its_data_had_moved() {
    check(&auto_recovering(3, 0), |run| {
        let moved_data = FaultKind::OtherDataDir(DirContents::OwnData);
        run.inject(moved_data, FOLLOWER, FOREVER);
        run.run_for(5 * SECOND);

        run.inject_all(FaultKind::Reimage, FOUNDERS, SECOND);

        run.expect_within(RECOVERY_LIMIT, "the cluster is recovered", |run| {
            run.record().last_recovery.is_some()
        })
    });
}

/// The quorum is lost, but the isolated voter still has its data, so an ordinary repair follows its return.
#[test]
fn long_partition_starts_no_recovery() {
    check(&auto_recovering(3, 0), |run| {
        // The newcomer is launched in the leader's place a second later.
        run.inject(FaultKind::Termination, LEADER, RELAUNCH_IN_A_SECOND);
        run.inject(FaultKind::Isolation, FOLLOWER, 5 * LONG_TIMEOUT);

        run.expect_voters(&[FOLLOWER, OTHER_FOLLOWER, NEWCOMER], 7 * LONG_TIMEOUT)?;
        ensure(run.record().last_recovery.is_none(), "nothing is restored")
    });
}

#[test]
fn cluster_is_recovered_from_an_unrecorded_voter_once_the_store_is_back() {
    check(&auto_recovering(3, 0), |run| {
        // The newcomer becomes a voter while no host can record that.
        let present_and_future_hosts = 0..6;
        run.inject_all(
            FaultKind::StoreOutage,
            present_and_future_hosts,
            100 * SECOND,
        );
        run.inject(FaultKind::Termination, OTHER_FOLLOWER, RELAUNCH_IN_A_SECOND);
        run.run_for(60 * SECOND);

        // The newcomer is left as the only voter. The store's outage ends 40 s later.
        run.inject_all(
            FaultKind::Termination,
            [LEADER, FOLLOWER],
            RELAUNCH_IN_A_SECOND,
        );
        run.run_for(40 * SECOND);

        expect_recovery_from(run, NEWCOMER)
    });
}

#[test]
fn former_voter_in_an_outdated_record_does_not_prevent_recovery() {
    check(&auto_recovering(3, 1), |run| {
        // A voter and the spare swap roles while no host can record that.
        run.inject_all(FaultKind::StoreOutage, LEADER..=SPARE, 100 * SECOND);
        run.inject(FaultKind::PowerCut, OTHER_FOLLOWER, 30 * SECOND);
        run.run_for(95 * SECOND);
        ensure_eq(run.voters(), [LEADER, FOLLOWER, SPARE], "the voters")?;
        ensure(run.has_data(OTHER_FOLLOWER), "the former voter has data")?;

        run.inject_all(
            FaultKind::Termination,
            [FOLLOWER, SPARE],
            RELAUNCH_IN_A_SECOND,
        );

        expect_recovery(run)
    });
}

/// The store lists only terminated voters, so only the cloud's inventory shows that the cluster is alive.
#[test]
fn isolated_newcomer_does_not_replace_voters_that_the_store_missed() {
    let isolated_newcomer = 6;
    let scenario = |run: &mut Deployment| -> Checked {
        run.inject_all(FaultKind::StoreOutage, 0..isolated_newcomer, FOREVER);

        // Hosts 3 to 5 replace the founders one by one, and cannot record that in the store.
        for oldest in FOUNDERS {
            run.inject(FaultKind::Termination, oldest, RELAUNCH_IN_A_SECOND);
            run.expect_voters(&[oldest + 1, oldest + 2, oldest + 3], 2 * LONG_TIMEOUT)?;
        }

        // This host reaches the store, but no voter. A recovery by it would count as a violation.
        run.inject(FaultKind::Isolation, isolated_newcomer, FOREVER);
        run.add_host();
        run.run_for(RECOVERY_LIMIT);

        run.expect_no_violation()
    };
    check(&auto_recovering(3, 0), scenario);

    // Without the inventory, it needlessly starts a second cluster from an outdated backup.
    let without_inventory = Setup {
        recovery: Recovery::WithoutInventory,
        ..auto_recovering(3, 0)
    };
    let mutant = &mut Deployment::new(1, &without_inventory);
    assert!(scenario(mutant).is_err(), "{}", mutant.log);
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
    let restorer = OTHER_FOLLOWER;
    for step in ["stages", "commits", "installs"] {
        check(&auto_recovering(3, 1), |run| {
            // The spare lags, so the last voter is chosen first.
            run.inject(FaultKind::PeerPortBlocked, SPARE, 5 * SECOND);
            run.run_for(2 * SECOND);
            run.inject_all(
                FaultKind::Termination,
                [LEADER, FOLLOWER],
                RELAUNCH_IN_A_SECOND,
            );
            let event = format!("n{restorer} {step}");
            run.expect_within(RECOVERY_LIMIT, &event, |run| run.log.contains(&event))?;

            run.inject(FaultKind::Termination, restorer, RELAUNCH_IN_A_SECOND);

            expect_recovery_from(run, SPARE)
        });
    }
}

/// The last voter recovers the cluster, and is terminated while a new host is still copying from it. The second
/// recovery must use a backup instead of that unfinished copy.
#[test]
fn cluster_is_not_recovered_from_a_learners_unfinished_copy() {
    let restorer = OTHER_FOLLOWER;
    let slow_copies = Setup {
        snapshot_time: 20 * SECOND,
        ..auto_recovering(3, 0)
    };

    check(&slow_copies, |run| {
        run.inject_all(
            FaultKind::Termination,
            [LEADER, FOLLOWER],
            RELAUNCH_IN_A_SECOND,
        );
        run.expect_within(RECOVERY_LIMIT, "the first recovery is committed", |run| {
            run.record().last_recovery.is_some()
        })?;

        // The restorer can store no backup of the recovered cluster, so the only backups predate the first recovery.
        run.inject(FaultKind::StoreOutage, restorer, FOREVER);
        run.expect_within(RECOVERY_LIMIT, "a new host begins to copy", |run| {
            run.has_data(NEWCOMER) || run.has_data(NEWCOMER + 1)
        })?;

        run.inject(FaultKind::Termination, restorer, RELAUNCH_IN_A_SECOND);

        expect_recovery_from_backup(run)
    });
}

/// Checks that a scenario passes, and that it fails with an `exec` that can neither prepare nor export.
fn assert_passes_only_if_launchers_stage_and_export(
    setup: &Setup,
    scenario: impl Fn(&mut Deployment) -> Checked,
) {
    check(setup, &scenario);

    let mutant = &mut Deployment::new(1, setup);
    mutant.site.can_prepare = false;
    mutant.run_for(3 * SECOND);
    assert!(scenario(mutant).is_err(), "{}", mutant.log);
}

/// The servers are stopped in order, and their hosts are then terminated. The launchers export a final backup as they
/// stop, so the new hosts must recover every write.
#[test]
fn orderly_shutdown_loses_nothing() {
    let leader_first = FOUNDERS;
    let leader_last = [OTHER_FOLLOWER, FOLLOWER, LEADER];
    for (order, pause) in [
        (leader_first, Duration::ZERO),
        (leader_first, 5 * SECOND),
        (leader_last, SECOND),
    ] {
        assert_passes_only_if_launchers_stage_and_export(&auto_recovering(3, 0), |run| {
            for host in order {
                run.inject(FaultKind::OrderlyStop, host, FOREVER);
                run.run_for(pause);
            }
            run.run_for(5 * SECOND);
            let writes = most_writes_on_a_founder(run);

            run.inject_all(FaultKind::Termination, FOUNDERS, RELAUNCH_IN_A_SECOND);

            expect_recovery(run)?;
            ensure_eq(run.restored_writes(), writes, "restored writes")
        });
    }
}

/// A launcher may take a final backup when its server stops. That is needless while the other two voters carry on.
#[test]
fn restart_takes_no_backup_while_a_majority_serves() {
    check(&auto_recovering(3, 0), |run| {
        run.inject(FaultKind::OrderlyStop, OTHER_FOLLOWER, 5 * SECOND);
        run.run_for(10 * SECOND);

        let has_final_backup = run.site.store.list().iter().any(|backup| backup.is_final);
        ensure(!has_final_backup, "no final backup is taken")
    });
}

/// Only the upgraded host keeps its data. The older servers could not join a cluster that it had started, so it must
/// export the data for one of them to restore.
#[test]
fn oldest_server_restores_the_data_of_an_upgraded_survivor() {
    let upgraded = OTHER_FOLLOWER;
    assert_passes_only_if_launchers_stage_and_export(&auto_recovering(3, 0), |run| {
        run.inject(FaultKind::NewerServer, upgraded, FOREVER);
        run.inject_all(FaultKind::DiskLoss, [LEADER, FOLLOWER], SECOND);

        expect_recovery(run)?;
        let restorer = run.record().last_recovery.unwrap().host;
        ensure(
            restorer != format!("n{upgraded}"),
            "an older server restores",
        )
    });
}

fn request_for_first_backup(run: &Deployment) -> Request {
    Request {
        wanted: Wanted::Backup(run.site.store.list().remove(0).id),
        ..Request::default()
    }
}

/// The restore tool unpacks (stages) a backup while the servers still run, so its failure must cause no outage.
#[test]
fn restore_that_cannot_be_staged_stops_no_server() {
    assert_passes_only_if_launchers_stage_and_export(&auto_recovering(3, 0), |run| {
        run.inject_all(FaultKind::BrokenRestoreTool, FOUNDERS, FOREVER);

        let response = run.restore(FOLLOWER, request_for_first_backup(run));

        run.expect_never(20 * SECOND, "a voter stops", |run| {
            run.working_voters().len() < 3
        })?;
        ensure(response.is_err(), "the restore is refused")
    });
}

#[test]
fn restore_of_the_wrong_backup_can_be_undone() {
    check(&auto_recovering(3, 0), |run| {
        run.restore(FOLLOWER, request_for_first_backup(run))?;
        // The restore stops all servers, and saves their data as the undo backup.
        run.run_until(RECOVERY_LIMIT, |run| run.working_voters().is_empty());
        let writes_before = most_writes_on_a_founder(run);
        run.run_for(RECOVERY_LIMIT);

        let undo_backup = run.record().last_recovery.unwrap().undo_backup.unwrap();
        let undo = Request {
            wanted: Wanted::Backup(undo_backup),
            ..Request::default()
        };
        run.restore(FOLLOWER, undo)?;
        run.run_for(RECOVERY_LIMIT);

        ensure_eq(run.working_voters().len(), 3, "working voters")?;
        ensure_eq(run.restored_writes(), writes_before, "restored writes")
    });
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Ending {
    Committed,
    Cancelled,
}

/// Returns how the recovery ends, or `None` if it outlasts `limit`.
fn await_commit_or_cancellation(run: &mut Deployment, limit: Duration) -> Option<Ending> {
    run.run_until(limit, |run| {
        run.record().order.is_none() && run.held_hosts().is_empty()
    })?;

    if run.record().last_recovery.is_some() {
        Some(Ending::Committed)
    } else {
        Some(Ending::Cancelled)
    }
}

fn expect_ending(run: &mut Deployment, ending: Ending, limit: Duration) -> Checked {
    ensure_eq(
        await_commit_or_cancellation(run, limit),
        Some(ending),
        "the recovery's end",
    )
}

/// An operator restores a backup over three running voters, and a fault strikes meanwhile. The restore is committed
/// only if each host's data is saved or known to be gone. Otherwise it is cancelled, and the old cluster resumes.
#[test]
fn restore_is_finished_only_if_every_copy_is_accounted_for() {
    let on_request = Setup {
        recovery: Recovery::OnRequest,
        ..auto_recovering(3, 0)
    };

    for (fault, hosts, ending) in [
        // These prove that the copy is gone.
        (FaultKind::Reimage, vec![OTHER_FOLLOWER], Ending::Committed),
        (FaultKind::Termination, vec![FOLLOWER], Ending::Committed),
        // Nothing proves that this host will not return with its copy.
        (FaultKind::HostLoss, vec![FOLLOWER], Ending::Cancelled),
        // The new host cannot read the order to restore, so its state is unknown.
        (FaultKind::StoreOutage, vec![NEWCOMER], Ending::Cancelled),
        // No host can save the data that the restore would replace.
        (
            FaultKind::BrokenExport,
            FOUNDERS.to_vec(),
            Ending::Cancelled,
        ),
    ] {
        check(&on_request, |run| {
            // The slow copy keeps the restore in progress when the fault strikes.
            run.site.copy_time = 10 * SECOND;
            run.restore(FOLLOWER, request_for_first_backup(run))?;

            run.inject_all(fault, hosts.clone(), FOREVER);

            // This launches `NEWCOMER`, an empty host, in the middle of the restore.
            run.add_host();

            expect_ending(run, ending, STALLED_RECOVERY_LIMIT)?;
            run.expect_within(RECOVERY_LIMIT, "a majority works", |run| {
                run.working_voters().len() >= 2
            })
        });
    }
}

/// The restorer renews its order in the store, which shows the isolated host that it still works on it.
#[test]
fn slow_recovery_is_not_cancelled_by_a_host_that_reaches_only_the_store() {
    let on_request = Setup {
        recovery: Recovery::OnRequest,
        ..auto_recovering(3, 0)
    };

    assert_passes_only_without_bug(StoreMutant::NoRenewals, &on_request, |run| {
        run.site.copy_time = STALLED_RECOVERY_LIMIT;
        run.inject(FaultKind::Isolation, LEADER, FOREVER);
        run.inject(FaultKind::Termination, FOLLOWER, FOREVER);
        run.run_for(40 * SECOND);

        run.restore(OTHER_FOLLOWER, Request::default()).unwrap();

        expect_ending(
            run,
            Ending::Committed,
            STALLED_RECOVERY_LIMIT + RECOVERY_LIMIT,
        )
    });
}

#[test]
fn automatic_recovery_that_cannot_be_staged_pauses_and_is_repeated() {
    let survivor = OTHER_FOLLOWER;
    check(&auto_recovering(3, 0), |run| {
        run.inject(
            FaultKind::BrokenRestoreTool,
            survivor,
            STALLED_RECOVERY_LIMIT,
        );
        run.inject_all(FaultKind::Termination, [LEADER, FOLLOWER], FOREVER);

        // The first attempt is ordered in the store, and fails because of the broken tool.
        run.run_until(RECOVERY_LIMIT, |run| run.record().order.is_some());

        expect_ending(run, Ending::Cancelled, STALLED_RECOVERY_LIMIT)?;
        run.expect_never(20 * SECOND, "the next attempt begins", |run| {
            run.record().order.is_some()
        })?;

        // The tool's fault ends during this wait, so a later attempt succeeds.
        run.expect_within(STALLED_RECOVERY_LIMIT, "the survivor serves", |run| {
            run.working_voters() == [survivor]
        })
    });
}

/// Checks that a scenario passes, and that it fails with `mutant`.
fn assert_passes_only_without_bug(
    mutant: StoreMutant,
    setup: &Setup,
    scenario: impl Fn(&mut Deployment) -> Checked,
) {
    check(setup, &scenario);

    let run = &mut Deployment::new(1, setup);
    run.site.mutant = Some(mutant);
    assert!(scenario(run).is_err(), "{}", run.log);
}

#[test]
fn copy_that_differed_from_the_majority_is_restored_only_on_request() {
    let diverged = OTHER_FOLLOWER;
    assert_passes_only_without_bug(
        StoreMutant::HiddenDifference,
        &auto_recovering(3, 0),
        |run| {
            run.site.odd_voters = vec![diverged];
            run.inject_all(
                FaultKind::Termination,
                [LEADER, FOLLOWER],
                RELAUNCH_IN_A_SECOND,
            );

            run.expect_never(RECOVERY_LIMIT, "a recovery is ordered", |run| {
                run.record().order.is_some()
            })?;

            let plan = run.restore(diverged, Request::default()).unwrap();

            let warns = plan
                .warnings
                .iter()
                .any(|it| it.contains("differed from the majority's"));
            ensure(warns, "the plan warns of the difference")?;
            expect_recovery(run)
        },
    );
}

/// A host is lost during its turn to reboot. After a recovery, that turn must not hold up the next host's reboot.
#[test]
fn recovery_ends_the_turn_of_a_lost_host() {
    let survivor = OTHER_FOLLOWER;
    check(&auto_recovering(3, 0), |run| {
        run.ask_to_reboot(FOLLOWER, FaultKind::HostLoss, FOREVER);
        run.expect_within(RECOVERY_LIMIT, "the follower is lost in its turn", |run| {
            run.working_voters().len() == 2
        })?;

        run.inject(FaultKind::Termination, LEADER, RELAUNCH_IN_A_SECOND);
        run.run_for(40 * SECOND);
        run.restore(survivor, Request::default())?;
        expect_recovery(run)?;

        run.ask_to_reboot(survivor, FaultKind::Shutdown, 5 * SECOND);
        run.expect_within(RECOVERY_LIMIT, "the next turn is granted", |run| {
            run.has_turn(survivor)
        })
    });
}

/// Stands for the key of a backup that is not encrypted.
const UNENCRYPTED: &str = "-";

/// Gives each host its keys, and returns the keys of the backups that follow.
fn set_key_files_and_list_keys_of_new_backups(
    run: &mut Deployment,
    files: [&[&str]; 3],
) -> Vec<String> {
    let files = files
        .into_iter()
        .map(|file| Vec::from_iter(file.iter().copied().map(String::from)));
    run.site.keys = files
        .enumerate()
        .filter(|(_, keys)| !keys.is_empty())
        .collect();
    run.run_for(10 * SECOND);
    let before = run.site.store.list().len();
    // A backup is due every minute.
    run.run_for(70 * SECOND);
    let backups = run.site.store.list().split_off(before);
    let mut keys: Vec<_> = backups
        .iter()
        .map(|it| it.encoding.key().unwrap_or(UNENCRYPTED).to_owned())
        .collect();
    keys.dedup();
    keys
}

/// All hosts are lost, and the latest backup is encrypted. The recovery waits until a new host gets the key, and that
/// host then restores the backup.
#[test]
fn recovery_waits_for_the_key_of_the_latest_backup() {
    let second_new_host = NEWCOMER + 1;
    assert_passes_only_without_bug(
        StoreMutant::SkipsUnreadableBackups,
        &auto_recovering(3, 0),
        |run| {
            let no_key: &[&str] = &[];
            let older_backups = set_key_files_and_list_keys_of_new_backups(run, [no_key; 3]);
            assert_eq!(older_backups, [UNENCRYPTED]);

            let key_a: &[&str] = &["a"];
            let latest_backups = set_key_files_and_list_keys_of_new_backups(run, [key_a; 3]);
            assert_eq!(latest_backups, ["a"]);

            // The hosts that replace the founders have no key. They must not fall back to an older, unencrypted backup.
            run.inject_all(FaultKind::Termination, FOUNDERS, RELAUNCH_IN_A_SECOND);
            run.expect_never(RECOVERY_LIMIT, "a recovery is ordered", |run| {
                run.record().order.is_some()
            })?;

            run.site.keys.insert(second_new_host, vec!["a".to_owned()]);
            expect_recovery(run)?;
            let restorer = run.record().last_recovery.unwrap().host;
            ensure_eq(restorer, format!("n{second_new_host}"), "the restorer")
        },
    );
}

/// Each step gives the three hosts their files of backup encryption keys, with the preferred key first. It then checks
/// which keys the following backups use.
#[test]
fn key_changes_only_once_all_hosts_have_the_new_one() {
    assert_passes_only_without_bug(
        StoreMutant::IgnoresRecordedKey,
        &auto_recovering(3, 0),
        |run| {
            type Keys = &'static [&'static str];
            let steps: [([Keys; 3], Keys); 6] = [
                // The first backup makes "a" the current key.
                ([&["a"], &["a"], &["a"]], &["a"]),
                // Hosts that lack the current key take no backup.
                ([&[], &[], &[]], &[]),
                ([&["x"], &["x"], &["x"]], &[]),
                // One host lacks the new key, so "a" stays in use.
                ([&["b", "a"], &["b", "a"], &["a"]], &["a"]),
                ([&["a"], &["c", "a"], &["c", "a"]], &["a"]),
                // All hosts have the new key.
                ([&["d", "a"], &["d", "a"], &["d", "a"]], &["d"]),
            ];

            for (files, expected_keys) in steps {
                let used = set_key_files_and_list_keys_of_new_backups(run, files);
                ensure_eq(
                    used,
                    expected_keys,
                    &format!("the keys used with {files:?}"),
                )?;
            }
            Ok(())
        },
    );
}

/// Hosts poll the backup store so that they can object to a restore order that would replace their running cluster. A
/// host without data leaves that to the others for as long as they reach the store.
#[test]
fn host_without_data_polls_only_while_no_voter_can() {
    let hosts_with_data = [LEADER, FOLLOWER, OTHER_FOLLOWER, SPARE];
    let host_without_data = SPARE + 1;
    let isolated = host_without_data + 1;
    let hosts_hide_store_outage = StoreMutant::AlwaysWatching;

    assert_passes_only_without_bug(hosts_hide_store_outage, &auto_recovering(3, 1), |run| {
        // The cluster already has its three voters and its spare, so the next host gets no data.
        assert_eq!(run.next_host(), Some(host_without_data));
        run.add_host();
        run.run_for(30 * SECOND);

        run.site.polls.clear();
        run.run_for(120 * SECOND);

        let polling_hosts = Vec::from_iter(run.site.polls.keys().copied());
        assert_eq!(polling_hosts, hosts_with_data, "{}", run.log);

        // An isolated host orders a restore while the hosts with data cannot reach the store. Only the host without
        // data can see the order and object.
        run.inject(FaultKind::Isolation, isolated, FOREVER);
        run.add_host();
        run.run_for(20 * SECOND);
        run.inject_all(FaultKind::StoreOutage, hosts_with_data, FOREVER);
        let request = Request {
            replace: Some(run.record().cluster_id),
            force: true,
            ..Request::default()
        };
        run.restore(isolated, request).unwrap();

        run.expect_within(RECOVERY_LIMIT, "the order is cancelled", |run| {
            run.record().order.is_none()
        })?;
        ensure(
            run.site.polls.contains_key(&host_without_data),
            "the host without data has polled",
        )?;
        ensure(run.record().last_recovery.is_none(), "nothing is restored")
    });
}

/// Random faults strike a cluster with automatic recovery. A majority must end up with data, and the simulator must
/// find no violation, such as a needless recovery, a second cluster or the restore of an outdated copy.
#[test]
fn recovery_is_safe_among_random_faults() {
    let fails = |&(seed, destroys_majority): &(u64, bool)| {
        let (setup, mut faults) = random_case(seed);
        let rng = &mut StdRng::seed_from_u64(!seed);
        let losses = [
            FaultKind::Termination,
            FaultKind::DiskLoss,
            FaultKind::Reimage,
        ];
        if destroys_majority {
            // The losses begin with the second random fault, so that they overlap it.
            let start = faults[1].at;
            let majority = 0..=setup.voters / 2;
            for host in majority {
                let at = start + SECOND * rng.random_range(0..20);
                faults.push(Fault {
                    kind: *losses.choose(rng).unwrap(),
                    host,
                    at,
                    lasts: SECOND,
                });
            }
        }

        let setup = Setup {
            kind: ServerKind::Etcd,
            recovery: Recovery::Automatic,
            ..setup
        };
        let run = &mut Deployment::new(seed, &setup);
        run.run_schedule(&faults);

        // These faults leave no proof that the data is gone, so no automatic recovery is required.
        let is_loss_unproven = faults
            .iter()
            .any(|it| [FaultKind::HostLoss, FaultKind::Corruption].contains(&it.kind));
        let has_majority_with_data = run
            .run_until(2 * RECOVERY_LIMIT, |run| run.has_majority_of_data())
            .is_some();
        run.converge();

        let result = if has_majority_with_data || is_loss_unproven {
            run.expect_no_violation()
        } else {
            Err("no majority has data, although every loss is proven".to_owned())
        };
        if let Err(problem) = &result {
            eprintln!(
                "seed {seed} fails: {problem}\n{setup:?}\n{}",
                run.describe()
            );
        }
        result.is_err()
    };

    let cases = seed_count::selected_or_each_case("RECOVERY_SEEDS", SEEDS, &[false, true]);
    let failed: Vec<_> = cases.into_iter().filter(fails).collect();
    assert!(failed.is_empty(), "failed cases: {failed:?}");
}

/// Begins a recovery of any kind, and overlaps it with two to four faults and operations. It must be committed or
/// cancelled in time, even though some of the faults are permanent.
#[test]
fn every_recovery_ends() {
    let scenario = |run: &mut Deployment, setup: &Setup, rng: &mut StdRng| -> Checked {
        let longest_temporary_fault = begin_recovery_among_random_faults(run, setup, rng);
        run.run_for(longest_temporary_fault);

        // The data is copied to export it and to unpack it, and each step can be repeated once on another host.
        let most_copies = 2 * 2;
        let limit =
            longest_temporary_fault + STALLED_RECOVERY_LIMIT + run.site.copy_time * most_copies;
        await_commit_or_cancellation(run, limit).ok_or("the recovery has not ended")?;

        // Two more recoveries may follow: one that the faults have held back, and one after a lost restorer.
        run.end_lasting_faults();
        for _ in 0..2 {
            run.run_for(30 * SECOND);
            await_commit_or_cancellation(run, limit).ok_or("the next recovery has not ended")?;
        }
        run.converge();
        run.expect_no_violation()
    };

    let fails = |seed: &u64| {
        let rng = &mut StdRng::seed_from_u64(!seed);
        let recovery = if rng.random() {
            Recovery::Automatic
        } else {
            Recovery::OnRequest
        };
        let (random_setup, _) = random_case(*seed);
        let setup = Setup {
            kind: ServerKind::Etcd,
            recovery,
            ..random_setup
        };
        let run = &mut Deployment::new(*seed, &setup);
        run.site.copy_time = SECOND * *[0, 3, 10, 30, 150].choose(rng).unwrap();

        let result = scenario(run, &setup, rng);
        if let Err(problem) = &result {
            eprintln!(
                "seed {seed} fails: {problem}\n{setup:?}\n{}",
                run.describe()
            );
        }

        let commits = run.log.matches("commits the").count();
        let cancels = run.log.matches("cancels the").count();
        println!("seed {seed}: {commits} committed, {cancels} cancelled");
        result.is_err()
    };

    let seeds = environment::range("RECOVERY_SEEDS", 0..seed_count::scaled(SEEDS));
    let failed: Vec<_> = seeds.filter(fails).collect();
    assert!(failed.is_empty(), "failed seeds: {failed:?}");
}

/// Returns the time after which all temporary faults have ended.
fn begin_recovery_among_random_faults(
    run: &mut Deployment,
    setup: &Setup,
    rng: &mut StdRng,
) -> Duration {
    let hosts = setup.voters + setup.spares;
    let mut is_majority_lost = rng.random_bool(0.4);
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
        let backup = if is_majority_lost {
            None
        } else {
            run.site.store.list().pop()
        };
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
    calm_in
}

/// Begins a fault or an operation. Returns its duration, or zero if the recovery must end in spite of it.
fn disturb(run: &mut Deployment, hosts: usize, rng: &mut StdRng) -> Duration {
    let host = rng.random_range(0..hosts);
    let lasts = SECOND * *[3, 10, 40, 150].choose(rng).unwrap();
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
            let wanted = if let Some(backup) = backup
                && rng.random::<bool>()
            {
                Wanted::Backup(backup)
            } else {
                Wanted::MostAdvanced
            };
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
            let kind = FaultKind::StoreOutage;
            run.next_host()
                .into_iter()
                .for_each(|host| run.inject(kind, host, FOREVER));
            run.add_host();
        }
        (roll, ..) => {
            let own = [FaultKind::StoreOutage, FaultKind::OrderlyStop];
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

pub(super) fn auto_recovering(voters: usize, spares: usize) -> Setup {
    Setup {
        recovery: Recovery::Automatic,
        ..Setup::etcd(voters, spares)
    }
}

/// Checks that exactly one more recovery makes the cluster writable in time. It must then grow to its full size.
pub(super) fn expect_recovery(run: &mut Deployment) -> Checked {
    let before = run.record().generations.len();

    run.expect_within(RECOVERY_LIMIT, "the cluster is writable", |run| {
        run.has_majority_of_data() && !run.working_voters().is_empty()
    })?;
    run.converge();

    ensure(run.has_majority_of_data(), "a majority has the data")?;
    ensure_eq(run.record().generations.len(), before + 1, "generations")
}

fn expect_recovery_from(run: &mut Deployment, survivor: usize) -> Checked {
    expect_recovery(run)?;
    ensure_eq(source(run), format!("n{survivor}"), "the restored copy")
}

fn expect_recovery_from_backup(run: &mut Deployment) -> Checked {
    expect_recovery(run)?;
    ensure_eq(source(run), "backup", "the restored copy")
}

fn most_writes_on_a_founder(run: &Deployment) -> usize {
    let writes = FOUNDERS.map(|host| run.contents_on(host).writes);
    writes.into_iter().max().unwrap()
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
