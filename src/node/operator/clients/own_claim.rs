//! Works out what this agent tells the others about its own server.

use std::time::{Duration, Instant};

use chronik_core::{machine::Machine, node::NodeId};
use chronik_rules::planner::MemberState;
use chronik_servers::{LocalServerState, PolledServerStatus};

use crate::{
    operator::{repair::state::RepairState, state::OperatorState},
    services::server_list::ServerClaim,
};

/// Age up to which a verdict marks the local server as lagging. It outlasts a restart of the verdict's author.
const LAG_TTL: Duration = Duration::from_secs(30);

/// Returns what this agent tells the others about its server: that it leads, that clients should not use it, or that
/// the agent cannot check it. Returns `None` if none of these needs saying, or if the server is no voter of an
/// established cluster.
pub(crate) fn own_claim(
    machine: &Machine,
    seen: &PolledServerStatus,
    state: &OperatorState,
    now: Instant,
) -> Option<ServerClaim> {
    let repair = state.repair.get();
    let me = machine.me().id;
    let cluster = machine.bootstrap_status().cluster.as_ref()?;
    if !cluster.established || !cluster.has_voter(me) {
        return None;
    }

    let own = machine.membership().members.get(&me);
    let was_usable = own.and_then(ServerClaim::of) != Some(ServerClaim::Unusable);
    if is_lagging(me, was_usable, seen, &repair, now) {
        return Some(ServerClaim::Unusable);
    }
    let leads = seen
        .leader
        .as_ref()
        .is_some_and(|leader| leader.id == Some(me));
    // Clients are sent away before this host's maintenance turn, but not from a server that still leads.
    if state.turns.turn().is_draining(now) && !leads {
        return Some(ServerClaim::Unusable);
    }

    match repair.server_health.state {
        LocalServerState::Up => leads.then_some(ServerClaim::Leader),
        LocalServerState::Unknown => {
            // A poll that has timed out (`is_slow`) is left to `is_lagging`. Any other failure, such as a refused
            // login, is in `troubles`. Before the first poll, there is nothing to say.
            let cannot_check = !repair.server_health.is_slow() && !seen.troubles.is_empty();
            cannot_check.then_some(ServerClaim::Unchecked)
        }
        LocalServerState::Down | LocalServerState::WrongCluster => {
            // If `server_up` is gossiped, the others judge the server by that, so a claim is needed only without it.
            let server_up = machine.gossip().own_metadata().bootstrap.server_up;
            server_up.is_none().then_some(ServerClaim::Unusable)
        }
        _ => Some(ServerClaim::Unchecked),
    }
}

/// Returns true if a recent verdict, the planner's shared assessment of every member, shows that the local server does
/// not keep up with its cluster.
fn is_lagging(
    me: NodeId,
    was_usable: bool,
    seen: &PolledServerStatus,
    repair: &RepairState,
    now: Instant,
) -> bool {
    let Some((verdict, at)) = &repair.shared.latest else {
        return false;
    };
    if now >= *at + LAG_TTL {
        return false;
    }

    // A verdict from an outage of this host says nothing about its server now, but neither does it clear that server.
    let may_be_excused = was_usable && seen.answers;
    let is_outdated = may_be_excused && repair.contact.may_predate_return(*at);
    let is_catching_up = may_be_excused && repair.contact.is_catching_up(*at);
    let may_have_blipped = may_be_excused && repair.contact.may_have_blipped(*at);

    match verdict.member(me).map(|member| member.state) {
        Some(MemberState::Stalled) => true,
        Some(MemberState::Behind) => !is_catching_up,
        Some(MemberState::Down) if is_outdated => false,
        Some(MemberState::Unknown) if is_outdated || is_catching_up || may_have_blipped => false,
        // `Down` counts only if the verdict's side can write, because a verdict from the minority side of a partition
        // calls the working servers down.
        Some(MemberState::Down) => verdict.is_writable,
        // Clients need not wait to learn whether it is slow or down, as long as the others work without it.
        Some(MemberState::Unknown) => {
            let has_no_leader = seen.answers && seen.leader.is_none();
            verdict.is_writable && (repair.server_health.is_slow() || has_no_leader)
        }
        Some(MemberState::Current | MemberState::Unverified) | None => false,
    }
}
