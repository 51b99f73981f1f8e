//! Records whether a removal of the local server was meant to keep it out of the cluster.
//!
//! The history of membership changes says so. It has no record of intent if an agent of an earlier release or the
//! server's own tool made the change. Only then does timing decide: a failed server is replaced after some time out of
//! service, so a removal that comes sooner was requested, unless it was expected as a layout change.
//!
//! It also records the voters that the server has outlived, which decide whether it may rejoin after a recovery.

use std::{
    convert::Infallible,
    path::Path,
    time::{Duration, Instant},
};

use chronik_core::{
    admission::RepairCause,
    bootstrap::Reason,
    planner::POLL_INTERVAL,
    survivors::{Outlived, Position},
};

use crate::{
    handle::{Handle, live_config::LiveConfig},
    operator::repair::state::LocalCopy,
    os::clock::now,
    servers::ServerFlag,
    snapshot::Snapshot,
    storage::{outlived_voters, removal_record},
};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The longest time from the server's last poll as a member until this agent learns of a requested removal. It covers
/// an election, a poll by the leader's agent and gossip, and is shorter than every default replacement timeout.
const NOTICE_WINDOW: Duration = Duration::from_secs(8);
/// The lower limit on that window if `--replace-failed` is very short.
const MIN_NOTICE_WINDOW: Duration = Duration::from_secs(4);

/// Keeps the removal record up to date for as long as the agent runs.
pub(crate) async fn watch(handle: Handle, configuration: LiveConfig) -> Infallible {
    let mut service = ServiceHistory::default();
    // The time since which the server has been in service although a removal is recorded.
    let mut back_since: Option<Instant> = None;
    // The last time at which a scale-down or a move between zones was about to remove the local server.
    let mut planned_at: Option<Instant> = None;
    let config = configuration.now().config.clone();
    let Some(kind) = config.server.as_ref().map(ServerFlag::kind) else {
        return std::future::pending().await;
    };
    let mut stored = outlived_voters::load(&config.state_dir);
    handle.operator.repair.state.update(|it| it.copy = LocalCopy::new(kind, stored.clone()));
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let (snapshot, active, now) = (handle.snapshot(), configuration.now(), now());
        let config = &*active.config;
        if kind.facts().recovery.is_some() {
            record_outlived(&handle, &config.state_dir, &mut stored).await;
        }
        let decision = &snapshot.founding.decision;
        let is_leader_optional = kind.properties().is_status_optional;
        let serves = snapshot
            .server
            .as_ref()
            .is_some_and(|it| it.answers && (it.leader.is_some() || is_leader_optional));
        let is_in_service = serves && decision.group().is_some();
        back_since = (is_in_service && removal_record::exists(config)).then(|| back_since.unwrap_or(now));
        if back_since.is_some_and(|since| now - since > NOTICE_WINDOW) {
            removal_record::clear(config);
        }
        if is_layout_removal_planned(&handle, &snapshot) {
            planned_at = Some(now);
        }
        // The result of the last poll stays visible for one interval after the server has failed.
        let timeout = config.replace_failed.0.unwrap_or(Duration::MAX).saturating_sub(POLL_INTERVAL);
        let window = timeout.clamp(MIN_NOTICE_WINDOW, NOTICE_WINDOW);
        service.tick(now, window);
        if is_in_service {
            service.record(now, window);
        } else if decision.reasons().iter().any(|reason| matches!(reason, Reason::RemovedVoter { .. })) {
            let position = snapshot.myself().and_then(Position::of);
            let is_recovery = position.is_some_and(|it| it == Position::Dropped || it.has_diverged());
            let seems_requested = std::mem::take(&mut service).was_running(now, window)
                && !is_recovery
                && planned_at.is_none_or(|at| now - at > 2 * NOTICE_WINDOW);
            let recorded = handle.operator.repair.get().shared.history.keeps_out(snapshot.about.id);
            if recorded.map_or(seems_requested, |keeps_out| keeps_out && !removal_record::exists(config)) {
                removal_record::write(config);
            } else if recorded == Some(false) && removal_record::exists(config) {
                // The intent arrived after the removal, and corrects the guess.
                removal_record::clear(config);
            }
        }
    }
}

/// Updates the outlived voters, and stores them if they differ from `stored`. The next call retries a failed write.
async fn record_outlived(handle: &Handle, state_dir: &Path, stored: &mut Outlived) {
    let snapshot = handle.snapshot();
    if let (Some(me), Some(cluster)) = (snapshot.myself(), &snapshot.founding.cluster)
        && snapshot.server.as_ref().is_some_and(|it| it.leader.is_some())
    {
        handle.operator.repair.state.update(|it| it.copy.outlived.observe(me, cluster, &snapshot.membership));
    }
    let (outlived, dir) = (handle.operator.repair.get().copy.outlived.clone(), state_dir.to_owned());
    if outlived != *stored {
        match tokio::task::spawn_blocking(move || outlived_voters::save(&dir, &outlived).map(|()| outlived))
            .await
        {
            Ok(Ok(saved)) => *stored = saved,
            error => tracing::debug!(?error, "cannot store the outlived voters"),
        }
    }
}

fn is_layout_removal_planned(handle: &Handle, snapshot: &Snapshot) -> bool {
    let shared = &handle.operator.repair.get().shared;
    let next = shared.latest.as_ref().and_then(|(verdict, _)| verdict.next.as_ref());
    next.zip(snapshot.myself()).is_some_and(|(next, me)| {
        next.member == me.name.as_str()
            && RepairCause::ALL.iter().any(|it| it.is_layout_change() && it.code() == next.cause)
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
        if self.last_tick.replace(now).is_some_and(|before| now - before >= window) {
            self.returned_at = Some(now);
        }
    }

    fn record(&mut self, now: Instant, window: Duration) {
        if self.last_seen.replace(now).is_some_and(|before| now - before >= window) {
            self.returned_at = Some(now);
        }
    }

    /// Returns true if the server was in service within `window`. The first seconds after an outage do not count: when
    /// a paused host resumes, both the last poll and the server itself still name the leader from before the pause.
    fn was_running(&self, now: Instant, window: Duration) -> bool {
        let is_settled = |seen: Instant| self.returned_at.is_none_or(|at| seen - at >= NOTICE_WINDOW);
        self.last_seen.is_some_and(|seen| now - seen < window && is_settled(seen))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns true if a removal at second `removed` counts as requested, after service in the given seconds.
    fn is_requested(in_service: impl Iterator<Item = u64>, removed: u64) -> bool {
        let (start, mut history) = (now(), ServiceHistory::default());
        in_service.for_each(|second| history.record(start + Duration::from_secs(second), NOTICE_WINDOW));
        history.was_running(start + Duration::from_secs(removed), NOTICE_WINDOW)
    }

    #[test]
    fn removal_is_requested_only_if_the_server_was_just_running() {
        assert!(is_requested(0..2, 4));
        assert!(is_requested((0..10).chain(13..15), 16), "an election is no outage");
        assert!(!is_requested(0..10, 22));
        assert!(!is_requested(0..0, 1));
    }

    #[test]
    fn stale_state_after_a_pause_does_not_make_a_removal_requested() {
        assert!(!is_requested((0..10).chain(30..33), 34));
        assert!(is_requested((0..10).chain(30..45), 46), "the server had recovered");
    }

    #[test]
    fn pause_before_the_first_poll_is_an_outage() {
        let (start, mut history) = (now(), ServiceHistory::default());
        let resumed = start + Duration::from_secs(600);
        history.tick(start, NOTICE_WINDOW);
        history.tick(resumed, NOTICE_WINDOW);
        history.record(resumed, NOTICE_WINDOW);
        assert!(!history.was_running(resumed + CHECK_INTERVAL, NOTICE_WINDOW));
    }
}
