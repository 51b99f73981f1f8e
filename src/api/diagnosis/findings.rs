//! Merges the verdict's findings and next step into the problems that gossip shows.

use std::time::Duration;

use chronik_core::planner::Finding;

use super::voter_states::Observations;
use crate::api::{
    Time,
    status::{NextAction, StatusProblem},
};

/// The findings that explain why writes fail.
const NOT_WRITABLE: &[&str] = &["no_leader", "writes_failing"];
/// The problems of a voter whose server is not running.
const NOT_RUNNING: &[&str] = &["voter_failed", "server_down", "data_lost"];

/// Adds the verdict to `problems`, so that each fault is listed once.
pub(super) fn merge(observations: Observations<'_>, problems: &mut Vec<StatusProblem>) {
    let Some((verdict, observed)) = &observations.verdict.current else { return };
    verdict.findings.iter().for_each(|finding| merge_finding(finding, problems));
    // Their fixes lose no data, unlike the last resort for a lost quorum.
    problems.sort_by_key(|problem| !NOT_WRITABLE.contains(&problem.code.as_str()));
    let Some(next) = &verdict.next else { return };
    let next_action = observed.checked_add(Duration::from_millis(next.due_in_ms)).map(|due| NextAction {
        action: next.action.clone(),
        due: Time::at(&observations.snapshot.about, due),
        cause: Some(next.cause.clone()),
        delay: next.delay.clone(),
    });
    match problems
        .iter_mut()
        .find(|it| it.node.as_ref().map_or(it.code == next.cause, |it| *it == next.member))
    {
        Some(problem) => problem.next_action = next_action,
        None => {
            let message = format!("{} is due to be removed", next.member);
            let problem = StatusProblem::new("removal_planned", Some(&next.member), message, None);
            problems.push(StatusProblem { degrades: false, next_action, ..problem });
        }
    }
}

fn merge_finding(finding: &Finding, problems: &mut Vec<StatusProblem>) {
    let Finding { code, degrades, node, message, fix } = finding.clone();
    let new = StatusProblem { degrades, ..StatusProblem::new(&code, node.as_deref(), message, fix) };
    let same_fault: &[&str] = match code.as_str() {
        "no_leader" => &["quorum_lost"],
        "voter_stalled" | "voter_behind" => NOT_RUNNING,
        "voter_unverified" => &[NOT_RUNNING, &["agent_down"]].concat(),
        "volume_missing" => &["server_down"],
        "leader_agent_down" => &["agent_down"],
        "only_copy" | "replicas_unavailable" => NOT_RUNNING,
        _ => &[],
    };
    let listed = problems.iter_mut().find(|it| it.node == node && same_fault.contains(&it.code.as_str()));
    match (listed, code.as_str()) {
        (None, _) => problems.push(new),
        // Starting the server would not help.
        (Some(listed), "volume_missing") => *listed = StatusProblem { degrades: true, ..new },
        (Some(listed), "leader_agent_down") => (listed.cause, listed.message) = (Some(new.code), new.message),
        // The usual fix, a replacement, would be refused.
        (Some(listed), "only_copy" | "replicas_unavailable") => {
            listed.message = format!("{}; {}", listed.message, new.message);
            (listed.cause, listed.fix) = (Some(new.code), new.fix);
        }
        (Some(_), _) => {}
    }
}
