//! Makes a voter that leaves permanently hand its vote to a successor first, so the voter count stays at its target
//! even if several hosts leave at once.

use std::time::{Duration, Instant};

use chronik_core::{bootstrap::ServerId, node::NodeId};

use super::{
    absence_timers::MAX_OBSERVATION_GAP,
    policy::{PolicyEvaluator, STARTUP_TIMEOUT},
    schedule::DEADLINE_MARGIN,
};

/// Returns the agent whose server must become a voter before the running voter `leaver` is removed. In order of
/// preference, that is a learner that is ready, one that is catching up, or a waiting host. Returns `None` if the
/// removal need not wait for one, or if there is none.
pub(super) fn successor(policy: &PolicyEvaluator<'_>, leaver: &ServerId) -> Option<NodeId> {
    let PolicyEvaluator {
        observation,
        facts,
        tally,
        now,
        ..
    } = *policy;
    let leaver = observation.list.members.get(leaver)?;
    if !leaver.is_voter || !leaver.is_up() {
        return None;
    }

    // A single voter without learners gets no successor, because adding a second voter that has yet to start would
    // suspend the quorum. A cluster with more voters than its limit needs none.
    let can_grow = observation.list.kind.has_learners() || tally.voters > 1;
    let has_surplus_voter = tally.voters > observation.max_voters();
    if !can_grow || has_surplus_voter {
        return None;
    }

    if let Some(spare) = policy
        .promotable_learners()
        .find_map(|(_, learner)| learner.node)
    {
        return Some(spare);
    }

    // If the leaver's host is about to be terminated, there is no time for another server to catch up. The last voter
    // waits anyway, because it cannot leave without a successor.
    let deadline = leaver.node.and_then(|node| facts.deadlines.get(&node));
    let is_out_of_time = deadline.is_some_and(|at| *at <= now + DEADLINE_MARGIN);
    if is_out_of_time && tally.voters > 1 {
        return None;
    }

    promising_learner(policy).or_else(|| policy.reliable_joiner().map(|(node, _)| node))
}

/// Returns the agent of a learner that can be expected to catch up: the agent is alive and not leaving, and the learner
/// is not slow, has not recently failed to join, and is not barred from promotion.
fn promising_learner(policy: &PolicyEvaluator<'_>) -> Option<NodeId> {
    let PolicyEvaluator {
        observation, facts, ..
    } = *policy;
    for (id, learner) in observation.learners() {
        let Some(node) = learner.node else {
            continue;
        };

        let agent = observation.agents.get(&node);
        let is_staying = agent.is_some_and(|agent| agent.is_alive() && !agent.is_leaving);
        let has_trouble = facts.learners.slow.contains(id)
            || facts.failed_joins.contains_key(&node)
            || facts.promotion_hold(Some(node)).is_some();
        if is_staying && !has_trouble {
            return Some(node);
        }
    }
    None
}

/// Limits how long departures wait for a successor whose server does not start.
#[derive(Debug, Clone, Default)]
pub(super) struct SuccessionTimer {
    /// The time since which no successor has been running, and the time of the latest departure request.
    stalled: Option<(Instant, Instant)>,
}

impl SuccessionTimer {
    /// Records a departure request, and returns true if it should still wait for a successor. The wait ends once no
    /// successor has been running for [`STARTUP_TIMEOUT`].
    pub(super) fn should_wait(&mut self, policy: &PolicyEvaluator<'_>) -> bool {
        let PolicyEvaluator {
            observation,
            tally,
            now,
            ..
        } = *policy;
        let age = |at: Instant| -> Duration { now.saturating_duration_since(at) };

        // A successor runs either as a learner or, once it has its vote, as a voter beyond the limit.
        let has_running_learner = observation.learners().any(|(_, learner)| learner.is_up());
        let has_running_successor = has_running_learner || tally.up > observation.max_voters();

        // The timer restarts while a successor runs, and after a pause in the requests.
        let mut stalled_since = now;
        if let Some((since, last_request)) = self.stalled
            && !has_running_successor
            && age(last_request) <= MAX_OBSERVATION_GAP
        {
            stalled_since = since;
        }
        self.stalled = Some((stalled_since, now));

        age(stalled_since) < STARTUP_TIMEOUT
    }
}
