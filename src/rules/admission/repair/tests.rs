//! Tests the timeouts and the rate limit of automatic repair. Its safety is model-checked.

use std::time::Instant;

use super::*;
use crate::admission::{
    AgentServerState, ClusterObservation, Decider, Facts, Hold, ObservedHealth,
    fixture::{self, CHRONIK, ETCD, ZOOKEEPER, id, mark_down, member, member_entry},
};

/// An agent that polls once a second.
struct Poller {
    decider: Decider,
    facts: Facts,
    now: Instant,
}

impl Poller {
    fn new() -> Self {
        Self {
            decider: Decider::default(),
            facts: Facts::default(),
            now: fixture::start(),
        }
    }

    /// Polls for up to `seconds`. Returns the second in which a repair became due, with its cause and change.
    fn run(
        &mut self,
        observation: &ClusterObservation,
        seconds: u64,
    ) -> Option<(u64, RepairCause, String)> {
        let mut observation = observation.clone();
        observation.facts = self.facts.clone();
        (0..seconds).find_map(|second| {
            self.now += Duration::from_secs(1);
            let (cause, repair) = fixture::next_repair(&mut self.decider, &observation, self.now)?;
            (repair.due <= self.now).then(|| (second, cause, repair.candidate.change.to_string()))
        })
    }

    fn seconds(&mut self, observation: &ClusterObservation, max: u64) -> Option<u64> {
        self.run(observation, max).map(|(seconds, ..)| seconds)
    }
}

/// Returns three voters and the caught-up learner `d`.
fn with_spare() -> ClusterObservation {
    let mut observation = fixture::look(ETCD, 4, 0);
    observation
        .list
        .members
        .insert(member(3), member_entry(3, false, ObservedHealth::CaughtUp));
    observation.settings.voters = Some(3.try_into().unwrap());
    observation
}

/// Returns `observation` with the server of `c` down and its agent in the given state.
fn with_c_down(
    mut observation: ClusterObservation,
    liveness: AgentLiveness,
    server: AgentServerState,
) -> ClusterObservation {
    mark_down(&mut observation, 2, false);
    let agent = observation.agents.get_mut(&id(2)).unwrap();
    (agent.liveness, agent.server) = (liveness, server);
    observation
}

fn absent(observation: ClusterObservation, reason: AbsenceReason) -> ClusterObservation {
    with_c_down(
        observation,
        AgentLiveness::AwayForAll(reason),
        AgentServerState::Unknown,
    )
}

fn crashed(observation: ClusterObservation) -> ClusterObservation {
    with_c_down(observation, AgentLiveness::Alive, AgentServerState::Begun)
}

fn emptied(observation: ClusterObservation) -> ClusterObservation {
    with_c_down(observation, AgentLiveness::Alive, AgentServerState::Lost)
}

#[test]
fn each_cause_has_its_default_timeout() {
    let mut four = fixture::look(ETCD, 4, 0);
    four.settings.voters = Some(3.try_into().unwrap());
    for (observation, seconds, cause) in [
        (
            absent(with_spare(), AbsenceReason::Failed),
            12,
            RepairCause::HostFailed,
        ),
        (
            absent(with_spare(), AbsenceReason::Left),
            600,
            RepairCause::HostStopped,
        ),
        (crashed(with_spare()), 60, RepairCause::ServerDown),
        (
            crashed(fixture::look(ETCD, 3, 1)),
            600,
            RepairCause::ServerDown,
        ),
        (
            emptied(fixture::look(ETCD, 3, 0)),
            30,
            RepairCause::DataLost,
        ),
        (
            emptied(fixture::look(CHRONIK, 3, 0)),
            30,
            RepairCause::DataLost,
        ),
        (
            absent(four, AbsenceReason::Left),
            60,
            RepairCause::AboveTarget,
        ),
    ] {
        let expected = (seconds, cause, "remove c, which is gone".to_owned());
        assert_eq!(Poller::new().run(&observation, 700), Some(expected));
    }
}

#[test]
fn spare_without_its_data_is_removed_sooner_than_one_that_may_still_start() {
    let emptied = Some("learner_emptied");
    for (has_run, server, is_empty, seconds, code) in [
        (Some(true), AgentServerState::Waiting, true, 30, emptied),
        (Some(true), AgentServerState::Waiting, false, 120, None),
        // This server has started, and is copying the data.
        (Some(true), AgentServerState::Unknown, true, 120, None),
        (Some(false), AgentServerState::Waiting, true, 120, None),
        (None, AgentServerState::Waiting, true, 120, None),
    ] {
        let mut observation = with_spare();
        mark_down(&mut observation, 3, false);
        let spare = observation.list.members.get_mut(&member(3)).unwrap();
        spare.has_run = has_run;
        observation.agents.get_mut(&id(3)).unwrap().server = server;

        let mut decider = Decider::default();
        if is_empty {
            observation.facts.repair.empty_servers.insert(id(3));
        }
        let start = fixture::start();
        let mut reconcile_at = |second| {
            let now = start + Duration::from_secs(second);
            fixture::decide(&mut decider, &observation, now)
        };

        let (_, holds) = reconcile_at(0);
        let removed_at = (1..200).find(|second| reconcile_at(*second).0.step.is_some());

        let case = format!("{has_run:?}, {server:?}, {is_empty}");
        assert_eq!(holds.get(&id(3)).map(Hold::code), code, "{case}");
        assert_eq!(removed_at, Some(seconds), "{case}");
    }
}

#[test]
fn terminated_voter_is_replaced_at_once_but_only_if_it_is_down_and_a_host_waits() {
    let run = |observation: ClusterObservation| {
        let mut poller = Poller::new();
        poller.facts.repair.terminated.insert(id(2));
        poller
            .run(&observation, 100)
            .map(|(seconds, cause, _)| (seconds, cause))
    };
    for reason in [AbsenceReason::Failed, AbsenceReason::Left] {
        for observation in [
            with_spare(),
            fixture::look(ETCD, 3, 1),
            fixture::look(CHRONIK, 3, 1),
        ] {
            assert_eq!(
                run(absent(observation, reason)),
                Some((5, RepairCause::InstanceTerminated))
            );
        }
        assert_eq!(
            run(absent(fixture::look(ETCD, 3, 0), reason)),
            None,
            "its volume may return"
        );
    }
    assert_eq!(run(crashed(fixture::look(ETCD, 3, 1))), None);
}

#[test]
fn unhealthy_instance_shortens_the_wait_only_for_a_single_fault_with_a_successor() {
    let seconds = |observation: ClusterObservation| {
        let mut poller = Poller::new();
        poller.facts.repair.unhealthy.insert(id(2));
        poller.seconds(&observation, 100)
    };
    assert_eq!(
        seconds(absent(fixture::look(ETCD, 3, 1), AbsenceReason::Failed)),
        Some(30)
    );
    assert_eq!(seconds(absent(with_spare(), AbsenceReason::Left)), Some(30));
    assert_eq!(
        seconds(absent(fixture::look(ETCD, 3, 0), AbsenceReason::Failed)),
        None
    );
    assert_eq!(seconds(with_spare()), None);
    let mut two_down = absent(fixture::look(ETCD, 5, 1), AbsenceReason::Failed);
    mark_down(&mut two_down, 3, false);
    assert_eq!(seconds(two_down), None);
}

#[test]
fn voter_in_an_unreachable_datacenter_waits_for_the_long_timeout() {
    let mut observation = absent(with_spare(), AbsenceReason::Failed);
    observation.settings.replace_failed = Some(Duration::from_secs(600));
    let mut poller = Poller::new();
    poller.facts.repair.in_unreachable_datacenter.insert(id(2));
    assert_eq!(poller.seconds(&observation, 700), Some(600));
    assert_eq!(Poller::new().seconds(&observation, 700), Some(12));
}

#[test]
fn spare_is_swapped_in_atomically_if_the_server_supports_it() {
    let mut observation = absent(with_spare(), AbsenceReason::Failed);
    observation.list.kind = ZOOKEEPER;
    assert_eq!(
        Poller::new().run(&observation, 20).unwrap().2,
        "remove c and promote d, in one change"
    );
}

#[test]
fn explicit_timeout_applies_to_every_cause() {
    for mut observation in [
        absent(with_spare(), AbsenceReason::Failed),
        crashed(with_spare()),
        emptied(with_spare()),
    ] {
        observation.settings.replace_failed = Some(Duration::from_secs(90));
        let mut poller = Poller::new();
        poller.facts.repair.is_timeout_explicit = true;
        assert_eq!(poller.seconds(&observation, 700), Some(90));
        observation.settings.replace_failed = Some(Duration::MAX);
        assert_eq!(poller.seconds(&observation, 700), None);
    }
}

#[test]
fn nothing_is_repaired_without_a_key_with_never_or_while_a_member_is_unknown() {
    let lost = emptied(with_spare());
    let (mut keyless, mut never) = (lost.clone(), lost.clone());
    keyless.settings.has_group_key = false;
    never.settings.replace_failed = None;
    assert_eq!(Poller::new().seconds(&keyless, 700), None);
    let mut poller = Poller::new();
    assert_eq!(poller.seconds(&never, 700), None);
    poller
        .facts
        .safeguards
        .unknown
        .insert(member(2), "permission denied".to_owned());
    assert_eq!(poller.seconds(&lost, 700), None);
    poller.facts.safeguards.unknown.clear();
    assert_eq!(
        poller.seconds(&lost, 700),
        Some(30),
        "the timer starts only now"
    );
}

#[test]
fn planned_reboot_causes_no_repair() {
    let mut poller = Poller::new();
    assert_eq!(
        poller.seconds(&crashed(with_spare()), 30),
        None,
        "the server stops first"
    );
    assert_eq!(
        poller.seconds(&absent(with_spare(), AbsenceReason::Left), 500),
        None
    );
    assert_eq!(
        poller.seconds(&crashed(with_spare()), 50),
        None,
        "the agent starts first"
    );
}

#[test]
fn volume_that_is_mounted_late_causes_no_repair() {
    let (mut poller, healthy) = (Poller::new(), fixture::look(ETCD, 3, 0));
    for _ in 0..3 {
        assert_eq!(poller.seconds(&emptied(healthy.clone()), 25), None);
        assert_eq!(poller.seconds(&healthy, 1), None);
    }
}

#[test]
fn missed_status_reports_neither_restart_the_timer_nor_allow_a_repair() {
    let lost = emptied(fixture::look(ETCD, 3, 0));
    let mut unanswered = with_c_down(
        lost.clone(),
        AgentLiveness::Alive,
        AgentServerState::Unknown,
    );
    unanswered.agents.get_mut(&id(2)).unwrap().is_proven = false;
    let mut poller = Poller::new();
    assert_eq!(poller.seconds(&lost, 28), None);
    assert_eq!(poller.seconds(&unanswered, 5), None);
    assert_eq!(poller.seconds(&lost, 1), Some(0));
}

#[test]
fn crash_loop_is_repaired_but_separate_restarts_are_not() {
    for (seconds_up, is_repaired) in [(5, true), (15, false)] {
        let mut poller = Poller::new();
        let repaired = (0..20).any(|_| {
            assert_eq!(poller.seconds(&with_spare(), seconds_up), None);
            poller.seconds(&crashed(with_spare()), 5).is_some()
        });
        assert_eq!(repaired, is_repaired);
    }
}

#[test]
fn new_agent_at_a_dead_voters_address_counts_as_data_loss_only_if_it_is_empty() {
    let mut observation = absent(fixture::look(ETCD, 3, 1), AbsenceReason::Failed);
    let address = Some("10.0.0.3:2380".to_owned());
    observation
        .list
        .members
        .get_mut(&member(2))
        .unwrap()
        .address
        .clone_from(&address);
    observation.agents.get_mut(&id(3)).unwrap().address = address;
    let mut poller = Poller::new();
    assert_eq!(poller.seconds(&observation, 500), None);
    poller.facts.repair.empty_servers.insert(id(3));
    assert_eq!(
        poller
            .run(&observation, 500)
            .map(|(seconds, cause, _)| (seconds, cause)),
        Some((30, RepairCause::DataLost))
    );
}

#[test]
fn repairs_are_rate_limited() {
    let (mut poller, lost) = (Poller::new(), emptied(with_spare()));
    let waits: Vec<_> = (0..11)
        .map(|_| {
            let seconds = poller.seconds(&lost, 4000).unwrap();
            poller.decider.record_repair(poller.now);
            seconds
        })
        .collect();
    assert_eq!(waits, [30, 9, 9, 9, 9, 9, 9, 9, 9, 9, 3509]);
}

#[test]
fn learner_in_a_crash_loop_is_removed_but_not_one_that_recovers() {
    let removed_after = |seconds_up: u64| {
        let (mut decider, start, mut down) = (Decider::default(), fixture::start(), with_spare());
        mark_down(&mut down, 3, false);
        (0..600).find(|second| {
            let observation = if second % (seconds_up + 3) < 3 {
                down.clone()
            } else {
                with_spare()
            };
            fixture::decide(
                &mut decider,
                &observation,
                start + Duration::from_secs(*second),
            )
            .0
            .step
            .is_some()
        })
    };
    assert_eq!([removed_after(1), removed_after(15)], [Some(120), None]);
}

#[test]
fn voter_without_a_known_agent_is_not_blamed_on_a_partition() {
    let decider = Decider::default();
    let now = fixture::start();
    let liveness = AgentLiveness::AwayForSome(AbsenceReason::Failed);
    let mut observation = with_c_down(with_spare(), liveness, AgentServerState::Unknown);
    assert_eq!(
        decider.obstacle(&member(2), &observation, now).unwrap(),
        "its agent neither answers the leader's nor is down for all others, as in a partial \
         network partition"
    );

    observation.agents.remove(&id(2));
    assert_eq!(
        decider.obstacle(&member(2), &observation, now).unwrap(),
        "it has no known agent, so only an operator can tell that it is gone"
    );
}
