//! Reports whose maintenance turn it is, who waits for one, and who has not come back.

use chronik_core::{
    node::NodeId,
    problem_code::Code,
    shared_state::verdict::Finding,
    suggestion::Suggestion,
    turn::{Ledger, Purpose, Turn},
};

use super::turn_guard::{Obstacle, TurnGuard};

/// Returns the findings about overdue turns, the current turn and the waiting hosts, in that order.
pub(super) fn findings(guard: &TurnGuard<'_>, ledger: &Ledger) -> Vec<Finding> {
    let mut findings = Vec::new();
    for turn in &ledger.unfinished {
        // A host that has a new turn or its offer is described by that one alone.
        if Some(turn.node) != ledger.holder() {
            findings.push(unfinished(guard, turn));
        }
    }

    if let Some(turn) = &ledger.turn {
        findings.extend(failed(guard, turn));
        findings.push(current(guard, turn));
    }

    for (node, report) in guard.reports() {
        // The holder's request still counts as waiting during the offer, which has been described above.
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
    // The voters confirm a turn only after its offer, so all of them count for now.
    let every_voter_counts = |_| true;
    let obstacle = guard.check(node, purpose, every_voter_counts).err()?;
    let name = guard.name(node);
    let work = work(purpose);

    // Only a lack of redundancy cannot end by waiting. On this finding, the host cancels its request to restart.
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

/// Returns a note if the holder reports that its server has failed in this turn, without waiting for the timeout.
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

/// Describes a turn that has timed out or given way to a new offer before it was over, and so stops further restarts.
/// The message names the timeout in both cases, although it may not have passed in the second.
fn unfinished(guard: &TurnGuard<'_>, turn: &Turn) -> Finding {
    let Turn {
        node,
        name,
        request,
        ..
    } = turn;
    // `active` means that the host still holds a granted turn, not that its server runs. The operator then has to
    // release the turn. Otherwise, the host has released it or does not report, and its server must be brought back.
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
                "bring back its server, or continue without it with {}",
                Suggestion::ReleaseTurn(&name.to_string())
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
