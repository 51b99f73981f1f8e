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

/// Returns a cluster whose planners run without `disabled_safeguard`.
fn deploy(setup: Setup, disabled_safeguard: Option<Safeguard>) -> Deployment {
    Deployment::new(
        1,
        &Setup {
            mutant: disabled_safeguard,
            ..setup
        },
    )
}

fn ask_all_to_reboot(run: &mut Deployment, setup: &Setup, effect: FaultKind, lasts: Duration) {
    (0..setup.voters + setup.spares).for_each(|host| run.ask_to_reboot(host, effect, lasts));
}

fn assert_all_reboots_finish_safely(run: &mut Deployment) {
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

/// Each reboot takes long enough for the spare to replace the host, unless its turn holds back the repair. The last
/// case is the control: with that safeguard disabled, the voters do change.
#[test]
fn all_hosts_reboot_in_turns_and_none_is_replaced() {
    for (kind, disabled_safeguard) in [
        (ServerKind::Etcd, None),
        (ServerKind::ZooKeeper, None),
        (ServerKind::WithoutLearners, None),
        (ServerKind::Etcd, Some(Safeguard::TurnHold)),
    ] {
        let setup = Setup {
            kind,
            mutant: disabled_safeguard,
            ..Setup::etcd(3, 1)
        };
        let mut run = Deployment::new(1, &setup);
        let changes = run.oracle.changes.len();

        ask_all_to_reboot(&mut run, &setup, FaultKind::PowerCut, seconds(40));
        assert_all_reboots_finish_safely(&mut run);

        let have_voters_changed = run.oracle.changes.len() > changes;
        assert_eq!(
            have_voters_changed,
            disabled_safeguard.is_some(),
            "{kind:?}, {disabled_safeguard:?}\n{}",
            run.log
        );

        // Only etcd can hand over the leadership, so only it has a quorum at every moment.
        if kind == ServerKind::Etcd {
            assert!(
                run.oracle.had_quorum.iter().all(|(_, had)| *had),
                "{kind:?}, {disabled_safeguard:?}\n{}",
                run.log
            );
        }
    }
}

/// With one of three voters hung, a reboot of a healthy one would cost the quorum.
#[test]
fn only_the_broken_host_gets_a_turn_while_the_others_are_needed() {
    let healthy = FOLLOWER;
    let broken = OTHER_FOLLOWER;
    let setup = Setup {
        repairs: false,
        ..Setup::etcd(3, 0)
    };
    let mut run = Deployment::new(1, &setup);
    run.inject(FaultKind::HungDisk, broken, seconds(200));
    run.run_for(seconds(20));

    run.ask_to_reboot(healthy, FaultKind::Shutdown, seconds(10));
    let granted_after = run.run_until(seconds(60), |it| it.has_turn(healthy));
    assert_eq!(granted_after, None, "{}", run.log);

    run.ask_to_reboot(broken, FaultKind::Shutdown, seconds(10));
    assert_eq!(run.awaiting_reboot(), [healthy, broken], "{}", run.log);
    run.run_for(seconds(40));
    assert_eq!(run.awaiting_reboot(), [healthy], "{}", run.log);

    // The healthy host follows once the disk has recovered.
    assert_all_reboots_finish_safely(&mut run);
}

/// `TurnTolerance` refuses a turn to reboot that would cost the quorum. The simulator must flag such a turn.
#[test]
fn needed_voter_gets_an_unsafe_turn_without_the_safeguard() {
    let healthy = FOLLOWER;
    let broken = OTHER_FOLLOWER;
    let setup = Setup {
        repairs: false,
        ..Setup::etcd(3, 0)
    };
    let disabled_safeguard = Some(Safeguard::TurnTolerance);
    let mut run = deploy(setup, disabled_safeguard);
    run.inject(FaultKind::HungDisk, broken, seconds(200));
    run.run_for(seconds(20));

    run.ask_to_reboot(healthy, FaultKind::Shutdown, seconds(10));
    run.run_for(seconds(60));

    let had_unsafe_turn = run.oracle.violations.contains_key(&Property::SafeTurn);
    assert!(had_unsafe_turn, "{}", run.log);
}

/// Five voters reboot one at a time, each in its turn. The first never returns, so the spare replaces it once its turn
/// has timed out. The next host must not reboot until an operator dismisses the failed turn, unless that safeguard is
/// disabled.
#[test]
fn host_that_does_not_come_back_is_replaced_and_stops_the_rollout() {
    let leader = 0;
    let lost = 1;
    let queued = 2;
    let fourth = 3;
    let fifth = 4;
    let spare = 5;
    for (disabled_safeguard, expects_second_reboot) in
        [(None, false), (Some(Safeguard::StoppedRollout), true)]
    {
        let mut run = deploy(Setup::etcd(5, 1), disabled_safeguard);
        let effect_of_reboot = FaultKind::HostLoss;
        let new_host_after = seconds(10);
        run.ask_to_reboot(lost, effect_of_reboot, new_host_after);
        run.run_for(seconds(30));
        run.ask_to_reboot(queued, FaultKind::Shutdown, seconds(10));

        // The turn protects the lost host until it times out, even if the leader restarts.
        run.inject(FaultKind::PowerCut, leader, seconds(5));
        run.run_for(TURN_TIMEOUT / 2);
        assert_eq!(
            run.voters(),
            [leader, lost, queued, fourth, fifth],
            "{disabled_safeguard:?}\n{}",
            run.log
        );

        run.run_for(TURN_TIMEOUT);
        assert_eq!(
            run.voters(),
            [leader, queued, fourth, fifth, spare],
            "{disabled_safeguard:?}\n{}",
            run.log
        );

        let has_queued_host_rebooted = run.awaiting_reboot().is_empty();
        assert_eq!(
            has_queued_host_rebooted, expects_second_reboot,
            "{disabled_safeguard:?}\n{}",
            run.log
        );

        // An operator dismisses the failed turn on any host, which allows new requests.
        let operators_host = fourth;
        run.dismiss(operators_host, lost);
        run.run_for(seconds(10));
        run.ask_to_reboot(queued, FaultKind::Shutdown, seconds(10));
        assert_all_reboots_finish_safely(&mut run);
    }
}

/// An update breaks the first server until it is rolled back after 30 s. That stops the rollout, so the next host's
/// queued request must get no turn to reboot, unless that safeguard is disabled.
#[test]
fn rollback_does_not_release_the_queued_update() {
    for (disabled_safeguard, expects_turn) in
        [(None, false), (Some(Safeguard::StoppedRollout), true)]
    {
        let mut run = deploy(Setup::etcd(3, 0), disabled_safeguard);
        run.ask_to_reboot(FOLLOWER, FaultKind::BrokenServer, seconds(30));
        run.run_until(seconds(30), |it| it.has_turn(FOLLOWER))
            .unwrap();

        run.ask_to_reboot(OTHER_FOLLOWER, FaultKind::BrokenServer, seconds(30));
        let granted = run.run_until(TURN_TIMEOUT + seconds(60), |it| it.has_turn(OTHER_FOLLOWER));
        assert_eq!(
            granted.is_some(),
            expects_turn,
            "{disabled_safeguard:?}\n{}",
            run.log
        );

        // A new request is granted.
        run.ask_to_reboot(OTHER_FOLLOWER, FaultKind::Shutdown, seconds(10));
        assert_all_reboots_finish_safely(&mut run);
    }
}

/// A voter with an expired certificate works only while its connections last, so it counts as failed. A host gets its
/// turn to reboot only if a majority remains without both of them.
#[test]
fn no_turn_relies_on_a_voter_that_could_not_reconnect() {
    let healthy = FOLLOWER;
    let expired = OTHER_FOLLOWER;
    for (voters, asking, disabled_safeguard, is_granted) in [
        // Only one of three would remain.
        (3, healthy, None, false),
        // Two of three, or three of five, remain.
        (3, expired, None, true),
        (5, healthy, None, true),
        // Control: the first case without the safeguard.
        (3, healthy, Some(Safeguard::TurnTolerance), true),
    ] {
        let case = format!("n{asking} of {voters} voters, {disabled_safeguard:?}");
        let mut run = deploy(Setup::etcd(voters, 0), disabled_safeguard);
        run.inject(FaultKind::ExpiredCertificate, expired, seconds(100));
        run.run_for(seconds(5));
        let tolerated = run.assess(LEADER).failures_tolerated;
        let tolerated_when_healthy = voters / 2;
        assert_eq!(tolerated, Some(tolerated_when_healthy - 1), "{case}");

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

        assert_all_reboots_finish_safely(&mut run);
        assert!(!run.has_lost_writes(), "{kind:?}");
    }
}

/// A removal during the follower's turn to reboot would leave one running voter of two, and so no quorum.
#[test]
fn voter_is_removed_only_after_another_has_finished_its_reboot() {
    let mut run = Deployment::new(1, &Setup::etcd(3, 0));
    let reboot_time = seconds(30);
    run.ask_to_reboot(FOLLOWER, FaultKind::Shutdown, reboot_time);
    run.run_until(seconds(30), |it| it.has_turn(FOLLOWER))
        .unwrap();

    let removal = FaultKind::Request(ChangeOperation::Remove);
    run.inject(removal, OTHER_FOLLOWER, Duration::ZERO);
    run.run_for(seconds(5));
    let has_command_ended = run.log.contains(&format!("Remove n{OTHER_FOLLOWER} ends"));
    assert!(!has_command_ended, "{}", run.log);

    // The follower shuts down 8 s into its turn.
    run.run_for(seconds(20));
    assert_eq!(
        run.voters(),
        [LEADER, FOLLOWER, OTHER_FOLLOWER],
        "{}",
        run.log
    );
    assert_eq!(
        run.working_voters(),
        [LEADER, OTHER_FOLLOWER],
        "{}",
        run.log
    );

    // The command is refused while a voter is down, so the operator repeats it after the reboot.
    run.run_for(reboot_time + seconds(10));
    run.inject(removal, OTHER_FOLLOWER, Duration::ZERO);
    let removed = run.expect_voters(&[LEADER, FOLLOWER], seconds(30));
    assert_eq!(removed, Ok(()), "{}", run.log);
}

/// `TurnHold` delays membership changes during a host's turn to reboot. Without it, one running voter of two is left.
#[test]
fn removal_during_a_turn_costs_the_quorum_without_the_safeguard() {
    let disabled_safeguard = Some(Safeguard::TurnHold);
    let mut run = deploy(Setup::etcd(3, 0), disabled_safeguard);
    run.ask_to_reboot(FOLLOWER, FaultKind::Shutdown, seconds(30));
    run.run_until(seconds(30), |it| it.has_turn(FOLLOWER))
        .unwrap();

    let removal = FaultKind::Request(ChangeOperation::Remove);
    run.inject(removal, OTHER_FOLLOWER, Duration::ZERO);
    run.run_for(seconds(25));

    assert!(run.working_voters().is_empty(), "{}", run.log);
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

/// A host that is granted its turn to reboot first drains its clients (`is_draining`), and only then may reboot
/// (`has_turn`). If it gives the turn back, it stops draining and waits for a new one.
#[test]
fn turn_is_given_back_if_another_voter_stops_before_it_is_used() {
    let mut run = Deployment::new(1, &Setup::etcd(3, 0));
    run.ask_to_reboot(FOLLOWER, FaultKind::Shutdown, seconds(10));
    run.run_until(seconds(30), |it| it.is_draining(FOLLOWER))
        .unwrap();

    run.inject(FaultKind::Shutdown, OTHER_FOLLOWER, seconds(30));

    // A reboot would now cost the quorum, so the follower must not proceed until the other voter is back.
    let used_after = run.run_until(seconds(30), |it| it.has_turn(FOLLOWER));
    assert_eq!(used_after, None, "{}", run.log);
    assert!(!run.is_draining(FOLLOWER), "{}", run.log);
    assert_eq!(run.awaiting_reboot(), [FOLLOWER], "{}", run.log);

    assert_all_reboots_finish_safely(&mut run);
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
