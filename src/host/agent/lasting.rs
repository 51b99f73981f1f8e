//! Logs the reasons why the local server is waiting, and any warnings attached to its decision. Only reasons that
//! persist are logged, not every step of a normal bootstrap.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use crate::{
    bootstrap::{Decision, Status},
    snapshot::About,
};

/// Time for which a reason must persist before it is logged. A normal bootstrap finishes sooner.
const TOLD_AFTER: Duration = Duration::from_secs(3);

/// The current reasons, keyed by reason code so that a change in a detail, such as a count, is not logged again.
#[derive(Debug, Default)]
pub(super) struct Lasting(BTreeMap<&'static str, Held>);

#[derive(Debug)]
struct Held {
    since: Instant,
    is_told: bool,
}

impl Lasting {
    /// Logs each persistent reason once: at info level if it is a normal reason to wait, or as a warning if it
    /// accompanies a decision.
    pub(super) fn follow(&mut self, founding: &Status, about: &About, now: Instant) {
        let waits = match &founding.decision {
            Decision::Wait { reasons } => reasons.as_slice(),
            // A conflict is reported immediately, as a notice.
            Decision::Bootstrap(_) | Decision::Resume(_) | Decision::Join(_) | Decision::Conflict(_) => &[],
        };
        let all = || waits.iter().chain(&founding.remarks).map(|reason| (reason.code(), reason));
        self.0.retain(|held, _| all().any(|(code, _)| code == *held));
        for (code, reason) in all() {
            let held = self.0.entry(code).or_insert(Held { since: now, is_told: false });
            if held.is_told || now < held.since + TOLD_AFTER {
                continue;
            }
            held.is_told = true;
            let since = humantime::format_rfc3339_seconds(about.started.wall_at(held.since));
            if waits.contains(reason) {
                tracing::info!(decision = "wait", code, %since, "{reason}");
            } else {
                tracing::warn!(code, %since, "{reason}");
            }
        }
    }
}
