//! Reports a `voters recover` without a store that the kept server has yet to carry out.
//!
//! The request has already made that server the only voter in the agents' list. The others therefore look removed and the
//! quorum lost, although no data has changed and a cancellation brings them back.

use chronik_core::{bootstrap::WaitCause, problem_code::Code};

use super::{
    advice::Task,
    condition::Condition,
    problem::Problem,
    situation::{Phase, Situation},
};

/// Returns the name of the host that a pending recovery keeps.
pub(super) fn kept_host<'a>(situation: &'a Situation<'_>) -> Option<&'a str> {
    if situation.phase == Phase::Quorate {
        return None;
    }
    if awaits_local_restart(situation) {
        return Some(&situation.own_name);
    }

    let [voter] = situation.voters.as_slice() else {
        return None;
    };
    let is_pending = voter.is_in_contact && voter.condition == Some(Condition::pending_recovery());
    is_pending.then_some(voter.name.as_str())
}

/// Returns the one problem that stands for a pending recovery.
pub(super) fn problem(situation: &Situation<'_>) -> Option<Problem> {
    let kept = kept_host(situation)?;

    let mut problem = if awaits_local_restart(situation) {
        let message =
            format!("{kept} is to continue as the only voter, which takes a restart of its server");
        let fix = "restart it through `exec`, unless you just have or `exec` is staging the data";
        Problem::new(Code::RestartRequired, Some(kept), message).with_fix(fix)
    } else {
        let message =
            format!("{kept} is to continue as the only voter, and the others wait for it");
        Problem::new(Code::QuorumLost, None, message).with([Task::StartServer.on(kept)])
    };
    problem.cause = Some(Code::named(WaitCause::RECOVERING.code));
    problem.is_first = true;

    Some(problem.with_fix(format!(
        "to keep the former voters instead, run `chronik-agent backup cancel` on {kept}"
    )))
}

/// Returns true if `problem` says only that a server waits, which a pending recovery explains.
pub(super) fn explains(problem: &Problem) -> bool {
    let code = problem.cause.as_ref().unwrap_or(&problem.code);
    *code == Code::StartDelayed || code.as_str() == "removed_voter"
}

fn awaits_local_restart(situation: &Situation<'_>) -> bool {
    let group = situation.facts.bootstrap.decision.group();
    let server = situation.facts.server.as_ref();
    group.is_some_and(|group| group.recovers)
        && server.is_some_and(|server| server.recovers_on_start)
}
