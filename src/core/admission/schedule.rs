//! Times the causes of removals, and computes when each proposed change is due.

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use super::{
    absence_timers::{MAX_OBSERVATION_GAP, STABILISATION_TIME},
    candidate::{Candidate, RepairCause, Timeout},
    layout::{LAYOUT_TIMEOUT, LayoutRules},
    policy::PolicyEvaluator,
    repair::RepairRules,
};
use crate::bootstrap::ServerId;

/// Time before a host's termination at which all waits end. It covers two removals and two elections several times.
pub(super) const DEADLINE_MARGIN: Duration = Duration::from_secs(60);
/// The shortest wait under a deadline. It lets a server restart.
const MIN_WAIT: Duration = Duration::from_secs(5);
/// The multiple of `--replace-failed` that [`Timeout::Extended`] lasts.
const EXTENSION: u32 = 3;
/// Minimum interval between two repairs, which gives the replacement time to join.
const MIN_REPAIR_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of repairs by one agent within [`RATE_WINDOW`]. Each one copies the whole data set to a new server.
const MAX_REPAIRS: usize = 10;
const RATE_WINDOW: Duration = Duration::from_secs(3600);

/// A proposed change with its times.
#[derive(Debug, Clone)]
pub(crate) struct Scheduled {
    pub(crate) candidate: Candidate,
    /// The time since which the cause has held.
    pub(crate) since: Instant,
    pub(crate) due: Instant,
}

/// How long each cause has held, and when this agent last made repairs.
#[derive(Debug, Clone, Default)]
pub(super) struct Schedule {
    /// The first and the latest observation of each cause. The causes of layout changes name no voter.
    causes: BTreeMap<(Option<ServerId>, RepairCause), (Instant, Instant)>,
    recent_repairs: VecDeque<Instant>,
}

/// Returns the cause whose timer counts. A server with a hung disk answers at some times and not at others.
fn timer_of(cause: RepairCause) -> RepairCause {
    if cause == RepairCause::Stalled {
        RepairCause::ServerDown
    } else {
        cause
    }
}

impl Schedule {
    /// Updates the timers. Each cause has its own, so a host that returns from a long reboot has time to start its server.
    pub(super) fn observe(&mut self, policy: PolicyEvaluator<'_>) {
        let PolicyEvaluator {
            observation, now, ..
        } = policy;
        let faults = observation.voters().filter_map(|(id, it)| {
            Some((
                Some(id.clone()),
                timer_of(RepairRules { policy }.cause(id, it)?),
            ))
        });
        let layout = LayoutRules { policy }
            .candidate()
            .and_then(|it| Some((None, it.cause()?)));
        let current: Vec<_> = faults.chain(layout).collect();
        self.causes.retain(|key, (_, seen)| {
            let age = now.saturating_duration_since(*seen);
            // Neither a missed status report nor a server that runs briefly in a crash loop restarts the timer.
            let may_persist = match key {
                (Some(_), RepairCause::ServerDown) => true,
                (Some(id), _) => observation
                    .list
                    .members
                    .get(id)
                    .is_some_and(|voter| !voter.is_up()),
                (None, _) => policy.first_down(None).is_none(),
            };
            if current.contains(key) {
                age <= MAX_OBSERVATION_GAP
            } else {
                may_persist && age < STABILISATION_TIME
            }
        });
        for key in current {
            self.causes.entry(key).or_insert((now, now)).1 = now;
        }
    }

    /// Returns the times of a proposed change, or `None` if it is never due.
    pub(super) fn time(
        &self,
        policy: &PolicyEvaluator<'_>,
        candidate: Candidate,
    ) -> Option<Scheduled> {
        let is_layout = candidate.cause().is_some_and(RepairCause::is_layout_change);
        let key = candidate
            .removes
            .as_ref()
            .map(|(it, cause)| ((!is_layout).then(|| it.id.clone()), timer_of(*cause)));
        let since = key
            .and_then(|key| self.causes.get(&key))
            .map_or(policy.now, |(since, _)| *since);
        let long = policy.observation.settings.replace_failed;
        let timeout = match candidate.wait {
            Timeout::None | Timeout::Short(Duration::ZERO) => {
                return Some(Scheduled {
                    candidate,
                    since,
                    due: policy.now,
                });
            }
            Timeout::Short(timeout) if is_layout || !policy.facts.repair.is_timeout_explicit => {
                timeout
            }
            Timeout::Long(_) if is_layout => long?.max(LAYOUT_TIMEOUT),
            Timeout::Short(_) | Timeout::Long(_) => long?,
            Timeout::Extended => long?.saturating_mul(EXTENSION),
        };
        let usual = since
            .checked_add(timeout)?
            .max(self.rate_limited_until().unwrap_or(since));
        let latest = policy.deadline().map(|at| {
            at.checked_sub(DEADLINE_MARGIN)
                .unwrap_or(since)
                .max(since + MIN_WAIT)
        });
        Some(Scheduled {
            candidate,
            since,
            due: latest.map_or(usual, |latest| usual.min(latest)),
        })
    }

    /// Counts a repair towards the rate limit.
    pub(super) fn record(&mut self, now: Instant) {
        self.recent_repairs.push_back(now);
        if self.recent_repairs.len() > MAX_REPAIRS {
            self.recent_repairs.pop_front();
        }
    }

    /// Returns the earliest time at which the rate limit allows another repair.
    fn rate_limited_until(&self) -> Option<Instant> {
        let after_last = self
            .recent_repairs
            .back()
            .map(|last| *last + MIN_REPAIR_INTERVAL);
        let oldest = self
            .recent_repairs
            .front()
            .filter(|_| self.recent_repairs.len() == MAX_REPAIRS);
        after_last.max(oldest.map(|oldest| *oldest + RATE_WINDOW))
    }
}
