//! Names the failed agents that no other problem is about.

use std::collections::BTreeSet;

use chronik_core::{
    membership::{Member, MemberStatus, datacenter},
    problem_code::Code,
};

use super::{
    advice::{Advice, Task, list, plural},
    problem::Problem,
    situation::{Phase, Situation},
};

/// Returns a note about the failed agents of a cluster, apart from its voters and the hosts that `listed` names.
///
/// It is only a note, because the quorum does not depend on them, and a rollout that waits for a healthy cluster would
/// stop at each host that it has replaced.
pub(super) fn note(situation: &Situation<'_>, listed: &[Problem]) -> Option<Problem> {
    // An agent with a stale view may be the one that is cut off.
    if situation.phase == Phase::DiscoveryOnly || situation.facts.quorum.stale {
        return None;
    }

    let mut note = problem(situation, listed)?;
    note.degrades = false;
    Some(note)
}

/// Returns one problem for all failed agents, apart from the voters and the hosts that `listed` names.
pub(super) fn problem(situation: &Situation<'_>, listed: &[Problem]) -> Option<Problem> {
    let membership = situation.facts.membership;
    let is_failed = |member: &Member| member.status == MemberStatus::Failed;
    // The status is computed for every snapshot, and usually nothing has failed.
    if !membership.members.values().any(is_failed) {
        return None;
    }

    let outages = datacenter::unreachable(membership);
    // An agent that has restarted without its state leaves a failed member at its own address.
    let live_addrs: BTreeSet<_> = membership.active().map(|member| member.addr).collect();

    let is_reported = |member: &Member| {
        let mut voters = situation.voters.iter();
        let is_voter = voters.any(|voter| voter.id == Some(member.id));
        let is_listed = listed
            .iter()
            .any(|problem| problem.node.as_deref() == Some(member.name.as_str()));
        // An unreachable datacenter has one problem for all of its members.
        let is_in_outage =
            datacenter::of(&member.tags).is_some_and(|name| outages.contains_key(name));
        is_voter || is_listed || is_in_outage
    };
    let mut failed: Vec<String> = membership
        .members
        .values()
        .filter(|member| is_failed(member))
        .filter(|member| !live_addrs.contains(&member.addr) && !is_reported(member))
        .map(|member| member.name.to_string())
        .collect();
    alphanumeric_sort::sort_str_slice(&mut failed);

    let first = failed.first()?;
    let message = format!(
        "{} failed: {}",
        plural(failed.len(), "agent"),
        list(&failed)
    );
    let forget =
        format!("remove a member that is permanently gone, as in `chronik-agent forget {first}`");
    let problem = Problem::new(Code::MemberFailed, None, message)
        .with([Advice::On(Task::StartAgent, failed)])
        .with_fix(forget);
    Some(problem)
}
