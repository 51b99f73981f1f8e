//! Logs the lasting problems that no event reports, and their end.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use chronik_core::{
    escape::shown,
    planner::Verdict,
    status::{Code, Problem, Status},
};

use crate::os::kubernetes;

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
    pub(crate) fn update(&mut self, status: &Status, verdict: Option<&Verdict>, now: Instant) {
        let mut before = std::mem::take(&mut self.0);
        let is_logged = |it: &&Problem| {
            let mut findings = verdict.iter().flat_map(|verdict| &verdict.findings);
            let code = it.cause.as_ref().unwrap_or(&it.code);
            it.degrades
                && (CAUSES.contains(code)
                    || findings.any(|found| found.code == code.as_str() && found.node == it.node))
        };
        for Problem {
            code,
            cause,
            node,
            message,
            advice,
            ..
        } in status.problems.iter().filter(is_logged)
        {
            let (code, fix) = (
                cause.as_ref().unwrap_or(code).as_str(),
                kubernetes::platform().describe(advice),
            );
            let key = (
                shown(code).into_owned(),
                node.as_deref().map(|node| shown(node).into_owned()),
            );
            let mut due = before.remove(&key).unwrap_or(Some(now + LOG_DELAY));
            if due.take_if(|due| *due <= now).is_some() {
                let (message, fix) = (shown(message), fix.as_deref().map(shown));
                tracing::warn!(
                    code = key.0,
                    who = key.1,
                    fix = fix.as_deref(),
                    "the cluster is not healthy: {message}"
                );
            }
            self.0.entry(key).or_insert(due);
        }
        for ((code, who), _) in before.into_iter().filter(|(_, due)| due.is_none()) {
            tracing::info!(code, who, "the problem is no longer reported");
        }
    }
}
