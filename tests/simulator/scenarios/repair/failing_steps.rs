//! Lets the leader's server refuse or ignore a step. Every host must say so, until the cause has ended.

use std::time::Duration;

use chronik_rules::{planner::Safeguard, status::Code};

use super::{
    directed::{FOREVER, SECOND, assert_passes_only_with, check},
    expectations::{Checked, ensure_eq},
    roles::{FOLLOWER, FOUNDERS, LEADER, OTHER_FOLLOWER, SPARE},
};
use crate::world::deployment::{
    Deployment, ServerKind, Setup, faults::FaultKind, oracle::DETECTION_DELAY, space::QUOTA,
};

/// Enough for a step to become due, and to fail for long enough.
const REPORT_LIMIT: Duration = Duration::from_secs(90);
/// The faults, each with the error that it causes.
const FAILURES: [(FaultKind, &str); 2] = [
    (FaultKind::RefusedSteps, "permission denied"),
    (FaultKind::IgnoredSteps, "the server accepts the request"),
];

#[test]
fn refused_repair_is_reported_on_every_host() {
    for (kind, step) in [
        (ServerKind::Etcd, "remove n1, which is gone"),
        (ServerKind::ZooKeeper, "remove n1 and promote n3"),
    ] {
        let setup = Setup {
            kind,
            ..Setup::etcd(3, 1)
        };
        assert_passes_only_with(Safeguard::FailingSteps, &setup, |run| {
            run.inject(FaultKind::RefusedSteps, LEADER, FOREVER);
            run.inject(FaultKind::HostLoss, FOLLOWER, FOREVER);

            expect_report_until_cured(run, step)?;
            run.expect_voters(&[LEADER, OTHER_FOLLOWER, SPARE], 10 * SECOND)
        });
    }
}

#[test]
fn failing_admission_is_reported_on_every_host() {
    for (fault, error) in FAILURES {
        check(&Setup::etcd(3, 0), |run| {
            run.inject(fault, LEADER, FOREVER);
            run.add_host();

            expect_report_until_cured(run, &format!("admit n3 as a learner: {error}"))
        });
    }
}

#[test]
fn refused_promotion_is_reported_on_every_host() {
    check(&Setup::etcd(3, 1), |run| {
        run.inject(FaultKind::RefusedSteps, LEADER, FOREVER);
        run.set_voters(5);

        expect_report_until_cured(run, "promote n3")
    });
}

#[test]
fn failing_transfer_of_the_leadership_is_reported_on_every_host() {
    for (fault, error) in FAILURES {
        check(&Setup::etcd(3, 0), |run| {
            run.inject(fault, LEADER, FOREVER);
            run.ask_to_reboot(LEADER, FaultKind::PowerCut, SECOND);

            expect_report_until_cured(run, &format!("transfer its leadership: {error}"))?;
            run.expect_within(REPORT_LIMIT, "the leader reboots", |run| {
                run.awaiting_reboot().is_empty()
            })
        });
    }
}

#[test]
fn leader_that_cannot_hand_over_lets_the_others_have_their_turns() {
    assert_passes_only_with(Safeguard::GivingWay, &Setup::etcd(3, 0), |run| {
        run.inject(FaultKind::RefusedSteps, LEADER, FOREVER);
        // The leader's request is the oldest by far.
        for host in FOUNDERS {
            run.ask_to_reboot(host, FaultKind::PowerCut, SECOND);
            run.run_for(30 * SECOND);
        }
        run.run_for(120 * SECOND);

        ensure_eq(run.awaiting_reboot(), [LEADER], "the waiting hosts")
    });
}

#[test]
fn alarm_that_cannot_be_cleared_is_reported_on_every_host() {
    check(&Setup::etcd(3, 0), |run| {
        run.store_data(QUOTA);
        run.compact(QUOTA / 20);
        // The leader must first hand over, to be defragmented itself.
        run.expect_within(REPORT_LIMIT, "the last defragmentation begins", |run| {
            FOUNDERS.iter().all(|host| run.space(*host).attempts > 0)
        })?;
        run.inject_all(FaultKind::RefusedSteps, FOUNDERS, FOREVER);

        expect_report_until_cured(run, "clear the NOSPACE alarm: permission denied")?;
        run.expect_within(SECOND, "a write is accepted", |run| run.store_data(1))
    });
}

/// Expects every host to report `problem` without a gap while the server's fault lasts, and none to do so afterwards.
fn expect_report_until_cured(run: &mut Deployment, problem: &str) -> Checked {
    let is_reported = |run: &mut Deployment| run.all_report(&Code::RepairBlocked, problem);
    run.expect_within(REPORT_LIMIT, problem, is_reported)?;
    run.expect_never(60 * SECOND, "a report ends", |run| !is_reported(run))?;

    run.end_lasting_faults();
    run.expect_within(DETECTION_DELAY, "the reports end", |run| {
        run.none_reports(&Code::RepairBlocked)
    })
}
