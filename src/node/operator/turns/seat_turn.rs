//! Grants maintenance turns on a host without a driver, once the voters have marked its seat.

use std::time::Duration;

use chronik_core::{
    membership::check_results,
    mode::VoterSource,
    seats::{MustStay, PlannedStop, RECHECK_TIMEOUT, seeks_vote},
    turn::RestartFacts,
};
use chronik_os::clock::now;

use crate::{
    handle::{Handle, SeatTurn},
    snapshot::Snapshot,
};

const STEP_INTERVAL: Duration = Duration::from_millis(100);
/// With fewer seats, the others are no majority.
const MIN_SEATS: usize = 3;
pub(super) const TOO_FEW_SEATS: &str =
    "turns need at least three seats, because the cluster would have no quorum without this host";

/// Follows this host's requests for a turn, and passes them to the event loop.
pub(crate) async fn watch(handle: Handle) {
    let turns = &handle.operator.turns;
    let mut changes = turns.turn.subscribe();

    loop {
        let snapshot = handle.snapshot();
        if turns.turn().needs_seat_marked()
            && let Some(me) = snapshot.myself()
        {
            // The server of a spare cannot start, so its released turn does not wait for it.
            let is_spare = seeks_vote(me) && snapshot.roster.list.copies.holder(me.id).is_none();
            let is_server_up =
                !check_results::has_failing_check(me) || (is_spare && turns.turn().ask().is_none());
            let mut needs_recheck = false;
            turns.turn.update(|turn| {
                let drained_at = turn.drained_at();
                let may_go = snapshot.roster.list.check_turn(drained_at).is_ok();
                needs_recheck = !may_go && drained_at.is_some_and(|at| at <= now());
                turn.observe_seat(me.id, me.name.as_str(), may_go, is_server_up, now())
            });
            if needs_recheck {
                handle.request_recheck();
            }
        }

        let turn = turns.turn();
        let wanted = SeatTurn {
            is_wanted: turn.needs_seat_marked(),
            is_draining: turn.is_draining(now()),
        };
        if handle.channels.seat_turn.send_replace(wanted) != wanted {
            handle.channels.refresh.notify_one();
        }

        // The wait begins only once the event loop has been told that the request has ended.
        if wanted.is_wanted {
            tokio::time::sleep(STEP_INTERVAL).await;
        } else if changes
            .wait_for(|turn| turn.needs_seat_marked())
            .await
            .is_err()
        {
            return;
        }
    }
}

/// Returns true if the seats decide this host's turns.
pub(crate) fn applies(snapshot: &Snapshot) -> bool {
    snapshot.roster.source == VoterSource::Agents
}

/// Checks that the voters let this host stop its server.
pub(super) fn check(snapshot: &Snapshot) -> Result<(), MustStay> {
    snapshot.roster.list.check_stop(PlannedStop::Temporary)
}

/// Checks the same for a turn that this host has already, once the other copies have passed their checks again.
pub(super) async fn check_again(handle: &Handle) -> Result<(), MustStay> {
    let since = handle.request_recheck();
    let mut answer = Err(MustStay::Agreeing);
    let is_decided = |snapshot: &Snapshot| {
        answer = snapshot.roster.list.check_turn(Some(since));
        !answer.as_ref().is_err_and(MustStay::is_pending)
    };

    tokio::time::timeout(RECHECK_TIMEOUT, handle.wait_for(is_decided))
        .await
        .ok();
    answer
}

pub(super) fn restart_facts(snapshot: &Snapshot) -> RestartFacts {
    let copies = &snapshot.roster.list.copies;
    RestartFacts {
        is_server_needed: check(snapshot).is_err(),
        is_refused: copies.wanted < MIN_SEATS && copies.holder(snapshot.about.id).is_some(),
        ..RestartFacts::default()
    }
}
