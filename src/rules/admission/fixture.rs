//! Builds cluster observations for tests. Server 0 is named `a`, server 1 `b`, and so on.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use chronik_core::{
    bootstrap::ServerId,
    node::{NodeId, Role},
    shared_state::RepairCause,
};

use crate::admission::{
    AbsenceReason, Agent, AgentLiveness, AgentServerState, ClusterMemberEntry, ClusterMemberList,
    ClusterObservation, Decider, Facts, Hold, ObservedHealth, PolicyOutcome, ReconfigCapabilities,
    Scheduled, Settings, Step, Timeout,
};

/// Capabilities of etcd: at most one learner, and no new learner while a voter is down.
pub(crate) const ETCD: ReconfigCapabilities = ReconfigCapabilities {
    learner_room: 1,
    can_swap: false,
    admits_beside_the_dead: false,
};
/// Capabilities of ZooKeeper: unlimited learners, and atomic removal plus promotion.
pub(crate) const ZOOKEEPER: ReconfigCapabilities = ReconfigCapabilities {
    learner_room: usize::MAX,
    can_swap: true,
    admits_beside_the_dead: true,
};
/// Capabilities of Chronik: no learners.
pub(crate) const CHRONIK: ReconfigCapabilities = ReconfigCapabilities {
    learner_room: 0,
    can_swap: false,
    admits_beside_the_dead: true,
};

/// Returns an arbitrary start time for a test.
#[expect(
    clippy::disallowed_methods,
    reason = "tests need an arbitrary start time"
)]
pub(crate) fn start() -> Instant {
    Instant::now()
}

pub(crate) fn id(server: usize) -> NodeId {
    let mut bytes = [7; 16];
    bytes[15] = u8::try_from(server).unwrap();
    bytes.try_into().unwrap()
}

pub(crate) fn letter(server: usize) -> String {
    char::from(b'a' + u8::try_from(server).unwrap()).to_string()
}

pub(crate) fn member(server: usize) -> ServerId {
    letter(server).try_into().unwrap()
}

/// Returns a live, authenticated agent whose local server is in the given state.
pub(crate) fn agent(server: usize, state: AgentServerState) -> Agent {
    Agent {
        name: letter(server),
        liveness: AgentLiveness::Alive,
        role: Role::Server,
        server: state,
        is_proven: true,
        is_leaving: false,
        address: None,
    }
}

/// Returns a member list entry that is linked to the agent with the same index.
pub(crate) fn member_entry(
    server: usize,
    is_voter: bool,
    seen: ObservedHealth,
) -> ClusterMemberEntry {
    ClusterMemberEntry {
        name: letter(server),
        node: Some(id(server)),
        is_voter,
        seen,
        has_run: None,
        address: None,
        number: None,
    }
}

/// Returns an observation of `voters` running voters and `joiners` waiting servers, with a gossip encryption key set.
pub(crate) fn look(
    kind: ReconfigCapabilities,
    voters: usize,
    joiners: usize,
) -> ClusterObservation {
    let member_of = |server| {
        (
            member(server),
            member_entry(server, true, ObservedHealth::CaughtUp),
        )
    };
    let state = |server| {
        if server < voters {
            AgentServerState::Begun
        } else {
            AgentServerState::Waiting
        }
    };
    ClusterObservation {
        list: ClusterMemberList {
            kind,
            version: Some(7),
            members: (0..voters).map(member_of).collect(),
        },
        agents: (0..voters + joiners)
            .map(|server| (id(server), agent(server, state(server))))
            .collect(),
        settings: Settings {
            voters: None,
            founders: voters,
            replace_failed: Some(Duration::from_secs(600)),
            has_group_key: true,
        },
        numbers: None,
        facts: Facts::default(),
    }
}

/// Marks a member as unreachable from the leader. If `is_gone`, all agents also see its agent as having left.
pub(crate) fn mark_down(observation: &mut ClusterObservation, server: usize, is_gone: bool) {
    observation
        .list
        .members
        .get_mut(&member(server))
        .unwrap()
        .seen = ObservedHealth::Down;
    if is_gone {
        observation.agents.get_mut(&id(server)).unwrap().liveness =
            AgentLiveness::AwayForAll(AbsenceReason::Left);
    }
}

/// Returns the first change that needs no wait, and why the other servers wait.
pub(crate) fn decide(
    decider: &mut Decider,
    observation: &ClusterObservation,
    now: Instant,
) -> (PolicyOutcome, BTreeMap<NodeId, Hold>) {
    let schedule = decider.schedule(observation, now);
    let immediate = schedule
        .into_iter()
        .find(|scheduled| scheduled.candidate.wait == Timeout::None);
    let step = immediate.map(|scheduled| Step {
        change: scheduled.candidate.change,
        on_version: observation.list.version,
    });
    decider.waits(step, observation, now)
}

/// Returns the next repair or layout change, due or not. It skips the removal of a new member that is not ready.
pub(crate) fn next_repair(
    decider: &mut Decider,
    observation: &ClusterObservation,
    now: Instant,
) -> Option<(RepairCause, Scheduled)> {
    decider
        .schedule(observation, now)
        .into_iter()
        .find_map(|scheduled| {
            let cause = scheduled.candidate.cause()?;
            (cause != RepairCause::NotReady).then_some((cause, scheduled))
        })
}
