//! Decides whether a removal of the local server was meant to keep it out of the cluster.
//!
//! The history of membership changes says so. It has no record of intent if the
//! server's own tool made the change. Only then does timing decide: a failed server is replaced after some time out of
//! service, so a removal that comes sooner was requested, unless it was expected as a layout change.

use std::time::{Duration, Instant};

use chronik_core::{
    bootstrap::{Decision, Reason},
    membership::Membership,
    node::NodeId,
    shared_state::{RepairCause, SharedState},
};

use super::POLL_INTERVAL;
use crate::survivors::Position;

/// The longest time from the server's last poll as a member until this agent learns of a requested removal. It covers
/// an election, a poll by the leader's agent and gossip, and is shorter than every default replacement timeout.
const NOTICE_WINDOW: Duration = Duration::from_secs(8);
/// The lower limit on that window if `--replace-failed` is very short.
const MIN_NOTICE_WINDOW: Duration = Duration::from_secs(4);

#[derive(Debug, Default)]
pub struct RemovalIntent {
    service: ServiceHistory,
    /// The time since which the server has been in service although a removal is recorded.
    back_since: Option<Instant>,
    /// The last time at which a scale-down or a move between zones was about to remove the local server.
    planned_at: Option<Instant>,
}

#[derive(Debug, Clone, Copy)]
pub struct Facts<'a> {
    pub me: NodeId,
    pub membership: &'a Membership,
    pub decision: &'a Decision,
    pub shared: &'a SharedState,
    /// True if the local server responded to the last poll, and named a leader if its kind can.
    pub serves: bool,
    /// True if the leader's agent has recently said whether the local server is a member.
    pub has_admission_status: bool,
    pub replace_failed: Option<Duration>,
}

/// What to do with the record that keeps the server out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordChange {
    Write,
    Clear,
}

impl RemovalIntent {
    /// Returns whether to write or clear the local record that keeps a removed server out of the cluster, or `None` to
    /// leave it as it is. `is_recorded` tells whether that record exists.
    ///
    /// This must be called about every second, because a longer gap counts as a pause of the host.
    pub fn observe(
        &mut self,
        facts: Facts<'_>,
        is_recorded: impl Fn() -> bool,
        now: Instant,
    ) -> Option<RecordChange> {
        // The bootstrap decision has a group only if it allows the server to run.
        let group = facts.decision.group();
        if let Some(group) = group {
            self.service.is_spare = !group.me.voter;
        }

        // No voter list names a spare. If it was once a voter, the decision therefore calls it removed whenever the
        // leader's agent is silent.
        let intent = facts.shared.history.keeps_out(facts.me);
        let is_unconfirmed =
            self.service.is_spare && !facts.has_admission_status && intent.is_none();

        let is_in_service = facts.serves && (group.is_some() || is_unconfirmed);
        if is_in_service && is_recorded() {
            self.back_since.get_or_insert(now);
        } else {
            self.back_since = None;
        }
        // A scale-down or a move between zones removes a running server too, but must not be taken for a request.
        if is_layout_removal_planned(facts) {
            self.planned_at = Some(now);
        }

        // This is `NOTICE_WINDOW`, or less if `--replace-failed` is so short that a repair could come that soon.
        let window = notice_window(facts.replace_failed);
        self.service.tick(now, window);

        // A server that stays in service for longer than the news of a removal takes has been added again.
        if is_in_service {
            self.service.record(now, window);
            let is_back = self
                .back_since
                .is_some_and(|since| now - since > NOTICE_WINDOW);
            return is_back.then_some(RecordChange::Clear);
        }

        // The server is out of service. The record changes only if the bootstrap decision gives a removal as the
        // reason.
        let reasons = facts.decision.reasons();
        let is_removed = reasons
            .iter()
            .any(|reason| matches!(reason, Reason::RemovedVoter { .. }));
        if !is_removed || is_unconfirmed {
            return None;
        }

        // Taking the service history resets it, so the timing is judged only once, when the removal is first seen.
        let service = std::mem::take(&mut self.service);
        let was_planned = self
            .planned_at
            .is_some_and(|at| now - at <= 2 * NOTICE_WINDOW);
        let seems_requested =
            service.was_running(now, window) && !is_removed_by_recovery(facts) && !was_planned;

        // The shared history decides if it records the intent of the removal (`Some`). Otherwise, the timing does.
        match intent {
            // `Some(true)` means that the server was removed on request while it was running.
            None if seems_requested => Some(RecordChange::Write),
            Some(true) if !is_recorded() => Some(RecordChange::Write),
            // The history says that the server may return, which corrects an earlier guess from the timing.
            Some(false) if is_recorded() => Some(RecordChange::Clear),
            None | Some(_) => None,
        }
    }
}

/// Returns the time after the server's last service within which a removal is too soon to be a repair.
fn notice_window(replace_failed: Option<Duration>) -> Duration {
    // The result of the last poll stays visible for one interval after the server has failed.
    let timeout = replace_failed.unwrap_or(Duration::MAX);
    timeout
        .saturating_sub(POLL_INTERVAL)
        .clamp(MIN_NOTICE_WINDOW, NOTICE_WINDOW)
}

/// Returns true if a recovery has dropped the local server, or its data has diverged since one.
fn is_removed_by_recovery(facts: Facts<'_>) -> bool {
    let me = facts.membership.members.get(&facts.me);
    let position = me.and_then(Position::of);
    position.is_some_and(|position| position == Position::Dropped || position.has_diverged())
}

/// Returns true if the latest verdict plans to remove the local server in a scale-down or a move between zones.
fn is_layout_removal_planned(facts: Facts<'_>) -> bool {
    let Some((verdict, _)) = &facts.shared.latest else {
        return false;
    };
    let Some(next) = &verdict.next else {
        return false;
    };

    let me = facts.membership.members.get(&facts.me);
    let is_about_me = me.is_some_and(|me| next.member == me.name.as_str());
    let is_layout_change = RepairCause::ALL
        .iter()
        .any(|cause| cause.is_layout_change() && cause.code() == next.cause);
    is_about_me && is_layout_change
}

/// The times at which the local server appeared to be in service.
#[derive(Debug, Default)]
struct ServiceHistory {
    /// True if the server had no vote when it was last allowed to run.
    is_spare: bool,
    last_seen: Option<Instant>,
    last_tick: Option<Instant>,
    /// The end of the last outage that was long enough for the server to be replaced.
    returned_at: Option<Instant>,
}

impl ServiceHistory {
    /// Notes that the agent is running. A pause of the agent is an outage even if the server had not been seen yet.
    fn tick(&mut self, now: Instant, window: Duration) {
        if self.last_tick.is_some_and(|before| now - before >= window) {
            self.returned_at = Some(now);
        }
        self.last_tick = Some(now);
    }

    /// Notes that the server is in service.
    fn record(&mut self, now: Instant, window: Duration) {
        if self.last_seen.is_some_and(|before| now - before >= window) {
            self.returned_at = Some(now);
        }
        self.last_seen = Some(now);
    }

    /// Returns true if the server was in service within `window`. The first seconds after an outage do not count: when
    /// a paused host resumes, both the last poll and the server itself still name the leader from before the pause.
    fn was_running(&self, now: Instant, window: Duration) -> bool {
        let is_settled =
            |seen: Instant| self.returned_at.is_none_or(|at| seen - at >= NOTICE_WINDOW);
        self.last_seen
            .is_some_and(|seen| now - seen < window && is_settled(seen))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[expect(clippy::disallowed_methods, reason = "an arbitrary start")]
    fn now() -> Instant {
        Instant::now()
    }

    /// Returns true if a removal at second `removed` counts as requested, after service in the given seconds.
    fn is_requested(in_service: impl Iterator<Item = u64>, removed: u64) -> bool {
        let start = now();
        let mut history = ServiceHistory::default();
        in_service
            .for_each(|second| history.record(start + Duration::from_secs(second), NOTICE_WINDOW));
        history.was_running(start + Duration::from_secs(removed), NOTICE_WINDOW)
    }

    #[test]
    fn removal_is_requested_only_if_the_server_was_just_running() {
        assert!(is_requested(0..2, 4));
        assert!(
            is_requested((0..10).chain(13..15), 16),
            "an election is no outage"
        );
        assert!(!is_requested(0..10, 22));
        assert!(!is_requested(0..0, 1));
    }

    #[test]
    fn stale_state_after_a_pause_does_not_make_a_removal_requested() {
        assert!(!is_requested((0..10).chain(30..33), 34));
        assert!(
            is_requested((0..10).chain(30..45), 46),
            "the server had recovered"
        );
    }

    #[test]
    fn pause_before_the_first_poll_is_an_outage() {
        let start = now();
        let mut history = ServiceHistory::default();
        let resumed = start + Duration::from_secs(600);
        history.tick(start, NOTICE_WINDOW);
        history.tick(resumed, NOTICE_WINDOW);
        history.record(resumed, NOTICE_WINDOW);
        assert!(!history.was_running(resumed + Duration::from_secs(1), NOTICE_WINDOW));
    }
}
