//! Combines recoveries with servers that run without an agent, ejections, rotated secrets and restarts of the survivor.
//! `RECOVERY_SEEDS=0..2000` runs more of the random cases.

mod neighbours;

use std::time::Duration;

use chronik_rules::disaster_recovery::Request;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

use super::directed::{FOREVER, SECOND};
use crate::{
    support::{environment, seed_count},
    world::deployment::{
        Deployment, Recovery, Setup, faults::FaultKind, operator::Mutant, oracle::Property,
        ports::Neighbour,
    },
};

/// The seed of the scenarios that are not random.
const SEED: u64 = 1;
const NO_MUTANT: Option<Mutant> = None;

const SEEDS: u64 = 8;
/// The host on which the cluster is recovered.
const SURVIVOR: usize = 0;
const OLD_MAJORITY: [usize; 2] = [1, 2];
/// The time after which the other agents count as failed.
const DETECTION: Duration = Duration::from_secs(45);

fn deploy_three_voters(seed: u64, recovery: Recovery, mutant: Option<Mutant>) -> Deployment {
    let mut run = Deployment::new(
        seed,
        &Setup {
            recovery,
            ..Setup::etcd(3, 0)
        },
    );
    run.operator.mutant = mutant;
    run
}

fn inject_on_old_majority(run: &mut Deployment, kind: FaultKind, lasts: Duration) {
    for host in OLD_MAJORITY {
        run.inject(kind, host, lasts);
    }
}

fn is_split(run: &Deployment) -> bool {
    run.oracle
        .violations
        .contains_key(&Property::OneReachableCluster)
}

/// Asserts that `scenario` ends with two clusters under `mutant`, and only then.
fn assert_split_only_with(mutant: Mutant, recovery: Recovery, scenario: impl Fn(&mut Deployment)) {
    for mutant in [None, Some(mutant)] {
        let mut run = deploy_three_voters(SEED, recovery, mutant);
        scenario(&mut run);
        assert_eq!(
            is_split(&run),
            mutant.is_some(),
            "{mutant:?}\n{}",
            run.describe()
        );
    }
}

/// Cuts the power of the majority, which stays off for 30 s after the recovery.
fn lose_majority_and_recover(run: &mut Deployment) {
    inject_on_old_majority(run, FaultKind::PowerCut, DETECTION + 30 * SECOND);
    run.run_for(DETECTION);
    run.recover(SURVIVOR).unwrap();
    run.run_for(25 * SECOND);
}

#[test]
fn no_server_is_admitted_until_a_split_brain_is_resolved() {
    let mut run = deploy_three_voters(SEED, Recovery::Off, NO_MUTANT);
    // Another host bootstraps a cluster of its own, and then joins the gossip.
    run.merge_with_rival();

    let joiner = run.next_host().unwrap();
    run.add_host();
    let admitted_after = run.run_until(60 * SECOND, |it| it.is_admitted(joiner));
    assert_eq!(admitted_after, None, "{}", run.describe());
    assert!(run.is_in_conflict(joiner), "{}", run.describe());

    // The operator runs `bootstrap resolve` in favour of the original cluster.
    run.abandon_rival();
    let started_after = run.run_until(60 * SECOND, |it| it.has_server(joiner));
    assert!(started_after.is_some(), "{}", run.describe());
    assert!(run.is_admitted(joiner), "{}", run.describe());
}

/// The cluster is recovered on one survivor. The two old hosts return without agents, and see it. They must not start
/// their old servers even while the survivor's is down. Only the mutant forgets what it saw, and starts them.
#[test]
fn old_majority_that_has_seen_the_new_cluster_waits_through_its_restart() {
    for mutant in [None, Some(Mutant::ForgottenSuccessors)] {
        let mut run = deploy_three_voters(SEED, Recovery::WithoutStore, mutant);
        lose_majority_and_recover(&mut run);
        // The old hosts regain power 5 s from now.
        inject_on_old_majority(&mut run, FaultKind::BrokenAgent, FOREVER);
        run.run_for(40 * SECOND);

        run.inject(FaultKind::ServerStop, SURVIVOR, 30 * SECOND);
        run.run_for(25 * SECOND);

        let has_old_server = OLD_MAJORITY.iter().any(|host| run.has_server(*host));
        assert_eq!(
            has_old_server,
            mutant.is_some(),
            "{mutant:?}\n{}",
            run.describe()
        );
    }
}

/// After a recovery on the survivor, the two old hosts restart the old cluster. They must stop once the survivor's
/// server is back. Both clusters accept writes only if the launchers stop checking (`NoLookout`), or cannot recognise
/// the successor by its cluster id (`NoLineage`).
#[test]
fn old_majority_that_started_alone_stops_when_the_new_cluster_appears() {
    for mutant in [Mutant::NoLookout, Mutant::NoLineage] {
        assert_split_only_with(mutant, Recovery::WithoutStore, |run| {
            lose_majority_and_recover(run);

            // The old hosts return without agents while the recovered server is down.
            run.inject(FaultKind::ServerStop, SURVIVOR, 50 * SECOND);
            inject_on_old_majority(run, FaultKind::BrokenAgent, FOREVER);
            run.run_for(90 * SECOND);
        });
    }
}

/// The recovered cluster has a random id, as with release 0.6.0, so nothing marks it as the old one's successor. The
/// old hosts see an unknown cluster at a voter's address, and must still not start their servers.
#[test]
fn old_majority_without_agents_waits_beside_a_recovery_that_shows_no_descent() {
    let mut run = deploy_three_voters(SEED, Recovery::WithoutStore, Some(Mutant::NoLineage));
    lose_majority_and_recover(&mut run);
    // The old hosts regain power 5 s from now.
    inject_on_old_majority(&mut run, FaultKind::BrokenAgent, FOREVER);

    let started_after = run.run_until(90 * SECOND, |it| {
        OLD_MAJORITY.iter().any(|host| it.has_server(*host))
    });
    assert_eq!(started_after, None, "{}", run.describe());
}

/// The recovered server rejects the old hosts' certificates. Only the mutant mistakes that for its absence, and starts
/// the old servers, which makes two clusters.
#[test]
fn old_majority_does_not_start_beside_a_cluster_with_newer_secrets() {
    assert_split_only_with(Mutant::RejectionIsSilence, Recovery::WithoutStore, |run| {
        lose_majority_and_recover(run);

        // The old hosts regain power 5 s from now.
        inject_on_old_majority(run, FaultKind::OldSecrets, FOREVER);
        run.run_for(90 * SECOND);
    });
}

/// An ejected server runs without an agent, and starts without any check. The survivor must remember two such servers
/// across its reboot, and refuse even a forced recovery. The mutant forgets them, and ends with two clusters.
#[test]
fn ejection_outlasts_a_restart_of_the_last_agent() {
    for recovery in [Recovery::WithoutStore, Recovery::OnRequest] {
        assert_split_only_with(Mutant::UnstoredEjections, recovery, |run| {
            for host in OLD_MAJORITY {
                let is_stored = run.eject(host);
                assert_eq!(
                    is_stored,
                    run.operator.mutant.is_none(),
                    "{}",
                    run.describe()
                );
            }

            inject_on_old_majority(run, FaultKind::PowerCut, 150 * SECOND);
            run.inject(FaultKind::PowerCut, SURVIVOR, SECOND);
            run.run_for(DETECTION);

            let result = force_recovery(run, recovery);
            assert_eq!(
                result.is_ok(),
                run.operator.mutant.is_some(),
                "{result:?}\n{}",
                run.describe()
            );

            // The ejected servers return.
            run.run_for(150 * SECOND);
        });
    }
}

/// The survivor sees neither agents nor a quorum. Only the majority's open ports show that it still runs.
#[test]
fn no_recovery_begins_beside_a_majority_that_runs_without_agents() {
    for recovery in [Recovery::WithoutStore, Recovery::OnRequest] {
        for mutant in [None, Some(Mutant::NoPortChecks)] {
            let mut run = deploy_three_voters(SEED, recovery, mutant);
            inject_on_old_majority(&mut run, FaultKind::BrokenAgent, FOREVER);

            // The survivor's server restarts and cannot replicate, so it learns of no leader.
            run.inject(FaultKind::ServerStop, SURVIVOR, DETECTION);
            run.inject(FaultKind::PeerPortBlocked, SURVIVOR, FOREVER);
            run.run_for(DETECTION + 10 * SECOND);

            // Only the mutant, which does not check the ports, accepts the request.
            let result = force_recovery(&mut run, recovery);
            assert_eq!(
                result.is_ok(),
                mutant.is_some(),
                "{recovery:?}, {mutant:?}: {result:?}\n{}",
                run.describe()
            );
        }
    }
}

#[test]
fn returning_majority_cancels_a_pending_recovery() {
    for mutant in [None, Some(Mutant::NoCancellation)] {
        let mut run = deploy_three_voters(SEED, Recovery::WithoutStore, mutant);
        inject_on_old_majority(&mut run, FaultKind::PowerCut, DETECTION + 10 * SECOND);
        run.run_for(DETECTION);

        // The recovery cannot proceed while the survivor's launcher is stopped, and the majority returns meanwhile.
        run.recover(SURVIVOR).unwrap();
        run.inject(FaultKind::ServerStop, SURVIVOR, 60 * SECOND);
        run.run_for(55 * SECOND);

        // The old majority serves again, unless the mutant keeps the recovery pending.
        assert_eq!(
            run.working_voters() == OLD_MAJORITY,
            mutant.is_none(),
            "{mutant:?}\n{}",
            run.describe()
        );

        // The launcher starts again, and carries out the recovery unless that was cancelled.
        run.run_for(60 * SECOND);
        assert_eq!(
            run.log.contains("as a new cluster"),
            mutant.is_some(),
            "{mutant:?}\n{}",
            run.describe()
        );
    }
}

#[test]
fn intact_cluster_restarts_with_every_agent_broken() {
    let mut run = deploy_three_voters(SEED, Recovery::Automatic, NO_MUTANT);
    for host in 0..3 {
        run.inject(FaultKind::BrokenAgent, host, FOREVER);
        run.inject(FaultKind::PowerCut, host, 5 * SECOND);
    }

    run.run_for(40 * SECOND);
    assert_eq!(run.working_voters(), [0, 1, 2], "{}", run.describe());
}

/// Each seed takes a majority away, tries to force a recovery on the survivor, and lets the majority return.
#[test]
fn two_clusters_that_reach_each_other_never_both_write() {
    let mut failed = Vec::new();
    for seed in environment::range("RECOVERY_SEEDS", 0..seed_count::scaled(SEEDS)) {
        let mut run = recover_among_random_faults(seed);
        println!("seed {seed}: recovered: {}", run.log.contains("installs"));

        if is_split(&run) {
            eprintln!("seed {seed} fails\n{}", run.describe());
            failed.push(seed);
        }
    }

    assert!(failed.is_empty(), "failed seeds: {failed:?}");
}

/// Requests a recovery with every flag that accepts a risk.
fn force_recovery(run: &mut Deployment, recovery: Recovery) -> Result<(), String> {
    if recovery == Recovery::WithoutStore {
        run.operator.forces_recovery = true;
        return run.recover(SURVIVOR);
    }

    let request = Request {
        replace: Some(run.record().cluster_id),
        force: true,
        ..Request::default()
    };
    run.restore(SURVIVOR, request).map(drop)
}

/// Takes the majority out of the survivor's sight, requests a recovery, and lets the majority return among faults.
fn recover_among_random_faults(seed: u64) -> Deployment {
    let rng = &mut StdRng::seed_from_u64(!seed);
    let recovery = *[
        Recovery::WithoutStore,
        Recovery::OnRequest,
        Recovery::Automatic,
    ]
    .choose(rng)
    .unwrap();
    let mut run = deploy_three_voters(seed, recovery, NO_MUTANT);

    for host in OLD_MAJORITY {
        match rng.random_range(0..6) {
            0 => assert!(
                run.eject(host) || host == OLD_MAJORITY[1],
                "{}",
                run.describe()
            ),
            1..=3 => run.inject(
                FaultKind::BrokenAgent,
                host,
                SECOND * rng.random_range(60..400),
            ),
            _ => {}
        }
    }
    let outage = *[
        FaultKind::PowerCut,
        FaultKind::PowerCut,
        FaultKind::ServerStop,
        FaultKind::Isolation,
    ]
    .choose(rng)
    .unwrap();
    let lasts = SECOND * rng.random_range(20..130);
    for host in OLD_MAJORITY {
        run.inject(outage, host, lasts + SECOND * rng.random_range(0..15));
    }
    if rng.random_bool(0.3) {
        run.inject(FaultKind::PowerCut, SURVIVOR, SECOND);
    }
    for host in 0..3 {
        if rng.random_bool(0.3) {
            run.reuse_address(host, *Neighbour::STRANGERS.choose(rng).unwrap());
        }
    }
    run.run_for(DETECTION);

    let is_accepted = force_recovery(&mut run, recovery).is_ok();
    run.run_for(SECOND * rng.random_range(0..30));
    // Secrets are rotated on a cluster that runs, and leave out the hosts that are off.
    let is_rotated = is_accepted
        && run.working_voters() == [SURVIVOR]
        && OLD_MAJORITY.iter().all(|it| !run.has_server(*it));
    if is_rotated && rng.random() {
        inject_on_old_majority(&mut run, FaultKind::OldSecrets, FOREVER);
    }

    for _ in 0..4 {
        let (host, kind) = match rng.random_range(0..5) {
            0 | 1 => (SURVIVOR, FaultKind::ServerStop),
            2 => (rng.random_range(0..3), FaultKind::PowerCut),
            3 => (rng.random_range(0..3), FaultKind::BrokenAgent),
            _ => (rng.random_range(0..3), FaultKind::Isolation),
        };
        run.inject(kind, host, SECOND * *[2, 10, 40].choose(rng).unwrap());
        run.run_for(SECOND * rng.random_range(5..40));
    }
    run.run_for(60 * SECOND);
    run
}
