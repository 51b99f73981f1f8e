//! Runs directed repair scenarios. Host 0 leads at first, and the spares follow the voters.

use std::time::Duration;

use chronik_core::membership_rpc::ChangeOperation;
use chronik_core::{
    planner::{Health, Safeguard},
    status,
};

use crate::sim::{
    HostIndex,
    deployment::{
        Deployment, LONG_TIMEOUT, ServerKind, Setup, faults::FaultKind, oracle::DETECTION_DELAY,
    },
};

pub(super) const SECOND: Duration = Duration::from_secs(1);
pub(super) const FOREVER: Duration = Duration::from_secs(86_400);

#[test]
fn spare_replaces_dead_voter_within_20_seconds() {
    for (dead, voters) in [(0, [1, 2, 3]), (1, [0, 2, 3])] {
        check(&Setup::etcd(3, 1), |run| {
            run.inject(FaultKind::HostLoss, dead, FOREVER);
            reaches(run, &voters, 20 * SECOND)
        });
    }
}

#[test]
fn voter_without_data_is_rebuilt_in_place() {
    for (fault, limit) in [
        (FaultKind::DiskLoss, 60 * SECOND),
        (FaultKind::Corruption, LONG_TIMEOUT + 30 * SECOND),
    ] {
        check(&Setup::etcd(3, 0), |run| {
            run.inject(fault, 1, SECOND);
            reaches(run, &[0, 1, 2], limit)
        });
    }
}

#[test]
fn dead_or_orphaned_spare_does_not_delay_a_rebuild() {
    for fault in [FaultKind::HostLoss, FaultKind::AgentCrash] {
        check(&Setup::etcd(3, 1), |run| {
            run.inject(fault, 3, FOREVER);
            run.inject(FaultKind::DiskLoss, 1, SECOND);
            reaches(run, &[0, 1, 2], 60 * SECOND)
        });
    }
}

#[test]
fn dead_or_orphaned_spare_does_not_delay_a_requested_replacement() {
    for (fault, is_voter_lost) in [(FaultKind::HostLoss, true), (FaultKind::AgentCrash, false)] {
        check(&Setup::etcd(3, 1), |run| {
            run.inject(fault, 3, FOREVER);
            if is_voter_lost {
                run.inject(FaultKind::HostLoss, 1, FOREVER);
            }
            run.add_host();
            run.run_for(25 * SECOND);
            run.inject(FaultKind::Request(ChangeOperation::Replace), 1, SECOND);
            reaches(run, &[0, 2, 4], 40 * SECOND)
        });
    }
}

#[test]
fn spare_that_returns_before_its_slot_is_needed_replaces_the_voter() {
    check(&Setup::etcd(3, 1), |run| {
        run.inject(FaultKind::PowerCut, 3, 40 * SECOND);
        run.inject(FaultKind::HostLoss, 1, SECOND);
        reaches(run, &[0, 2, 3], 70 * SECOND)
    });
}

#[test]
fn voter_with_late_volume_keeps_its_place() {
    check(&Setup::etcd(3, 0), |run| {
        run.inject(FaultKind::LateVolume, 1, 2 * LONG_TIMEOUT);
        keeps_voters(run, 2 * LONG_TIMEOUT) && reaches(run, &[0, 1, 2], 10 * SECOND)
    });
}

#[test]
fn voter_that_replicates_stays_although_probes_and_gossip_fail() {
    check(&Setup::etcd(3, 1), |run| {
        run.inject(FaultKind::ProbesBlocked, 1, FOREVER);
        run.inject(FaultKind::GossipBlocked, 1, FOREVER);
        keeps_voters(run, 2 * LONG_TIMEOUT)
    });
}

#[test]
fn every_agent_reports_refused_writes() {
    check(&Setup::etcd(3, 2), |run| {
        run.inject(FaultKind::NoSpaceAlarm, 0, FOREVER);
        run.run_for(5 * SECOND);
        (0..5).all(|host| {
            run.status(host)
                .is_some_and(|(status, _)| status.health == Health::Unavailable)
        })
    });
}

#[test]
fn isolated_voter_says_that_its_view_is_partial() {
    check(&Setup::etcd(3, 0), |run| {
        run.inject(FaultKind::Isolation, 2, FOREVER);
        keeps_voters(run, 2 * DETECTION_DELAY)
            && run.status(2).is_some_and(|(status, _)| status.is_partial)
    });
}

#[test]
fn voter_that_failed_during_an_outage_is_not_healthy_after_it() {
    check(&Setup::etcd(3, 0), |run| {
        run.inject(FaultKind::HungDisk, 2, 40 * SECOND);
        run.inject(FaultKind::PeerPortBlocked, 0, FOREVER);
        keeps_voters(run, 60 * SECOND)
    });
}

#[test]
fn paused_agent_does_not_remove_a_voter_that_has_returned() {
    check(&Setup::etcd(3, 1), |run| {
        // The probe's timeout makes the pause fall within a round.
        run.inject(FaultKind::ProbesBlocked, 1, 55 * SECOND);
        run.inject(FaultKind::ServerStop, 1, 55 * SECOND);
        run.run_for(50 * SECOND);
        run.inject(FaultKind::AgentPause, 0, 40 * SECOND);
        keeps_voters(run, 60 * SECOND)
    });
}

#[test]
fn replacement_finishes_although_the_agent_restarts_at_each_step() {
    for kind in [
        ServerKind::Etcd,
        ServerKind::ZooKeeper,
        ServerKind::WithoutLearners,
    ] {
        for fault in [
            FaultKind::HostLoss,
            FaultKind::Request(ChangeOperation::Replace),
        ] {
            check(
                &Setup {
                    kind,
                    restarts_at_each_step: true,
                    ..Setup::etcd(3, 1)
                },
                |run| {
                    run.inject(fault, 1, FOREVER);
                    reaches(run, &[0, 2, 3], 3 * LONG_TIMEOUT)
                },
            );
        }
    }
}

#[test]
fn spare_of_unknown_progress_replaces_a_voter_only_after_the_long_timeout() {
    let setup = Setup {
        kind: ServerKind::WithoutProgress,
        ..Setup::etcd(3, 1)
    };
    check_needs(Safeguard::ProvenSpare, &setup, |run| {
        run.inject(FaultKind::HungDisk, 3, FOREVER);
        run.inject(FaultKind::PowerCut, 1, 40 * SECOND);
        keeps_voters(run, 60 * SECOND)
    });
    for fault in [FaultKind::HostLoss, FaultKind::PeerPortBlocked] {
        check(&setup, |run| {
            run.inject(fault, 1, FOREVER);
            reaches(run, &[0, 2, 3], LONG_TIMEOUT + 40 * SECOND)
        });
    }
}

#[test]
fn spare_with_hung_disk_replaces_no_voter() {
    check_needs(Safeguard::Progress, &Setup::etcd(3, 1), |run| {
        run.inject(FaultKind::HungDisk, 3, FOREVER);
        run.inject(FaultKind::PowerCut, 1, 40 * SECOND);
        keeps_voters(run, 60 * SECOND)
    });
}

#[test]
fn status_notices_hung_disk_in_idle_cluster() {
    check_needs(
        Safeguard::Progress,
        &Setup {
            is_idle: true,
            ..Setup::etcd(3, 0)
        },
        |run| {
            run.inject(FaultKind::HungDisk, 1, FOREVER);
            keeps_voters(run, 2 * DETECTION_DELAY)
        },
    );
}

#[test]
fn voter_with_hung_disk_is_replaced_although_it_answers_only_at_times() {
    check(&Setup::etcd(3, 1), |run| {
        run.inject(FaultKind::HungDisk, 1, FOREVER);
        run.run_for(20 * SECOND);
        run.inject(FaultKind::ProbesBlocked, 1, 35 * SECOND);
        run.inject(FaultKind::AgentPause, 1, 4 * SECOND);
        reaches(run, &[0, 2, 3], 65 * SECOND)
    });
}

#[test]
fn request_to_replace_a_waiting_host_adds_no_voter() {
    check(
        &Setup {
            kind: ServerKind::WithoutLearners,
            ..Setup::etcd(3, 2)
        },
        |run| {
            run.inject(FaultKind::Request(ChangeOperation::Replace), 3, SECOND);
            keeps_voters(run, 20 * SECOND)
        },
    );
}

#[test]
fn running_voter_stays_while_another_lags() {
    check_needs(Safeguard::CurrentCopies, &Setup::etcd(3, 0), |run| {
        run.inject(FaultKind::SlowDisk(7), 1, FOREVER);
        run.run_for(20 * SECOND);
        run.inject(FaultKind::Request(ChangeOperation::Remove), 2, SECOND);
        keeps_voters(run, 60 * SECOND)
    });
}

#[test]
fn running_voter_stays_if_another_disk_has_only_just_hung() {
    check_needs(Safeguard::CurrentCopies, &Setup::etcd(3, 1), |run| {
        run.inject(FaultKind::HungDisk, 1, FOREVER);
        run.inject(FaultKind::Request(ChangeOperation::Replace), 2, SECOND);
        keeps_voters(run, 40 * SECOND)
    });
}

#[test]
fn interrupted_replacement_of_the_leader_is_finished() {
    check(&Setup::etcd(3, 1), |run| {
        run.inject(FaultKind::Request(ChangeOperation::Replace), 0, SECOND);
        let moved = run.run_until(10 * SECOND, |run| run.log.contains("n0: remove n0"));
        run.interrupt_commands();
        moved.is_some() && keeps_voters(run, 5 * SECOND) && reaches(run, &[1, 2, 3], 30 * SECOND)
    });
}

#[test]
fn voter_cut_off_from_the_leader_gets_its_verdict_and_is_replaced() {
    check(&Setup::etcd(3, 1), |run| {
        run.inject(FaultKind::CutLink(0), 1, FOREVER);
        keeps_voters(run, 40 * SECOND)
            && run
                .status(1)
                .is_some_and(|(status, _)| status.health == Health::Degraded)
            && reaches(run, &[0, 2, 3], 40 * SECOND)
    });
}

#[test]
fn repair_that_crowds_a_zone_waits_and_is_undone() {
    check_needs(
        Safeguard::Spread,
        &Setup {
            zones: 3,
            ..Setup::etcd(3, 1)
        },
        |run| {
            run.inject(FaultKind::PowerCut, 1, LONG_TIMEOUT + 30 * SECOND);
            keeps_voters(run, LONG_TIMEOUT)
                && reaches(run, &[0, 2, 3], 20 * SECOND)
                && reaches(run, &[0, 1, 2], 2 * LONG_TIMEOUT)
        },
    );
}

#[test]
fn no_voter_is_removed_for_a_newcomer_without_disk_space() {
    check_needs(Safeguard::WorkingSuccessor, &Setup::etcd(3, 0), |run| {
        run.inject(FaultKind::FullDisk, 3, FOREVER);
        run.inject(FaultKind::PowerCut, 1, FOREVER);
        run.add_host();
        keeps_voters(run, 2 * LONG_TIMEOUT)
    });
}

#[test]
fn broken_newcomer_gives_way_to_a_healthy_one() {
    check(&Setup::etcd(3, 0), |run| {
        run.inject(FaultKind::BrokenServer, 3, FOREVER);
        run.inject(FaultKind::Termination, 1, SECOND);
        run.run_for(30 * SECOND);
        run.add_host();
        reaches(run, &[0, 2, 4], 150 * SECOND)
    });
}

#[test]
fn spot_notice_shortens_the_wait_for_a_stopped_voter() {
    check_needs(Safeguard::Deadline, &Setup::etcd(3, 2), |run| {
        run.inject(FaultKind::Shutdown, 1, FOREVER);
        run.run_for(5 * SECOND);
        run.inject(FaultKind::SpotNotice, 2, 70 * SECOND);
        reaches(run, &[0, 3, 4], 120 * SECOND)
    });
}

#[test]
fn repair_continues_without_the_leaders_agent() {
    // A server with ordinals also needs the agents of a majority of the voters.
    for (kind, voters) in [
        (ServerKind::Etcd, &[0, 2, 3][..]),
        (ServerKind::ZooKeeper, &[0, 2, 3, 4, 5]),
    ] {
        check_needs(
            Safeguard::Takeover,
            &Setup {
                kind,
                ..Setup::etcd(voters.len(), 1)
            },
            |run| {
                run.inject(FaultKind::AgentCrash, 0, FOREVER);
                run.inject(FaultKind::HostLoss, 1, FOREVER);
                reaches(run, voters, 45 * SECOND)
            },
        );
    }
}

#[test]
fn dead_voter_is_replaced_among_70_agents() {
    replace_among(70);
}

#[test]
#[ignore = "too slow for CI; run by `tests/nightly repair`"]
fn dead_voter_is_replaced_among_1000_agents() {
    replace_among(1_000);
}

fn replace_among(agents: usize) {
    check(
        &Setup {
            bystanders: agents - 4,
            ..Setup::etcd(3, 1)
        },
        |run| {
            run.inject(FaultKind::HostLoss, 1, FOREVER);
            let is_replaced = reaches(run, &[0, 2, 3], 25 * SECOND);
            run.converge();
            is_replaced
        },
    );
}

/// Checks that a scenario returns true and violates no property.
pub(super) fn check(setup: &Setup, scenario: impl Fn(&mut Deployment) -> bool) {
    let run = &mut Deployment::new(1, setup);
    assert!(
        scenario(run) && run.oracle.violations.is_empty(),
        "{setup:?}\n{}",
        run.describe()
    );
}

/// Checks that a scenario passes, and that it fails without `safeguard`.
pub(super) fn check_needs(
    safeguard: Safeguard,
    setup: &Setup,
    scenario: impl Fn(&mut Deployment) -> bool,
) {
    check(setup, &scenario);
    let run = &mut Deployment::new(
        1,
        &Setup {
            mutant: Some(safeguard),
            ..setup.clone()
        },
    );
    assert!(
        !scenario(run) || !run.oracle.violations.is_empty(),
        "passes without {safeguard:?}\n{}",
        run.log
    );
}

/// Returns true if, within `limit`, these are the voters and all of them work.
pub(super) fn reaches(run: &mut Deployment, voters: &[HostIndex], limit: Duration) -> bool {
    run.run_until(limit, |run| {
        run.voters() == voters && run.working_voters() == voters
    })
    .is_some()
}

/// Returns true if the voters do not change for `time`.
pub(super) fn keeps_voters(run: &mut Deployment, time: Duration) -> bool {
    let before = run.oracle.changes.len();
    run.run_until(time, |run| run.oracle.changes.len() > before)
        .is_none()
}

#[test]
fn host_that_stays_off_after_a_power_failure_is_not_called_shut_down() {
    let mut run = Deployment::new(1, &Setup::etcd(3, 1));
    (0..4).for_each(|host| {
        run.inject(
            FaultKind::PowerCut,
            host,
            if host == 2 { FOREVER } else { SECOND },
        )
    });
    run.run_for(60 * SECOND);
    let delay = run.status(0).unwrap().1.next.unwrap().delay.unwrap();
    assert!(delay.contains("may still be starting"), "{delay}");
}

#[test]
fn slow_commits_are_no_outage_but_a_hang_or_an_alarm_is() {
    let is_unavailable =
        |run: &mut Deployment, host| run.assess(host).health == status::Health::Unavailable;
    for fault in [FaultKind::HungDisk, FaultKind::NoSpaceAlarm] {
        let mut run = Deployment::new(1, &Setup::etcd(3, 0));
        (1..3).for_each(|host| run.inject(FaultKind::SlowDisk(3), host, FOREVER));
        let outage = run.run_until(40 * SECOND, |run| {
            (0..3).any(|host| is_unavailable(run, host))
        });
        assert!(outage.is_none(), "{}", run.describe());
        assert_eq!(run.assess(0).is_writable, None, "the checks must time out");
        (1..3).for_each(|host| run.inject(fault, host, FOREVER));
        run.run_for(DETECTION_DELAY);
        assert!(
            (0..3).all(|host| is_unavailable(&mut run, host)),
            "{}",
            run.describe()
        );
        assert!(run.oracle.violations.is_empty(), "{}", run.log);
    }
}
