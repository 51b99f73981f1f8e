//! Runs scenarios in which newcomers, backups and the store are slow.

use std::time::Duration;

use chronik_core::disaster_recovery::Request;

use super::{
    recovery::{recovers, setup},
    scenarios::{FOREVER, SECOND, check, reaches},
};
use crate::sim::deployment::{Deployment, Setup, faults::FaultKind, store::StoreMutant};

const MINUTE: Duration = Duration::from_secs(60);

/// Terminates a voter, launches two hosts, and returns the one that joins first and the one that waits.
fn two_newcomers(run: &mut Deployment) -> (usize, usize) {
    run.inject(FaultKind::Termination, 1, SECOND);
    run.add_host();
    run.run_until(MINUTE, |run| run.has_data(3) || run.has_data(4))
        .unwrap();
    if run.has_data(3) { (3, 4) } else { (4, 3) }
}

fn copying_for(snapshot_time: Duration) -> Setup {
    Setup {
        snapshot_time,
        ..Setup::etcd(3, 0)
    }
}

#[test]
#[ignore = "too slow for CI; run by `tests/nightly repair`"]
fn newcomer_may_copy_for_half_an_hour_although_probes_time_out() {
    let scenario = |run: &mut Deployment| {
        let (first, _) = two_newcomers(run);
        run.inject(FaultKind::ProbesBlocked, first, 5 * MINUTE);
        run.run_until(29 * MINUTE, |run| !run.is_member(first))
            .is_none()
            && reaches(run, &[0, 2, first], 4 * MINUTE)
    };
    check(&copying_for(30 * MINUTE), scenario);
    let mutant = &mut Deployment::new(1, &copying_for(30 * MINUTE));
    mutant.site.can_measure = false;
    assert!(!scenario(mutant), "{}", mutant.log);
}

#[test]
fn newcomer_that_stops_copying_gives_way() {
    check(&copying_for(3 * MINUTE), |run| {
        let (first, second) = two_newcomers(run);
        run.run_for(MINUTE);
        run.inject(FaultKind::HungDisk, first, FOREVER);
        reaches(run, &[0, 2, second], 15 * MINUTE)
    });
}

#[test]
#[ignore = "too slow for CI; run by `tests/nightly repair`"]
fn newcomers_whose_progress_is_invisible_displace_each_other_only_once() {
    check(&copying_for(11 * MINUTE), |run| {
        run.site.can_measure = false;
        let (first, _) = two_newcomers(run);
        reaches(run, &[0, 2, first], 33 * MINUTE)
    });
}

/// Runs for `time`, and returns the number of new backups; `None` if two overlap.
fn serial_backups(run: &mut Deployment, time: Duration) -> Option<usize> {
    let before = run.site.store.list().len();
    run.run_until(time, |run| run.backing_up().len() > 1)
        .is_none()
        .then(|| run.site.store.list().len() - before)
}

#[test]
fn long_backups_do_not_overlap() {
    let scenario = |run: &mut Deployment| {
        (0..3).for_each(|host| run.inject(FaultKind::SlowBackups(420), host, FOREVER));
        let scheduled = serial_backups(run, 10 * MINUTE);
        (1..3).for_each(|host| run.request_backup(host));
        let requested = serial_backups(run, 14 * MINUTE);
        let has_begun = |host| run.log.contains(&format!("n{host} begins a long backup"));
        (scheduled, requested) == (Some(1), Some(2)) && has_begun(1) && has_begun(2)
    };
    check(&setup(3, 0), scenario);
    let mutant = &mut Deployment::new(1, &setup(3, 0));
    mutant.site.mutant = Some(StoreMutant::SilentBackups);
    assert!(!scenario(mutant), "{}", mutant.log);
}

#[test]
fn backups_that_keep_hanging_are_taken_over() {
    for healthy in [1, 2] {
        check(&setup(3, 0), |run| {
            for host in (0..3).filter(|host| *host != healthy) {
                run.inject(FaultKind::SlowBackups(120), host, FOREVER);
                run.inject(FaultKind::StoreOutage, host, FOREVER);
            }
            serial_backups(run, 15 * MINUTE) > Some(0)
        });
    }
}

#[test]
fn backup_of_a_paused_agent_is_taken_over() {
    check(&setup(3, 0), |run| {
        run.inject(FaultKind::SlowBackups(600), 0, FOREVER);
        run.run_until(2 * MINUTE, |run| run.backing_up() == [0])
            .unwrap();
        run.run_for(10 * SECOND);
        run.inject(FaultKind::AgentPause, 0, FOREVER);
        serial_backups(run, 6 * MINUTE) > Some(0)
    });
}

#[test]
fn silent_store_delays_a_restart_by_seconds() {
    check(&setup(3, 0), |run| {
        run.inject(FaultKind::SlowRecords(600), 1, FOREVER);
        run.inject(FaultKind::PowerCut, 1, 2 * SECOND);
        run.run_for(2 * SECOND);
        reaches(run, &[0, 1, 2], 8 * SECOND)
    });
}

#[test]
fn slow_store_allows_a_recovery() {
    check(&setup(3, 0), |run| {
        (0..6).for_each(|host| run.inject(FaultKind::SlowRecords(6), host, FOREVER));
        (0..2).for_each(|host| run.inject(FaultKind::Termination, host, SECOND));
        run.run_until(3 * MINUTE, |run| run.record().order.is_some())
            .is_some()
            && recovers(run)
    });
}

#[test]
fn majority_can_object_through_a_slow_store() {
    for offset in [0, 8, 16] {
        check(&setup(3, 0), |run| {
            (0..3).for_each(|host| run.inject(FaultKind::SlowRecords(25), host, FOREVER));
            run.inject(FaultKind::SlowRecords(8), 3, FOREVER);
            run.inject(FaultKind::Isolation, 3, FOREVER);
            run.add_host();
            run.run_for((40 + offset) * SECOND);
            let request = Request {
                replace: Some(run.record().cluster_id),
                force: true,
                ..Request::default()
            };
            run.restore(3, request).unwrap();
            run.run_until(3 * MINUTE, |run| run.record().order.is_none())
                .is_some()
                && run.record().last_recovery.is_none()
        });
    }
}
