//! Supplies the local facts for the rules of `voters recover`.

use std::time::Instant;

use chronik_core::machine::Machine;
use chronik_rules::survivors::{LocalServer, Position, Support};
use chronik_servers::{LocalServerState, PolledServerStatus};

use crate::{
    handle::Handle,
    operator::{backup::state::BackupLink, state::OperatorState},
};

/// Returns what `voters recover` can do with this agent's kind of server, or `Preempted` if a recovery through this
/// cluster's backup store has already begun.
pub(crate) fn support(handle: &Handle) -> Support {
    let has_recovery_order = |link: &BackupLink| {
        let state = link.state();
        // A `conflict` means that the store belongs to another cluster. An `order` is a recovery under way.
        state.conflict.is_none()
            && state
                .record
                .as_ref()
                .is_some_and(|record| record.order.is_some())
    };
    if handle
        .operator
        .backup
        .link
        .as_ref()
        .is_some_and(has_recovery_order)
    {
        Support::Preempted
    } else {
        handle.operator.repair.get().copy.support
    }
}

/// Returns true if `exec` can make a new cluster from the server's data, with or without a store.
pub(crate) fn is_restorable(handle: &Handle) -> bool {
    handle.operator.repair.get().copy.support == Support::Ranked
}

/// Returns the position of the local copy of the data, which this agent announces so that the copies can be compared
/// for `voters recover`. Returns `None` if this kind of server cannot be recovered, if no cluster is established, if
/// the server follows that cluster's leader, or if it is empty and not a voter.
pub(crate) fn position(
    machine: &Machine,
    seen: &PolledServerStatus,
    state: &OperatorState,
    now: Instant,
) -> Option<Position> {
    // A report of `exec` stores the committed index before it clears the obstacle. Reading them in the opposite order
    // ensures that a cleared obstacle is never paired with an older index.
    let host = state.launch.host();
    let repair = state.repair.get();
    if repair.copy.support == Support::None {
        return None;
    }

    let server = LocalServer {
        is_checked: repair.server_health.state != LocalServerState::Unknown,
        has_leader: seen.leader.is_some(),
        leader: seen.leader.as_ref().and_then(|leader| leader.id),
        committed: repair.copy.committed,
        obstacle: host.obstacle(now).map(|obstacle| obstacle.kind),
        outlived: &repair.copy.outlived,
    };
    Position::own(machine, server)
}
