//! Detects that the local server was removed from its cluster while it was running.
//!
//! A failed server is replaced only after it has been out of service for some time. A removal that comes sooner was
//! therefore requested, unless this agent expected it as a layout change. This needs no message from the leader's agent, which may be an earlier version.

use std::{
    convert::Infallible,
    time::{Duration, Instant},
};

use super::{POLL_INTERVAL, decide::member_name, now};
use crate::{
    bootstrap::Reason,
    handle::{Handle, live_config::LiveConfig},
    snapshot::Snapshot,
    storage::removal_record,
};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The longest time from the server's last poll as a member until this agent learns of a requested removal. It covers
/// an election, a poll by the leader's agent and gossip, and is shorter than every default replacement timeout.
const NOTICE_WINDOW: Duration = Duration::from_secs(8);
/// The lower limit on that window if `--replace-failed` is very short.
const MIN_NOTICE_WINDOW: Duration = Duration::from_secs(4);

/// Keeps the removal record up to date for as long as the agent runs.
pub(crate) async fn watch(handle: Handle, configuration: LiveConfig) -> Infallible {
    let mut in_service_at: Option<Instant> = None;
    // The time since which the server has been in service although a removal is recorded.
    let mut back_since: Option<Instant> = None;
    // The last time at which a scale-down or a move between zones was about to remove the local server.
    let mut planned_at: Option<Instant> = None;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let (snapshot, active, now) = (handle.snapshot(), configuration.now(), now());
        let config = &*active.config;
        let Some(server) = &config.server else { return std::future::pending().await };
        let decision = &snapshot.founding.decision;
        let is_leader_optional = server.kind().properties().is_status_optional;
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
        if is_in_service {
            in_service_at = Some(now);
        } else if decision.reasons().iter().any(|reason| matches!(reason, Reason::RemovedVoter { .. })) {
            // The result of the last poll stays visible for one interval after the server has failed.
            let timeout = config.replace_failed.0.unwrap_or(Duration::MAX).saturating_sub(POLL_INTERVAL);
            let window = timeout.clamp(MIN_NOTICE_WINDOW, NOTICE_WINDOW);
            let was_planned = planned_at.is_some_and(|at| now - at < 2 * NOTICE_WINDOW);
            if in_service_at.take().is_some_and(|at| now - at < window) && !was_planned {
                removal_record::write(config);
            }
        }
    }
}

fn is_layout_removal_planned(handle: &Handle, snapshot: &Snapshot) -> bool {
    let health = handle.server_health.borrow();
    let planned = health.next_repair.as_ref().filter(|repair| repair.cause.is_layout_change());
    let mut members = snapshot.server.iter().flat_map(|server| &server.members);
    let me = members.find(|member| member.id == Some(snapshot.about.id));
    planned.zip(me).is_some_and(|(repair, me)| member_name(&repair.voter.id) == me.member)
}
