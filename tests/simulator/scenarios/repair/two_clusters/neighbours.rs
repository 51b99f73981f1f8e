//! The other half of the property: a neighbour at a lost voter's address never stops an intact majority, nor delays a
//! repair or a recovery for which there is proof.

use std::time::Duration;

use chronik_rules::disaster_recovery::Request;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

use super::super::expectations::{Checked, ensure};
use super::{
    DETECTION, FOREVER, NO_MUTANT, OLD_MAJORITY, SECOND, SEED, SEEDS, SURVIVOR,
    deploy_three_voters, force_recovery, inject_on_old_majority,
};
use crate::{
    support::{environment, seed_count},
    world::deployment::{
        Deployment, LONG_TIMEOUT, Recovery, faults::FaultKind, operator::Mutant, ports::Neighbour,
    },
};

const SECOND_VOTER: usize = 1;
const LOST: usize = 2;
/// The time in which a restart, or a repair or recovery with proof, ends if there is no neighbour.
const USUAL_TIME: Duration = Duration::from_secs(75);

/// Another deployment's etcd takes a lost voter's address and name. It must not be mistaken for a recovered cluster.
#[test]
fn namesake_does_not_stop_an_intact_majority() {
    // The rotated namesake also has its own CA, which it has rotated recently.
    for neighbour in [Neighbour::Namesake, Neighbour::RotatedNamesake] {
        for fault in [FaultKind::ServerStop, FaultKind::BrokenAgent] {
            // The mutant takes any cluster with a voter's name for a successor.
            for mutant in [None, Some(Mutant::TrustedNames)] {
                let mut run = deploy_three_voters(SEED, Recovery::WithoutStore, mutant);
                lose_third_voter_to(&mut run, neighbour);

                // Both remaining voters must work after the fault, and no launcher may stop its server.
                let result =
                    inject_and_expect_majority_to_work(&mut run, SECOND_VOTER, fault, 30 * SECOND);
                assert_eq!(
                    result.is_ok(),
                    mutant.is_none(),
                    "{neighbour:?}, {fault:?}, {mutant:?}: {result:?}\n{}",
                    run.describe()
                );
            }
        }
    }
}

/// A namesake is another deployment's etcd with the lost voter's address and name.
#[test]
fn voter_without_an_agent_rejoins_its_majority_beside_a_namesake() {
    let mut run = deploy_three_voters(SEED, Recovery::WithoutStore, NO_MUTANT);
    lose_third_voter_to(&mut run, Neighbour::Namesake);
    run.inject(FaultKind::BrokenAgent, SECOND_VOTER, FOREVER);

    // Both remaining voters must work after the fault, and no launcher may stop its server.
    let result =
        inject_and_expect_majority_to_work(&mut run, SECOND_VOTER, FaultKind::PowerCut, SECOND);
    assert_eq!(result, Ok(()), "{}", run.describe());
}

/// An unrelated program answers at the lost voter's address, so only the leader can tell that the voter is gone.
#[test]
fn voter_that_the_leader_does_not_hear_is_replaced_beside_a_program() {
    for mutant in [None, Some(Mutant::NoAcknowledgements)] {
        let mut run = deploy_three_voters(SEED, Recovery::WithoutStore, mutant);

        let result =
            lose_voter_and_expect_replacement(&mut run, FaultKind::HostLoss, Neighbour::Program);
        assert_eq!(
            result.is_ok(),
            mutant.is_none(),
            "{mutant:?}: {result:?}\n{}",
            run.describe()
        );
    }
}

/// Something answers at the voter's address, and the leader does not say whom it hears. The cloud's word is enough.
#[test]
fn termination_outranks_any_answer_in_a_repair() {
    for neighbour in [Neighbour::Program, Neighbour::ProxyTo(SURVIVOR)] {
        let mut run = deploy_three_voters(
            SEED,
            Recovery::WithoutStore,
            Some(Mutant::NoAcknowledgements),
        );

        let result = lose_voter_and_expect_replacement(&mut run, FaultKind::Termination, neighbour);
        assert_eq!(result, Ok(()), "{neighbour:?}\n{}", run.describe());
    }
}

/// The cloud confirms that the majority is terminated, so whatever answers at its addresses delays nothing.
#[test]
fn termination_outranks_any_answer_in_a_recovery() {
    for neighbour in [Neighbour::Program, Neighbour::ProxyTo(SURVIVOR)] {
        for new_hosts_after in [SECOND, FOREVER] {
            let mut run = deploy_three_voters(SEED, Recovery::Automatic, NO_MUTANT);

            let result =
                terminate_majority_and_expect_recovery(&mut run, neighbour, new_hosts_after);
            assert_eq!(
                result,
                Ok(()),
                "{neighbour:?}, {new_hosts_after:?}\n{}",
                run.describe()
            );
        }
    }
}

/// Strangers answer at the lost majority's addresses. They might be the old voters, so only a forced recovery proceeds.
#[test]
fn unidentified_answers_hold_back_a_recovery_until_it_is_forced() {
    for recovery in [Recovery::WithoutStore, Recovery::OnRequest] {
        // The mutant takes whatever listens at a voter's address for that voter.
        for mutant in [None, Some(Mutant::TrustedPorts)] {
            let mut run = deploy_three_voters(SEED, recovery, mutant);
            inject_on_old_majority(&mut run, FaultKind::PowerCut, FOREVER);
            run.reuse_address(SECOND_VOTER, Neighbour::Program);
            run.reuse_address(LOST, Neighbour::Namesake);
            run.run_for(DETECTION);

            let unforced = if recovery == Recovery::WithoutStore {
                run.recover(SURVIVOR)
            } else {
                run.restore(SURVIVOR, Request::default()).map(drop)
            };
            assert!(
                unforced.is_err(),
                "{recovery:?}, {mutant:?}\n{}",
                run.describe()
            );

            let forced = force_recovery(&mut run, recovery);
            run.run_for(USUAL_TIME);
            let is_recovered = run.working_voters() == [SURVIVOR];
            assert_eq!(
                is_recovered,
                mutant.is_none(),
                "{recovery:?}, {mutant:?}: {forced:?}\n{}",
                run.describe()
            );
        }
    }
}

#[test]
fn unidentified_answers_that_appear_later_cancel_a_recovery() {
    for recovery in [Recovery::WithoutStore, Recovery::OnRequest] {
        let mut run = deploy_three_voters(SEED, recovery, NO_MUTANT);
        inject_on_old_majority(&mut run, FaultKind::PowerCut, FOREVER);
        run.run_for(DETECTION);

        // The recovery stays pending while the survivor's launcher is stopped.
        if recovery == Recovery::WithoutStore {
            run.recover(SURVIVOR).unwrap();
        } else {
            run.restore(SURVIVOR, Request::default()).unwrap();
        }
        run.inject(FaultKind::ServerStop, SURVIVOR, 10 * SECOND);
        run.run_for(3 * SECOND);

        for host in OLD_MAJORITY {
            run.reuse_address(host, Neighbour::Program);
        }
        run.run_for(DETECTION);

        // The survivor has installed no recovered data, and runs its old server again.
        assert!(
            !run.log.contains("installs"),
            "{recovery:?}\n{}",
            run.describe()
        );
        assert!(run.has_server(SURVIVOR), "{recovery:?}\n{}", run.describe());
    }
}

#[test]
fn blank_host_learns_from_the_store_which_cluster_it_replaces() {
    let mut run = deploy_three_voters(SEED, Recovery::OnRequest, NO_MUTANT);
    // The agents record the cluster in the store.
    run.run_for(DETECTION);
    let cluster = run.etcd_cluster(SURVIVOR).unwrap();

    // The only running host is wiped, so it can learn the cluster id from neither its disk nor a peer.
    inject_on_old_majority(&mut run, FaultKind::PowerCut, FOREVER);
    run.inject(FaultKind::Reimage, SURVIVOR, SECOND);
    run.run_for(DETECTION);

    // The agent tells its launcher which etcd cluster a restore would replace.
    assert_eq!(
        run.backup_state(SURVIVOR).instruction.replaces,
        Some(cluster)
    );
}

/// A neighbour is whatever takes over a lost voter's address. Each random restart, repair or recovery must end as it
/// would without one.
#[test]
fn neighbour_never_stops_a_majority_nor_delays_what_is_proven() {
    let mut failed = Vec::new();
    for seed in environment::range("RECOVERY_SEEDS", 0..seed_count::scaled(SEEDS)) {
        let (mut run, result) = lose_voters_beside_random_neighbour(seed);
        if let Err(problem) = result {
            eprintln!("seed {seed} fails: {problem}\n{}", run.describe());
            failed.push(seed);
        }
    }

    assert!(failed.is_empty(), "failed seeds: {failed:?}");
}

/// Returns the run, and whether it has ended as it would without the neighbour.
fn lose_voters_beside_random_neighbour(seed: u64) -> (Deployment, Checked) {
    let rng = &mut StdRng::seed_from_u64(seed);
    let mut neighbours = Neighbour::STRANGERS.to_vec();
    neighbours.push(Neighbour::ProxyTo(SURVIVOR));
    let neighbour = *neighbours.choose(rng).unwrap();

    let mut run = deploy_three_voters(seed, Recovery::Automatic, NO_MUTANT);
    let result = match rng.random_range(0..5) {
        0 => lose_voter_and_expect_replacement(&mut run, FaultKind::HostLoss, neighbour),
        1 => lose_voter_and_expect_replacement(&mut run, FaultKind::Termination, neighbour),
        2 => terminate_majority_and_expect_recovery(
            &mut run,
            neighbour,
            SECOND * rng.random_range(1..120),
        ),
        _ => {
            lose_third_voter_to(&mut run, neighbour);
            let faults = [
                FaultKind::ServerStop,
                FaultKind::BrokenAgent,
                FaultKind::PowerCut,
                FaultKind::Isolation,
            ];
            (0..2).try_for_each(|_| {
                let host = *[SURVIVOR, SECOND_VOTER].choose(rng).unwrap();
                let fault = *faults.choose(rng).unwrap();
                inject_and_expect_majority_to_work(
                    &mut run,
                    host,
                    fault,
                    SECOND * rng.random_range(1..45),
                )
            })
        }
    };
    (run, result)
}

/// Loses a voter for which no new host comes.
fn lose_third_voter_to(run: &mut Deployment, neighbour: Neighbour) {
    run.inject(FaultKind::HostLoss, LOST, FOREVER);
    run.reuse_address(LOST, neighbour);
    run.run_for(5 * SECOND);
}

/// Checks that no launcher stops its server during the fault, and the majority works after it.
fn inject_and_expect_majority_to_work(
    run: &mut Deployment,
    host: usize,
    fault: FaultKind,
    lasts: Duration,
) -> Checked {
    run.inject(fault, host, lasts);
    run.run_for(lasts);

    run.expect_within(USUAL_TIME, "the majority works", |it| {
        it.working_voters().len() == 2
    })?;
    ensure(
        !run.log.contains("stops its server"),
        "no launcher stops its server",
    )
}

fn lose_voter_and_expect_replacement(
    run: &mut Deployment,
    loss: FaultKind,
    neighbour: Neighbour,
) -> Checked {
    run.inject(loss, LOST, SECOND);
    run.reuse_address(LOST, neighbour);
    run.run_for(SECOND);

    let limit = if loss == FaultKind::Termination {
        USUAL_TIME
    } else {
        LONG_TIMEOUT + USUAL_TIME
    };
    run.expect_within(limit, "three voters work", |it| {
        it.working_voters().len() == 3
    })
}

fn terminate_majority_and_expect_recovery(
    run: &mut Deployment,
    neighbour: Neighbour,
    new_hosts_after: Duration,
) -> Checked {
    // The store must have recorded the instances.
    run.run_for(20 * SECOND);
    inject_on_old_majority(run, FaultKind::Termination, new_hosts_after);
    for host in OLD_MAJORITY {
        run.reuse_address(host, neighbour);
    }

    run.expect_within(USUAL_TIME, "a recovery is installed", |it| {
        it.log.contains("installs")
    })
}
