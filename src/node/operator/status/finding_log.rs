//! Logs the lasting problems that no event reports, and their end.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use chronik_core::escape::shown;
use chronik_rules::{
    planner::Verdict,
    status::{Code, Problem, Status},
};

use crate::platform;

/// The causes that can become known after the event about their voter. The verdict's findings are logged too.
const CAUSES: &[Code] = &[
    Code::CrashLoop,
    Code::DataDiverged,
    Code::DataUnreadable,
    Code::DiskFailing,
    Code::DiskFull,
    Code::IncompatibleVersion,
    Code::OldClusterRunning,
    Code::ServerUnreachable,
    Code::VolumeMissing,
];
/// Time for which a problem must persist to be logged. An election or a restart ends sooner.
const LOG_DELAY: Duration = Duration::from_secs(5);

/// The current problems by code and node, each with the time at which to log it, unless it has been logged.
#[derive(Debug, Default)]
pub(crate) struct FindingLog(BTreeMap<(String, Option<String>), Option<Instant>>);

impl FindingLog {
    /// Logs each problem once it has lasted for [`LOG_DELAY`], and the end of each problem that was logged.
    pub(crate) fn update(&mut self, status: &Status, verdict: Option<&Verdict>, now: Instant) {
        let mut before = std::mem::take(&mut self.0);

        for problem in &status.problems {
            if !is_worth_logging(problem, verdict) {
                continue;
            }

            let code = problem.cause.as_ref().unwrap_or(&problem.code).as_str();
            let fix = platform::current().describe(&problem.advice);
            let node = problem.node.as_deref().map(|node| shown(node).into_owned());
            let key = (shown(code).into_owned(), node);

            let mut log_at = before.remove(&key).unwrap_or(Some(now + LOG_DELAY));
            if log_at.is_some_and(|at| at <= now) {
                log_at = None;
                let message = shown(&problem.message);
                let fix = fix.as_deref().map(shown);
                tracing::warn!(
                    code = key.0,
                    who = key.1,
                    fix = fix.as_deref(),
                    "the cluster is not healthy: {message}"
                );
            }
            self.0.entry(key).or_insert(log_at);
        }

        for ((code, who), log_at) in before {
            let was_logged = log_at.is_none();
            if was_logged {
                tracing::info!(code, who, "the problem is no longer reported");
            }
        }
    }
}

/// Returns true if the problem degrades the cluster, and is one of the [`CAUSES`] or a finding of the verdict.
fn is_worth_logging(problem: &Problem, verdict: Option<&Verdict>) -> bool {
    if !problem.degrades {
        return false;
    }

    let code = problem.cause.as_ref().unwrap_or(&problem.code);
    let mut findings = verdict.iter().flat_map(|verdict| &verdict.findings);
    CAUSES.contains(code)
        || findings.any(|found| found.code == code.as_str() && found.node == problem.node)
}
