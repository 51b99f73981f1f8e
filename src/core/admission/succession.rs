//! Makes a voter that leaves permanently hand its vote to a successor first, so the voter count stays at its target
//! even if several hosts leave at once.

use std::time::{Duration, Instant};

use super::{
    absence_timers::MAX_OBSERVATION_GAP,
    policy::{PolicyEvaluator, STARTUP_TIMEOUT},
    schedule::DEADLINE_MARGIN,
};
use crate::{bootstrap::ServerId, node::NodeId};

/// Returns the server that must become a voter before the running voter `leaver` is removed, if there is one.
pub(super) fn successor(policy: &PolicyEvaluator<'_>, leaver: &ServerId) -> Option<NodeId> {
    let observation = policy.observation;
    let is_running_voter = observation
        .list
        .members
        .get(leaver)
        .is_some_and(|it| it.is_voter && it.is_up());
    // Adding a second voter that has yet to start would suspend the quorum.
    let can_grow = observation.list.kind.has_learners() || policy.tally.voters > 1;
    if !is_running_voter || !can_grow || policy.tally.voters > observation.max_voters() {
        return None;
    }
    let ready = policy
        .promotable_learners()
        .find_map(|(_, learner)| learner.node);
    let deadline = observation.list.members[leaver]
        .node
        .and_then(|node| policy.facts.deadlines.get(&node));
    // The last voter cannot leave without a successor, however late it is.
    if policy.tally.voters > 1 && deadline.is_some_and(|at| *at <= policy.now + DEADLINE_MARGIN) {
        return ready;
    }
    let may_succeed = |node: &NodeId| {
        observation
            .agents
            .get(node)
            .is_some_and(|agent| agent.is_alive() && !agent.is_leaving)
            && !policy.facts.failed_joins.contains_key(node)
            && policy.facts.promotion_hold(Some(*node)).is_none()
    };
    let learners = observation
        .learners()
        .filter(|(id, _)| !policy.facts.learners.slow.contains(id));
    let learner = learners
        .filter_map(|(_, learner)| learner.node)
        .find(may_succeed);
    ready
        .or(learner)
        .or_else(|| policy.reliable_joiner().map(|(node, _)| node))
}

/// Limits how long departures wait for a successor whose server does not start.
#[derive(Debug, Clone, Default)]
pub(super) struct SuccessionTimer {
    /// The time since which no successor has been running, and the time of the latest departure request.
    stalled: Option<(Instant, Instant)>,
}

impl SuccessionTimer {
    /// Records a departure request, and returns true if it should still wait for a successor.
    pub(super) fn should_wait(&mut self, policy: &PolicyEvaluator<'_>) -> bool {
        let (observation, now) = (policy.observation, policy.now);
        let is_progressing = observation.learners().any(|(_, learner)| learner.is_up())
            || policy.tally.up > observation.max_voters();
        let age = |at: Instant| -> Duration { now.saturating_duration_since(at) };
        let stalled = self
            .stalled
            .filter(|(_, last)| !is_progressing && age(*last) <= MAX_OBSERVATION_GAP);
        let since = stalled.map_or(now, |(since, _)| since);
        self.stalled = Some((since, now));
        age(since) < STARTUP_TIMEOUT
    }
}
