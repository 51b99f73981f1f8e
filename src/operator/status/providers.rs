//! Reports the seed providers that fail or find nobody.

use chronik_rules::status::{Code, Problem};

use crate::snapshot::{ProviderReport, Snapshot};

/// Number of consecutive failed polls after which a seed provider that once worked makes the cluster `degraded`.
const PROVIDER_FAILURES: u32 = 3;

pub(super) fn problems(snapshot: &Snapshot) -> Vec<Problem> {
    let reports = snapshot.discovery.providers.iter();
    reports
        .filter_map(|report| failing(report).or_else(|| empty(report, snapshot)))
        .collect()
}

/// Describes a failing seed provider, or returns `None` if its last poll had no error. That degrades the cluster if the
/// provider has never answered or has failed [`PROVIDER_FAILURES`] times in a row, and is only a note otherwise.
fn failing(report: &ProviderReport) -> Option<Problem> {
    let message = format!(
        "provider {} is failing: {}",
        report.provider,
        report.error.as_ref()?
    );

    let is_lasting = report.failures >= PROVIDER_FAILURES || report.answered.is_none();
    let problem = if is_lasting {
        Problem::new(Code::ProviderFailed, None, message)
    } else {
        Problem::note(Code::ProviderFailed, None, message)
    };
    Some(problem.with_fix("fix the cause; the provider is retried automatically"))
}

/// Describes a provider that lists no host at all. One that lists only this host works, and the agent is the first.
///
/// This is only a note if the agent is meant to be alone, or has had other seeds or contact, as when its group has
/// shrunk to nothing for the night.
fn empty(report: &ProviderReport, snapshot: &Snapshot) -> Option<Problem> {
    if report.answered.is_none() || !report.addrs.is_empty() {
        return None;
    }

    let mut reports = snapshot.discovery.providers.iter();
    let has_seeds = reports.any(|other| !other.addrs.is_empty());
    let expects_nobody = snapshot
        .quorum
        .expect
        .is_some_and(|expect| u16::from(expect) == 1);

    let message = format!("`{}` finds no host, not even this one", report.spec);
    let problem = if snapshot.joined || has_seeds || expects_nobody {
        Problem::note(Code::ProviderEmpty, None, message)
    } else {
        Problem::new(Code::ProviderEmpty, None, message)
    };
    Some(problem.with_fix(empty_fix(report.provider)))
}

fn empty_fix(provider: &str) -> String {
    let what = match provider {
        "aws" => {
            "the tag, which is case-sensitive, and the region; a new instance can take a minute to be listed"
        }
        "dns" | "srv" => "the name and its records",
        "exec" => "what the command prints",
        "file" => "the file's content",
        "k8s" => "the namespace and the label selector",
        "mdns" => "that a responder such as Avahi announces the service",
        _ => "the filters; a new host can take a minute to be listed",
    };
    format!("check {what}; `chronik-agent discover SPEC` tries out another --retry-join")
}
