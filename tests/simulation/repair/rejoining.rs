//! Checks when a removed or newly added server may start.

use chronik_core::{membership_rpc::ChangeOperation, planner::Safeguard};

use super::scenarios::{FOREVER, SECOND, check, check_needs, keeps_voters, reaches};
use crate::sim::deployment::{
    Deployment, LONG_TIMEOUT, ServerKind, Setup, faults::FaultKind, oracle::Property,
};

#[test]
fn running_server_that_is_removed_with_its_own_tool_stays_out_with_its_data() {
    check_needs(Safeguard::RemovalIntent, &Setup::etcd(3, 0), |run| {
        run.remove_with_server_tool(2);
        run.run_for(15 * SECOND);
        run.inject(FaultKind::PowerCut, 2, SECOND);
        run.run_until(LONG_TIMEOUT, |run| !run.has_data(2) || run.is_member(2))
            .is_none()
    });
}

#[test]
fn failed_server_that_is_removed_with_its_own_tool_rejoins() {
    check(&Setup::etcd(3, 0), |run| {
        run.inject(FaultKind::ServerStop, 2, 30 * SECOND);
        run.run_for(20 * SECOND);
        run.remove_with_server_tool(2);
        reaches(run, &[0, 1], 5 * SECOND) && reaches(run, &[0, 1, 2], LONG_TIMEOUT)
    });
}

#[test]
fn former_voter_that_is_the_spare_records_no_removal_while_the_agents_are_down() {
    check_needs(Safeguard::ConfirmedRemoval, &Setup::etcd(3, 1), |run| {
        let spare = turn_voter_into_spare(run);
        for voter in run.voters() {
            run.inject(FaultKind::AgentCrash, voter, 30 * SECOND);
        }

        let recorded = run.run_until(60 * SECOND, |run| run.has_removal_record(spare));
        recorded.is_none()
    });
}

#[test]
fn former_voter_that_is_the_spare_records_its_real_removal() {
    check(&Setup::etcd(3, 1), |run| {
        let spare = turn_voter_into_spare(run);
        run.remove_with_server_tool(spare);

        let recorded = run.run_until(15 * SECOND, |run| run.has_removal_record(spare));
        recorded.is_some()
    });
}

#[test]
fn isolated_server_that_would_erase_its_data_does_not_restart_after_its_removal() {
    check_needs(
        Safeguard::ResumeGuard,
        &Setup {
            rejoins_on_start: true,
            ..Setup::etcd(3, 1)
        },
        |run| {
            run.inject(FaultKind::Isolation, 2, FOREVER);
            let is_replaced = reaches(run, &[0, 1, 3], 2 * LONG_TIMEOUT);
            run.inject(FaultKind::ServerStop, 2, SECOND);
            is_replaced
                && run
                    .run_until(30 * SECOND, |run| run.has_server(2))
                    .is_none()
        },
    );
}

#[test]
fn guarded_server_restarts_in_contact_with_a_majority() {
    check(
        &Setup {
            rejoins_on_start: true,
            ..Setup::etcd(3, 0)
        },
        |run| {
            run.inject(FaultKind::PowerCut, 1, FOREVER);
            run.run_for(20 * SECOND);
            run.inject(FaultKind::ServerStop, 2, SECOND);
            run.run_until(10 * SECOND, |run| run.has_server(2))
                .is_some()
        },
    );
}

#[test]
fn single_voter_without_learners_grows_even_if_its_agent_restarts() {
    for restarts_at_each_step in [false, true] {
        let setup = Setup {
            kind: ServerKind::WithoutLearners,
            restarts_at_each_step,
            ..Setup::etcd(1, 2)
        };
        check_needs(Safeguard::SecondVoter, &setup, grows_from_one_voter);
    }
}

#[test]
fn former_voter_without_a_number_becomes_the_second_voter() {
    let setup = Setup {
        kind: ServerKind::WithoutLearners,
        is_unnumbered: true,
        ..Setup::etcd(3, 0)
    };
    check_needs(Safeguard::SecondVoter, &setup, |run| {
        run.set_voters(1);
        reaches(run, &[0], 5 * LONG_TIMEOUT) && grows_from_one_voter(run)
    });
}

/// Lets a voter be replaced and return as the spare. Returns its host.
fn turn_voter_into_spare(run: &mut Deployment) -> usize {
    let host = 2;
    run.inject(FaultKind::PowerCut, host, LONG_TIMEOUT);
    run.run_for(2 * LONG_TIMEOUT);

    assert_eq!(run.voters(), [0, 1, 3], "{}", run.log);
    assert!(run.is_member(host), "{}", run.log);
    host
}

/// The second voter suspends the quorum, so it is added only on request. That must be the only unsafe change.
fn grows_from_one_voter(run: &mut Deployment) -> bool {
    run.run_for(30 * SECOND);
    run.set_voters(3);
    let has_waited = keeps_voters(run, 20 * SECOND) && run.oracle.violations.is_empty();
    // An agent that has just restarted may refuse the first request, because it has yet to hear from the host.
    let is_added = (0..2).any(|_| {
        run.inject(FaultKind::Request(ChangeOperation::Add), 1, SECOND);
        run.run_until(20 * SECOND, |run| run.is_member(1)).is_some()
    });
    has_waited
        && is_added
        && run
            .oracle
            .violations
            .remove(&Property::SafeChange)
            .is_some()
        && reaches(run, &[0, 1, 2], LONG_TIMEOUT)
}
