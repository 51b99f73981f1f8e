//! Reports the seed providers that fail, find nobody, or find the agents of another cluster.

use std::collections::BTreeSet;

use chronik_core::bootstrap::WaitCause;
use chronik_rules::status::{Code, Problem, list};

use crate::snapshot::{ProviderReport, Snapshot};

/// Number of consecutive failed polls after which a seed provider that once worked makes the cluster `degraded`.
const PROVIDER_FAILURES: u32 = 3;

pub(super) fn problems(snapshot: &Snapshot) -> Vec<Problem> {
    let reports = snapshot.discovery.providers.iter();
    reports
        .filter_map(|report| failing(report).or_else(|| empty(report, snapshot)))
        .chain(other_clusters(snapshot))
        .collect()
}

/// Describes the seeds whose agents have another `--cluster`. This is only a note once the agent has found its own
/// kind, because deployments may share their seeds.
fn other_clusters(snapshot: &Snapshot) -> Option<Problem> {
    let found = &snapshot.discovery.other_clusters;
    if found.is_empty() {
        return None;
    }

    let ours = &snapshot.about.cluster;
    let seeds = list(&Vec::from_iter(found.keys().map(ToString::to_string)));
    let names = BTreeSet::from_iter(found.values().map(ToString::to_string));
    let theirs = list(&Vec::from_iter(names));
    let message = format!(
        "this agent has --cluster {ours}, but is refused at {seeds}, where --cluster is {theirs}"
    );
    let fix = "if these hosts belong together, restart those that have the wrong name with the right --cluster; \
               otherwise remove those addresses from the seeds";

    let code = Code::named(WaitCause::FOREIGN_SEED.code);
    let mut problem = Problem::new(code, None, message).with_fix(fix);
    problem.degrades = !snapshot.joined && snapshot.founding.cluster.is_none();
    Some(problem)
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
/// This is only a note if the agent has other seeds or has had contact, as when its group has shrunk to nothing for
/// the night.
fn empty(report: &ProviderReport, snapshot: &Snapshot) -> Option<Problem> {
    if report.answered.is_none() || !report.addrs.is_empty() {
        return None;
    }

    let mut reports = snapshot.discovery.providers.iter();
    let has_seeds = reports.any(|other| !other.addrs.is_empty());

    let message = format!("`{}` finds no host, not even this one", report.spec);
    let problem = if snapshot.joined || has_seeds {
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
        "k8s" => "the namespace and the label selector",
        "mdns" => "that a responder such as Avahi announces the service",
        _ => "the filters; a new host can take a minute to be listed",
    };
    format!("check {what}; `chronik-agent discover SPEC` tries out another --retry-join")
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::http::fixture;

    #[test]
    fn empty_provider_degrades_only_an_agent_without_seeds_or_contact() {
        let seed = ["10.0.0.1:7946"];
        for (lists, has_joined, expected) in [
            (vec![&[][..]], false, vec![true]),
            (vec![&[][..]], true, vec![false]),
            (vec![&[][..], &seed], false, vec![false]),
            (vec![&seed[..]], false, vec![]),
            (vec![], false, vec![]),
        ] {
            let problems = problems(&snapshot(&lists, has_joined));

            let degrades = Vec::from_iter(problems.iter().map(|problem| problem.degrades));
            assert_eq!(degrades, expected, "{lists:?}, {has_joined}");
            assert!(
                problems
                    .iter()
                    .all(|problem| problem.code == Code::ProviderEmpty)
            );
        }
    }

    #[test]
    fn provider_that_once_worked_degrades_from_its_third_failure() {
        for (failures, degrades) in [(1, false), (2, false), (3, true), (4, true)] {
            let mut snapshot = snapshot(&[&["10.0.0.1:7946"]], true);
            let report = &mut Arc::make_mut(&mut snapshot.discovery).providers[0];
            report.error = Some("access is denied".into());
            report.failures = failures;

            let problems = problems(&snapshot);

            assert_eq!(problems[0].code, Code::ProviderFailed);
            assert_eq!(problems[0].degrades, degrades, "{failures}");
        }
    }

    #[test]
    fn provider_that_has_not_answered_yet_is_no_problem() {
        let mut snapshot = snapshot(&[&[]], false);
        Arc::make_mut(&mut snapshot.discovery).providers[0].answered = None;

        assert_eq!(problems(&snapshot), []);
    }

    /// Returns a snapshot with one working provider for each list of addresses.
    fn snapshot(lists: &[&[&str]], has_joined: bool) -> Snapshot {
        let mut snapshot = fixture::snapshot(1);
        let template = snapshot.discovery.providers[0].clone();
        let report = |list: &&[&str]| ProviderReport {
            addrs: list.iter().map(|addr| addr.parse().unwrap()).collect(),
            error: None,
            ..template.clone()
        };

        Arc::make_mut(&mut snapshot.discovery).providers = lists.iter().map(report).collect();
        snapshot.joined = has_joined;
        snapshot
    }
}
