//! Scenario tests for the individual membership change rules.

use std::time::Duration;

use chronik_core::node::Role;

use super::{
    AbsenceReason, Agent, AgentLiveness, Change, ClusterMemberEntry, ClusterObservation, Decider,
    JoiningServer, MembershipWaitReason, ObservedHealth, OperatorRequest, PersistedOrdinals,
    PolicyOutcome, ReconfigCapabilities, Removal, RequestEvaluation,
    absence_timers::{AbsenceTimers, MAX_OBSERVATION_GAP},
    fixture::{
        self, CHRONIK, ETCD, ZOOKEEPER, agent, id, look, mark_down, member, member_entry, start,
    },
    policy::{PolicyEvaluator, named_member},
};
use crate::admission::AgentServerState;

const MINUTE: Duration = Duration::from_secs(60);

/// Returns the result after the same observation has been repeated once a minute for `minutes` minutes.
fn after_minutes(observation: &ClusterObservation, minutes: u32) -> PolicyOutcome {
    let mut decider = Decider::default();
    let begin = start();
    (0..minutes).for_each(|minute| {
        drop(fixture::decide(&mut decider, observation, begin + MINUTE * minute).0)
    });
    fixture::decide(&mut decider, observation, begin + MINUTE * minutes).0
}

/// Returns the description of the change chosen after `minutes` minutes, or an empty string if there is none.
fn step(observation: &ClusterObservation, minutes: u32) -> String {
    after_minutes(observation, minutes)
        .step
        .map(|step| step.change.to_string())
        .unwrap_or_default()
}

/// Returns the name and reason code of each waiting agent.
fn waits(observation: &ClusterObservation) -> Vec<(String, &'static str)> {
    let waits = after_minutes(observation, 0).waits;
    waits
        .into_iter()
        .map(|(node, wait)| (observation.agents[&node].name.clone(), wait.code()))
        .collect()
}

fn add(observation: &mut ClusterObservation, server: usize, is_voter: bool, seen: ObservedHealth) {
    observation
        .list
        .members
        .insert(member(server), member_entry(server, is_voter, seen));
    observation
        .agents
        .insert(id(server), agent(server, AgentServerState::Begun));
}

fn member_mut(observation: &mut ClusterObservation, server: usize) -> &mut ClusterMemberEntry {
    observation.list.members.get_mut(&member(server)).unwrap()
}

fn agent_mut(observation: &mut ClusterObservation, server: usize) -> &mut Agent {
    observation.agents.get_mut(&id(server)).unwrap()
}

fn describe_response(answer: RequestEvaluation) -> String {
    match answer {
        RequestEvaluation::Does(plan) => plan.to_string(),
        RequestEvaluation::Waits(wait) => wait.code().to_owned(),
        RequestEvaluation::Done => "done".to_owned(),
    }
}

/// Evaluates an operator's request, and returns the response or the refusal as text.
fn ask(observation: &ClusterObservation, ask: &OperatorRequest) -> String {
    match Decider::default()
        .request(ask, observation, start())
        .unwrap()
    {
        Ok(answer) => describe_response(answer),
        Err(refused) => format!("refused: {refused}"),
    }
}

#[test]
fn joining_server_is_added_as_learner_then_promoted() {
    let mut observation = look(ETCD, 3, 1);
    let joiner = JoiningServer {
        node: id(3),
        name: "d".to_owned(),
        number: None,
    };
    let outcome = after_minutes(&observation, 0);
    assert_eq!(outcome.waits.len(), 0);
    let first = outcome.step.unwrap();
    assert_eq!(
        (first.change, first.on_version),
        (Change::AdmitLearner(joiner), Some(7))
    );
    add(&mut observation, 3, false, ObservedHealth::Up);
    assert_eq!(
        (step(&observation, 0).as_str(), waits(&observation)),
        ("", vec![("d".to_owned(), "catching_up")])
    );
    member_mut(&mut observation, 3).seen = ObservedHealth::CaughtUp;
    assert_eq!(step(&observation, 0), "promote d to voter");
    mark_down(&mut observation, 0, false);
    assert_eq!(
        (step(&observation, 0).as_str(), waits(&observation)),
        ("", vec![("d".to_owned(), "voter_down")])
    );
    mark_down(&mut observation, 0, true);
    assert_eq!(
        (step(&observation, 0).as_str(), waits(&observation)),
        ("", vec![("d".to_owned(), "voter_to_replace")])
    );
}

#[test]
fn learner_that_promotes_itself_holds_the_vacant_vote() {
    let mut observation = look(CHRONIK, 2, 1);
    observation.settings.founders = 3;
    add(&mut observation, 3, false, ObservedHealth::Up);
    let timers = AbsenceTimers::default();
    for (promote_themselves, admissions) in [(true, 0), (false, 1)] {
        observation.facts.learners.promote_themselves = promote_themselves;
        assert_eq!(
            PolicyEvaluator::new(&observation, &timers, start())
                .admissions()
                .len(),
            admissions
        );
    }
}

#[test]
fn learner_that_is_added_again_gets_a_new_startup_timeout() {
    let (without, mut with) = (look(ETCD, 3, 0), look(ETCD, 3, 0));
    add(&mut with, 3, false, ObservedHealth::Down);
    let (mut timers, begin, second) = (AbsenceTimers::default(), start(), Duration::from_secs(1));
    for (seconds, observation) in (0..).zip([&with, &without, &with]) {
        timers.observe(observation, begin + second * seconds);
    }
    assert_eq!(timers.not_up_since(&member(3)), Some(begin + 2 * second));
}

#[test]
fn learner_replaces_dead_voter_atomically_or_in_two_changes() {
    for (kind, expected) in [
        (ETCD, "remove a, which is gone"),
        (ZOOKEEPER, "remove a and promote d, in one change"),
    ] {
        let mut observation = look(kind, 3, 0);
        add(&mut observation, 3, false, ObservedHealth::CaughtUp);
        mark_down(&mut observation, 0, true);
        assert_eq!(step(&observation, 9), "", "{kind:?}");
        assert_eq!(step(&observation, 10), expected);
        observation.settings.replace_failed = None;
        assert_eq!(step(&observation, 600), "", "--replace-failed never");
        observation.settings.replace_failed = Some(MINUTE);
        agent_mut(&mut observation, 0).liveness = AgentLiveness::AwayForSome(AbsenceReason::Failed);
        assert_eq!(
            step(&observation, 10),
            "",
            "some agents still see its agent as alive"
        );
        mark_down(&mut observation, 0, true);
        member_mut(&mut observation, 0).node = None;
        assert_eq!(step(&observation, 10), "", "the voter has no known agent");
    }
}

#[test]
fn dead_voter_removal_needs_replacement_only_if_voter_count_is_odd() {
    let mut odd = look(ETCD, 3, 0);
    mark_down(&mut odd, 0, true);
    assert_eq!(step(&odd, 60), "");
    let mut even = look(ETCD, 4, 0);
    mark_down(&mut even, 0, true);
    assert_eq!(step(&even, 10), "remove a, which is gone");
    let mut without = look(CHRONIK, 3, 1);
    mark_down(&mut without, 0, true);
    assert_eq!(waits(&without), [("d".to_owned(), "voter_to_replace")]);
    assert_eq!(step(&without, 10), "remove a, which is gone");
    without.list.members.remove(&member(0));
    assert_eq!(step(&without, 0), "admit d as a voter");
}

/// etcd 3.4.23 was observed to reject a new learner while any voter is disconnected, with or without a gossip
/// encryption key.
#[test]
fn strict_reconfig_check_removes_dead_voter_before_adding_learner() {
    let mut observation = look(ETCD, 3, 1);
    mark_down(&mut observation, 0, false);
    assert_eq!(
        (step(&observation, 60).as_str(), waits(&observation)),
        ("", vec![("d".to_owned(), "voter_down")])
    );
    assert!(
        ask(&observation, &OperatorRequest::Add(id(3))).starts_with("refused: voter a is down"),
        "{observation:?}"
    );
    assert_eq!(
        ask(&observation, &OperatorRequest::Replace(member(0))),
        "first remove a, then start the server of d, then promote d to voter once it has caught up; 2 voters tolerate \
         no more failures than 1"
    );
    mark_down(&mut observation, 0, true);
    assert_eq!(waits(&observation), [("d".to_owned(), "voter_to_replace")]);
    assert_eq!(
        (
            step(&observation, 9).as_str(),
            step(&observation, 10).as_str()
        ),
        ("", "remove a, which is gone")
    );
    let mut learner = observation.clone();
    add(&mut learner, 4, false, ObservedHealth::Up);
    assert_eq!(step(&learner, 10), "", "a learner is already catching up");
    agent_mut(&mut observation, 3).is_proven = false;
    assert_eq!(
        step(&observation, 10),
        "",
        "no server is eligible to replace it"
    );
}

#[test]
fn long_gap_between_observations_resets_timers() {
    let mut observation = look(CHRONIK, 4, 0);
    mark_down(&mut observation, 0, true);
    for (apart, expected) in [
        (MAX_OBSERVATION_GAP, true),
        (MAX_OBSERVATION_GAP + Duration::from_millis(1), false),
    ] {
        let mut decider = Decider::default();
        let begin = start();
        let last = (0..15)
            .map(|at| fixture::decide(&mut decider, &observation, begin + apart * at).0)
            .last()
            .unwrap();
        assert_eq!(last.step.is_some(), expected, "{apart:?}");
    }
}

#[test]
fn brief_recovery_restarts_replacement_timeout() {
    let mut gone = look(CHRONIK, 4, 0);
    mark_down(&mut gone, 0, true);
    let back = look(CHRONIK, 4, 0);
    let mut decider = Decider::default();
    let begin = start();
    (0..10).for_each(|at| drop(fixture::decide(&mut decider, &gone, begin + MINUTE * at).0));
    assert_eq!(
        fixture::decide(&mut decider, &back, begin + MINUTE * 10)
            .0
            .step,
        None
    );
    for minute in 11..21 {
        assert_eq!(
            fixture::decide(&mut decider, &gone, begin + MINUTE * minute)
                .0
                .step,
            None,
            "{minute}"
        );
    }
    assert!(
        fixture::decide(&mut decider, &gone, begin + MINUTE * 21)
            .0
            .step
            .is_some()
    );
}

#[test]
fn added_member_is_removed_unless_it_starts_within_two_minutes() {
    let mut waiting = look(CHRONIK, 3, 0);
    waiting
        .list
        .members
        .insert(member(3), member_entry(3, true, ObservedHealth::Down));
    waiting
        .agents
        .insert(id(3), agent(3, AgentServerState::Waiting));
    let expected = "remove d, which was added to the cluster but is not running";
    assert_eq!(
        (step(&waiting, 1).as_str(), step(&waiting, 2).as_str()),
        ("", expected)
    );
    let mut begun = waiting.clone();
    agent_mut(&mut begun, 3).server = AgentServerState::Begun;
    assert_eq!(
        step(&begun, 600),
        "",
        "a started server may have voted, so it stays"
    );
    let then = |middle: &ClusterObservation, last: &ClusterObservation| {
        let mut decider = Decider::default();
        let begin = start();
        fixture::decide(&mut decider, &waiting, begin);
        fixture::decide(&mut decider, middle, begin + MINUTE);
        let step = fixture::decide(&mut decider, last, begin + MINUTE * 2)
            .0
            .step;
        step.map(|step| step.change.to_string()).unwrap_or_default()
    };
    assert_eq!(
        then(&begun, &begun),
        expected,
        "the server was never seen up"
    );
    let mut up = begun.clone();
    member_mut(&mut up, 3).seen = ObservedHealth::Up;
    assert_eq!(then(&up, &begun), "", "the server was seen up");
    let mut has_run = begun.clone();
    member_mut(&mut has_run, 3).has_run = Some(true);
    assert_eq!(
        then(&has_run, &has_run),
        "",
        "the member list shows that it has run"
    );
    member_mut(&mut has_run, 3).has_run = Some(false);
    assert_eq!(
        step(&has_run, 2),
        expected,
        "the member list shows that it never ran"
    );
}

#[test]
fn learner_down_for_two_minutes_is_removed() {
    let mut observation = look(ETCD, 3, 1);
    add(&mut observation, 4, false, ObservedHealth::CaughtUp);
    observation.settings.voters = Some(3.try_into().unwrap());
    let code = |name: &str, code| (name.to_owned(), code);
    assert_eq!(
        waits(&observation),
        [code("d", "enough_voters"), code("e", "enough_voters")]
    );
    observation.settings.voters = None;
    mark_down(&mut observation, 4, true);
    assert_eq!(waits(&observation), [code("d", "learner_first")]);
    assert_eq!(
        step(&observation, 2),
        "remove e, which was added to the cluster but is not running"
    );
    observation.list.kind = ReconfigCapabilities {
        learner_room: 2,
        ..ETCD
    };
    assert_eq!(step(&observation, 0), "admit d as a learner");
}

#[test]
fn ineligible_server_gets_wait_reason() {
    let wait = |change: fn(&mut ClusterObservation)| {
        let mut observation = look(CHRONIK, 2, 1);
        observation.settings.founders = 3;
        change(&mut observation);
        let outcome = after_minutes(&observation, 0);
        assert_eq!(outcome.step, None);
        outcome.waits.get(&id(2)).map(MembershipWaitReason::code)
    };
    assert_eq!(
        wait(|observation| agent_mut(observation, 2).server = AgentServerState::Begun),
        Some("removed_voter")
    );
    assert_eq!(
        wait(|observation| agent_mut(observation, 2).server = AgentServerState::Unknown),
        Some("server_unknown")
    );
    assert_eq!(
        wait(|observation| observation.settings.has_group_key = false),
        Some("no_group_key")
    );
    assert_eq!(
        wait(|observation| agent_mut(observation, 2).is_proven = false),
        Some("not_proven")
    );
    assert_eq!(
        wait(|observation| observation.settings.founders = 2),
        Some("enough_voters")
    );
    assert_eq!(
        wait(|observation| mark_down(observation, 0, false)),
        Some("quorum_lost")
    );
    assert_eq!(
        wait(|observation| agent_mut(observation, 2).role = Role::Observer),
        None
    );
    assert_eq!(
        wait(|observation| agent_mut(observation, 2).liveness =
            AgentLiveness::AwayForSome(AbsenceReason::Failed)),
        None
    );
    let same_address = |observation: &mut ClusterObservation| {
        member_mut(observation, 0).address = Some("10.0.0.1:1".to_owned());
        agent_mut(observation, 2).address = Some("10.0.0.1:1".to_owned());
    };
    assert_eq!(wait(same_address), Some("address_listed"));
    let single =
        |observation: &mut ClusterObservation| drop(observation.list.members.remove(&member(1)));
    assert_eq!(wait(single), Some("single_voter"));
    let pending = |observation: &mut ClusterObservation| {
        member_mut(observation, 1).seen = ObservedHealth::Down;
        agent_mut(observation, 1).server = AgentServerState::Waiting;
        add(observation, 3, true, ObservedHealth::Up);
        observation.settings.founders = 5;
    };
    assert_eq!(wait(pending), Some("admitted_not_up"));
}

/// A failed host is rebuilt with its old name and address.
#[test]
fn new_server_at_dead_voters_address_replaces_it() {
    for kind in [ETCD, CHRONIK] {
        let mut observation = look(kind, 3, 1);
        for number in [2, 3] {
            agent_mut(&mut observation, number).address = Some("10.0.0.3:1".to_owned());
        }
        member_mut(&mut observation, 2).address = Some("10.0.0.3:1".to_owned());
        assert_eq!(
            after_minutes(&observation, 0).waits[&id(3)].code(),
            "address_listed"
        );
        mark_down(&mut observation, 2, true);
        let outcome = after_minutes(&observation, 0);
        assert_eq!(
            (outcome.step, outcome.waits[&id(3)].code()),
            (None, "voter_to_replace")
        );
        assert_eq!(step(&observation, 10), "remove c, which is gone");
        observation.settings.has_group_key = false;
        assert_eq!(after_minutes(&observation, 10).step, None);
    }
}

/// Redis can only remove all unreachable members at once, so two that failed together would otherwise block each
/// other's removal.
#[test]
fn dead_voters_past_their_timeout_may_be_removed_together() {
    let mut observation = look(CHRONIK, 5, 2);
    mark_down(&mut observation, 3, true);
    let mut decider = Decider::default();
    let begin = start();
    let at = |minutes: u32| begin + MINUTE * minutes;
    (0..6).for_each(|minute| drop(fixture::decide(&mut decider, &observation, at(minute)).0));
    mark_down(&mut observation, 4, true);
    (6..=10).for_each(|minute| drop(fixture::decide(&mut decider, &observation, at(minute)).0));
    let change = |why| {
        Change::Remove(
            named_member(&member(3), &observation.list.members[&member(3)]),
            why,
        )
    };
    let removable = |why, minutes| {
        decider
            .gone_beside(&change(why), &observation, at(minutes))
            .len()
    };
    assert_eq!(
        removable(Removal::Gone, 10),
        1,
        "the second voter's timeout has not expired"
    );
    assert_eq!(removable(Removal::Gone, 16), 2);
    assert_eq!(
        removable(Removal::Asked, 10),
        2,
        "a requested removal ignores the timeout"
    );
}

#[test]
fn voters_leave_one_at_a_time_except_the_last() {
    let mut observation = look(ETCD, 3, 0);
    (0..3).for_each(|server| agent_mut(&mut observation, server).is_leaving = true);
    let code = |name: &str, code| (name.to_owned(), code);
    assert_eq!(
        step(&observation, 0),
        "remove a, which is leaving permanently"
    );
    assert_eq!(
        waits(&observation),
        [code("b", "in_line"), code("c", "in_line")]
    );
    mark_down(&mut observation, 2, false);
    assert_eq!(
        (step(&observation, 0).as_str(), waits(&observation)[0].1),
        ("remove c, which is leaving permanently", "voter_down")
    );
    observation.list.members.remove(&member(2));
    observation.list.members.remove(&member(0));
    assert_eq!(
        (step(&observation, 0).as_str(), waits(&observation)),
        ("", vec![code("b", "last_voter")])
    );
}

#[test]
fn address_update_needs_quorum_of_other_voters() {
    let mut observation = look(ETCD, 3, 0);
    (0..3).for_each(|server| {
        member_mut(&mut observation, server).address = Some(format!("10.0.0.{server}:1"))
    });
    agent_mut(&mut observation, 1).address = Some("10.0.1.1:1".to_owned());
    assert_eq!(
        step(&observation, 0),
        "change the address of b to 10.0.1.1:1",
        "the other two voters form a quorum"
    );
    mark_down(&mut observation, 0, false);
    assert_eq!(
        step(&observation, 0),
        "",
        "a wrong address would cost the quorum"
    );
    let mut moved = observation.clone();
    member_mut(&mut moved, 0).seen = ObservedHealth::Up;
    member_mut(&mut moved, 1).seen = ObservedHealth::Down;
    assert_eq!(
        step(&moved, 0),
        "change the address of b to 10.0.1.1:1",
        "b is already unreachable"
    );
    moved.settings.has_group_key = false;
    assert_eq!(
        step(&moved, 0),
        "",
        "without a gossip key, the address could be forged"
    );
}

#[test]
fn ordinals_are_assigned_on_join_and_persisted_before_removal() {
    let mut observation = look(CHRONIK, 3, 1);
    observation.settings.founders = 5;
    (0..3).for_each(|server| {
        member_mut(&mut observation, server).number = Some(u16::try_from(server).unwrap() + 1)
    });
    let answers = |on_disk: &[(usize, u16)]| {
        Some(PersistedOrdinals {
            on_disk: on_disk
                .iter()
                .map(|(server, number)| (id(*server), *number))
                .collect(),
        })
    };
    observation.numbers = answers(&[(0, 6)]);
    assert_eq!(
        (step(&observation, 0).as_str(), waits(&observation)),
        ("", vec![("d".to_owned(), "number_unknown")])
    );
    observation.numbers = answers(&[(0, 6), (1, 3)]);
    let outcome = after_minutes(&observation, 0);
    assert_eq!(
        outcome.step.unwrap().change.to_string(),
        "admit d as number 7 as a voter"
    );
    observation.agents.remove(&id(3));
    agent_mut(&mut observation, 1).is_leaving = true;
    let wait = after_minutes(&observation, 0).waits.remove(&id(1)).unwrap();
    assert_eq!(
        wait,
        MembershipWaitReason::NumberNotKept {
            number: 6,
            have: 1,
            need: 2,
            without: [id(2)].into()
        }
    );
    observation.numbers = answers(&[(0, 6), (2, 6)]);
    assert_eq!(
        step(&observation, 0),
        "remove b, which is leaving permanently"
    );
    observation.numbers = answers(&[(0, u16::MAX), (1, 3)]);
    assert_eq!(
        ask(&observation, &OperatorRequest::Remove(member(0))),
        "refused: only 0 of 2 remaining voters have recorded that numeric server id 65535 must never be \
         reused: nothing to do while the voters' agents record the id; start those that are not alive"
    );
}

#[test]
fn plan_describes_steps_and_consequences() {
    let keyless = |kind, voters| {
        let mut observation = look(kind, voters, 1);
        observation.settings.has_group_key = false;
        observation
    };
    assert_eq!(
        ask(&keyless(ETCD, 3), &OperatorRequest::Add(id(3))),
        "first admit d as a learner, then start the server of d, then promote d to voter once it has caught up; 4 \
         voters tolerate no more failures than 3"
    );
    assert_eq!(
        ask(&keyless(CHRONIK, 1), &OperatorRequest::Add(id(1))),
        "first admit b as a voter, then start the server of b; 2 voters tolerate no more failures than 1; this \
         exceeds the --voters target of 1; after this step, the cluster has no quorum until the server of b is \
         running"
    );
    assert_eq!(ask(&keyless(ETCD, 3), &OperatorRequest::Add(id(0))), "done");
    assert_eq!(
        ask(&look(ETCD, 3, 0), &OperatorRequest::Remove(member(0))),
        "first remove a; this step changes the number of failures tolerated from 1 to 0; 2 voters tolerate no more \
         failures than 1"
    );
    assert_eq!(
        ask(&look(ETCD, 3, 0), &OperatorRequest::Remove(member(5))),
        "done"
    );
    assert_eq!(
        ask(&look(ETCD, 3, 1), &OperatorRequest::Replace(member(0))),
        "first admit d as a learner, then start the server of d, then remove a and promote d once it has caught up"
    );
}

#[test]
fn replacement_uses_learner_joiner_or_same_server_emptied() {
    let mut ready = look(ETCD, 3, 0);
    add(&mut ready, 3, false, ObservedHealth::CaughtUp);
    mark_down(&mut ready, 0, false);
    let replaced = ask(&ready, &OperatorRequest::Replace(member(0)));
    assert_eq!(
        replaced,
        "first remove a, then promote d to voter once it has caught up; 2 voters tolerate no more failures than 1"
    );
    ready.list.kind = ZOOKEEPER;
    assert_eq!(
        ask(&ready, &OperatorRequest::Replace(member(0))),
        "first remove a and promote d, in one change; this step changes the number of failures tolerated from 0 to 1"
    );
    member_mut(&mut ready, 3).seen = ObservedHealth::Up;
    assert_eq!(
        ask(&ready, &OperatorRequest::Replace(member(0))),
        "catching_up"
    );
    let mut lost = look(ETCD, 3, 0);
    mark_down(&mut lost, 0, false);
    agent_mut(&mut lost, 0).server = AgentServerState::Lost;
    lost.settings.has_group_key = false;
    assert_eq!(
        ask(&lost, &OperatorRequest::Replace(member(0))),
        "first remove a, then start the server of a, then promote a to voter once it has caught up; 2 voters tolerate \
         no more failures than 1; without a gossip key no server is admitted automatically, so run `chronik-agent \
         voters add a` after this step"
    );
    let mut without = look(CHRONIK, 3, 1);
    mark_down(&mut without, 0, true);
    assert_eq!(
        ask(&without, &OperatorRequest::Replace(member(0))),
        "first remove a, then admit d as a voter, then start the server of d; 2 voters tolerate no more failures than 1"
    );
}

#[test]
fn replacement_without_a_key_needs_a_sole_new_server() {
    let keyless = |new_servers| {
        let mut observation = look(ETCD, 3, new_servers);
        mark_down(&mut observation, 0, true);
        observation.settings.has_group_key = false;
        observation
    };
    let replace = OperatorRequest::Replace(member(0));

    let plan = ask(&keyless(1), &replace);
    assert!(
        plan.starts_with("first remove a, then start the server of d,"),
        "{plan}"
    );
    let refusal = ask(&keyless(2), &replace);
    assert!(refusal.starts_with("refused: several new"), "{refusal}");
    let refusal = ask(&keyless(0), &replace);
    assert!(refusal.starts_with("refused: no new server"), "{refusal}");

    // No countdown runs without a key, so the refusal of an addition names the replacement.
    assert_eq!(
        ask(&keyless(1), &OperatorRequest::Add(id(3))),
        "refused: voter a is gone and not replaced yet: start a, or replace it with \
         `chronik-agent voters replace a`"
    );
}

#[test]
fn refusal_states_cause_and_fix() {
    let down_voter = "voter b is down, and no voter can be safely added or removed while it is down and \
        the number of voters is odd: start b, or replace it with `chronik-agent voters replace b`";
    let mut one_down = look(CHRONIK, 3, 1);
    mark_down(&mut one_down, 1, false);
    assert_eq!(
        ask(&one_down, &OperatorRequest::Add(id(3))),
        format!("refused: {down_voter}")
    );
    assert_eq!(
        ask(&one_down, &OperatorRequest::Remove(member(0))),
        format!("refused: {down_voter}")
    );
    assert!(ask(&one_down, &OperatorRequest::Remove(member(1))).starts_with("first remove b"));
    let mut lost = one_down.clone();
    mark_down(&mut lost, 0, false);
    let too_few = "refused: 1 of 3 voters are up, too few to change the membership: first restore the quorum as \
        `chronik-agent status` advises";
    for request in [
        OperatorRequest::Add(id(3)),
        OperatorRequest::Remove(member(0)),
        OperatorRequest::Replace(member(0)),
    ] {
        assert_eq!(ask(&lost, &request), too_few);
    }
    assert_eq!(
        ask(&look(ETCD, 1, 0), &OperatorRequest::Remove(member(0))),
        "refused: it is the last voter: add another voter first, or stop it without --for-good"
    );
    assert_eq!(
        ask(&look(ETCD, 3, 0), &OperatorRequest::Replace(member(0))),
        "refused: no new server without data is waiting to replace a: start one with its agent, then retry"
    );
    assert!(
        ask(&look(ETCD, 3, 0), &OperatorRequest::Replace(member(5)))
            .starts_with("refused: member f is not in")
    );
    assert!(ask(&look(ETCD, 3, 0), &OperatorRequest::Add(id(5))).starts_with("refused: no agent "));
    let refused = |change: fn(&mut Agent)| {
        let mut observation = look(ETCD, 3, 1);
        change(agent_mut(&mut observation, 3));
        ask(&observation, &OperatorRequest::Add(id(3)))
    };
    assert!(
        refused(|agent| agent.role = Role::Observer).starts_with("refused: agent d is an observer")
    );
    assert!(
        refused(|agent| agent.liveness = AgentLiveness::AwayForAll(AbsenceReason::Left))
            .contains("d is not alive")
    );
    assert!(refused(|agent| agent.is_leaving = true).contains("d is leaving permanently"));
    assert!(refused(|agent| agent.is_proven = false).contains("has not proven"));
    assert!(
        refused(|agent| agent.server = AgentServerState::Begun)
            .contains("says whether the data must stay")
    );
    let mut learner = look(ETCD, 3, 0);
    add(&mut learner, 3, false, ObservedHealth::CaughtUp);
    assert!(
        ask(&learner, &OperatorRequest::Replace(member(3)))
            .starts_with("refused: d is not a voter, so it cannot be replaced")
    );
}

#[test]
fn reachable_voter_is_not_removed_when_its_agent_is_gone() {
    let mut observation = look(ETCD, 4, 0);
    mark_down(&mut observation, 0, true);
    member_mut(&mut observation, 0).seen = ObservedHealth::Up;
    assert_eq!(
        step(&observation, 60),
        "",
        "the leader can still reach the server"
    );
    let mut timers = AbsenceTimers::default();
    timers.observe(&observation, start());
    let steps = PolicyEvaluator::new(&observation, &timers, start()).allowed_steps();
    assert!(
        !steps
            .iter()
            .any(|step| matches!(step.change, Change::Remove(_, Removal::Gone)))
    );
}
