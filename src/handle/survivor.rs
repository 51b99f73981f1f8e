//! Supplies the local facts for the rules of `voters recover`.

use std::time::Instant;

use chronik_core::{
    machine::Machine,
    survivors::{LocalServer, Position, Support},
};

use super::{Handle, backup_link::BackupLink, state::AgentState};
use crate::servers::{LocalServerState, PolledServerStatus};

/// Returns what `voters recover` can do with this agent's kind of server.
pub(crate) fn support(handle: &Handle) -> Support {
    let is_closed = |link: &BackupLink| {
        let state = link.state.borrow();
        state.conflict.is_none() && state.record.as_ref().is_some_and(|it| it.order.is_some())
    };
    if handle.links.backup.as_ref().is_some_and(is_closed) {
        Support::Preempted
    } else {
        handle.state.get().copy.support
    }
}

/// Returns true if `exec` can make a new cluster from the server's data, with or without a store.
pub(crate) fn is_restorable(handle: &Handle) -> bool {
    handle.state.get().copy.support == Support::Ranked
}

/// Returns the position that this agent announces.
pub(crate) fn position(
    machine: &Machine,
    seen: &PolledServerStatus,
    state: &AgentState,
    now: Instant,
) -> Option<Position> {
    if state.copy.support == Support::None {
        return None;
    }
    let server = LocalServer {
        is_checked: state.server_health.state != LocalServerState::Unknown,
        has_leader: seen.leader.is_some(),
        leader: seen.leader.as_ref().and_then(|leader| leader.id),
        committed: state.copy.committed,
        obstacle: state.host.obstacle(now).map(|it| it.kind),
        outlived: &state.copy.outlived,
    };
    Position::own(machine, server)
}
