//! Reports whose maintenance turn it is, who waits for one, and who has not come back.

use super::turn_guard::{Obstacle, TurnGuard};
use crate::{
    node::NodeId,
    problem_code::Code,
    shared_state::verdict::Finding,
    turn::{Ledger, Purpose, Turn},
};

/// Returns the findings about overdue turns, the current turn and the waiting hosts, in that order.
pub(super) fn findings(guard: &TurnGuard<'_>, ledger: &Ledger) -> Vec<Finding> {
    let mut findings = Vec::new();
    for turn in &ledger.unfinished {
        if Some(turn.node) != ledger.holder() {
            findings.push(unfinished(guard, turn));
        }
    }

    if let Some(turn) = &ledger.turn {
        findings.extend(failed(guard, turn));
        findings.push(current(guard, turn));
    }

    for (node, report) in guard.reports() {
        if let Some((request, _)) = report.waiting
            && Some(node) != ledger.holder()
        {
            findings.extend(waiting(guard, node, request.purpose));
        }
    }
    findings
}

/// Explains why a host that has asked for a turn does not get it. Returns `None` if nothing is in its way.
fn waiting(guard: &TurnGuard<'_>, node: NodeId, purpose: Purpose) -> Option<Finding> {
    let every_voter_counts = |_| true;
    let obstacle = guard.check(node, purpose, every_voter_counts).err()?;
    let name = guard.name(node);
    let work = work(purpose);

    let finding = if obstacle == Obstacle::NoRedundancy {
        let message = format!("{name} cannot have a turn for {work}, because {obstacle}");
        let fix = "run three voters on separate hosts, or do the work without a turn and accept \
                   the outage";
        Finding::problem(&Code::TurnRefused, Some(&name), message, Some(fix))
    } else {
        let message = format!("{name} waits for a turn for {work}, because {obstacle}");
        Finding::problem(&Code::TurnWaiting, Some(&name), message, None)
    };
    Some(finding.into_remark())
}

/// Describes the turn that is granted or offered.
fn current(guard: &TurnGuard<'_>, turn: &Turn) -> Finding {
    let name = &turn.name;
    let work = work(turn.request.purpose);
    let can_hand_over = guard.observer.inputs.server.abilities.can_hand_over;

    let message = if turn.is_granted {
        let timeout_s = turn.request.timeout_s;
        format!("{name} has the turn for {work}, and is not replaced for up to {timeout_s} s")
    } else if guard.leads(turn.node) && can_hand_over {
        format!("{name} gets the turn for {work} once it has transferred the leadership")
    } else {
        format!("{name} gets the turn for {work} once the other voters have confirmed")
    };
    Finding::problem(&Code::MaintenanceTurn, Some(name), message, None).into_remark()
}

/// Finds a server that the work in its turn has broken, without waiting for the timeout.
fn failed(guard: &TurnGuard<'_>, turn: &Turn) -> Option<Finding> {
    let report = guard.report(turn.node)?;
    if report.failed != Some(turn.request.id) {
        return None;
    }

    let name = &turn.name;
    let message =
        format!("the server of {name} has failed in its turn, so no other host may restart");
    let fix = format!("unless it works again, repair {name} or roll back its update");
    Some(Finding::problem(&Code::TurnFailed, Some(name), message, Some(&fix)).into_remark())
}

/// Describes a turn that has timed out, and so stops further restarts.
fn unfinished(guard: &TurnGuard<'_>, turn: &Turn) -> Finding {
    let Turn {
        node,
        name,
        request,
        ..
    } = turn;
    let is_in_use = guard
        .report(*node)
        .is_some_and(|report| report.active.is_some());

    let (missing_step, fix) = match request.purpose {
        Purpose::Defragment => (
            "finished",
            format!("check the disk and the server's log on {name}"),
        ),
        Purpose::Restart if is_in_use => (
            "released",
            format!("when the work is done, run `chronik-agent maintenance release` on {name}"),
        ),
        Purpose::Restart => (
            "come back from",
            format!(
                "bring back its server, or continue without it with \
                 `chronik-agent maintenance release --node {name}`"
            ),
        ),
    };

    let message = format!(
        "{name} has not {missing_step} its turn for {} within {} s, so no other host may restart",
        work(request.purpose),
        request.timeout_s
    );
    Finding::problem(&Code::TurnOverdue, Some(name), message, Some(&fix))
}

fn work(purpose: Purpose) -> &'static str {
    match purpose {
        Purpose::Restart => "maintenance",
        Purpose::Defragment => "defragmentation",
    }
}
