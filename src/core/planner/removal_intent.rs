//! Decides whether a removal of the local server was meant to keep it out of the cluster.
//!
//! The history of membership changes says so. It has no record of intent if an agent of an earlier release or the
//! server's own tool made the change. Only then does timing decide: a failed server is replaced after some time out of
//! service, so a removal that comes sooner was requested, unless it was expected as a layout change.

use std::time::{Duration, Instant};

use super::POLL_INTERVAL;
use crate::{
    admission::RepairCause,
    bootstrap::{Decision, Reason},
    membership::Membership,
    node::NodeId,
    shared_state::SharedState,
    survivors::Position,
};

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
    pub replace_failed: Option<Duration>,
}

/// What to do with the record that keeps the server out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordChange {
    Write,
    Clear,
}

impl RemovalIntent {
    /// Must be called about every second, because a longer gap counts as a pause of the host.
    /// `is_recorded` tells whether the removal record exists.
    pub fn observe(
        &mut self,
        facts: Facts<'_>,
        is_recorded: impl Fn() -> bool,
        now: Instant,
    ) -> Option<RecordChange> {
        let is_in_service = facts.serves && facts.decision.group().is_some();
        self.back_since = (is_in_service && is_recorded()).then(|| self.back_since.unwrap_or(now));
        if is_layout_removal_planned(facts) {
            self.planned_at = Some(now);
        }
        // The result of the last poll stays visible for one interval after the server has failed.
        let timeout = facts
            .replace_failed
            .unwrap_or(Duration::MAX)
            .saturating_sub(POLL_INTERVAL);
        let window = timeout.clamp(MIN_NOTICE_WINDOW, NOTICE_WINDOW);
        self.service.tick(now, window);
        if is_in_service {
            self.service.record(now, window);
            return self
                .back_since
                .is_some_and(|since| now - since > NOTICE_WINDOW)
                .then_some(RecordChange::Clear);
        }
        if !facts
            .decision
            .reasons()
            .iter()
            .any(|reason| matches!(reason, Reason::RemovedVoter { .. }))
        {
            return None;
        }
        let position = facts
            .membership
            .members
            .get(&facts.me)
            .and_then(Position::of);
        let is_recovery = position.is_some_and(|it| it == Position::Dropped || it.has_diverged());
        let seems_requested = std::mem::take(&mut self.service).was_running(now, window)
            && !is_recovery
            && self
                .planned_at
                .is_none_or(|at| now - at > 2 * NOTICE_WINDOW);
        match facts.shared.history.keeps_out(facts.me) {
            None => seems_requested.then_some(RecordChange::Write),
            Some(true) => (!is_recorded()).then_some(RecordChange::Write),
            // The intent arrived after the removal, and corrects the guess.
            Some(false) => is_recorded().then_some(RecordChange::Clear),
        }
    }
}

fn is_layout_removal_planned(facts: Facts<'_>) -> bool {
    let next = facts
        .shared
        .latest
        .as_ref()
        .and_then(|(verdict, _)| verdict.next.as_ref());
    next.zip(facts.membership.members.get(&facts.me))
        .is_some_and(|(next, me)| {
            next.member == me.name.as_str()
                && RepairCause::ALL
                    .iter()
                    .any(|it| it.is_layout_change() && it.code() == next.cause)
        })
}

/// The times at which the local server appeared to be in service.
#[derive(Debug, Default)]
struct ServiceHistory {
    last_seen: Option<Instant>,
    last_tick: Option<Instant>,
    /// The end of the last outage that was long enough for the server to be replaced.
    returned_at: Option<Instant>,
}

impl ServiceHistory {
    /// Notes that the agent is running. A pause of the agent is an outage even if the server had not been seen yet.
    fn tick(&mut self, now: Instant, window: Duration) {
        if self
            .last_tick
            .replace(now)
            .is_some_and(|before| now - before >= window)
        {
            self.returned_at = Some(now);
        }
    }

    fn record(&mut self, now: Instant, window: Duration) {
        if self
            .last_seen
            .replace(now)
            .is_some_and(|before| now - before >= window)
        {
            self.returned_at = Some(now);
        }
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
        let (start, mut history) = (now(), ServiceHistory::default());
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
        let (start, mut history) = (now(), ServiceHistory::default());
        let resumed = start + Duration::from_secs(600);
        history.tick(start, NOTICE_WINDOW);
        history.tick(resumed, NOTICE_WINDOW);
        history.record(resumed, NOTICE_WINDOW);
        assert!(!history.was_running(resumed + Duration::from_secs(1), NOTICE_WINDOW));
    }
}
