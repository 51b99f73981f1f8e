//! Restarts members at new addresses, and at each other's. Host 0 leads at first, and the spare follows the voters.

use std::time::Duration;

use chronik_rules::{planner::Safeguard, status::Code};

use super::{
    directed::{FOREVER, assert_passes_only_with, check},
    expectations::{Checked, ensure, ensure_eq},
    roles::{FOLLOWER, FOUNDERS, LEADER, OTHER_FOLLOWER, SPARE},
};
use crate::world::deployment::{
    Deployment, LONG_TIMEOUT, ServerKind, Setup, addresses::REBOOT_TIME, faults::FaultKind,
    oracle::DETECTION_DELAY,
};

/// Enough for gossip to find the hosts, for an election, and for an update of each member.
const REGISTRATION_LIMIT: Duration = Duration::from_secs(60);

#[test]
fn exchanged_addresses_are_registered_in_a_cycle_of_any_length() {
    for (voters, spares, cycle) in [
        (3, 0, vec![FOLLOWER, OTHER_FOLLOWER]),
        (3, 0, vec![LEADER, FOLLOWER]),
        (3, 1, vec![FOLLOWER, SPARE]),
        (3, 1, vec![FOLLOWER, OTHER_FOLLOWER, SPARE]),
        (5, 0, vec![4, 2, 3]),
        (5, 0, vec![0, 1, 2, 3]),
        (7, 0, vec![1, 3, 5, 2, 4]),
    ] {
        check(&Setup::etcd(voters, spares), |run| {
            run.rotate_addresses(&cycle);

            expect_registration(run).map_err(|why| format!("{cycle:?}: {why}"))
        });
    }
}

#[test]
fn two_cycles_at_once_need_a_temporary_address() {
    assert_passes_only_with(Safeguard::AddressCycle, &Setup::etcd(5, 0), |run| {
        run.rotate_addresses(&[1, 2]);
        run.rotate_addresses(&[3, 4]);

        expect_registration(run)
    });
}

#[test]
fn new_addresses_are_registered() {
    for kind in [ServerKind::Etcd, ServerKind::ZooKeeper] {
        for moved in [vec![LEADER], vec![FOLLOWER, OTHER_FOLLOWER, SPARE]] {
            let setup = Setup {
                kind,
                ..Setup::etcd(3, 1)
            };
            check(&setup, |run| {
                run.move_to_new_addresses(&moved);

                expect_registration(run).map_err(|why| format!("{moved:?}: {why}"))
            });
        }
    }
}

/// The two followers work through the leader, but could not elect another. The simulator's check of every status
/// notices if they count.
#[test]
fn unregistered_voters_do_not_count_towards_the_tolerance() {
    assert_passes_only_with(Safeguard::RegisteredAddresses, &Setup::etcd(3, 0), |run| {
        run.inject(FaultKind::RefusedSteps, LEADER, FOREVER);
        run.rotate_addresses(&[FOLLOWER, OTHER_FOLLOWER]);
        run.run_for(2 * DETECTION_DELAY);

        ensure_eq(run.working_voters(), FOUNDERS, "the working voters")?;
        ensure(
            run.all_report(&Code::RepairBlocked, "change the address"),
            "every host reports the update",
        )?;

        run.end_lasting_faults();
        expect_registration(run)
    });
}

#[test]
fn one_unregistered_voter_of_five_costs_one_tolerated_failure() {
    check(&Setup::etcd(5, 0), |run| {
        run.inject(FaultKind::RefusedSteps, LEADER, FOREVER);
        run.move_to_new_addresses(&[FOLLOWER]);
        run.run_for(2 * DETECTION_DELAY);

        ensure(all_tolerate(run, 1), "every host states one failure")
    });
}

/// The update fails until the dead voter is removed, so it must not keep that repair waiting.
#[test]
fn address_of_a_dead_voter_is_registered_after_its_replacement() {
    let (dead, spare) = (4, 5);
    assert_passes_only_with(Safeguard::GivingWay, &Setup::etcd(5, 1), |run| {
        run.inject(FaultKind::HostLoss, dead, FOREVER);
        run.take_address(FOLLOWER, dead);

        run.expect_voters(&[0, 1, 2, 3, spare], LONG_TIMEOUT)?;
        expect_registration(run)
    });
}

/// No voter can reach another, so nothing can be registered. That is no reason to remove one.
#[test]
fn cycle_of_all_voters_is_reported() {
    check(&Setup::etcd(3, 0), |run| {
        run.rotate_addresses(&FOUNDERS);

        run.expect_voters_unchanged_for(2 * LONG_TIMEOUT)?;
        ensure(
            run.all_report(&Code::AddressChanged, "no quorum can register"),
            "every host reports the new addresses",
        )
    });
}

/// Expects that all addresses are registered without a change of the voters. Until then, no host may promise too
/// much, and afterwards each must state the full tolerance.
fn expect_registration(run: &mut Deployment) -> Checked {
    let voters = run.voters();
    let changes = run.oracle.changes.len();
    run.run_for(REBOOT_TIME);

    run.expect_within(REGISTRATION_LIMIT, "the addresses are registered", |run| {
        run.are_addresses_registered() || promises_too_much(run)
    })?;
    ensure(run.are_addresses_registered(), "no host promises too much")?;

    run.expect_within(REGISTRATION_LIMIT, "all is well", |run| {
        run.is_complete() && all_tolerate(run, voters.len() / 2)
    })?;
    run.expect_within(DETECTION_DELAY, "the reports end", |run| {
        run.none_reports(&Code::RepairBlocked)
    })?;
    ensure_eq(run.oracle.changes.len(), changes, "changes of the voters")
}

/// Returns true if all voters work, and a host states a higher tolerance than their addresses allow.
fn promises_too_much(run: &mut Deployment) -> bool {
    if run.working_voters() != run.voters() {
        return false;
    }

    let truth = run.failures_tolerated();
    let mut hosts = run.hosts_with_agent().into_iter();
    hosts.any(|host| run.assess(host).failures_tolerated > Some(truth))
}

fn all_tolerate(run: &mut Deployment, failures: usize) -> bool {
    let mut hosts = run.hosts_with_agent().into_iter();
    hosts.all(|host| run.assess(host).failures_tolerated == Some(failures))
}
