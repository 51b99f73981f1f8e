//! Model checks of the safeguards, against the shipped rules.
//!
//! - Unknown members: in every bounded cluster and for every set of members whose state is hidden, a change must be one
//!   that the rules also allow when they know the truth. The main model check then covers its safety.
//! - Replication: in every order of removals, admissions, copies and one crash, a copy of the data survives.

use std::{collections::BTreeSet, time::Instant};

use crate::admission::{
    AbsenceReason, AgentLiveness, Change, ClusterObservation, Decider, MembershipWaitReason,
    ObservedHealth, OperatorRequest, RequestEvaluation, Safeguards,
    absence_timers::MAX_OBSERVATION_GAP,
    fixture::{self, CHRONIK, ETCD, ZOOKEEPER, id, member, member_entry},
    policy::PolicyEvaluator,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    None,
    UnknownIsDown,
    UnknownIsUp,
    IgnoreReplication,
}

/// Observes `observation` until every timeout has expired.
fn observe_past_timeouts(observation: &ClusterObservation) -> (Decider, Instant) {
    let (mut decider, mut now) = (Decider::default(), fixture::start());
    for _ in 0..3 {
        now += MAX_OBSERVATION_GAP;
        decider.timers.observe(&observation.assume_up(), now);
    }
    (decider, now)
}

/// Every cluster of two to five voters, with a joining server and optionally a learner, as it is and as the leader
/// observes it. Each member except the leader is up or down, hidden or not, with its agent alive or failed.
fn clusters() -> impl Iterator<Item = (ClusterObservation, ClusterObservation)> {
    let shapes = [ETCD, ZOOKEEPER, CHRONIK].into_iter().flat_map(|kind| {
        let sizes = [(2, 0), (3, 0), (3, 1), (4, 0), (4, 1), (5, 0)].into_iter();
        sizes
            .filter(move |(_, learners)| *learners <= kind.learner_room)
            .map(move |size| (kind, size))
    });
    shapes.flat_map(|(kind, (voters, learners))| {
        let members = voters + learners;
        (0..1_usize << (3 * (members - 1))).map(move |bits| {
            let has = |server: usize, bit: usize| bits >> (3 * (server - 1) + bit) & 1 == 1;
            let mut truth = fixture::look(kind, members, 1);
            truth.settings.replace_failed = Some(MAX_OBSERVATION_GAP);
            for server in 1..members {
                let seen = if has(server, 0) {
                    ObservedHealth::Down
                } else {
                    ObservedHealth::CaughtUp
                };
                truth
                    .list
                    .members
                    .insert(member(server), member_entry(server, server < voters, seen));
                if has(server, 1) {
                    truth.agents.get_mut(&id(server)).unwrap().liveness =
                        AgentLiveness::AwayForAll(AbsenceReason::Failed);
                }
            }
            let mut observed = truth.clone();
            for server in (1..members).filter(|server| has(*server, 2)) {
                fixture::mark_down(&mut observed, server, false);
                observed
                    .facts
                    .safeguards
                    .unknown
                    .insert(member(server), "permission denied".to_owned());
            }
            (truth, observed)
        })
    })
}

/// Returns the first change or advice that the true state does not justify.
fn find_unjustified_change(mutant: Mutant) -> Option<String> {
    clusters().find_map(|(truth, observed)| {
        let mut observation = match mutant {
            Mutant::UnknownIsUp => observed.assume_up(),
            _ => observed,
        };
        if matches!(mutant, Mutant::UnknownIsDown | Mutant::UnknownIsUp) {
            observation.facts.safeguards.unknown.clear();
        }
        let safeguards = &observation.facts.safeguards;
        let (mut informed, then) = observe_past_timeouts(&truth);
        let allowed = PolicyEvaluator::new(&truth, &informed.timers, then).allowed_steps();
        let (mut decider, now) = observe_past_timeouts(&observation);
        let (outcome, _) = fixture::decide(&mut decider, &observation, now);
        if let Some(step) = outcome.step.filter(|step| !allowed.contains(step)) {
            return Some(format!("{} with {safeguards:?} in {truth:?}", step.change));
        }
        if truth.tally().has_quorum()
            && outcome
                .waits
                .values()
                .any(|it| matches!(it, MembershipWaitReason::QuorumLost { .. }))
        {
            return Some(format!(
                "false loss of quorum with {safeguards:?} in {truth:?}"
            ));
        }
        let joining = id(truth.list.members.len());
        [
            OperatorRequest::Remove(member(0)),
            OperatorRequest::Remove(member(1)),
            OperatorRequest::Replace(member(1)),
            OperatorRequest::Add(joining),
        ]
        .into_iter()
        .find(|ask| {
            matches!(
                decider.request(ask, &observation, now),
                Ok(Ok(RequestEvaluation::Does(_)))
            ) && !matches!(
                informed.request(ask, &truth, then).unwrap(),
                Ok(RequestEvaluation::Does(_))
            )
        })
        .map(|ask| format!("{ask:?} with {safeguards:?} in {truth:?}"))
    })
}

#[test]
fn unknown_member_never_justifies_a_change() {
    assert_eq!(find_unjustified_change(Mutant::None), None);
    assert!(find_unjustified_change(Mutant::UnknownIsDown).is_some());
    assert!(find_unjustified_change(Mutant::UnknownIsUp).is_some());
}

#[test]
fn dead_voter_is_replaced_if_unknown_member_makes_no_difference() {
    let mut observation = fixture::look(CHRONIK, 5, 1);
    observation.settings.replace_failed = Some(MAX_OBSERVATION_GAP);
    [3, 4]
        .into_iter()
        .for_each(|server| fixture::mark_down(&mut observation, server, true));
    observation.facts.safeguards = Safeguards {
        unknown: [(member(3), String::new())].into(),
        ..Safeguards::default()
    };
    let (mut decider, now) = observe_past_timeouts(&observation);
    let (outcome, _) = fixture::decide(&mut decider, &observation, now);
    assert!(
        matches!(outcome.step.unwrap().change, Change::Remove(voter, _) if voter.id == member(4))
    );
}

/// A host in the replication model.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Host {
    Joining,
    Empty,
    Replica,
    Crashed,
    Removed,
}

/// Three original hosts and their three successors, and whether one has crashed.
type Fleet = ([Host; 6], bool);

/// Returns the states one event after `fleet`. The operator asks to remove any original host whenever there are three
/// voters.
fn successors((hosts, crashed): Fleet, mutant: Mutant) -> Vec<Fleet> {
    let mut observation = fixture::look(CHRONIK, 3, 3);
    observation.settings.replace_failed = Some(MAX_OBSERVATION_GAP);
    for (server, host) in hosts.into_iter().enumerate() {
        observation.list.members.insert(
            member(server),
            member_entry(server, true, ObservedHealth::CaughtUp),
        );
        match host {
            Host::Crashed => fixture::mark_down(&mut observation, server, true),
            Host::Joining | Host::Removed => drop(observation.list.members.remove(&member(server))),
            Host::Empty | Host::Replica => {}
        }
    }
    observation.agents.retain(|node, _| {
        (0..6).any(|server| id(server) == *node && hosts[server] != Host::Removed)
    });
    let pending = hosts.contains(&Host::Empty) && mutant != Mutant::IgnoreReplication;
    observation.facts.safeguards = Safeguards {
        replication_pending: pending.then(String::new),
        ..Safeguards::default()
    };
    let (mut decider, now) = observe_past_timeouts(&observation);
    let mut steps = Vec::from_iter(fixture::decide(&mut decider, &observation, now).0.step);
    for server in (0..3).filter(|_| observation.tally().voters == 3) {
        if let Ok(Ok(RequestEvaluation::Does(plan))) =
            decider.request(&OperatorRequest::Remove(member(server)), &observation, now)
        {
            steps.push(plan.step);
        }
    }
    let mut next = Vec::new();
    for (server, host) in hosts.into_iter().enumerate() {
        let changed = steps.iter().filter_map(|step| match &step.change {
            Change::Remove(voter, _) if voter.id == member(server) => Some(Host::Removed),
            Change::AdmitVoter(joining) if joining.node == id(server) => Some(Host::Empty),
            _ => None,
        });
        let copied =
            (host == Host::Empty && hosts.contains(&Host::Replica)).then_some(Host::Replica);
        let crash =
            (matches!(host, Host::Empty | Host::Replica) && !crashed).then_some(Host::Crashed);
        for new in changed.chain(copied).chain(crash) {
            let mut hosts = hosts;
            hosts[server] = new;
            next.push((hosts, crashed || new == Host::Crashed));
        }
    }
    next
}

fn reachable(mutant: Mutant) -> BTreeSet<Fleet> {
    let first = std::array::from_fn(|server| {
        if server < 3 {
            Host::Replica
        } else {
            Host::Joining
        }
    });
    let (mut seen, mut queue) = (BTreeSet::new(), vec![(first, false)]);
    while let Some(fleet) = queue.pop() {
        if seen.insert(fleet) {
            queue.extend(successors(fleet, mutant));
        }
    }
    seen
}

#[test]
fn replacing_every_host_keeps_a_copy_of_the_data() {
    let is_lost = |(hosts, _): &&Fleet| !hosts.contains(&Host::Replica);
    let states = reachable(Mutant::None);
    assert_eq!(states.iter().find(is_lost), None);
    assert!(
        states
            .iter()
            .any(|(hosts, _)| hosts[3..] == [Host::Replica; 3]),
        "the replacement can finish"
    );
    assert_ne!(
        reachable(Mutant::IgnoreReplication).iter().find(is_lost),
        None
    );
}
