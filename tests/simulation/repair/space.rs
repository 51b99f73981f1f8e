//! Fills and defragments the databases. Host 0 leads at first, and host 3 is the spare.

use chronik_core::{defrag, planner::Safeguard, status::Code};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

use super::scenarios::{FOREVER, SECOND, check, check_needs, keeps_voters, reaches};
use crate::{
    sim::deployment::{Deployment, LONG_TIMEOUT, Setup, faults::FaultKind, space::QUOTA},
    support::seed_count,
};

#[test]
fn ten_quotas_are_written_and_compacted_without_an_alarm() {
    check_needs(Safeguard::DefragTurn, &Setup::etcd(3, 1), |run| {
        let changes = run.oracle.changes.len();
        let is_stored = (0..12).all(|_| {
            let is_stored = run.store_data(QUOTA / 100 * 85);
            run.run_for(5 * SECOND);
            run.compact(QUOTA / 20);
            run.run_for(10 * SECOND);
            is_stored
        });
        is_stored && all_shrink(run) && run.oracle.changes.len() == changes
    });
}

#[test]
fn small_or_frequent_gains_are_not_worth_a_pause() {
    check(&Setup::etcd(3, 0), |run| {
        [
            (QUOTA / 25, 0, 0),
            (QUOTA / 2, QUOTA / 3, 0),
            (0, 0, 1),
            (QUOTA / 2, 0, 1),
        ]
        .into_iter()
        .all(|(stored, kept, attempts)| {
            run.store_data(stored);
            run.compact(kept);
            run.run_for(70 * SECOND);
            (0..3).all(|host| run.space(host).attempts == attempts)
        })
    });
}

#[test]
fn alarm_is_cleared_once_the_spare_has_room_too() {
    check_needs(Safeguard::SpareRoom, &Setup::etcd(3, 1), |run| {
        run.store_data(QUOTA);
        run.space(3).is_disk_short = true;
        run.compact(QUOTA / 20);
        run.run_for(90 * SECOND);
        let is_named = names(run, &Code::DefragBlocked, "n3");
        run.space(3).is_disk_short = false;
        is_named && accepts_writes(run)
    });
}

#[test]
fn defragmentation_waits_for_a_snapshot_for_disk_space_and_after_a_failure() {
    for obstacle in 0..3 {
        check_needs(Safeguard::DefragConditions, &Setup::etcd(3, 1), |run| {
            let set = |run: &mut Deployment, is_on| match obstacle {
                0 => run.space(1).database.has_snapshot = is_on,
                1 => run.space(1).is_disk_short = is_on,
                _ => run.space(1).is_failing = is_on,
            };
            set(run, true);
            run.store_data(QUOTA / 2);
            run.compact(QUOTA / 20);
            run.run_for(150 * SECOND);
            set(run, false);
            run.space(1).attempts <= 3 && all_shrink(run)
        });
    }
}

#[test]
fn defragmentation_is_called_off_if_another_voter_stops_after_the_grant() {
    check_needs(Safeguard::TurnTolerance, &Setup::etcd(3, 0), |run| {
        run.store_data(QUOTA / 2);
        run.compact(QUOTA / 20);
        run.run_until(60 * SECOND, |it| it.is_draining(1)).unwrap();
        run.inject(FaultKind::Shutdown, 0, 30 * SECOND);
        run.run_for(25 * SECOND);
        run.space(1).attempts == 0
            && run
                .run_until(90 * SECOND, |it| it.space(1).attempts == 1)
                .is_some()
    });
}

#[test]
fn member_that_an_operator_defragments_is_named_and_stays() {
    for host in [1, 3] {
        check_needs(Safeguard::DefragHold, &Setup::etcd(3, 2), |run| {
            run.store_data(1);
            run.defragment(host, 3 * LONG_TIMEOUT);
            run.run_for(2 * LONG_TIMEOUT);
            names(run, &Code::Defragmenting, &format!("n{host}"))
                && keeps_voters(run, 2 * LONG_TIMEOUT)
                && !run.has_data(4)
        });
    }
}

#[test]
fn member_whose_defragmentation_hangs_is_replaced_in_the_end() {
    check(
        &Setup {
            is_idle: true,
            ..Setup::etcd(3, 1)
        },
        |run| {
            run.store_data(1);
            run.defragment(1, FOREVER);
            reaches(run, &[0, 2, 3], defrag::TIMEOUT + 2 * LONG_TIMEOUT)
        },
    );
}

#[test]
fn full_cluster_recovers_despite_a_fault() {
    use FaultKind::{AgentCrash, AgentPause, HostLoss, Isolation, PowerCut, ServerStop};
    for seed in 0..seed_count::scaled(24) {
        let (rng, run) = (
            &mut StdRng::seed_from_u64(seed),
            &mut Deployment::new(seed, &Setup::etcd(3, 1)),
        );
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
        assert!(
            accepts_writes(run) && run.oracle.violations.is_empty(),
            "seed {seed}\n{}",
            run.describe()
        );
    }
}

#[test]
fn stopped_rollout_does_not_hold_up_a_defragmentation() {
    let run = &mut Deployment::new(1, &Setup::etcd(3, 1));
    run.ask_to_reboot(1, FaultKind::HostLoss, FOREVER);
    assert!(reaches(run, &[0, 2, 3], 300 * SECOND), "{}", run.log);
    run.ask_to_reboot(2, FaultKind::Shutdown, SECOND);
    run.run_for(5 * SECOND);
    run.store_data(QUOTA);
    run.compact(QUOTA / 20);
    assert!(
        accepts_writes(run) && run.awaiting_reboot() == [2],
        "{}",
        run.log
    );
}

fn accepts_writes(run: &mut Deployment) -> bool {
    run.run_until(300 * SECOND, |run| run.store_data(1))
        .is_some()
}

fn all_shrink(run: &mut Deployment) -> bool {
    run.run_until(200 * SECOND, |run| {
        (0..4).all(|host| run.space(host).database.file_bytes <= QUOTA / 20)
    })
    .is_some()
}

/// Returns true if every member's status has this problem once.
fn names(run: &mut Deployment, code: &Code, name: &str) -> bool {
    (0..4).all(|host| {
        run.assess(host)
            .problems
            .iter()
            .filter(|it| it.code == *code && it.node.as_deref() == Some(name))
            .count()
            == 1
    })
}
