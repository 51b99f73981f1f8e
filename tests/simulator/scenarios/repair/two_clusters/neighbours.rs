//! The other half of the property: a neighbour at a lost voter's address never stops an intact majority, nor delays a
//! repair or a recovery for which there is proof.

use std::time::Duration;

use chronik_rules::disaster_recovery::Request;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

use super::super::{
    directed::RELAUNCH_IN_A_SECOND,
    expectations::{Checked, ensure},
};
use super::{
    FAILURE_DETECTION_TIME, FOREVER, NO_MUTANT, OLD_MAJORITY, SECOND, SEED, SEEDS, SURVIVOR,
    deploy_three_voters, force_recovery, has_installed_recovered_data, inject_on_old_majority,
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
const USUAL_TIME_LIMIT: Duration = Duration::from_secs(75);

/// Another deployment's etcd takes a lost voter's address and name. It must not be mistaken for a recovered cluster.
#[test]
fn namesake_does_not_stop_an_intact_majority() {
    // The rotated namesake also has its own CA, which it has rotated recently.
    for neighbour in [Neighbour::Namesake, Neighbour::RotatedNamesake] {
        for fault in [FaultKind::ServerStop, FaultKind::BrokenAgent] {
            let mut run = deploy_three_voters(SEED, Recovery::WithoutStore, NO_MUTANT);
            run.inject(FaultKind::HostLoss, LOST, FOREVER);
            run.reuse_address(LOST, neighbour);
            run.run_for(5 * SECOND);

            // The fault makes this host's launcher check what answers at the other voters' addresses.
            run.inject(fault, SECOND_VOTER, 30 * SECOND);
            run.run_for(30 * SECOND);

            let majority_works =
                run.run_until(USUAL_TIME_LIMIT, |it| it.working_voters().len() == 2);
            let case = format!("{neighbour:?}, {fault:?}\n{}", run.describe());
            assert!(majority_works.is_some(), "{case}");
            assert!(!has_launcher_stopped_server(&run), "{case}");
        }
    }
}

/// Another deployment's etcd (a namesake) takes a lost voter's address and name. With the injected bug, a launcher
/// takes it for a recovered cluster, and so stops or holds back its own server.
#[test]
fn launcher_that_trusts_names_lets_a_namesake_disrupt_the_majority() {
    // The rotated namesake also has its own CA, which it has rotated recently.
    for neighbour in [Neighbour::Namesake, Neighbour::RotatedNamesake] {
        for fault in [FaultKind::ServerStop, FaultKind::BrokenAgent] {
            let mut run =
                deploy_three_voters(SEED, Recovery::WithoutStore, Some(Mutant::TrustedNames));
            run.inject(FaultKind::HostLoss, LOST, FOREVER);
            run.reuse_address(LOST, neighbour);
            run.run_for(5 * SECOND);

            // The fault makes this host's launcher check what answers at the other voters' addresses.
            run.inject(fault, SECOND_VOTER, 30 * SECOND);
            run.run_for(30 * SECOND);

            let majority_works =
                run.run_until(USUAL_TIME_LIMIT, |it| it.working_voters().len() == 2);
            let case = format!("{neighbour:?}, {fault:?}\n{}", run.describe());
            let is_disrupted = majority_works.is_none() || has_launcher_stopped_server(&run);
            assert!(is_disrupted, "{case}");
        }
    }
}

/// Another deployment's etcd (a namesake) takes a lost voter's address and name. A second voter reboots without its
/// agent. Its launcher must not mistake that etcd for a recovered cluster, and so must run its server.
#[test]
fn voter_without_an_agent_restarts_although_another_etcd_has_a_lost_voters_name() {
    let mut run = deploy_three_voters(SEED, Recovery::WithoutStore, NO_MUTANT);
    run.inject(FaultKind::HostLoss, LOST, FOREVER);
    run.reuse_address(LOST, Neighbour::Namesake);
    run.run_for(5 * SECOND);

    run.inject(FaultKind::BrokenAgent, SECOND_VOTER, FOREVER);
    run.inject(FaultKind::PowerCut, SECOND_VOTER, SECOND);
    run.run_for(SECOND);

    let rejoined = run.run_until(USUAL_TIME_LIMIT, |it| {
        it.working_voters() == [SURVIVOR, SECOND_VOTER]
    });
    assert!(rejoined.is_some(), "{}", run.describe());
    assert!(!has_launcher_stopped_server(&run), "{}", run.describe());
}

/// An unrelated program answers at the lost voter's address. Only the leader's report that the voter no longer
/// acknowledges it shows the loss, so the mutant without that report replaces nothing.
#[test]
fn lost_voter_is_replaced_although_a_program_answers_at_its_address() {
    for (mutant, expects_replacement) in [(None, true), (Some(Mutant::NoAcknowledgements), false)] {
        let mut run = deploy_three_voters(SEED, Recovery::WithoutStore, mutant);

        run.inject(FaultKind::HostLoss, LOST, RELAUNCH_IN_A_SECOND);
        run.reuse_address(LOST, Neighbour::Program);
        run.run_for(SECOND);

        let replaced = run.run_until(LONG_TIMEOUT + USUAL_TIME_LIMIT, |it| {
            it.working_voters().len() == 3
        });
        assert_eq!(
            replaced.is_some(),
            expects_replacement,
            "{mutant:?}\n{}",
            run.describe()
        );
    }
}

/// A program or a proxy answers at a terminated voter's address. The leader's report of which voters acknowledge it is
/// disabled, so the cloud's confirmation of the termination is the only evidence. That must suffice to replace the
/// voter.
#[test]
fn termination_outranks_any_answer_in_a_repair() {
    for neighbour in [Neighbour::Program, Neighbour::ProxyTo(SURVIVOR)] {
        let mut run = deploy_three_voters(
            SEED,
            Recovery::WithoutStore,
            Some(Mutant::NoAcknowledgements),
        );

        run.inject(FaultKind::Termination, LOST, RELAUNCH_IN_A_SECOND);
        run.reuse_address(LOST, neighbour);
        run.run_for(SECOND);

        let replaced = run.run_until(USUAL_TIME_LIMIT, |it| it.working_voters().len() == 3);
        assert!(replaced.is_some(), "{neighbour:?}\n{}", run.describe());
    }
}

/// The cloud confirms that the majority is terminated, so whatever answers at its addresses delays nothing.
#[test]
fn termination_outranks_any_answer_in_a_recovery() {
    for neighbour in [Neighbour::Program, Neighbour::ProxyTo(SURVIVOR)] {
        for new_hosts_after in [SECOND, FOREVER] {
            let mut run = deploy_three_voters(SEED, Recovery::Automatic, NO_MUTANT);
            // The agents record their cloud instances in the store.
            run.run_for(20 * SECOND);

            inject_on_old_majority(&mut run, FaultKind::Termination, new_hosts_after);
            for host in OLD_MAJORITY {
                run.reuse_address(host, neighbour);
            }

            let recovered = run.run_until(USUAL_TIME_LIMIT, |it| has_installed_recovered_data(it));
            assert!(
                recovered.is_some(),
                "{neighbour:?}, {new_hosts_after:?}\n{}",
                run.describe()
            );
        }
    }
}

/// An unknown program and another deployment's etcd answer at the lost majority's addresses. They might be the old
/// voters, so only a forced recovery proceeds.
#[test]
fn unidentified_answers_hold_back_a_recovery_until_it_is_forced() {
    for recovery in [Recovery::WithoutStore, Recovery::OnRequest] {
        // The mutant takes whatever listens at a voter's address for that voter, so even force fails.
        for mutant in [None, Some(Mutant::TrustedPorts)] {
            let mut run = deploy_three_voters(SEED, recovery, mutant);
            inject_on_old_majority(&mut run, FaultKind::PowerCut, FOREVER);
            run.reuse_address(SECOND_VOTER, Neighbour::Program);
            run.reuse_address(LOST, Neighbour::Namesake);
            run.run_for(FAILURE_DETECTION_TIME);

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
            run.run_for(USUAL_TIME_LIMIT);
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

/// While a recovery is pending, unknown programs begin to answer at the lost majority's addresses. They might be the
/// old voters, so the survivor must go back to its old server and data.
#[test]
fn unidentified_answers_that_appear_later_cancel_a_recovery() {
    for recovery in [Recovery::WithoutStore, Recovery::OnRequest] {
        let mut run = deploy_three_voters(SEED, recovery, NO_MUTANT);
        inject_on_old_majority(&mut run, FaultKind::PowerCut, FOREVER);
        run.run_for(FAILURE_DETECTION_TIME);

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
        run.run_for(FAILURE_DETECTION_TIME);

        assert!(
            !has_installed_recovered_data(&run),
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
    run.run_for(FAILURE_DETECTION_TIME);
    let cluster = run.etcd_cluster(SURVIVOR).unwrap();

    // The only running host is wiped, so it can learn the cluster id from neither its disk nor a peer.
    inject_on_old_majority(&mut run, FaultKind::PowerCut, FOREVER);
    run.inject(FaultKind::Reimage, SURVIVOR, SECOND);
    run.run_for(FAILURE_DETECTION_TIME);

    // The agent tells its launcher which etcd cluster a restore would replace.
    assert_eq!(
        run.backup_state(SURVIVOR).instruction.replaces,
        Some(cluster)
    );
}

/// A neighbour is a program, a proxy or another etcd that takes over a lost voter's address. Each seed picks one, and a
/// scenario that must end in the usual time in spite of it.
#[test]
fn reused_address_delays_no_replacement_recovery_or_restart() {
    let mut failed = Vec::new();
    for seed in environment::range("RECOVERY_SEEDS", 0..seed_count::scaled(SEEDS)) {
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut neighbours = Neighbour::STRANGERS.to_vec();
        neighbours.push(Neighbour::ProxyTo(SURVIVOR));
        let neighbour = *neighbours.choose(rng).unwrap();

        let mut run = deploy_three_voters(seed, Recovery::Automatic, NO_MUTANT);
        let result = match rng.random_range(0..5) {
            0 => lose_voter_and_expect_replacement(&mut run, FaultKind::HostLoss, neighbour),
            1 => lose_voter_and_expect_replacement(&mut run, FaultKind::Termination, neighbour),
            2 => {
                let new_hosts_after = SECOND * rng.random_range(1..120);
                terminate_majority_and_expect_recovery(&mut run, neighbour, new_hosts_after)
            }
            _ => {
                // The two remaining voters must work again after each of two temporary faults.
                lose_third_voter_and_reuse_address(&mut run, neighbour);
                let faults = [
                    FaultKind::ServerStop,
                    FaultKind::BrokenAgent,
                    FaultKind::PowerCut,
                    FaultKind::Isolation,
                ];
                (0..2).try_for_each(|_| {
                    let host = *[SURVIVOR, SECOND_VOTER].choose(rng).unwrap();
                    let fault = *faults.choose(rng).unwrap();
                    let lasts = SECOND * rng.random_range(1..45);
                    inject_and_expect_majority_to_work(&mut run, host, fault, lasts)
                })
            }
        };

        if let Err(problem) = result {
            eprintln!("seed {seed} fails: {problem}\n{}", run.describe());
            failed.push(seed);
        }
    }

    assert!(failed.is_empty(), "failed seeds: {failed:?}");
}

/// Loses a voter for which no new host comes.
fn lose_third_voter_and_reuse_address(run: &mut Deployment, neighbour: Neighbour) {
    run.inject(FaultKind::HostLoss, LOST, FOREVER);
    run.reuse_address(LOST, neighbour);
    run.run_for(5 * SECOND);
}

fn has_launcher_stopped_server(run: &Deployment) -> bool {
    run.log.contains("stops its server")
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

    run.expect_within(USUAL_TIME_LIMIT, "the majority works", |it| {
        it.working_voters().len() == 2
    })?;
    ensure(
        !has_launcher_stopped_server(run),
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
        USUAL_TIME_LIMIT
    } else {
        LONG_TIMEOUT + USUAL_TIME_LIMIT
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

    run.expect_within(USUAL_TIME_LIMIT, "a recovery is installed", |it| {
        has_installed_recovered_data(it)
    })
}
