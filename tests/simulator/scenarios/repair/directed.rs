//! Runs directed repair scenarios. Host 0 leads at first, and the spares follow the voters.

use std::time::Duration;

use chronik_core::membership_rpc::ChangeOperation;
use chronik_rules::{
    planner::{Health, Safeguard},
    status,
};

use super::{
    expectations::{Checked, ensure, ensure_eq},
    roles::{FOLLOWER, FOUNDERS, LEADER, NEWCOMER, OTHER_FOLLOWER, SPARE},
};
use crate::world::deployment::{
    Deployment, LONG_TIMEOUT, ServerKind, Setup, faults::FaultKind, oracle::DETECTION_DELAY,
};

pub(super) const SECOND: Duration = Duration::from_secs(1);
/// As the duration of a termination or a loss, this launches an empty host in place of the old one a second later.
pub(super) const RELAUNCH_IN_A_SECOND: Duration = SECOND;
pub(super) const FOREVER: Duration = Duration::from_secs(86_400);

#[test]
fn spare_replaces_dead_voter_within_20_seconds() {
    for (dead, voters) in [
        (LEADER, [FOLLOWER, OTHER_FOLLOWER, SPARE]),
        (FOLLOWER, [LEADER, OTHER_FOLLOWER, SPARE]),
    ] {
        check(&Setup::etcd(3, 1), |run| {
            run.inject(FaultKind::HostLoss, dead, FOREVER);

            run.expect_voters(&voters, 20 * SECOND)
        });
    }
}

/// The follower's data is destroyed or unreadable for good, and there is no spare. `expect_voters` also requires every
/// voter to replicate, so it passes only once the follower's host has a new copy.
#[test]
fn voter_without_data_is_rebuilt_in_place() {
    for (fault, limit) in [
        (FaultKind::DiskLoss, 60 * SECOND),
        (FaultKind::Corruption, LONG_TIMEOUT + 30 * SECOND),
    ] {
        check(&Setup::etcd(3, 0), |run| {
            run.inject(fault, FOLLOWER, SECOND);

            run.expect_voters(&FOUNDERS, limit)
        });
    }
}

/// A voter loses its disk, and must rejoin as a learner. A useless spare holds etcd's only learner slot, and must be
/// evicted well before the repair timeout of 90 s.
#[test]
fn spare_without_host_or_agent_does_not_delay_a_rebuild() {
    for fault in [FaultKind::HostLoss, FaultKind::AgentCrash] {
        check(&Setup::etcd(3, 1), |run| {
            run.inject(fault, SPARE, FOREVER);
            run.inject(FaultKind::DiskLoss, FOLLOWER, SECOND);

            // The follower works only once it has a new copy of the data.
            run.expect_voters(&FOUNDERS, 60 * SECOND)
        });
    }
}

/// The useless spare holds etcd's only learner slot, which the newcomer needs. The operator replaces a dead
/// voter in one case, and a live one in the other. Both end within 65 s, before the 90 s repair timeout frees the slot.
#[test]
fn dead_or_orphaned_spare_does_not_delay_a_requested_replacement() {
    let newcomer = SPARE + 1;
    for (fault, is_voter_lost) in [(FaultKind::HostLoss, true), (FaultKind::AgentCrash, false)] {
        check(&Setup::etcd(3, 1), |run| {
            run.inject(fault, SPARE, FOREVER);
            if is_voter_lost {
                run.inject(FaultKind::HostLoss, FOLLOWER, FOREVER);
            }
            run.add_host();
            run.run_for(25 * SECOND);

            run.inject(
                FaultKind::Request(ChangeOperation::Replace),
                FOLLOWER,
                SECOND,
            );

            run.expect_voters(&[LEADER, OTHER_FOLLOWER, newcomer], 40 * SECOND)
        });
    }
}

#[test]
fn spare_that_returns_before_its_slot_is_needed_replaces_the_voter() {
    check(&Setup::etcd(3, 1), |run| {
        run.inject(FaultKind::PowerCut, SPARE, 40 * SECOND);
        // A new host is launched after a second, and competes for the spare's learner slot.
        run.inject(FaultKind::HostLoss, FOLLOWER, RELAUNCH_IN_A_SECOND);

        run.expect_voters(&[LEADER, OTHER_FOLLOWER, SPARE], 70 * SECOND)
    });
}

/// The host reboots, and its data volume is mounted long after the repair timeout. That is no loss of data.
#[test]
fn voter_with_late_volume_keeps_its_place() {
    check(&Setup::etcd(3, 0), |run| {
        run.inject(FaultKind::LateVolume, FOLLOWER, 2 * LONG_TIMEOUT);

        run.expect_voters_unchanged_for(2 * LONG_TIMEOUT)?;

        // The volume is mounted now, so the voter must work again.
        run.expect_voters(&FOUNDERS, 10 * SECOND)
    });
}

#[test]
fn voter_that_replicates_stays_although_probes_and_gossip_fail() {
    check(&Setup::etcd(3, 1), |run| {
        run.inject(FaultKind::ProbesBlocked, FOLLOWER, FOREVER);
        run.inject(FaultKind::GossipBlocked, FOLLOWER, FOREVER);

        run.expect_voters_unchanged_for(2 * LONG_TIMEOUT)
    });
}

#[test]
fn every_agent_reports_refused_writes() {
    let setup = Setup::etcd(3, 2);
    check(&setup, |run| {
        run.inject(FaultKind::NoSpaceAlarm, LEADER, FOREVER);
        run.run_for(5 * SECOND);

        for host in 0..setup.voters + setup.spares {
            run.expect_health(host, Health::Unavailable)?;
        }
        Ok(())
    });
}

#[test]
fn isolated_voter_says_that_its_view_is_partial() {
    check(&Setup::etcd(3, 0), |run| {
        run.inject(FaultKind::Isolation, OTHER_FOLLOWER, FOREVER);

        run.expect_voters_unchanged_for(2 * DETECTION_DELAY)?;
        let (status, _) = run.status(OTHER_FOLLOWER).ok_or("no status")?;
        ensure(status.is_partial, "the view is partial")
    });
}

#[test]
fn voter_that_failed_during_an_outage_is_not_healthy_after_it() {
    check(&Setup::etcd(3, 0), |run| {
        // The quorum is lost until the disk recovers. The former leader never replicates again.
        run.inject(FaultKind::HungDisk, OTHER_FOLLOWER, 40 * SECOND);
        run.inject(FaultKind::PeerPortBlocked, LEADER, FOREVER);

        run.expect_voters_unchanged_for(60 * SECOND)?;

        ensure_eq(
            run.working_voters(),
            [FOLLOWER, OTHER_FOLLOWER],
            "the working voters",
        )?;
        let health = run.assess(FOLLOWER).health;
        ensure(
            health != status::Health::Healthy,
            "the status does not call the cluster healthy",
        )
    });
}

/// The leader's agent, which carries out repairs, is paused while it sees the follower as down. It wakes once a
/// replacement would be due, and must not act on that outdated view.
#[test]
fn paused_agent_does_not_remove_a_voter_that_has_returned() {
    check(&Setup::etcd(3, 1), |run| {
        let outage = 55 * SECOND;

        // Blocked probes keep the leader's agent waiting, so it is paused between observing and acting.
        run.inject(FaultKind::ProbesBlocked, FOLLOWER, outage);
        run.inject(FaultKind::ServerStop, FOLLOWER, outage);
        run.run_for(outage - 5 * SECOND);

        // The follower returns 5 s into the pause.
        let pause = 40 * SECOND;
        run.inject(FaultKind::AgentPause, LEADER, pause);

        run.expect_voters_unchanged_for(pause + 20 * SECOND)
    });
}

#[test]
fn replacement_finishes_although_the_agent_restarts_at_each_step() {
    for kind in [
        ServerKind::Etcd,
        ServerKind::ZooKeeper,
        ServerKind::WithoutLearners,
    ] {
        let setup = Setup {
            kind,
            restarts_at_each_step: true,
            ..Setup::etcd(3, 1)
        };

        for fault in [
            FaultKind::HostLoss,
            FaultKind::Request(ChangeOperation::Replace),
        ] {
            check(&setup, |run| {
                run.inject(fault, FOLLOWER, FOREVER);

                run.expect_voters(&[LEADER, OTHER_FOLLOWER, SPARE], 3 * LONG_TIMEOUT)
            });
        }
    }
}

/// This kind of server does not report how far a member has replicated.
#[test]
fn spare_of_unknown_progress_is_not_promoted_in_a_short_outage() {
    let setup = Setup {
        kind: ServerKind::WithoutProgress,
        ..Setup::etcd(3, 1)
    };

    // Nothing shows that the spare is stuck, so a short outage must not promote it.
    assert_passes_only_with(Safeguard::ProvenSpare, &setup, |run| {
        run.inject(FaultKind::HungDisk, SPARE, FOREVER);
        run.inject(FaultKind::PowerCut, FOLLOWER, 40 * SECOND);

        run.expect_voters_unchanged_for(60 * SECOND)
    });
}

/// This kind of server does not report how far a member has replicated. The spare is promoted all the same once the
/// repair timeout (`LONG_TIMEOUT`) has passed.
#[test]
fn spare_of_unknown_progress_replaces_a_voter_that_stays_down() {
    let setup = Setup {
        kind: ServerKind::WithoutProgress,
        ..Setup::etcd(3, 1)
    };

    for fault in [FaultKind::HostLoss, FaultKind::PeerPortBlocked] {
        check(&setup, |run| {
            run.inject(fault, FOLLOWER, FOREVER);

            run.expect_voters(&[LEADER, OTHER_FOLLOWER, SPARE], LONG_TIMEOUT + 40 * SECOND)
        });
    }
}

#[test]
fn spare_with_hung_disk_replaces_no_voter() {
    assert_passes_only_with(Safeguard::Progress, &Setup::etcd(3, 1), |run| {
        run.inject(FaultKind::HungDisk, SPARE, FOREVER);
        run.inject(FaultKind::PowerCut, FOLLOWER, 40 * SECOND);

        run.expect_voters_unchanged_for(60 * SECOND)
    });
}

/// No client writes reveal the hung disk, so the agents must check each member's progress themselves.
#[test]
fn status_notices_hung_disk_in_idle_cluster() {
    let setup = Setup {
        is_idle: true,
        ..Setup::etcd(3, 0)
    };

    check(&setup, |run| {
        run.expect_health(LEADER, Health::Healthy)?;

        run.inject(FaultKind::HungDisk, FOLLOWER, FOREVER);
        run.expect_voters_unchanged_for(2 * DETECTION_DELAY)?;

        run.expect_health(LEADER, Health::Degraded)
    });
}

/// Without the check of each member's progress, the agents miss a hung disk in an idle cluster. The simulator compares
/// their status with the true state, and must report that as a violation.
#[test]
fn simulation_catches_a_status_that_hides_a_hung_disk() {
    let without_progress_check = Setup {
        is_idle: true,
        mutant: Some(Safeguard::Progress),
        ..Setup::etcd(3, 0)
    };
    let mut run = Deployment::new(1, &without_progress_check);

    run.inject(FaultKind::HungDisk, FOLLOWER, FOREVER);
    run.run_for(2 * DETECTION_DELAY);

    assert!(!run.oracle.violations.is_empty(), "{}", run.log);
}

#[test]
fn voter_with_hung_disk_is_replaced_although_it_answers_only_at_times() {
    check(&Setup::etcd(3, 1), |run| {
        run.inject(FaultKind::HungDisk, FOLLOWER, FOREVER);
        run.run_for(20 * SECOND);

        // The hung voter falls silent, and later answers again. That must not restart the wait for its replacement.
        let silence = 35 * SECOND;
        run.inject(FaultKind::ProbesBlocked, FOLLOWER, silence);
        run.inject(FaultKind::AgentPause, FOLLOWER, 4 * SECOND);

        let less_than_a_new_wait = 30 * SECOND;
        run.expect_voters(
            &[LEADER, OTHER_FOLLOWER, SPARE],
            silence + less_than_a_new_wait,
        )
    });
}

/// Without learners, a spare waits outside the cluster, so it has no vote to pass on.
#[test]
fn request_to_replace_a_waiting_host_adds_no_voter() {
    let setup = Setup {
        kind: ServerKind::WithoutLearners,
        ..Setup::etcd(3, 2)
    };

    check(&setup, |run| {
        run.inject(FaultKind::Request(ChangeOperation::Replace), SPARE, SECOND);

        run.expect_voters_unchanged_for(20 * SECOND)
    });
}

/// The removal would leave the leader with the only current copy.
#[test]
fn running_voter_stays_while_another_lags() {
    assert_passes_only_with(Safeguard::CurrentCopies, &Setup::etcd(3, 0), |run| {
        // Each of the follower's writes takes 7 s.
        run.inject(FaultKind::SlowDisk(7), FOLLOWER, FOREVER);
        run.run_for(20 * SECOND);

        run.inject(
            FaultKind::Request(ChangeOperation::Remove),
            OTHER_FOLLOWER,
            SECOND,
        );

        run.expect_voters_unchanged_for(60 * SECOND)
    });
}

/// The hung voter still looks current, but the quorum would depend on it after the removal.
#[test]
fn running_voter_stays_if_another_disk_has_only_just_hung() {
    assert_passes_only_with(Safeguard::CurrentCopies, &Setup::etcd(3, 1), |run| {
        run.inject(FaultKind::HungDisk, FOLLOWER, FOREVER);
        run.inject(
            FaultKind::Request(ChangeOperation::Replace),
            OTHER_FOLLOWER,
            SECOND,
        );

        run.expect_voters_unchanged_for(40 * SECOND)
    });
}

#[test]
fn interrupted_replacement_of_the_leader_is_finished() {
    check(&Setup::etcd(3, 1), |run| {
        run.inject(FaultKind::Request(ChangeOperation::Replace), LEADER, SECOND);
        run.expect_within(10 * SECOND, "the leader begins its own removal", |run| {
            run.log.contains("n0: remove n0")
        })?;

        // The operator presses Ctrl-C, so the agents must finish by themselves.
        run.interrupt_commands();

        // They resume a replacement only after 10 s without a request, so nothing changes at first.
        run.expect_voters_unchanged_for(5 * SECOND)?;
        run.expect_voters(&[FOLLOWER, OTHER_FOLLOWER, SPARE], 30 * SECOND)
    });
}

/// The follower cannot reach the leader, but must still learn the leader's verdict that the cluster is degraded.
#[test]
fn voter_cut_off_from_the_leader_reports_degraded_and_is_replaced() {
    check(&Setup::etcd(3, 1), |run| {
        run.inject(FaultKind::CutLink(LEADER), FOLLOWER, FOREVER);

        run.expect_voters_unchanged_for(40 * SECOND)?;
        run.expect_health(FOLLOWER, Health::Degraded)?;
        run.expect_voters(&[LEADER, OTHER_FOLLOWER, SPARE], 40 * SECOND)
    });
}

/// Each voter has its own zone, and the spare shares the leader's. Promoting it puts a majority into one zone, so that
/// waits for the full repair timeout (`LONG_TIMEOUT`).
#[test]
fn repair_that_crowds_a_zone_waits_and_is_undone() {
    let setup = Setup {
        zones: 3,
        ..Setup::etcd(3, 1)
    };

    assert_passes_only_with(Safeguard::Spread, &setup, |run| {
        run.inject(FaultKind::PowerCut, FOLLOWER, LONG_TIMEOUT + 30 * SECOND);

        run.expect_voters_unchanged_for(LONG_TIMEOUT)?;
        run.expect_voters(&[LEADER, OTHER_FOLLOWER, SPARE], 20 * SECOND)?;

        // The follower returns, and gets its vote back.
        run.expect_voters(&FOUNDERS, 2 * LONG_TIMEOUT)
    });
}

#[test]
fn no_voter_is_removed_for_a_newcomer_without_disk_space() {
    assert_passes_only_with(Safeguard::WorkingSuccessor, &Setup::etcd(3, 0), |run| {
        run.inject(FaultKind::FullDisk, NEWCOMER, FOREVER);
        run.inject(FaultKind::PowerCut, FOLLOWER, FOREVER);
        run.add_host();

        run.expect_voters_unchanged_for(2 * LONG_TIMEOUT)
    });
}

#[test]
fn broken_newcomer_gives_way_to_a_healthy_one() {
    let healthy_newcomer = NEWCOMER + 1;
    check(&Setup::etcd(3, 0), |run| {
        // The broken newcomer is launched in place of the terminated host.
        run.inject(FaultKind::BrokenServer, NEWCOMER, FOREVER);
        run.inject(FaultKind::Termination, FOLLOWER, RELAUNCH_IN_A_SECOND);
        run.run_for(30 * SECOND);

        run.add_host();

        run.expect_voters(&[LEADER, OTHER_FOLLOWER, healthy_newcomer], 150 * SECOND)
    });
}

/// One voter is shut down, and another gets notice that it will be terminated in 70 s. The usual wait before the first
/// is replaced would outlast that notice, and two of the three voters would be gone.
#[test]
fn spot_notice_shortens_the_wait_for_a_stopped_voter() {
    let second_spare = SPARE + 1;
    assert_passes_only_with(Safeguard::Deadline, &Setup::etcd(3, 2), |run| {
        run.inject(FaultKind::Shutdown, FOLLOWER, FOREVER);
        run.run_for(5 * SECOND);

        run.inject(FaultKind::SpotNotice, OTHER_FOLLOWER, 70 * SECOND);

        run.expect_voters(&[LEADER, SPARE, second_spare], 120 * SECOND)
    });
}

#[test]
fn repair_continues_without_the_leaders_agent() {
    // A server with ordinals also needs the agents of a majority of the voters.
    for (kind, voters) in [(ServerKind::Etcd, 3), (ServerKind::ZooKeeper, 5)] {
        let setup = Setup {
            kind,
            ..Setup::etcd(voters, 1)
        };
        let hosts = 0..setup.voters + setup.spares;
        let survivors: Vec<_> = hosts.filter(|host| *host != FOLLOWER).collect();

        assert_passes_only_with(Safeguard::Takeover, &setup, |run| {
            run.inject(FaultKind::AgentCrash, LEADER, FOREVER);
            run.inject(FaultKind::HostLoss, FOLLOWER, FOREVER);

            run.expect_voters(&survivors, 45 * SECOND)
        });
    }
}

#[test]
fn repair_continues_beside_a_leader_that_has_no_agent_and_rejects_probes() {
    assert_passes_only_with(Safeguard::CommittingLeader, &Setup::etcd(3, 1), |run| {
        run.inject_all(FaultKind::ProbesRejected, FOUNDERS, FOREVER);
        run.inject(FaultKind::AgentCrash, LEADER, FOREVER);
        run.inject(FaultKind::HostLoss, FOLLOWER, FOREVER);

        run.expect_voters(&[LEADER, OTHER_FOLLOWER, SPARE], 45 * SECOND)
    });
}

/// Only three voters and a spare run a server. The spare must have a lost follower's vote within 25 s.
#[test]
fn dead_voter_is_replaced_among_70_agents() {
    let voters = 3;
    let spares = 1;
    let setup = Setup {
        bystanders: 70 - voters - spares,
        ..Setup::etcd(voters, spares)
    };

    check(&setup, |run| {
        run.inject(FaultKind::HostLoss, FOLLOWER, FOREVER);

        run.expect_voters(&[LEADER, OTHER_FOLLOWER, SPARE], 25 * SECOND)?;

        // The lost host is replaced, and every agent must then report a complete cluster.
        run.converge();
        Ok(())
    });
}

/// Only three voters and a spare run a server. The spare must have a lost follower's vote within 25 s.
#[test]
#[ignore = "too slow for CI; run by `tests/run --nightly repair`"]
fn dead_voter_is_replaced_among_1000_agents() {
    let voters = 3;
    let spares = 1;
    let setup = Setup {
        bystanders: 1_000 - voters - spares,
        ..Setup::etcd(voters, spares)
    };

    check(&setup, |run| {
        run.inject(FaultKind::HostLoss, FOLLOWER, FOREVER);

        run.expect_voters(&[LEADER, OTHER_FOLLOWER, SPARE], 25 * SECOND)?;

        // The lost host is replaced, and every agent must then report a complete cluster.
        run.converge();
        Ok(())
    });
}

/// Checks that a scenario meets its expectations and violates no property. The log of a failure lists the faults.
#[track_caller]
pub(super) fn check(setup: &Setup, scenario: impl Fn(&mut Deployment) -> Checked) {
    let run = &mut Deployment::new(1, setup);
    let result = scenario(run).and_then(|()| run.expect_no_violation());

    assert_eq!(result, Ok(()), "{setup:?}\n{}", run.describe());
}

/// Checks that a scenario passes, and that it fails without `safeguard`.
#[track_caller]
pub(super) fn assert_passes_only_with(
    safeguard: Safeguard,
    setup: &Setup,
    scenario: impl Fn(&mut Deployment) -> Checked,
) {
    check(setup, &scenario);

    let without_safeguard = Setup {
        mutant: Some(safeguard),
        ..setup.clone()
    };
    let run = &mut Deployment::new(1, &without_safeguard);
    let result = scenario(run).and_then(|()| run.expect_no_violation());

    assert!(result.is_err(), "passes without {safeguard:?}\n{}", run.log);
}

/// All hosts lose power, and one stays off. The status must explain the delayed repair by a slow start, because that
/// host never announced a shutdown.
#[test]
fn host_that_stays_off_after_a_power_failure_is_not_called_shut_down() {
    let mut run = Deployment::new(1, &Setup::etcd(3, 1));

    run.inject_all(FaultKind::PowerCut, [LEADER, FOLLOWER], SECOND);
    run.inject(FaultKind::PowerCut, OTHER_FOLLOWER, FOREVER);
    run.inject(FaultKind::PowerCut, SPARE, SECOND);
    run.run_for(60 * SECOND);

    // The next repair is the replacement of the missing host, and `delay` says why it has not begun.
    let (_, verdict) = run.status(LEADER).unwrap();
    let delay = verdict.next.unwrap().delay.unwrap();
    assert!(delay.contains("may still be starting"), "{delay}");
}

#[test]
fn slow_commits_are_no_outage_but_a_hang_or_an_alarm_is() {
    let is_unavailable =
        |run: &mut Deployment, host| run.assess(host).health == status::Health::Unavailable;

    for fault in [FaultKind::HungDisk, FaultKind::NoSpaceAlarm] {
        check(&Setup::etcd(3, 0), |run| {
            // Each of the followers' writes takes 3 s, whereas the agents' test write times out after 2 s.
            run.inject_all(FaultKind::SlowDisk(3), [FOLLOWER, OTHER_FOLLOWER], FOREVER);

            run.expect_never(40 * SECOND, "an agent reports an outage", |run| {
                FOUNDERS.into_iter().any(|host| is_unavailable(run, host))
            })?;
            ensure(
                run.assess(LEADER).is_writable.is_none(),
                "the status leaves open whether the cluster is writable",
            )?;

            run.inject_all(fault, [FOLLOWER, OTHER_FOLLOWER], FOREVER);
            run.run_for(DETECTION_DELAY);

            for host in FOUNDERS {
                ensure(
                    is_unavailable(run, host),
                    &format!("n{host} reports an outage"),
                )?;
            }
            Ok(())
        });
    }
}
