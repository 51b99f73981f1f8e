//! Tracks how long each voter has been dead, and how long each added member has failed to start.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use chronik_core::bootstrap::ServerId;

use super::{member_list::ClusterMemberEntry, policy_input::ClusterObservation};

/// Longest pause between two observations of the cluster that still counts as continuous monitoring. After a longer
/// pause, the timers that track how long members have been down restart, because a member may have recovered unnoticed.
/// Observations normally come every few seconds, so a few may be missed.
pub(super) const MAX_OBSERVATION_GAP: Duration = Duration::from_secs(60);
/// Time for which a member must be healthy before its timer is reset. It equals the default server stabilisation time of
/// Consul's autopilot.
pub(super) const STABILISATION_TIME: Duration = Duration::from_secs(10);

/// Timers that record since when each member has continuously been dead or not started, according to this agent's
/// observations.
#[derive(Debug, Clone, Default)]
pub(super) struct AbsenceTimers {
    last_observed: Option<Instant>,
    /// The time since which each dead voter has been dead.
    dead: BTreeMap<ServerId, Instant>,
    /// The time since which each learner has been down, and each added voter has been waiting for its first start.
    not_up: BTreeMap<ServerId, Instant>,
    /// The start and the latest observation of each learner's recent outage.
    learner_outages: BTreeMap<ServerId, (Instant, Instant)>,
}

impl AbsenceTimers {
    /// Updates the timers from a new observation of the cluster. A member's timer keeps running while that member is
    /// still dead or has still not started, and is cleared otherwise. A learner that is seen down again within
    /// `STABILISATION_TIME` gets its old timer back, so that a crash loop counts as one outage.
    pub(super) fn observe(&mut self, observation: &ClusterObservation, now: Instant) {
        let is_continuous = self
            .last_observed
            .is_some_and(|last| now.saturating_duration_since(last) <= MAX_OBSERVATION_GAP);
        // After a long pause in the observations, a member may have recovered unnoticed, so the timers start again.
        if !is_continuous {
            self.dead.clear();
            self.not_up.clear();
        }
        self.last_observed = Some(now);

        self.not_up = carry_over_timers(&self.not_up, observation, now, |id, member| {
            // This timer covers a learner that is down, and a voter that has never started. A voter keeps that status
            // until it is up or the member list shows that it has run, even if its agent reports a start in the
            // meantime.
            let was_unstarted = self.not_up.contains_key(id) && member.has_run != Some(true);
            let is_unstarted = was_unstarted || observation.has_never_run(member);
            !member.is_up() && (!member.is_voter || is_unstarted)
        });
        self.dead = carry_over_timers(&self.dead, observation, now, |_, member| {
            member.is_voter && observation.is_dead(member)
        });
        self.extend_learner_outages(observation, now);
    }

    /// Continues the timer of a learner that was up only briefly, so that one in a crash loop is removed too.
    fn extend_learner_outages(&mut self, observation: &ClusterObservation, now: Instant) {
        self.learner_outages.retain(|id, (_, last_seen_down)| {
            let is_recent = now.saturating_duration_since(*last_seen_down) < STABILISATION_TIME;
            is_recent && observation.list.members.contains_key(id)
        });

        for (id, _) in observation.learners() {
            let Some(down_since) = self.not_up.get_mut(id) else {
                continue;
            };
            if let Some((outage_start, _)) = self.learner_outages.get(id) {
                *down_since = *outage_start;
            }
            self.learner_outages.insert(id.clone(), (*down_since, now));
        }
    }

    /// Returns the time since which a voter has been dead, or `None` if it is not.
    pub(super) fn dead_since(&self, member: &ServerId) -> Option<Instant> {
        self.dead.get(member).copied()
    }

    /// Returns the time since which an added voter has been waiting to start, or a learner has been down.
    pub(super) fn not_up_since(&self, member: &ServerId) -> Option<Instant> {
        self.not_up.get(member).copied()
    }
}

/// Returns, for each member that satisfies `condition`, the time since which it has done so. Members that
/// already have a time in `before` keep it, and the others get `now`.
fn carry_over_timers(
    before: &BTreeMap<ServerId, Instant>,
    observation: &ClusterObservation,
    now: Instant,
    condition: impl Fn(&ServerId, &ClusterMemberEntry) -> bool,
) -> BTreeMap<ServerId, Instant> {
    let mut timers = BTreeMap::new();
    for (id, member) in &observation.list.members {
        if condition(id, member) {
            let since = before.get(id).copied().unwrap_or(now);
            timers.insert(id.clone(), since);
        }
    }
    timers
}
