//! Maintenance turns. `TURN_SEEDS=7..8` selects the seeds of the random test.

use std::time::Duration;

use chronik_core::membership_rpc::ChangeOperation;
use chronik_core::planner::Safeguard;

use crate::{
    sim::deployment::{
        Deployment, ServerKind, Setup, faults::FaultKind, oracle::Property, turns::TURN_TIMEOUT,
    },
    support::{environment, seed_count},
};

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

fn ask_all(run: &mut Deployment, setup: &Setup, effect: FaultKind, lasts: Duration) {
    (0..setup.voters + setup.spares).for_each(|host| run.ask_to_reboot(host, effect, lasts));
}

fn finish(run: &mut Deployment) {
    assert!(
        run.run_until(seconds(900), |it| it.awaiting_reboot().is_empty())
            .is_some(),
        "{}",
        run.describe()
    );
    run.run_for(seconds(60));
    run.converge();
    assert!(
        run.oracle.violations.is_empty(),
        "{:?}\n{}",
        run.oracle.violations.clone(),
        run.describe()
    );
}

#[test]
fn all_hosts_reboot_in_turns_and_none_is_replaced() {
    for (kind, mutant) in [
        (ServerKind::Etcd, None),
        (ServerKind::ZooKeeper, None),
        (ServerKind::WithoutLearners, None),
        (ServerKind::Etcd, Some(Safeguard::TurnHold)),
    ] {
        let setup = Setup {
            kind,
            mutant,
            ..Setup::etcd(3, 1)
        };
        let mut run = Deployment::new(1, &setup);
        let changes = run.oracle.changes.len();
        ask_all(&mut run, &setup, FaultKind::PowerCut, seconds(40));
        finish(&mut run);
        assert_eq!(
            run.oracle.changes.len() > changes,
            mutant.is_some(),
            "{}",
            run.log
        );
        if kind == ServerKind::Etcd {
            assert!(
                run.oracle.had_quorum.iter().all(|(_, had)| *had),
                "{}",
                run.log
            );
        }
    }
}

#[test]
fn only_the_broken_host_gets_a_turn_while_the_others_are_needed() {
    for mutant in [None, Some(Safeguard::TurnTolerance)] {
        let mut run = Deployment::new(
            1,
            &Setup {
                mutant,
                repairs: false,
                ..Setup::etcd(3, 0)
            },
        );
        run.inject(FaultKind::HungDisk, 2, seconds(200));
        run.run_for(seconds(20));
        run.ask_to_reboot(1, FaultKind::Shutdown, seconds(10));
        run.run_for(seconds(60));
        assert_eq!(
            run.oracle.violations.contains_key(&Property::SafeTurn),
            mutant.is_some(),
            "{}",
            run.log
        );
        if mutant.is_none() {
            run.ask_to_reboot(2, FaultKind::Shutdown, seconds(10));
            run.run_for(seconds(40));
            assert_eq!(run.awaiting_reboot(), [1], "{}", run.log);
            finish(&mut run);
        }
    }
}

#[test]
fn host_that_does_not_come_back_is_replaced_and_stops_the_rollout() {
    for mutant in [None, Some(Safeguard::StoppedRollout)] {
        let mut run = Deployment::new(
            1,
            &Setup {
                mutant,
                ..Setup::etcd(5, 1)
            },
        );
        run.ask_to_reboot(1, FaultKind::HostLoss, seconds(10));
        run.run_for(seconds(30));
        run.ask_to_reboot(2, FaultKind::Shutdown, seconds(10));
        run.inject(FaultKind::PowerCut, 0, seconds(5));
        run.run_for(TURN_TIMEOUT / 2);
        assert_eq!(run.voters(), [0, 1, 2, 3, 4], "{}", run.log);
        run.run_for(TURN_TIMEOUT);
        assert_eq!(run.voters(), [0, 2, 3, 4, 5], "{}", run.log);
        assert_eq!(
            run.awaiting_reboot().is_empty(),
            mutant.is_some(),
            "{}",
            run.log
        );
        run.dismiss(3, 1);
        run.run_for(seconds(10));
        run.ask_to_reboot(2, FaultKind::Shutdown, seconds(10));
        finish(&mut run);
    }
}

#[test]
fn rollback_does_not_release_the_queued_update() {
    for mutant in [None, Some(Safeguard::StoppedRollout)] {
        let mut run = Deployment::new(
            1,
            &Setup {
                mutant,
                ..Setup::etcd(3, 0)
            },
        );
        run.ask_to_reboot(1, FaultKind::BrokenServer, seconds(30));
        run.run_until(seconds(30), |it| it.has_turn(1)).unwrap();
        run.ask_to_reboot(2, FaultKind::BrokenServer, seconds(30));
        let next = run.run_until(TURN_TIMEOUT + seconds(60), |it| it.has_turn(2));
        assert_eq!(next.is_some(), mutant.is_some(), "{}", run.log);
        run.ask_to_reboot(2, FaultKind::Shutdown, seconds(10));
        finish(&mut run);
    }
}

#[test]
fn no_turn_relies_on_a_voter_that_could_not_reconnect() {
    for (voters, host, mutant, is_granted) in [
        (3, 1, None, false),
        (3, 2, None, true),
        (5, 1, None, true),
        (3, 1, Some(Safeguard::TurnTolerance), true),
    ] {
        let mut run = Deployment::new(
            1,
            &Setup {
                mutant,
                ..Setup::etcd(voters, 0)
            },
        );
        run.inject(FaultKind::ExpiredCertificate, 2, seconds(100));
        run.run_for(seconds(5));
        assert_eq!(run.assess(0).failures_tolerated, Some(voters / 2 - 1));
        run.ask_to_reboot(host, FaultKind::Shutdown, seconds(10));
        assert_eq!(
            run.run_until(seconds(30), |it| it.has_turn(host)).is_some(),
            is_granted,
            "{}",
            run.log
        );
    }
}

#[test]
fn host_that_comes_back_empty_is_rebuilt_and_the_rollout_continues() {
    for kind in [ServerKind::Etcd, ServerKind::WithoutLearners] {
        let setup = Setup {
            kind,
            ..Setup::etcd(3, 0)
        };
        let mut run = Deployment::new(1, &setup);
        ask_all(&mut run, &setup, FaultKind::Reimage, Duration::ZERO);
        finish(&mut run);
        assert!(!run.has_lost_writes());
    }
}

#[test]
fn removal_of_another_voter_waits_for_the_turn() {
    for mutant in [None, Some(Safeguard::TurnHold)] {
        let mut run = Deployment::new(
            1,
            &Setup {
                mutant,
                ..Setup::etcd(3, 0)
            },
        );
        run.ask_to_reboot(1, FaultKind::Shutdown, seconds(30));
        run.run_until(seconds(30), |it| it.has_turn(1)).unwrap();
        run.inject(
            FaultKind::Request(ChangeOperation::Remove),
            2,
            Duration::ZERO,
        );
        run.run_for(seconds(25));
        assert_eq!(
            run.working_voters().is_empty(),
            mutant.is_some(),
            "{}",
            run.log
        );
    }
}

#[test]
fn spare_replaces_a_failed_voter_before_it_reboots() {
    let mut run = Deployment::new(1, &Setup::etcd(3, 1));
    run.inject(FaultKind::Shutdown, 1, seconds(200));
    run.run_for(seconds(15));
    run.ask_to_reboot(3, FaultKind::Shutdown, seconds(10));
    run.run_until(seconds(120), |it| it.has_turn(3)).unwrap();
    assert_eq!(run.voters(), [0, 2, 3], "{}", run.log);
}

#[test]
fn turn_is_given_back_if_another_voter_stops_before_it_is_used() {
    let mut run = Deployment::new(1, &Setup::etcd(3, 0));
    run.ask_to_reboot(1, FaultKind::Shutdown, seconds(10));
    run.run_until(seconds(30), |it| it.is_draining(1)).unwrap();
    run.inject(FaultKind::Shutdown, 2, seconds(30));
    assert!(
        run.run_until(seconds(30), |it| it.has_turn(1)).is_none(),
        "{}",
        run.log
    );
    finish(&mut run);
}

#[test]
fn no_turn_costs_the_quorum_under_random_faults() {
    for seed in environment::range("TURN_SEEDS", 0..seed_count::scaled(8)) {
        let (setup, faults) = super::random_case(seed);
        let mut run = Deployment::new(seed, &setup);
        ask_all(&mut run, &setup, FaultKind::Shutdown, seconds(15));
        run.run_for(seconds(seed % 40));
        run.run_schedule(&faults);
        run.run_for(seconds(120));
        for property in [
            Property::SafeTurn,
            Property::SafeChange,
            Property::SingleCluster,
        ] {
            assert_eq!(
                run.oracle.violations.get(&property),
                None,
                "seed {seed}\n{}",
                run.log
            );
        }
    }
}
