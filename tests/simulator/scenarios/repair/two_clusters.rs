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
const FAILURE_DETECTION_TIME: Duration = Duration::from_secs(45);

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

/// Returns true if two clusters within reach of each other have both accepted writes.
fn had_split_brain(run: &Deployment) -> bool {
    run.oracle
        .violations
        .contains_key(&Property::OneReachableCluster)
}

fn has_installed_recovered_data(run: &Deployment) -> bool {
    run.log.contains("installs")
}

/// Cuts the power of the majority, which stays off for 30 s after the recovery.
fn power_off_majority_and_recover_on_survivor(run: &mut Deployment) {
    inject_on_old_majority(
        run,
        FaultKind::PowerCut,
        FAILURE_DETECTION_TIME + 30 * SECOND,
    );
    run.run_for(FAILURE_DETECTION_TIME);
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
        power_off_majority_and_recover_on_survivor(&mut run);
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
/// server is back. Both clusters accept writes only if the launchers stop checking (`NoSuccessorWatch`), or cannot recognise
/// the successor by its cluster id (`NoLineage`).
#[test]
fn old_majority_that_started_alone_causes_no_lasting_split_brain() {
    for (mutant, expects_split_brain) in [
        (None, false),
        (Some(Mutant::NoSuccessorWatch), true),
        (Some(Mutant::NoLineage), true),
    ] {
        let mut run = deploy_three_voters(SEED, Recovery::WithoutStore, mutant);
        power_off_majority_and_recover_on_survivor(&mut run);

        // The old hosts regain power 5 s from now, without agents, while the recovered server is down.
        let survivor_downtime = 50 * SECOND;
        run.inject(FaultKind::ServerStop, SURVIVOR, survivor_downtime);
        inject_on_old_majority(&mut run, FaultKind::BrokenAgent, FOREVER);

        // It counts as a split brain if both clusters still accept writes 30 s after they can reach each other.
        run.run_for(survivor_downtime + 40 * SECOND);

        assert_eq!(
            had_split_brain(&run),
            expects_split_brain,
            "{mutant:?}\n{}",
            run.describe()
        );
    }
}

/// The recovered cluster has a random id, as with release 0.6.0, so nothing marks it as the old one's successor. The
/// old hosts see an unknown cluster at a voter's address, and must still not start their servers.
#[test]
fn old_majority_without_agents_waits_if_the_recovered_cluster_has_a_random_id() {
    let mut run = deploy_three_voters(SEED, Recovery::WithoutStore, Some(Mutant::NoLineage));
    power_off_majority_and_recover_on_survivor(&mut run);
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
fn old_majority_with_outdated_secrets_causes_no_split_brain() {
    for (mutant, expects_split_brain) in [(None, false), (Some(Mutant::RejectionIsSilence), true)] {
        let mut run = deploy_three_voters(SEED, Recovery::WithoutStore, mutant);
        power_off_majority_and_recover_on_survivor(&mut run);

        // The old hosts regain power 5 s from now.
        inject_on_old_majority(&mut run, FaultKind::OldSecrets, FOREVER);
        run.run_for(90 * SECOND);

        assert_eq!(
            had_split_brain(&run),
            expects_split_brain,
            "{mutant:?}\n{}",
            run.describe()
        );
    }
}

/// An ejected server runs without an agent, so nothing would stop it after a recovery. The survivor must remember two
/// such servers across its reboot, and refuse even a forced recovery.
#[test]
fn ejection_outlasts_a_restart_of_the_last_agent() {
    for recovery in [Recovery::WithoutStore, Recovery::OnRequest] {
        let mut run = deploy_three_voters(SEED, recovery, NO_MUTANT);
        for host in OLD_MAJORITY {
            let is_ejection_stored = run.eject(host);
            assert!(is_ejection_stored, "{recovery:?}\n{}", run.describe());
        }
        let outage = 150 * SECOND;
        inject_on_old_majority(&mut run, FaultKind::PowerCut, outage);
        run.inject(FaultKind::PowerCut, SURVIVOR, SECOND);
        run.run_for(FAILURE_DETECTION_TIME);

        let result = force_recovery(&mut run, recovery);
        assert!(
            result.is_err(),
            "{recovery:?}: {result:?}\n{}",
            run.describe()
        );

        // The ejected servers return.
        run.run_for(outage);
        assert!(!had_split_brain(&run), "{recovery:?}\n{}", run.describe());
    }
}

/// An ejected server runs without an agent, so nothing would stop it after a recovery. With the injected bug, the
/// survivor forgets two such servers when it reboots, and starts a second cluster.
#[test]
fn forgotten_ejections_allow_a_split_brain() {
    for recovery in [Recovery::WithoutStore, Recovery::OnRequest] {
        let mut run = deploy_three_voters(SEED, recovery, Some(Mutant::UnstoredEjections));
        for host in OLD_MAJORITY {
            let is_ejection_stored = run.eject(host);
            assert!(!is_ejection_stored, "{recovery:?}\n{}", run.describe());
        }
        let outage = 150 * SECOND;
        inject_on_old_majority(&mut run, FaultKind::PowerCut, outage);
        run.inject(FaultKind::PowerCut, SURVIVOR, SECOND);
        run.run_for(FAILURE_DETECTION_TIME);

        let result = force_recovery(&mut run, recovery);
        assert!(
            result.is_ok(),
            "{recovery:?}: {result:?}\n{}",
            run.describe()
        );

        // The ejected servers return.
        run.run_for(outage);
        assert!(had_split_brain(&run), "{recovery:?}\n{}", run.describe());
    }
}

/// The survivor sees neither agents nor a quorum. Only the majority's open ports show that it still runs.
#[test]
fn no_recovery_begins_while_a_majority_runs_without_agents() {
    for recovery in [Recovery::WithoutStore, Recovery::OnRequest] {
        for mutant in [None, Some(Mutant::NoPortChecks)] {
            let mut run = deploy_three_voters(SEED, recovery, mutant);
            inject_on_old_majority(&mut run, FaultKind::BrokenAgent, FOREVER);

            // The survivor's server restarts and cannot replicate, so it learns of no leader.
            run.inject(FaultKind::ServerStop, SURVIVOR, FAILURE_DETECTION_TIME);
            run.inject(FaultKind::PeerPortBlocked, SURVIVOR, FOREVER);
            run.run_for(FAILURE_DETECTION_TIME + 10 * SECOND);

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

/// A firewall hides the majority's agents and peer ports, and its client ports require a password. Only the member ids
/// show that it runs. The mutant ignores them, so `--force` makes a second cluster.
#[test]
fn force_does_not_override_a_majority_behind_a_password() {
    for mutant in [None, Some(Mutant::NoMemberIds)] {
        let mut run = deploy_three_voters(SEED, Recovery::WithoutStore, mutant);
        run.inject(FaultKind::OnlyClientPorts, SURVIVOR, FOREVER);
        run.run_for(FAILURE_DETECTION_TIME);

        let unforced = run.recover(SURVIVOR);
        assert!(unforced.is_err(), "{mutant:?}\n{}", run.describe());

        let forced = force_recovery(&mut run, Recovery::WithoutStore);
        run.run_for(30 * SECOND);
        let has_second_cluster = run.oracle.violations.contains_key(&Property::SingleCluster);
        assert_eq!(
            (forced.is_ok(), has_second_cluster),
            (mutant.is_some(), mutant.is_some()),
            "{mutant:?}: {forced:?}\n{}",
            run.describe()
        );
    }
}

/// The opposite mistake: the member ids at the lost majority's client ports are another cluster's, or the survivor's own.
#[test]
fn force_overrides_other_servers_behind_a_password() {
    for neighbour in [Neighbour::Etcd, Neighbour::ProxyTo(SURVIVOR)] {
        let mut run = deploy_three_voters(SEED, Recovery::WithoutStore, NO_MUTANT);
        run.inject(FaultKind::OnlyClientPorts, SURVIVOR, FOREVER);
        inject_on_old_majority(&mut run, FaultKind::PowerCut, FOREVER);
        for host in OLD_MAJORITY {
            run.reuse_address(host, neighbour);
        }
        run.run_for(FAILURE_DETECTION_TIME);

        let unforced = run.recover(SURVIVOR);
        assert!(unforced.is_err(), "{neighbour:?}\n{}", run.describe());

        let forced = force_recovery(&mut run, Recovery::WithoutStore);
        assert_eq!(forced, Ok(()), "{neighbour:?}\n{}", run.describe());
    }
}

/// Two of three voters regain power 10 s after a recovery is requested on the third.
#[test]
fn returning_majority_cancels_a_pending_recovery() {
    let mut run = deploy_three_voters(SEED, Recovery::WithoutStore, NO_MUTANT);
    inject_on_old_majority(
        &mut run,
        FaultKind::PowerCut,
        FAILURE_DETECTION_TIME + 10 * SECOND,
    );
    run.run_for(FAILURE_DETECTION_TIME);

    // The recovery cannot proceed while the survivor's launcher is stopped, and the majority returns meanwhile.
    run.recover(SURVIVOR).unwrap();
    run.inject(FaultKind::ServerStop, SURVIVOR, 60 * SECOND);
    run.run_for(55 * SECOND);

    assert_eq!(run.working_voters(), OLD_MAJORITY, "{}", run.describe());

    // The launcher starts again, and would carry out a pending recovery.
    run.run_for(60 * SECOND);
    let has_recovered = run.log.contains("installs its own data as a new cluster");
    assert!(!has_recovered, "{}", run.describe());
}

/// Two of three voters regain power 10 s after a recovery is requested on the third. The injected bug keeps that
/// recovery pending, so they do not resume, and it is carried out.
#[test]
fn recovery_that_is_never_cancelled_replaces_a_returning_majority() {
    let mut run = deploy_three_voters(SEED, Recovery::WithoutStore, Some(Mutant::NoCancellation));
    inject_on_old_majority(
        &mut run,
        FaultKind::PowerCut,
        FAILURE_DETECTION_TIME + 10 * SECOND,
    );
    run.run_for(FAILURE_DETECTION_TIME);

    // The recovery cannot proceed while the survivor's launcher is stopped, and the majority returns meanwhile.
    run.recover(SURVIVOR).unwrap();
    run.inject(FaultKind::ServerStop, SURVIVOR, 60 * SECOND);
    run.run_for(55 * SECOND);

    assert_ne!(run.working_voters(), OLD_MAJORITY, "{}", run.describe());

    // The launcher starts again, and would carry out a pending recovery.
    run.run_for(60 * SECOND);
    let has_recovered = run.log.contains("installs its own data as a new cluster");
    assert!(has_recovered, "{}", run.describe());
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

/// Each seed takes two of three voters away, tries to force a recovery on the survivor, and lets the two return. A
/// split brain means that the old and the recovered cluster both accept writes for 30 s while they can reach each
/// other.
#[test]
fn two_clusters_that_reach_each_other_never_both_write() {
    let mut failed = Vec::new();
    for seed in environment::range("RECOVERY_SEEDS", 0..seed_count::scaled(SEEDS)) {
        let mut run = recover_among_random_faults(seed);
        println!(
            "seed {seed}: recovered: {}",
            has_installed_recovered_data(&run)
        );

        if had_split_brain(&run) {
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
    run.run_for(FAILURE_DETECTION_TIME);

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
        let roll: i32 = rng.random_range(0..5);
        let host = if roll < 2 {
            SURVIVOR
        } else {
            rng.random_range(0..3)
        };
        let kind = match roll {
            0 | 1 => FaultKind::ServerStop,
            2 => FaultKind::PowerCut,
            3 => FaultKind::BrokenAgent,
            _ => FaultKind::Isolation,
        };
        run.inject(kind, host, SECOND * *[2, 10, 40].choose(rng).unwrap());
        run.run_for(SECOND * rng.random_range(5..40));
    }
    run.run_for(60 * SECOND);
    run
}
