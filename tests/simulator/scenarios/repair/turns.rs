//! Maintenance turns. `TURN_SEEDS=7..8` selects the seeds of the random test.

use std::time::Duration;

use chronik_core::membership_rpc::ChangeOperation;
use chronik_rules::planner::Safeguard;

use super::roles::{FOLLOWER, LEADER, OTHER_FOLLOWER, SPARE};
use crate::{
    support::{environment, seed_count},
    world::deployment::{
        Deployment, ServerKind, Setup, faults::FaultKind, oracle::Property, turns::TURN_TIMEOUT,
    },
};

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// Returns a cluster whose planners run without the safeguard `mutant`.
fn deploy(setup: Setup, mutant: Option<Safeguard>) -> Deployment {
    Deployment::new(1, &Setup { mutant, ..setup })
}

fn ask_all_to_reboot(run: &mut Deployment, setup: &Setup, effect: FaultKind, lasts: Duration) {
    (0..setup.voters + setup.spares).for_each(|host| run.ask_to_reboot(host, effect, lasts));
}

fn assert_rollout_finishes(run: &mut Deployment) {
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

/// Each reboot takes long enough for the spare to step in, unless the turn holds back the repair. The mutant lacks that
/// safeguard, so only its voters change.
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

        ask_all_to_reboot(&mut run, &setup, FaultKind::PowerCut, seconds(40));
        assert_rollout_finishes(&mut run);

        let have_voters_changed = run.oracle.changes.len() > changes;
        assert_eq!(
            have_voters_changed,
            mutant.is_some(),
            "{kind:?}, {mutant:?}\n{}",
            run.log
        );

        // Only etcd can hand over the leadership, so only it has a quorum at every moment.
        if kind == ServerKind::Etcd {
            assert!(
                run.oracle.had_quorum.iter().all(|(_, had)| *had),
                "{kind:?}, {mutant:?}\n{}",
                run.log
            );
        }
    }
}

/// With one of three voters hung, a reboot of a healthy one would cost the quorum. Only the mutant grants that turn.
#[test]
fn only_the_broken_host_gets_a_turn_while_the_others_are_needed() {
    let healthy = FOLLOWER;
    let broken = OTHER_FOLLOWER;
    for mutant in [None, Some(Safeguard::TurnTolerance)] {
        let setup = Setup {
            repairs: false,
            ..Setup::etcd(3, 0)
        };
        let mut run = deploy(setup, mutant);
        run.inject(FaultKind::HungDisk, broken, seconds(200));
        run.run_for(seconds(20));

        run.ask_to_reboot(healthy, FaultKind::Shutdown, seconds(10));
        run.run_for(seconds(60));

        let had_unsafe_turn = run.oracle.violations.contains_key(&Property::SafeTurn);
        assert_eq!(had_unsafe_turn, mutant.is_some(), "{mutant:?}\n{}", run.log);

        if mutant.is_none() {
            run.ask_to_reboot(broken, FaultKind::Shutdown, seconds(10));
            run.run_for(seconds(40));

            // The broken host has rebooted, although it asked later. The healthy one follows once the disk has
            // recovered.
            assert_eq!(run.awaiting_reboot(), [healthy], "{}", run.log);
            assert_rollout_finishes(&mut run);
        }
    }
}

#[test]
fn host_that_does_not_come_back_is_replaced_and_stops_the_rollout() {
    let leader = 0;
    let lost = 1;
    let queued = 2;
    let fourth = 3;
    let fifth = 4;
    let spare = 5;
    for mutant in [None, Some(Safeguard::StoppedRollout)] {
        let mut run = deploy(Setup::etcd(5, 1), mutant);
        run.ask_to_reboot(lost, FaultKind::HostLoss, seconds(10));
        run.run_for(seconds(30));
        run.ask_to_reboot(queued, FaultKind::Shutdown, seconds(10));

        // The turn protects the lost host until it times out, even if the leader restarts.
        run.inject(FaultKind::PowerCut, leader, seconds(5));
        run.run_for(TURN_TIMEOUT / 2);
        assert_eq!(
            run.voters(),
            [leader, lost, queued, fourth, fifth],
            "{mutant:?}\n{}",
            run.log
        );

        run.run_for(TURN_TIMEOUT);
        assert_eq!(
            run.voters(),
            [leader, queued, fourth, fifth, spare],
            "{mutant:?}\n{}",
            run.log
        );

        // The queued host must still be waiting. Only the mutant, which never stops a rollout, has let it reboot.
        let has_continued = run.awaiting_reboot().is_empty();
        assert_eq!(has_continued, mutant.is_some(), "{mutant:?}\n{}", run.log);

        // An operator dismisses the failed turn on any host, which allows new requests.
        run.dismiss(fourth, lost);
        run.run_for(seconds(10));
        run.ask_to_reboot(queued, FaultKind::Shutdown, seconds(10));
        assert_rollout_finishes(&mut run);
    }
}

/// An update breaks the first server until it is rolled back after 30 s. The next host must not apply it too.
#[test]
fn rollback_does_not_release_the_queued_update() {
    for mutant in [None, Some(Safeguard::StoppedRollout)] {
        let mut run = deploy(Setup::etcd(3, 0), mutant);
        run.ask_to_reboot(FOLLOWER, FaultKind::BrokenServer, seconds(30));
        run.run_until(seconds(30), |it| it.has_turn(FOLLOWER))
            .unwrap();

        run.ask_to_reboot(OTHER_FOLLOWER, FaultKind::BrokenServer, seconds(30));
        let granted = run.run_until(TURN_TIMEOUT + seconds(60), |it| it.has_turn(OTHER_FOLLOWER));
        assert_eq!(
            granted.is_some(),
            mutant.is_some(),
            "{mutant:?}\n{}",
            run.log
        );

        // A new request is granted.
        run.ask_to_reboot(OTHER_FOLLOWER, FaultKind::Shutdown, seconds(10));
        assert_rollout_finishes(&mut run);
    }
}

/// A voter with an expired certificate works only while its connections last, so it counts as failed.
#[test]
fn no_turn_relies_on_a_voter_that_could_not_reconnect() {
    let healthy = FOLLOWER;
    let expired = OTHER_FOLLOWER;
    for (voters, asking, mutant, is_granted) in [
        (3, healthy, None, false),
        (3, expired, None, true),
        (5, healthy, None, true),
        (3, healthy, Some(Safeguard::TurnTolerance), true),
    ] {
        let case = format!("n{asking} of {voters} voters, {mutant:?}");
        let mut run = deploy(Setup::etcd(voters, 0), mutant);
        run.inject(FaultKind::ExpiredCertificate, expired, seconds(100));
        run.run_for(seconds(5));
        let tolerated = run.assess(LEADER).failures_tolerated;
        assert_eq!(tolerated, Some(voters / 2 - 1), "{case}");

        run.ask_to_reboot(asking, FaultKind::Shutdown, seconds(10));

        let granted = run.run_until(seconds(30), |it| it.has_turn(asking));
        assert_eq!(granted.is_some(), is_granted, "{case}\n{}", run.log);
    }
}

/// Each reboot wipes its host. The rollout can finish without losing writes only if the wiped hosts get their data
/// back.
#[test]
fn host_that_comes_back_empty_is_rebuilt_and_the_rollout_continues() {
    for kind in [ServerKind::Etcd, ServerKind::WithoutLearners] {
        let setup = Setup {
            kind,
            ..Setup::etcd(3, 0)
        };
        let mut run = Deployment::new(1, &setup);

        ask_all_to_reboot(&mut run, &setup, FaultKind::Reimage, Duration::ZERO);

        assert_rollout_finishes(&mut run);
        assert!(!run.has_lost_writes(), "{kind:?}");
    }
}

/// A removal during the follower's reboot would leave one running voter of two. So the quorum survives only if the
/// removal waits, which it does not under the mutant.
#[test]
fn removal_of_another_voter_waits_for_the_turn() {
    for mutant in [None, Some(Safeguard::TurnHold)] {
        let mut run = deploy(Setup::etcd(3, 0), mutant);
        run.ask_to_reboot(FOLLOWER, FaultKind::Shutdown, seconds(30));
        run.run_until(seconds(30), |it| it.has_turn(FOLLOWER))
            .unwrap();

        run.inject(
            FaultKind::Request(ChangeOperation::Remove),
            OTHER_FOLLOWER,
            Duration::ZERO,
        );
        run.run_for(seconds(25));

        let is_quorum_lost = run.working_voters().is_empty();
        assert_eq!(is_quorum_lost, mutant.is_some(), "{mutant:?}\n{}", run.log);
    }
}

/// The spare asks to reboot while a voter is down. It gets its turn only after it has taken over the vote.
#[test]
fn spare_replaces_a_failed_voter_before_it_reboots() {
    let mut run = Deployment::new(1, &Setup::etcd(3, 1));
    run.inject(FaultKind::Shutdown, FOLLOWER, seconds(200));
    run.run_for(seconds(15));

    run.ask_to_reboot(SPARE, FaultKind::Shutdown, seconds(10));
    run.run_until(seconds(120), |it| it.has_turn(SPARE))
        .unwrap();

    assert_eq!(run.voters(), [LEADER, OTHER_FOLLOWER, SPARE], "{}", run.log);
}

#[test]
fn turn_is_given_back_if_another_voter_stops_before_it_is_used() {
    let mut run = Deployment::new(1, &Setup::etcd(3, 0));
    run.ask_to_reboot(FOLLOWER, FaultKind::Shutdown, seconds(10));
    // The follower drains once its turn is granted. `has_turn` holds only when it may reboot.
    run.run_until(seconds(30), |it| it.is_draining(FOLLOWER))
        .unwrap();

    run.inject(FaultKind::Shutdown, OTHER_FOLLOWER, seconds(30));

    // A reboot would now cost the quorum, so the follower must not proceed until the other voter is back.
    let used_after = run.run_until(seconds(30), |it| it.has_turn(FOLLOWER));
    assert_eq!(used_after, None, "{}", run.log);
    assert_rollout_finishes(&mut run);
}

#[test]
fn no_turn_costs_the_quorum_under_random_faults() {
    for seed in environment::range("TURN_SEEDS", 0..seed_count::scaled(8)) {
        let (setup, faults) = super::random_case(seed);
        let mut run = Deployment::new(seed, &setup);
        ask_all_to_reboot(&mut run, &setup, FaultKind::Shutdown, seconds(15));
        // The faults begin at a different point of the rollout for each seed.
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
