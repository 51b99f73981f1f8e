//! Checks when a removed or newly added server may start.

use chronik_core::membership_rpc::ChangeOperation;
use chronik_rules::planner::Safeguard;

use super::{
    directed::{FOREVER, SECOND, assert_passes_only_with, check},
    expectations::{Checked, ensure, ensure_eq},
    roles::{FOLLOWER, FOUNDERS, LEADER, OTHER_FOLLOWER, SPARE},
};
use crate::world::deployment::{
    Deployment, LONG_TIMEOUT, ServerKind, Setup, faults::FaultKind, oracle::Property,
};

/// The removal of a healthy server is deliberate, so not even a reboot undoes it.
#[test]
fn running_server_that_is_removed_with_its_own_tool_stays_out_with_its_data() {
    assert_passes_only_with(Safeguard::RemovalIntent, &Setup::etcd(3, 0), |run| {
        run.remove_with_server_tool(OTHER_FOLLOWER);
        // The agent gets time to record the removal before the reboot.
        run.run_for(15 * SECOND);

        run.inject(FaultKind::PowerCut, OTHER_FOLLOWER, SECOND);

        run.expect_never(LONG_TIMEOUT, "the server is wiped or rejoins", |run| {
            !run.has_data(OTHER_FOLLOWER) || run.is_member(OTHER_FOLLOWER)
        })
    });
}

/// The removal of a server that is down counts as a repair, so the host may come back as a voter.
#[test]
fn failed_server_that_is_removed_with_its_own_tool_rejoins() {
    check(&Setup::etcd(3, 0), |run| {
        run.inject(FaultKind::ServerStop, OTHER_FOLLOWER, 30 * SECOND);
        // The agents get time to notice the failure. The server stays down for 10 s after its removal.
        run.run_for(20 * SECOND);

        run.remove_with_server_tool(OTHER_FOLLOWER);

        run.expect_voters(&[LEADER, FOLLOWER], 5 * SECOND)?;
        run.expect_voters(&FOUNDERS, LONG_TIMEOUT)
    });
}

/// A replaced voter has returned as the spare. It must not mistake the silence of the voters' agents for a removal.
#[test]
fn former_voter_that_is_the_spare_records_no_removal_while_the_agents_are_down() {
    assert_passes_only_with(Safeguard::ConfirmedRemoval, &Setup::etcd(3, 1), |run| {
        let spare = turn_voter_into_spare(run);
        for voter in run.voters() {
            run.inject(FaultKind::AgentCrash, voter, 30 * SECOND);
        }

        run.expect_never(60 * SECOND, "a removal is recorded", |run| {
            run.has_removal_record(spare)
        })
    });
}

#[test]
fn former_voter_that_is_the_spare_records_its_real_removal() {
    check(&Setup::etcd(3, 1), |run| {
        let spare = turn_voter_into_spare(run);
        run.remove_with_server_tool(spare);

        run.expect_within(15 * SECOND, "the removal is recorded", |run| {
            run.has_removal_record(spare)
        })
    });
}

/// A server that rejoins whenever it starts, as NATS does, is held back while it may have been removed.
#[test]
fn isolated_server_that_would_erase_its_data_does_not_restart_after_its_removal() {
    let setup = Setup {
        rejoins_on_start: true,
        ..Setup::etcd(3, 1)
    };

    assert_passes_only_with(Safeguard::ResumeGuard, &setup, |run| {
        run.inject(FaultKind::Isolation, OTHER_FOLLOWER, FOREVER);
        run.expect_voters(&[LEADER, FOLLOWER, SPARE], 2 * LONG_TIMEOUT)?;

        // The launcher restarts after a second, still cut off from the other hosts.
        run.inject(FaultKind::ServerStop, OTHER_FOLLOWER, SECOND);
        run.expect_never(30 * SECOND, "the removed server starts", |run| {
            run.has_server(OTHER_FOLLOWER)
        })
    });
}

/// A server that rejoins whenever it starts is held back while it may have been removed.
#[test]
fn guarded_server_restarts_in_contact_with_a_majority() {
    let setup = Setup {
        rejoins_on_start: true,
        ..Setup::etcd(3, 0)
    };

    check(&setup, |run| {
        // One voter is off for long enough to be missed, which leaves a bare majority.
        run.inject(FaultKind::PowerCut, FOLLOWER, FOREVER);
        run.run_for(20 * SECOND);

        // This host and the leader are that majority, so the guard must allow the restart.
        run.inject(FaultKind::ServerStop, OTHER_FOLLOWER, SECOND);

        run.expect_within(10 * SECOND, "the server restarts", |run| {
            run.has_server(OTHER_FOLLOWER)
        })
    });
}

/// Without learners, a second voter suspends the quorum until it runs, so raising the target to three voters changes
/// nothing until an operator requests the second. The third must then follow by itself.
#[test]
fn single_voter_without_learners_grows_even_if_its_agent_restarts() {
    for restarts_at_each_step in [false, true] {
        let setup = Setup {
            kind: ServerKind::WithoutLearners,
            restarts_at_each_step,
            ..Setup::etcd(1, 2)
        };

        assert_passes_only_with(Safeguard::SecondVoter, &setup, |run| {
            // The single voter and the two waiting hosts settle first.
            run.run_for(30 * SECOND);
            ensure_eq(run.voters(), [LEADER], "the voters")?;

            let target_size = 3;
            run.set_voters(target_size);
            run.expect_voters_unchanged_for(20 * SECOND)?;
            run.expect_no_violation()?;

            request_second_voter_with_one_retry(run)?;

            // The operator has accepted the loss of quorum, so this one violation must not fail the scenario.
            let suspended_quorum = run.oracle.violations.remove(&Property::SafeChange);
            ensure(
                suspended_quorum.is_some(),
                "the addition suspends the quorum",
            )?;

            run.expect_voters(&[LEADER, FOLLOWER, OTHER_FOLLOWER], LONG_TIMEOUT)
        });
    }
}

/// A cluster whose members have no numeric ids shrinks to one voter, and grows again on the same hosts. Without
/// learners, a second voter suspends the quorum until it runs, so raising the target to three voters changes nothing
/// until an operator requests the second. The third must then follow by itself.
#[test]
fn former_voter_without_a_number_becomes_the_second_voter() {
    let setup = Setup {
        kind: ServerKind::WithoutLearners,
        is_unnumbered: true,
        ..Setup::etcd(3, 0)
    };

    assert_passes_only_with(Safeguard::SecondVoter, &setup, |run| {
        run.set_voters(1);
        run.expect_voters(&[LEADER], 5 * LONG_TIMEOUT)?;

        // The single voter and the two waiting hosts settle first.
        run.run_for(30 * SECOND);
        ensure_eq(run.voters(), [LEADER], "the voters")?;

        let target_size = 3;
        run.set_voters(target_size);
        run.expect_voters_unchanged_for(20 * SECOND)?;
        run.expect_no_violation()?;

        request_second_voter_with_one_retry(run)?;

        // The operator has accepted the loss of quorum, so this one violation must not fail the scenario.
        let suspended_quorum = run.oracle.violations.remove(&Property::SafeChange);
        ensure(
            suspended_quorum.is_some(),
            "the addition suspends the quorum",
        )?;

        run.expect_voters(&[LEADER, FOLLOWER, OTHER_FOLLOWER], LONG_TIMEOUT)
    });
}

/// Lets a voter be replaced and return as the spare. Returns its host.
fn turn_voter_into_spare(run: &mut Deployment) -> usize {
    let host = OTHER_FOLLOWER;
    run.inject(FaultKind::PowerCut, host, LONG_TIMEOUT);
    run.run_for(2 * LONG_TIMEOUT);

    assert_eq!(run.voters(), [LEADER, FOLLOWER, SPARE], "{}", run.log);
    assert!(run.is_member(host), "{}", run.log);
    host
}

fn request_second_voter(run: &mut Deployment) -> Checked {
    run.inject(FaultKind::Request(ChangeOperation::Add), FOLLOWER, SECOND);
    run.expect_within(20 * SECOND, "the second voter is added", |run| {
        run.is_member(FOLLOWER)
    })
}

/// An agent that has just restarted may refuse the first request, because it has yet to hear from the host.
fn request_second_voter_with_one_retry(run: &mut Deployment) -> Checked {
    if request_second_voter(run).is_err() {
        request_second_voter(run)?;
    }
    Ok(())
}
