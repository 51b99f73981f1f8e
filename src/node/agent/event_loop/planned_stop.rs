//! Exchanges with the state machine whether this host wants to go, and the rechecks on which the answer rests.

use std::time::Instant;

use chronik_core::{machine::Machine, seats::PlannedStop};

use crate::handle::LoopChannels;

/// Passes the other tasks' requests to the state machine, and the local checks that have passed.
pub(super) fn pass_requests(machine: &mut Machine, channels: &LoopChannels, now: Instant) {
    let planned_stop = if *channels.is_retiring.borrow() {
        Some(PlannedStop::Permanent)
    } else {
        let turn = *channels.seat_turn.borrow();
        turn.is_wanted.then_some(PlannedStop::Temporary)
    };
    machine.set_planned_stop(planned_stop);

    if let Some(at) = *channels.recheck_requested.borrow() {
        machine.request_recheck(at, now);
    }
    if machine.latest_recheck().is_some()
        && let Some(began) = channels.endpoint_checks.borrow().passed_since()
    {
        machine.handle_passed_checks(began, now);
    }
}

/// Tells the local checks whether an agent waits for them to run again.
pub(super) fn share_latest_recheck(machine: &Machine, channels: &LoopChannels) {
    let latest = machine.latest_recheck();
    if *channels.latest_recheck.borrow() != latest {
        channels.latest_recheck.send_replace(latest);
    }
}
