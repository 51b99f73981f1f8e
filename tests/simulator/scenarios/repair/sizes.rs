//! Runs scenarios in which newcomers, backups and the store are slow.

use std::time::Duration;

use chronik_rules::disaster_recovery::Request;

use super::{
    directed::{FOREVER, RELAUNCH_IN_A_SECOND, SECOND, check},
    expectations::{Checked, ensure, ensure_eq},
    recovery::{auto_recovering, expect_recovery},
    roles::{FOLLOWER, FOUNDERS, LEADER, NEWCOMER, OTHER_FOLLOWER},
};
use crate::world::deployment::{Deployment, Setup, faults::FaultKind, store::StoreMutant};

const MINUTE: Duration = Duration::from_secs(60);

/// Terminates a voter, launches two hosts, and returns the one that joins first and the one that waits.
fn lose_follower_and_launch_two_hosts(run: &mut Deployment) -> (usize, usize) {
    let other = NEWCOMER + 1;
    run.inject(FaultKind::Termination, FOLLOWER, RELAUNCH_IN_A_SECOND);
    run.add_host();

    run.run_until(MINUTE, |run| run.has_data(NEWCOMER) || run.has_data(other))
        .unwrap();
    if run.has_data(NEWCOMER) {
        (NEWCOMER, other)
    } else {
        (other, NEWCOMER)
    }
}

fn copying_for(snapshot_time: Duration) -> Setup {
    Setup {
        snapshot_time,
        ..Setup::etcd(3, 0)
    }
}

/// Counts the removals of `host` that the server has accepted.
fn count_removals(run: &Deployment, host: usize) -> usize {
    let removal = format!(": remove n{host}");
    run.log
        .lines()
        .filter(|line| line.contains(&removal) && line.contains(": Ok("))
        .count()
}

/// A new host needs 30 minutes to copy the data, and cannot be probed for the first five. Its copy makes progress, so
/// it must not be removed in favour of the second new host.
#[test]
#[ignore = "too slow for CI; run by `tests/run --nightly repair`"]
fn newcomer_may_copy_for_half_an_hour_although_probes_time_out() {
    let scenario = |run: &mut Deployment| {
        let (joining, _) = lose_follower_and_launch_two_hosts(run);
        run.inject(FaultKind::ProbesBlocked, joining, 5 * MINUTE);

        run.expect_never(29 * MINUTE, "the newcomer is removed", |run| {
            !run.is_member(joining)
        })?;
        run.expect_voters(&[LEADER, OTHER_FOLLOWER, joining], 4 * MINUTE)
    };
    check(&copying_for(30 * MINUTE), scenario);

    // The scenario fails if the agent cannot measure the progress of the copy.
    let mutant = &mut Deployment::new(1, &copying_for(30 * MINUTE));
    mutant.site.can_measure = false;
    assert!(scenario(mutant).is_err(), "{}", mutant.log);
}

/// Two new hosts compete for a lost follower's place. The first one's disk hangs a minute into its three-minute copy.
#[test]
fn newcomer_that_stops_copying_gives_way() {
    check(&copying_for(3 * MINUTE), |run| {
        let (joining, waiting) = lose_follower_and_launch_two_hosts(run);
        run.run_for(MINUTE);

        run.inject(FaultKind::HungDisk, joining, FOREVER);

        run.expect_voters(&[LEADER, OTHER_FOLLOWER, waiting], 15 * MINUTE)
    });
}

/// Two new hosts compete for a lost follower's place. A copy takes 11 minutes, but a learner without visible progress
/// is removed after 10. Its second attempt must get more time, or neither would ever become a voter.
#[test]
#[ignore = "too slow for CI; run by `tests/run --nightly repair`"]
fn newcomers_whose_progress_is_invisible_displace_each_other_only_once() {
    check(&copying_for(11 * MINUTE), |run| {
        run.site.can_measure = false;
        let (first, second) = lose_follower_and_launch_two_hosts(run);

        let two_timeouts_and_a_copy = (10 + 10 + 11) * MINUTE;
        let margin = 2 * MINUTE;
        run.expect_voters(
            &[LEADER, OTHER_FOLLOWER, first],
            two_timeouts_and_a_copy + margin,
        )?;

        ensure_eq(count_removals(run, first), 1, "removals of the first")?;
        ensure_eq(count_removals(run, second), 1, "removals of the second")
    });
}

/// Runs for `time`, and returns the number of new backups. Fails if two overlap.
fn run_and_count_backups_without_overlap(
    run: &mut Deployment,
    time: Duration,
) -> Result<usize, String> {
    let before = run.site.store.list().len();
    run.expect_never(time, "two backups overlap", |run| {
        run.backing_up().len() > 1
    })?;
    Ok(run.site.store.list().len() - before)
}

/// Each backup takes seven minutes, although one is due every minute. Scheduled and requested ones must run in turn.
#[test]
fn long_backups_do_not_overlap() {
    let backup_time = 7 * MINUTE;
    let scenario = |run: &mut Deployment| -> Checked {
        run.inject_all(
            FaultKind::SlowBackups(backup_time.as_secs()),
            FOUNDERS,
            FOREVER,
        );

        let time_for_only_one = backup_time + 3 * MINUTE;
        let scheduled = run_and_count_backups_without_overlap(run, time_for_only_one)?;
        ensure_eq(scheduled, 1, "scheduled backups")?;

        run.request_backup(FOLLOWER);
        run.request_backup(OTHER_FOLLOWER);

        let requested = run_and_count_backups_without_overlap(run, 2 * backup_time)?;
        ensure_eq(requested, 2, "requested backups")?;
        for host in [FOLLOWER, OTHER_FOLLOWER] {
            let event = format!("n{host} begins a long backup");
            ensure(run.log.contains(&event), &event)?;
        }
        Ok(())
    };
    check(&auto_recovering(3, 0), scenario);

    // The scenario fails if the hosts do not tell each other that they are taking a backup.
    let mutant = &mut Deployment::new(1, &auto_recovering(3, 0));
    mutant.site.mutant = Some(StoreMutant::SilentBackups);
    assert!(scenario(mutant).is_err(), "{}", mutant.log);
}

#[test]
fn backups_that_keep_hanging_are_taken_over() {
    for healthy in [FOLLOWER, OTHER_FOLLOWER] {
        check(&auto_recovering(3, 0), |run| {
            for host in FOUNDERS.into_iter().filter(|host| *host != healthy) {
                // Each backup of this host fails after 120 s.
                run.inject(FaultKind::SlowBackups(120), host, FOREVER);
                run.inject(FaultKind::StoreOutage, host, FOREVER);
            }

            let backups = run_and_count_backups_without_overlap(run, 15 * MINUTE)?;
            ensure(backups > 0, "the healthy host takes a backup")
        });
    }
}

#[test]
fn backup_of_a_paused_agent_is_taken_over() {
    check(&auto_recovering(3, 0), |run| {
        let longer_than_the_test = 10 * MINUTE;
        run.inject(
            FaultKind::SlowBackups(longer_than_the_test.as_secs()),
            LEADER,
            FOREVER,
        );
        run.expect_within(2 * MINUTE, "the leader begins a backup", |run| {
            run.backing_up() == [LEADER]
        })?;
        // The other hosts learn of that backup, and so hold back their own.
        run.run_for(10 * SECOND);

        run.inject(FaultKind::AgentPause, LEADER, FOREVER);

        let backups = run_and_count_backups_without_overlap(run, 6 * MINUTE)?;
        ensure(backups > 0, "another host takes a backup")
    });
}

#[test]
fn silent_store_delays_a_restart_by_seconds() {
    check(&auto_recovering(3, 0), |run| {
        // The store takes 600 s to answer, but the rebooted voter must work within 8 s.
        run.inject(FaultKind::SlowRecords(600), FOLLOWER, FOREVER);
        run.inject(FaultKind::PowerCut, FOLLOWER, 2 * SECOND);
        run.run_for(2 * SECOND);

        run.expect_voters(&FOUNDERS, 8 * SECOND)
    });
}

#[test]
fn slow_store_allows_a_recovery() {
    check(&auto_recovering(3, 0), |run| {
        let present_and_future_hosts = 0..6;
        // Each read or write of the store's record takes 6 s.
        run.inject_all(FaultKind::SlowRecords(6), present_and_future_hosts, FOREVER);

        run.inject_all(
            FaultKind::Termination,
            [LEADER, FOLLOWER],
            RELAUNCH_IN_A_SECOND,
        );

        run.expect_within(3 * MINUTE, "a recovery is ordered", |run| {
            run.record().order.is_some()
        })?;
        expect_recovery(run)
    });
}

/// An isolated host forces a restore, at several offsets from the healthy voters' slow polls of the store.
#[test]
fn majority_can_object_through_a_slow_store() {
    for offset in [0, 8, 16] {
        check(&auto_recovering(3, 0), |run| {
            // The store answers the voters in 25 s, and the newcomer in 8 s.
            run.inject_all(FaultKind::SlowRecords(25), FOUNDERS, FOREVER);
            run.inject(FaultKind::SlowRecords(8), NEWCOMER, FOREVER);
            run.inject(FaultKind::Isolation, NEWCOMER, FOREVER);
            run.add_host();
            run.run_for((40 + offset) * SECOND);

            let request = Request {
                replace: Some(run.record().cluster_id),
                force: true,
                ..Request::default()
            };
            run.restore(NEWCOMER, request)?;

            run.expect_within(3 * MINUTE, "the order is cancelled", |run| {
                run.record().order.is_none()
            })?;
            ensure(run.record().last_recovery.is_none(), "nothing is restored")
        });
    }
}
