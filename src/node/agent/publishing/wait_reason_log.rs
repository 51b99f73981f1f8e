//! Logs the reasons why the local server is waiting, and any warnings attached to its decision. Only reasons that
//! persist are logged, not every step of a normal bootstrap.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use chronik_core::bootstrap::{Decision, Reason, WaitCause};
use chronik_rules::status::concerns_only_servers;

use crate::snapshot::Snapshot;

/// Time for which the same explanation of the bootstrap decision, such as why the local server cannot start yet, must
/// hold before it is logged. A normal bootstrap finishes sooner and so logs none.
const LOG_DELAY: Duration = Duration::from_secs(3);

/// The explanations of the current bootstrap decision, such as why the local server cannot start yet, and whether each
/// has been logged. They are keyed by cause, so a change in a detail, such as a count, is not logged again.
#[derive(Debug, Default)]
pub(crate) struct ReasonLog(BTreeMap<&'static str, TrackedReason>);

#[derive(Debug)]
struct TrackedReason {
    since: Instant,
    is_logged: bool,
}

impl ReasonLog {
    /// Logs each explanation of the bootstrap decision once, after it has held for `LOG_DELAY`. Reasons why the local
    /// server cannot start yet are logged at info level, and any other remarks as warnings.
    pub(crate) fn update(&mut self, snapshot: &Snapshot, now: Instant) {
        let bootstrap = &snapshot.founding;
        let wait_reasons = match &bootstrap.decision {
            Decision::Wait { reasons } => reasons.as_slice(),
            // A conflict is reported immediately, as a notice.
            Decision::Bootstrap(_)
            | Decision::Resume(_)
            | Decision::Join(_)
            | Decision::Conflict(_) => &[],
        };
        let mut reasons: Vec<_> = wait_reasons.iter().chain(&bootstrap.remarks).collect();
        reasons.retain(|reason| reason.wait_cause() != Some(WaitCause::SEAT));
        if snapshot.has_only_agents() {
            // Nothing waits for an agent that provides only discovery.
            reasons.retain(|reason| !matches!(reason, Reason::ExpectNotSet | Reason::Observer));
            reasons.retain(|reason| !concerns_only_servers(reason));
        }

        // A cause that has ended is forgotten, so that it is logged again if it returns.
        self.0
            .retain(|cause, _| reasons.iter().any(|reason| reason.cause() == *cause));

        for reason in reasons {
            let cause = reason.cause();
            let tracked = self.0.entry(cause).or_insert(TrackedReason {
                since: now,
                is_logged: false,
            });
            if tracked.is_logged || now < tracked.since + LOG_DELAY {
                continue;
            }
            tracked.is_logged = true;

            let since = snapshot.about.started.wall_at(tracked.since);
            let since = humantime::format_rfc3339_seconds(since);
            let code = reason.code();
            // The field is left out if it would repeat the code.
            let cause = if cause == code { None } else { Some(cause) };
            let text = snapshot.with_names(&snapshot.explain(reason));
            if wait_reasons.contains(reason) {
                tracing::info!(decision = "wait", code, cause, %since, "{text}");
            } else {
                tracing::warn!(code, cause, %since, "{text}");
            }
        }
    }
}
