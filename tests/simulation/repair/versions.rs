//! Runs servers of other versions in a cluster of version 3.5.

use chronik_core::membership_rpc::ChangeOperation;
use chronik_core::{planner::Safeguard, status::Code};

use super::scenarios::{FOREVER, SECOND, check, check_needs, keeps_voters, reaches};
use crate::sim::{
    HostIndex,
    deployment::{Deployment, LONG_TIMEOUT, Setup, faults::FaultKind},
};

#[test]
fn newcomer_joins_only_with_an_accepted_version() {
    for minor in [4, 7] {
        check_needs(Safeguard::CompatibleVersion, &Setup::etcd(3, 0), |run| {
            run.inject(FaultKind::Version(minor), 3, FOREVER);
            run.add_host();
            run.run_for(15 * SECOND);
            run.inject(FaultKind::Request(ChangeOperation::Add), 3, SECOND);
            run.run_for(15 * SECOND);
            let is_kept_out = !run.is_member(3) && names(run, &Code::IncompatibleVersion, 3);
            run.inject(FaultKind::Version(6), 3, FOREVER);
            is_kept_out && run.run_until(15 * SECOND, |run| run.is_member(3)).is_some()
        });
    }
}

#[test]
fn spare_that_is_too_new_is_not_promoted_and_gives_way() {
    check_needs(Safeguard::CompatibleVersion, &Setup::etcd(3, 1), |run| {
        run.inject(FaultKind::Version(7), 3, FOREVER);
        run.run_for(15 * SECOND);
        run.inject(FaultKind::PacketLoss, 3, LONG_TIMEOUT);
        run.inject(FaultKind::HostLoss, 1, FOREVER);
        let is_kept_out =
            keeps_voters(run, 2 * LONG_TIMEOUT) && names(run, &Code::IncompatibleVersion, 3);
        run.add_host();
        is_kept_out && reaches(run, &[0, 2, 4], 60 * SECOND)
    });
}

#[test]
fn downgraded_voter_keeps_its_data_whether_or_not_it_is_replaced() {
    for (spares, voters) in [(0, [0, 1, 2]), (1, [0, 2, 3])] {
        check_needs(
            Safeguard::DataOfIncompatibleServer,
            &Setup::etcd(3, spares),
            |run| {
                run.inject(FaultKind::Version(4), 1, FOREVER);
                run.run_for(2 * LONG_TIMEOUT);
                let is_kept = run.has_data(1) && run.voters() == voters;
                assert!(
                    !is_kept || names(run, &Code::IncompatibleVersion, 1),
                    "{}",
                    run.describe()
                );
                run.inject(FaultKind::Version(5), 1, FOREVER);
                run.run_for(30 * SECOND);
                is_kept && run.is_member(1) && reaches(run, &voters, SECOND)
            },
        );
    }
}

#[test]
fn spare_that_holds_back_an_upgrade_is_named_and_can_still_vote() {
    check(&Setup::etcd(3, 1), |run| {
        for host in 0..3 {
            assert!(!names(run, &Code::UpgradeHeldBack, 3));
            run.inject(FaultKind::Version(6), host, FOREVER);
            run.run_for(20 * SECOND);
        }
        let is_named = names(run, &Code::UpgradeHeldBack, 3);
        run.inject(FaultKind::HostLoss, 1, FOREVER);
        is_named && reaches(run, &[0, 2, 3], 30 * SECOND)
    });
}

/// Returns true if the status on host 2 has this problem of `host` exactly once.
fn names(run: &mut Deployment, code: &Code, host: HostIndex) -> bool {
    let problems = run
        .assess(2)
        .problems
        .into_iter()
        .filter(|it| it.node == Some(format!("n{host}")));
    problems
        .filter(|it| it.cause.as_ref().unwrap_or(&it.code) == code)
        .count()
        == 1
}
