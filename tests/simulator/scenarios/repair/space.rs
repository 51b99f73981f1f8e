//! Fills and defragments the databases. Host 0 leads at first, and host 3 is the spare.

use chronik_rules::{defrag, planner::Safeguard, status::Code};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

use super::{
    directed::{FOREVER, SECOND, assert_passes_only_with, check},
    expectations::{Checked, ensure, ensure_eq},
    roles::{FOLLOWER, FOUNDERS, LEADER, OTHER_FOLLOWER, SPARE},
};
use crate::{
    support::seed_count,
    world::deployment::{
        Deployment, LONG_TIMEOUT, Setup, faults::FaultKind, oracle::Property, space::QUOTA,
    },
};

/// etcd raises an alarm and refuses writes once a database file reaches its quota. Compaction frees space inside the
/// file, but only defragmentation, which pauses the member, shrinks it. No member may be replaced for that pause.
#[test]
fn ten_quotas_are_written_and_compacted_without_an_alarm() {
    let three_voters_and_a_spare = Setup::etcd(3, 1);
    let bytes_per_write = QUOTA / 100 * 85;
    let bytes_kept_by_compaction = QUOTA / 20;

    // The scenario must pass, and must fail without the safeguard that makes members defragment in turns.
    assert_passes_only_with(Safeguard::DefragTurn, &three_voters_and_a_spare, |run| {
        let voter_changes_before = run.oracle.changes.len();

        // Twelve writes add up to ten quotas. An alarm would refuse one of them.
        for round in 0..12 {
            let is_stored = run.store_data(bytes_per_write);
            ensure(is_stored, &format!("write {round} is accepted"))?;
            run.run_for(5 * SECOND);
            run.compact(bytes_kept_by_compaction);
            run.run_for(10 * SECOND);
        }

        // The agents defragment every member without being asked.
        expect_all_files_to_shrink(run)?;
        let voter_changes_after = run.oracle.changes.len();
        ensure_eq(
            voter_changes_after,
            voter_changes_before,
            "changes of the voters",
        )
    });
}

/// A defragmentation pauses a member to release the space that compaction has freed. Far below the quota of 2 GB, it
/// must gain at least 100 MB and half of the file, and runs at most once an hour.
#[test]
fn routine_defragmentation_skips_small_or_frequent_gains() {
    check(&Setup::etcd(3, 0), |run| {
        // The cases build on each other: the third frees what the second has kept.
        for (case, bytes_written, bytes_kept, total_defragmentations) in [
            ("only 80 MB to gain", 80_000_000, 0, 0),
            ("only a third to gain", QUOTA / 2, QUOTA / 3, 0),
            ("the whole 1 GB to gain", 0, 0, 1),
            ("1 GB again within the hour", QUOTA / 2, 0, 1),
        ] {
            run.store_data(bytes_written);
            run.compact(bytes_kept);
            run.run_for(70 * SECOND);

            for host in FOUNDERS {
                let attempts = run.space(host).attempts;
                ensure_eq(
                    attempts,
                    total_defragmentations,
                    &format!("{case}, n{host}"),
                )?;
            }
        }
        Ok(())
    });
}

/// A full database raises an alarm that refuses writes. It must stay until every member has defragmented its file, for
/// which the spare lacks the disk space at first.
#[test]
fn alarm_is_cleared_once_the_spare_has_room_too() {
    assert_passes_only_with(Safeguard::SpareRoom, &Setup::etcd(3, 1), |run| {
        run.store_data(QUOTA);
        run.space(SPARE).is_disk_short = true;
        run.compact(QUOTA / 20);
        run.run_for(90 * SECOND);

        expect_problem(run, &Code::DefragBlocked, SPARE)?;
        let is_write_accepted = run.store_data(1);
        ensure(!is_write_accepted, "the alarm still refuses writes")?;

        run.space(SPARE).is_disk_short = false;

        expect_writable(run)
    });
}

#[test]
fn dead_host_does_not_keep_a_compacted_database_read_only() {
    for (spares, dead) in [(0, LEADER), (0, FOLLOWER), (1, SPARE)] {
        check(&Setup::etcd(3, spares), |run| {
            run.inject(FaultKind::HostLoss, dead, FOREVER);
            run.store_data(QUOTA);
            run.compact(QUOTA / 20);

            run.expect_within(90 * SECOND, "a write is accepted", |run| run.store_data(1))
        });
    }
}

#[test]
fn nearly_full_database_is_no_reason_to_pause_the_quorum() {
    assert_passes_only_with(Safeguard::TurnTolerance, &Setup::etcd(3, 0), |run| {
        run.inject(FaultKind::HostLoss, OTHER_FOLLOWER, FOREVER);
        run.store_data(QUOTA / 100 * 95);
        run.compact(QUOTA / 20);
        run.run_for(60 * SECOND);

        ensure_eq(run.space(FOLLOWER).attempts, 0, "defragmentations")
    });
}

/// No defragmentation may begin during a snapshot or without disk space. A failed one is retried after 30 s, 60 s and
/// 120 s, so at most three attempts fit into 150 s.
#[test]
fn defragmentation_waits_for_a_snapshot_for_disk_space_and_after_a_failure() {
    for (obstacle, max_attempts) in [("snapshot", 0), ("short disk", 0), ("failure", 3)] {
        assert_passes_only_with(Safeguard::DefragConditions, &Setup::etcd(3, 1), |run| {
            let set_obstacle = |run: &mut Deployment, is_on| match obstacle {
                "snapshot" => run.space(FOLLOWER).database.has_snapshot = is_on,
                "short disk" => run.space(FOLLOWER).is_disk_short = is_on,
                _ => run.space(FOLLOWER).is_failing = is_on,
            };
            set_obstacle(run, true);

            // This leaves mostly unused space in every database file, so each member is due for a defragmentation.
            run.store_data(QUOTA / 2);
            run.compact(QUOTA / 20);
            run.run_for(150 * SECOND);

            let attempts = run.space(FOLLOWER).attempts;
            ensure(
                attempts <= max_attempts,
                &format!("a {obstacle} limits the attempts"),
            )?;

            run.expect_within(90 * SECOND, "every host reports the obstacle", |run| {
                run.all_report(&Code::DefragBlocked, "n1")
            })?;

            set_obstacle(run, false);

            expect_all_files_to_shrink(run).map_err(|why| format!("{obstacle}: {why}"))
        });
    }
}

#[test]
fn simulator_flags_a_defragmentation_during_a_snapshot_or_without_disk_space() {
    let without_safeguard = Setup {
        mutant: Some(Safeguard::DefragConditions),
        ..Setup::etcd(3, 1)
    };
    for obstacle in ["during a snapshot", "without disk space"] {
        let run = &mut Deployment::new(1, &without_safeguard);
        run.space(FOLLOWER).database.has_snapshot = obstacle == "during a snapshot";
        run.space(FOLLOWER).is_disk_short = obstacle == "without disk space";

        // This leaves mostly unused space in every database file, so each member is due for a defragmentation.
        run.store_data(QUOTA / 2);
        run.compact(QUOTA / 20);
        run.run_for(150 * SECOND);

        let violation = run.oracle.violations.get(&Property::SafeDefrag);
        let expected = format!("a defragmentation began {obstacle}");
        assert_eq!(violation, Some(&expected), "{}", run.log);
    }
}

#[test]
fn defragmentation_is_called_off_if_another_voter_stops_after_the_grant() {
    assert_passes_only_with(Safeguard::TurnTolerance, &Setup::etcd(3, 0), |run| {
        // This leaves mostly unused space in every database file, so each member is due for a defragmentation.
        run.store_data(QUOTA / 2);
        run.compact(QUOTA / 20);
        // The follower drains once its turn is granted, before it defragments.
        run.run_until(60 * SECOND, |it| it.is_draining(FOLLOWER))
            .unwrap();

        run.inject(FaultKind::Shutdown, LEADER, 30 * SECOND);
        run.run_for(25 * SECOND);

        ensure_eq(
            run.space(FOLLOWER).attempts,
            0,
            "attempts without the leader",
        )?;
        run.expect_within(90 * SECOND, "the follower is defragmented", |it| {
            it.space(FOLLOWER).attempts == 1
        })
    });
}

/// A manual defragmentation blocks a member for three times the repair timeout. Every status must name it as
/// defragmenting, and the second spare, which waits outside the cluster, must not be brought in.
#[test]
fn member_that_an_operator_defragments_is_named_and_stays() {
    let waiting_host = SPARE + 1;
    for host in [FOLLOWER, SPARE] {
        assert_passes_only_with(Safeguard::DefragHold, &Setup::etcd(3, 2), |run| {
            // One byte gives the simulated databases a size and a quota.
            run.store_data(1);
            run.defragment(host, 3 * LONG_TIMEOUT);
            run.run_for(2 * LONG_TIMEOUT);

            expect_problem(run, &Code::Defragmenting, host)?;
            run.expect_voters_unchanged_for(2 * LONG_TIMEOUT)?;
            ensure(!run.has_data(waiting_host), "no replacement has joined")
        });
    }
}

#[test]
fn member_whose_defragmentation_hangs_is_replaced_in_the_end() {
    let setup = Setup {
        is_idle: true,
        ..Setup::etcd(3, 1)
    };

    check(&setup, |run| {
        // One byte gives the simulated databases a size and a quota.
        run.store_data(1);
        run.defragment(FOLLOWER, FOREVER);

        run.expect_voters(
            &[LEADER, OTHER_FOLLOWER, SPARE],
            defrag::TIMEOUT + 2 * LONG_TIMEOUT,
        )
    });
}

/// The database is full, and a random host fails during the defragmentations that make it writable again.
#[test]
fn full_cluster_recovers_despite_a_fault() {
    use FaultKind::{AgentCrash, AgentPause, HostLoss, Isolation, PowerCut, ServerStop};
    for seed in 0..seed_count::scaled(24) {
        let rng = &mut StdRng::seed_from_u64(seed);
        let run = &mut Deployment::new(seed, &Setup::etcd(3, 1));
        run.store_data(QUOTA);
        run.compact(QUOTA / 20);
        run.run_for(rng.random_range(0..50) * SECOND);

        let fault = [
            AgentCrash, AgentPause, HostLoss, Isolation, PowerCut, ServerStop,
        ]
        .choose(rng)
        .unwrap();
        run.inject(
            *fault,
            rng.random_range(0..4),
            rng.random_range(1..40) * SECOND,
        );

        assert_eq!(
            expect_writable(run),
            Ok(()),
            "seed {seed}\n{}",
            run.describe()
        );
        assert!(
            run.oracle.violations.is_empty(),
            "seed {seed}\n{}",
            run.describe()
        );
    }
}

#[test]
fn stopped_rollout_does_not_hold_up_a_defragmentation() {
    // A host that never returns from its reboot stops the rollout, so the next host waits.
    let run = &mut Deployment::new(1, &Setup::etcd(3, 1));
    run.ask_to_reboot(FOLLOWER, FaultKind::HostLoss, FOREVER);
    let replaced = run.expect_voters(&[LEADER, OTHER_FOLLOWER, SPARE], 300 * SECOND);
    assert_eq!(replaced, Ok(()), "{}", run.log);
    run.ask_to_reboot(OTHER_FOLLOWER, FaultKind::Shutdown, SECOND);
    run.run_for(5 * SECOND);

    // The database is full, and only a defragmentation makes it writable again.
    run.store_data(QUOTA);
    run.compact(QUOTA / 20);

    assert_eq!(expect_writable(run), Ok(()), "{}", run.log);
    assert_eq!(run.awaiting_reboot(), [OTHER_FOLLOWER], "{}", run.log);
}

fn expect_writable(run: &mut Deployment) -> Checked {
    run.expect_within(300 * SECOND, "a write is accepted", |run| run.store_data(1))
}

fn expect_all_files_to_shrink(run: &mut Deployment) -> Checked {
    run.expect_within(200 * SECOND, "every database file shrinks", |run| {
        (0..4).all(|host| run.space(host).database.file_bytes <= QUOTA / 20)
    })
}

/// Checks that every member's status has this problem of `subject` once.
fn expect_problem(run: &mut Deployment, code: &Code, subject: usize) -> Checked {
    let node = Some(format!("n{subject}"));
    for host in LEADER..=SPARE {
        let problems = run.assess(host).problems;
        let reports = problems
            .iter()
            .filter(|it| it.code == *code && it.node == node);
        ensure_eq(
            reports.count(),
            1,
            &format!("reports of {code:?} on n{host}"),
        )?;
    }
    Ok(())
}
