//! Reports whose maintenance turn it is, who waits for one, and who has not come back.

use super::turn_guard::{Obstacle, TurnGuard};
use crate::{
    problem_code::Code,
    shared_state::verdict::Finding,
    turn::{Ledger, Purpose, Turn},
};

pub(super) fn findings(guard: &TurnGuard<'_>, ledger: &Ledger) -> Vec<Finding> {
    let overdue = ledger
        .unfinished
        .iter()
        .filter(|it| Some(it.node) != ledger.holder());
    let waiting =
        guard.reports().filter(|(node, _)| Some(*node) != ledger.holder()).filter_map(|(node, it)| {
            let (purpose, name) = (it.waiting?.0.purpose, guard.name(node));
            let obstacle = guard.check(node, purpose, |_| true).err()?;
            let (code, verb, fix) = if obstacle == Obstacle::NoRedundancy {
                let fix =
                    "run three voters on separate hosts, or do the work without a turn and accept the outage";
                (Code::TurnRefused, "cannot have", Some(fix))
            } else {
                (Code::TurnWaiting, "waits for", None)
            };
            let message = format!("{name} {verb} a turn for {}, because {obstacle}", work(purpose));
            Some(Finding::problem(&code, Some(&name), message, fix).into_remark())
        });
    let current = ledger.turn.iter().map(|turn| current(guard, turn));
    overdue
        .map(|turn| unfinished(guard, turn))
        .chain(ledger.turn.as_ref().and_then(|turn| failed(guard, turn)))
        .chain(current)
        .chain(waiting)
        .collect()
}

fn current(
    guard: &TurnGuard<'_>,
    Turn {
        node,
        name,
        request,
        is_granted,
        ..
    }: &Turn,
) -> Finding {
    let message = match (is_granted, work(request.purpose)) {
        (true, work) => {
            format!(
                "{name} has the turn for {work}, and is not replaced for up to {} s",
                request.timeout_s
            )
        }
        (false, work)
            if guard.leads(*node) && guard.observer.inputs.server.abilities.can_hand_over =>
        {
            format!("{name} gets the turn for {work} once it has transferred the leadership")
        }
        (false, work) => {
            format!("{name} gets the turn for {work} once the other voters have confirmed")
        }
    };
    Finding::problem(&Code::MaintenanceTurn, Some(name), message, None).into_remark()
}

/// Finds a server that the work in its turn has broken, without waiting for the timeout.
fn failed(
    guard: &TurnGuard<'_>,
    Turn {
        node,
        name,
        request,
        ..
    }: &Turn,
) -> Option<Finding> {
    (guard.report(*node)?.failed == Some(request.id)).then(|| {
        let message =
            format!("the server of {name} has failed in its turn, so no other host may restart");
        let fix = format!("unless it works again, repair {name} or roll back its update");
        Finding::problem(&Code::TurnFailed, Some(name), message, Some(&fix)).into_remark()
    })
}

fn unfinished(
    guard: &TurnGuard<'_>,
    Turn {
        node,
        name,
        request,
        ..
    }: &Turn,
) -> Finding {
    let (what, fix) = match (
        guard.report(*node).and_then(|it| it.active),
        request.purpose,
    ) {
        (_, Purpose::Defragment) => (
            "finished",
            format!("check the disk and the server's log on {name}"),
        ),
        (Some(_), Purpose::Restart) => (
            "released",
            format!("when the work is done, run `chronik-agent maintenance release` on {name}"),
        ),
        (None, Purpose::Restart) => (
            "come back from",
            format!(
                "bring back its server, or continue without it with `chronik-agent maintenance release --node {name}`"
            ),
        ),
    };
    let message = format!(
        "{name} has not {what} its turn for {} within {} s, so no other host may restart",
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
