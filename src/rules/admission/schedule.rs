//! Times the causes of removals, and computes when each proposed change is due.

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use chronik_core::{bootstrap::ServerId, shared_state::RepairCause};

use super::{
    absence_timers::{MAX_OBSERVATION_GAP, STABILISATION_TIME},
    auto_replace,
    candidate::{Candidate, Timeout},
    layout::{LAYOUT_TIMEOUT, LayoutRules},
    policy::PolicyEvaluator,
    repair::RepairRules,
};

/// Time before a host's termination at which all waits end. It covers two removals and two elections several times.
pub(super) const DEADLINE_MARGIN: Duration = Duration::from_secs(60);
/// The shortest wait under a deadline. It lets a server restart.
const MIN_WAIT: Duration = Duration::from_secs(5);
/// The multiple of `--replace-failed` that [`Timeout::Extended`] lasts.
const EXTENSION: u32 = 3;
/// Minimum interval between two repairs, which gives the replacement time to join.
const MIN_REPAIR_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of repairs by one agent within [`RATE_WINDOW`]. Each one copies the whole data set to a new server.
/// Neither this limit nor the minimum interval delays a change that has no wait, or one that a termination makes
/// urgent.
const MAX_REPAIRS: usize = 10;
const RATE_WINDOW: Duration = Duration::from_secs(3600);

/// A proposed change with its times.
#[derive(Debug, Clone)]
pub struct Scheduled {
    /// The proposed change.
    pub candidate: Candidate,
    /// The time since which the cause has held.
    pub since: Instant,
    /// The earliest time at which it may be made.
    pub due: Instant,
}

/// How long each cause has held, and when this agent last made repairs.
#[derive(Debug, Clone, Default)]
pub(super) struct Schedule {
    causes: BTreeMap<CauseKey, CauseTimer>,
    recent_repairs: VecDeque<Instant>,
}

/// A cause, and the voter that it is about. The causes of layout changes name no voter.
type CauseKey = (Option<ServerId>, RepairCause);

/// The first and the latest observation of a cause.
#[derive(Debug, Clone, Copy)]
struct CauseTimer {
    since: Instant,
    last_seen: Instant,
}

/// Returns the cause whose timer counts. A server with a hung disk answers at some times and not at others.
fn timer_of(cause: RepairCause) -> RepairCause {
    if cause == RepairCause::Stalled {
        RepairCause::ServerDown
    } else {
        cause
    }
}

/// Returns the cause of each voter's fault, and that of the next layout change.
fn current_causes(policy: PolicyEvaluator<'_>) -> Vec<CauseKey> {
    let mut causes = Vec::new();

    let repair = RepairRules { policy };
    for (id, voter) in policy.observation.voters() {
        if let Some(cause) = repair.cause(id, voter) {
            causes.push((Some(id.clone()), timer_of(cause)));
        }
        if let Some((cause, _)) = auto_replace::proof_of_stop(&policy, voter) {
            causes.push((Some(id.clone()), cause));
        }
    }

    let layout_change = LayoutRules { policy }.candidate();
    if let Some(cause) = layout_change.and_then(|candidate| candidate.cause()) {
        causes.push((None, cause));
    }
    causes
}

/// Returns true if a cause that this observation does not show may only be hidden for a moment, so that its timer is
/// kept.
fn may_still_hold(key: &CauseKey, policy: &PolicyEvaluator<'_>) -> bool {
    match key {
        // A server in a crash loop is up at times.
        (Some(_), RepairCause::ServerDown) => true,
        (Some(id), _) => {
            let voter = policy.observation.list.members.get(id);
            voter.is_some_and(|voter| !voter.is_up())
        }
        // The wait for a layout change starts again if a voter goes down.
        (None, _) => policy.first_down(None).is_none(),
    }
}

/// Returns how long the cause of a change must have lasted, or `None` if the wait needs `--replace-failed` and that is
/// `never`.
fn timeout_of(candidate: &Candidate, policy: &PolicyEvaluator<'_>) -> Option<Duration> {
    let is_layout = candidate.cause().is_some_and(RepairCause::is_layout_change);
    let long_timeout = policy.observation.settings.replace_failed;

    // An explicit `--replace-failed` replaces the short timeouts of repairs, but not those of layout changes.
    let keeps_short_timeout = is_layout || !policy.facts.repair.is_timeout_explicit;
    match candidate.wait {
        Timeout::None => Some(Duration::ZERO),
        Timeout::Short(timeout) if keeps_short_timeout => Some(timeout),
        Timeout::Long(_) if is_layout => Some(long_timeout?.max(LAYOUT_TIMEOUT)),
        Timeout::Short(_) | Timeout::Long(_) => long_timeout,
        Timeout::Extended => Some(long_timeout?.saturating_mul(EXTENSION)),
    }
}

impl Schedule {
    /// Updates the timers. Each cause has its own, so a host that returns from a long reboot has time to start its server.
    pub(super) fn observe(&mut self, policy: PolicyEvaluator<'_>) {
        let now = policy.now;
        let current = current_causes(policy);

        // A cause that is still observed keeps its timer unless the observations have paused for long. One that is not
        // observed keeps it briefly, so that neither a missed status report nor a short run in a crash loop restarts
        // the timer.
        self.causes.retain(|key, timer| {
            let age = now.saturating_duration_since(timer.last_seen);
            if current.contains(key) {
                age <= MAX_OBSERVATION_GAP
            } else {
                may_still_hold(key, &policy) && age < STABILISATION_TIME
            }
        });

        for key in current {
            let since = self.causes.get(&key).map_or(now, |timer| timer.since);
            self.causes.insert(
                key,
                CauseTimer {
                    since,
                    last_seen: now,
                },
            );
        }
    }

    /// Returns a proposed change with the time since which its cause has held and the time at which it is due. A change
    /// without a wait is due now, regardless of the rate limit. Returns `None` if the change is never due, as with
    /// `--replace-failed never`.
    pub(super) fn time(
        &self,
        policy: &PolicyEvaluator<'_>,
        candidate: Candidate,
    ) -> Option<Scheduled> {
        let since = self.cause_since(&candidate).unwrap_or(policy.now);
        if matches!(
            candidate.wait,
            Timeout::None | Timeout::Short(Duration::ZERO)
        ) {
            return Some(Scheduled {
                candidate,
                since,
                due: policy.now,
            });
        }

        let mut due = since.checked_add(timeout_of(&candidate, policy)?)?;
        if let Some(rate_limited_until) = self.rate_limited_until() {
            due = due.max(rate_limited_until);
        }

        // If a running voter is about to be terminated and another will remain, the change is due `DEADLINE_MARGIN`
        // before that at the latest, whatever the timeout and the rate limit say. The deadline does not cut the wait
        // below `MIN_WAIT`.
        if let Some(deadline) = policy.deadline() {
            let with_margin = deadline.checked_sub(DEADLINE_MARGIN).unwrap_or(since);
            let latest = with_margin.max(since + MIN_WAIT);
            due = due.min(latest);
        }

        Some(Scheduled {
            candidate,
            since,
            due,
        })
    }

    /// Returns the time since which the cause of a removal has held.
    fn cause_since(&self, candidate: &Candidate) -> Option<Instant> {
        let (member, cause) = candidate.removes.as_ref()?;
        let voter = if cause.is_layout_change() {
            None
        } else {
            Some(member.id.clone())
        };

        let timer = self.causes.get(&(voter, timer_of(*cause)))?;
        Some(timer.since)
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
        let after_last = *self.recent_repairs.back()? + MIN_REPAIR_INTERVAL;
        if self.recent_repairs.len() < MAX_REPAIRS {
            return Some(after_last);
        }

        let after_window = *self.recent_repairs.front()? + RATE_WINDOW;
        Some(after_last.max(after_window))
    }
}
