//! Translates model states into input for the production membership change rules.

use std::time::{Duration, Instant};

use super::{parameters::Instance, state::ModelServerCondition};
use crate::admission::{
    AbsenceReason, Agent, AgentLiveness, AgentServerState, ClusterMemberList, ClusterObservation,
    Facts, ObservedHealth, ReconfigCapabilities, Settings,
    absence_timers::{AbsenceTimers, MAX_OBSERVATION_GAP},
    fixture::{agent, id, member, member_entry},
};

/// The model's `--replace-failed`. It equals the start timeout for added servers, so a few observations expire both.
const REPLACE_FAILED: Duration = MAX_OBSERVATION_GAP.saturating_mul(2);

/// Builds the observation that corresponds to these server conditions.
pub(super) fn build_observation(
    conditions: &[ModelServerCondition],
    instance: &Instance,
    kind: ReconfigCapabilities,
    version: u64,
) -> ClusterObservation {
    let mut observation = ClusterObservation {
        list: ClusterMemberList {
            kind,
            version: Some(version),
            members: std::collections::BTreeMap::new(),
        },
        agents: std::collections::BTreeMap::new(),
        settings: Settings {
            voters: instance.voter_limit.map(|max| max.try_into().unwrap()),
            founders: instance.voters,
            replace_failed: (!instance.never_replaced).then_some(REPLACE_FAILED),
            has_group_key: true,
        },
        numbers: None,
        facts: Facts::default(),
    };
    for (server, condition) in conditions.iter().enumerate() {
        if condition.is_voter() || condition.is_learner() {
            let seen = match condition {
                ModelServerCondition::CatchingUp => ObservedHealth::Up,
                ModelServerCondition::Learner => ObservedHealth::CaughtUp,
                up if up.is_up() => ObservedHealth::CaughtUp,
                _ => ObservedHealth::Down,
            };
            observation.list.members.insert(
                member(server),
                member_entry(server, condition.is_voter(), seen),
            );
        }
        observation
            .agents
            .extend(agent_for_server(server, *condition).map(|agent| (id(server), agent)));
    }
    observation
}

/// Returns the agent of a server in the given condition, or `None` if the server does not exist yet.
fn agent_for_server(server: usize, condition: ModelServerCondition) -> Option<Agent> {
    let server_state = match condition {
        ModelServerCondition::Absent => return None,
        ModelServerCondition::Joiner
        | ModelServerCondition::NewLearner
        | ModelServerCondition::Pending
        | ModelServerCondition::PendingDead => AgentServerState::Waiting,
        ModelServerCondition::DataLost => AgentServerState::Lost,
        ModelServerCondition::CatchingUp
        | ModelServerCondition::Down
        | ModelServerCondition::DownLong
        | ModelServerCondition::DeadLearner
        | ModelServerCondition::Learner
        | ModelServerCondition::RemovedBack
        | ModelServerCondition::RemovedLost
        | ModelServerCondition::Removed
        | ModelServerCondition::ServerDown
        | ModelServerCondition::UpAgain
        | ModelServerCondition::Voter
        | ModelServerCondition::Leaving
        | ModelServerCondition::Stopping
        | ModelServerCondition::Lost
        | ModelServerCondition::LostLong
        | ModelServerCondition::Ended
        | ModelServerCondition::RemovedVotes => AgentServerState::Begun,
    };
    let liveness = match condition {
        ModelServerCondition::Lost
        | ModelServerCondition::LostLong
        | ModelServerCondition::RemovedLost
        | ModelServerCondition::PendingDead
        | ModelServerCondition::DeadLearner => AgentLiveness::AwayForAll(AbsenceReason::Failed),
        ModelServerCondition::Down
        | ModelServerCondition::DownLong
        | ModelServerCondition::Removed => AgentLiveness::AwayForAll(AbsenceReason::Left),
        ModelServerCondition::Ended => AgentLiveness::AwayForAll(AbsenceReason::Retired),
        _ => AgentLiveness::Alive,
    };
    let is_leaving = condition == ModelServerCondition::Leaving;
    Some(Agent {
        liveness,
        is_leaving,
        ..agent(server, server_state)
    })
}

/// Returns the timers of an agent that has observed the cluster long enough for the timeouts to expire, and the time of
/// its last observation. If `fresh`, the agent has made only one observation.
pub(super) fn build_timers(
    conditions: &[ModelServerCondition],
    instance: &Instance,
    kind: ReconfigCapabilities,
    begin: Instant,
    fresh: bool,
) -> (AbsenceTimers, Instant) {
    let before: Vec<ModelServerCondition> = conditions
        .iter()
        .map(|condition| match condition {
            ModelServerCondition::Down | ModelServerCondition::Lost => ModelServerCondition::Voter,
            ModelServerCondition::UpAgain => ModelServerCondition::DownLong,
            other => *other,
        })
        .collect();
    let mut timers = AbsenceTimers::default();
    if !fresh {
        timers.observe(&build_observation(&before, instance, kind, 1), begin);
        timers.observe(
            &build_observation(&before, instance, kind, 1),
            begin + MAX_OBSERVATION_GAP,
        );
    }
    let now = begin + MAX_OBSERVATION_GAP * 2;
    timers.observe(&build_observation(conditions, instance, kind, 1), now);
    (timers, now)
}
