//! Logs the reasons why the local server is waiting, and any warnings attached to its decision. Only reasons that
//! persist are logged, not every step of a normal bootstrap.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use crate::{
    bootstrap::{Decision, Status},
    snapshot::AgentStartupInfo,
};

/// Time for which a reason for the bootstrap decision, such as why the server must wait, has to persist before it is
/// logged. A normal bootstrap finishes sooner.
const LOG_DELAY: Duration = Duration::from_secs(3);

/// The current reasons for the bootstrap decision, keyed by reason code so that a change in a detail, such as a count,
/// is not logged again.
#[derive(Debug, Default)]
pub(super) struct ReasonLog(BTreeMap<&'static str, TrackedReason>);

#[derive(Debug)]
struct TrackedReason {
    since: Instant,
    is_logged: bool,
}

impl ReasonLog {
    /// Logs each lasting reason for the bootstrap decision once: at info level if it is a normal reason to wait, or as
    /// a warning if it accompanies a decision.
    pub(super) fn update(&mut self, bootstrap: &Status, about: &AgentStartupInfo, now: Instant) {
        let waits = match &bootstrap.decision {
            Decision::Wait { reasons } => reasons.as_slice(),
            // A conflict is reported immediately, as a notice.
            Decision::Bootstrap(_) | Decision::Resume(_) | Decision::Join(_) | Decision::Conflict(_) => &[],
        };
        let all = || waits.iter().chain(&bootstrap.remarks).map(|reason| (reason.code(), reason));
        self.0.retain(|key, _| all().any(|(code, _)| code == *key));
        for (code, reason) in all() {
            let tracked = self.0.entry(code).or_insert(TrackedReason { since: now, is_logged: false });
            if tracked.is_logged || now < tracked.since + LOG_DELAY {
                continue;
            }
            tracked.is_logged = true;
            let since = humantime::format_rfc3339_seconds(about.started.wall_at(tracked.since));
            if waits.contains(reason) {
                tracing::info!(decision = "wait", code, %since, "{reason}");
            } else {
                tracing::warn!(code, %since, "{reason}");
            }
        }
    }
}
