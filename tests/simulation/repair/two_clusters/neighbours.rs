//! The other half of the property: a neighbour at a lost voter's address never stops an intact majority, nor delays a
//! repair or a recovery for which there is proof.

use std::time::Duration;

use chronik_core::disaster_recovery::Request;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

use super::{DETECTION, FOREVER, OLD, SECOND, SEEDS, deploy, inject_on_old, request_recovery};
use crate::{
    sim::deployment::{
        Deployment, LONG_TIMEOUT, Recovery, faults::FaultKind, operator::Mutant, ports::Neighbour,
    },
    support::{environment, seed_count},
};

const SURVIVOR: usize = 0;
const SECOND_VOTER: usize = 1;
const LOST: usize = 2;
/// The time in which a restart, or a repair or recovery with proof, ends if there is no neighbour.
const USUAL_TIME: Duration = Duration::from_secs(75);

#[test]
fn namesake_does_not_stop_an_intact_majority() {
    for neighbour in [Neighbour::Namesake, Neighbour::RotatedNamesake] {
        for fault in [FaultKind::ServerStop, FaultKind::BrokenAgent] {
            for mutant in [None, Some(Mutant::TrustedNames)] {
                let mut run = deploy(1, Recovery::WithoutStore, mutant);
                lose_voter(&mut run, neighbour);

                let works = majority_outlasts(&mut run, SECOND_VOTER, fault, 30 * SECOND);
                assert_eq!(works, mutant.is_none(), "{}", run.describe());
            }
        }
    }
}

#[test]
fn voter_without_an_agent_rejoins_its_majority_beside_a_namesake() {
    let mut run = deploy(1, Recovery::WithoutStore, None);
    lose_voter(&mut run, Neighbour::Namesake);
    run.inject(FaultKind::BrokenAgent, SECOND_VOTER, FOREVER);

    let works = majority_outlasts(&mut run, SECOND_VOTER, FaultKind::PowerCut, SECOND);
    assert!(works, "{}", run.describe());
}

#[test]
fn voter_that_the_leader_does_not_hear_is_replaced_beside_a_program() {
    for mutant in [None, Some(Mutant::NoAcknowledgements)] {
        let mut run = deploy(1, Recovery::WithoutStore, mutant);

        let is_replaced = replaces_voter(&mut run, FaultKind::HostLoss, Neighbour::Program);
        assert_eq!(is_replaced, mutant.is_none(), "{}", run.describe());
    }
}

#[test]
fn termination_outranks_any_answer_in_a_repair() {
    for neighbour in [Neighbour::Program, Neighbour::ProxyTo(SURVIVOR)] {
        let mut run = deploy(1, Recovery::WithoutStore, Some(Mutant::NoAcknowledgements));

        let is_replaced = replaces_voter(&mut run, FaultKind::Termination, neighbour);
        assert!(is_replaced, "{}", run.describe());
    }
}

#[test]
fn termination_outranks_any_answer_in_a_recovery() {
    for neighbour in [Neighbour::Program, Neighbour::ProxyTo(SURVIVOR)] {
        for new_hosts_after in [SECOND, FOREVER] {
            let mut run = deploy(1, Recovery::Automatic, None);

            let is_recovered = recovers_by_itself(&mut run, neighbour, new_hosts_after);
            assert!(is_recovered, "{}", run.describe());
        }
    }
}

#[test]
fn unidentified_answers_hold_back_a_recovery_until_it_is_forced() {
    for recovery in [Recovery::WithoutStore, Recovery::OnRequest] {
        for mutant in [None, Some(Mutant::TrustedPorts)] {
            let mut run = deploy(1, recovery, mutant);
            inject_on_old(&mut run, FaultKind::PowerCut, FOREVER);
            run.reuse_address(SECOND_VOTER, Neighbour::Program);
            run.reuse_address(LOST, Neighbour::Namesake);
            run.run_for(DETECTION);

            let unforced = if recovery == Recovery::WithoutStore {
                run.recover(SURVIVOR)
            } else {
                run.restore(SURVIVOR, Request::default()).map(drop)
            };
            assert!(unforced.is_err(), "{}", run.describe());

            let forced = request_recovery(&mut run, recovery);
            run.run_for(USUAL_TIME);
            let is_recovered = run.working_voters() == [SURVIVOR];
            assert_eq!(
                is_recovered,
                mutant.is_none(),
                "{forced:?}\n{}",
                run.describe()
            );
        }
    }
}

#[test]
fn unidentified_answers_that_appear_later_cancel_a_recovery() {
    for recovery in [Recovery::WithoutStore, Recovery::OnRequest] {
        let mut run = deploy(1, recovery, None);
        inject_on_old(&mut run, FaultKind::PowerCut, FOREVER);
        run.run_for(DETECTION);
        if recovery == Recovery::WithoutStore {
            run.recover(SURVIVOR).unwrap();
        } else {
            run.restore(SURVIVOR, Request::default()).unwrap();
        }
        run.inject(FaultKind::ServerStop, SURVIVOR, 10 * SECOND);
        run.run_for(3 * SECOND);

        for host in OLD {
            run.reuse_address(host, Neighbour::Program);
        }
        run.run_for(DETECTION);
        assert!(!run.log.contains("installs"), "{}", run.describe());
        assert!(run.has_server(SURVIVOR), "{}", run.describe());
    }
}

#[test]
fn blank_host_learns_from_the_store_which_cluster_it_replaces() {
    let mut run = deploy(1, Recovery::OnRequest, None);
    run.run_for(DETECTION);
    let cluster = run.etcd_cluster(SURVIVOR).unwrap();

    inject_on_old(&mut run, FaultKind::PowerCut, FOREVER);
    run.inject(FaultKind::Reimage, SURVIVOR, SECOND);
    run.run_for(DETECTION);
    assert_eq!(
        run.backup_state(SURVIVOR).instruction.replaces,
        Some(cluster)
    );
}

#[test]
fn neighbour_never_stops_a_majority_nor_delays_what_is_proven() {
    let mut failed = Vec::new();
    for seed in environment::range("RECOVERY_SEEDS", 0..seed_count::scaled(SEEDS)) {
        let (mut run, is_unharmed) = random_run(seed);
        if !is_unharmed {
            eprintln!("seed {seed} fails\n{}", run.describe());
            failed.push(seed);
        }
    }
    assert!(failed.is_empty(), "failed seeds: {failed:?}");
}

/// Returns the run, and whether it has ended as it would without the neighbour.
fn random_run(seed: u64) -> (Deployment, bool) {
    let rng = &mut StdRng::seed_from_u64(seed);
    let mut neighbours = Neighbour::STRANGERS.to_vec();
    neighbours.push(Neighbour::ProxyTo(SURVIVOR));
    let neighbour = *neighbours.choose(rng).unwrap();

    let mut run = deploy(seed, Recovery::Automatic, None);
    let is_unharmed = match rng.random_range(0..5) {
        0 => replaces_voter(&mut run, FaultKind::HostLoss, neighbour),
        1 => replaces_voter(&mut run, FaultKind::Termination, neighbour),
        2 => recovers_by_itself(&mut run, neighbour, SECOND * rng.random_range(1..120)),
        _ => {
            lose_voter(&mut run, neighbour);
            let faults = [
                FaultKind::ServerStop,
                FaultKind::BrokenAgent,
                FaultKind::PowerCut,
                FaultKind::Isolation,
            ];
            (0..2).all(|_| {
                let host = *[SURVIVOR, SECOND_VOTER].choose(rng).unwrap();
                let fault = *faults.choose(rng).unwrap();
                majority_outlasts(&mut run, host, fault, SECOND * rng.random_range(1..45))
            })
        }
    };
    (run, is_unharmed)
}

/// Loses a voter for which no new host comes.
fn lose_voter(run: &mut Deployment, neighbour: Neighbour) {
    run.inject(FaultKind::HostLoss, LOST, FOREVER);
    run.reuse_address(LOST, neighbour);
    run.run_for(5 * SECOND);
}

/// Returns true if no launcher stops its server during the fault, and the majority works after it.
fn majority_outlasts(run: &mut Deployment, host: usize, fault: FaultKind, lasts: Duration) -> bool {
    run.inject(fault, host, lasts);
    run.run_for(lasts);

    let works_after = run.run_until(USUAL_TIME, |it| it.working_voters().len() == 2);
    works_after.is_some() && !run.log.contains("stops its server")
}

fn replaces_voter(run: &mut Deployment, loss: FaultKind, neighbour: Neighbour) -> bool {
    run.inject(loss, LOST, SECOND);
    run.reuse_address(LOST, neighbour);
    run.run_for(SECOND);

    let limit = if loss == FaultKind::Termination {
        USUAL_TIME
    } else {
        LONG_TIMEOUT + USUAL_TIME
    };
    run.run_until(limit, |it| it.working_voters().len() == 3)
        .is_some()
}

fn recovers_by_itself(
    run: &mut Deployment,
    neighbour: Neighbour,
    new_hosts_after: Duration,
) -> bool {
    // The store must have recorded the instances.
    run.run_for(20 * SECOND);
    inject_on_old(run, FaultKind::Termination, new_hosts_after);
    for host in OLD {
        run.reuse_address(host, neighbour);
    }

    run.run_until(USUAL_TIME, |it| it.log.contains("installs"))
        .is_some()
}
