//! Connects the membership RPC to the gossip and bootstrap state that it needs to answer requests.

use std::time::Instant;

use super::server_liveness::LocalServerTracker;
use crate::{
    bootstrap::{Attestation, Bootstrap, Reason},
    gossip::Gossip,
    membership::{Member, Membership},
    membership_rpc::{
        AgentStatusReport, MembershipRpc, ProbedPath, ReportedServerState, RpcContext, RpcDispatch,
    },
    node::NodeId,
};

/// Builds this agent's response to a peer's status request: the local server's state and the highest member number
/// assigned so far.
pub(super) fn own_status_report(
    bootstrap: &Bootstrap,
    local: &LocalServerTracker,
    now: Instant,
) -> AgentStatusReport {
    let is_lost = |reason: &Reason| matches!(reason, Reason::ServerStateLost { .. });
    let server = match (
        bootstrap.attestation(),
        bootstrap.server_comes(now) || local.is_waiting(now),
    ) {
        (Attestation::HoldsData, false) => ReportedServerState::Begun,
        (Attestation::Blank, true) if bootstrap.decision().reasons().iter().any(is_lost) => {
            ReportedServerState::Lost
        }
        (Attestation::Blank | Attestation::HoldsData, true) => ReportedServerState::Waiting,
        (Attestation::Blank, false) | (Attestation::Silent, _) => ReportedServerState::Unknown,
    };
    AgentStatusReport::of(server, bootstrap.number_on_disk())
}

/// Returns the path and round-trip time to a member, as measured by probes, or `None` if it has failed or left.
pub fn way_to(member: &Member) -> Option<ProbedPath> {
    let rtt_us = member
        .rtt
        .map(|rtt| u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX));
    member.status.is_active().then_some(ProbedPath {
        to: member.id,
        by: member.reach,
        rtt_us,
    })
}

/// Passes a peer's message to the membership RPC with a snapshot of the current state. Returns `RpcDispatch::Foreign`
/// if the message belongs to another protocol.
pub(super) fn handle_rpc_message(
    rpc: &mut MembershipRpc,
    (gossip, membership, bootstrap, local): (&Gossip, &Membership, &Bootstrap, &LocalServerTracker),
    (from, bytes): (NodeId, &[u8]),
    now: Instant,
) -> RpcDispatch {
    let AgentStatusReport { server, number, .. } = own_status_report(bootstrap, local, now);
    let me = gossip.me().id;
    let is_active_member = |id| {
        membership
            .members
            .get(&id)
            .is_some_and(|member| member.status.is_active())
    };
    let is_active = |id| id == me || is_active_member(id);
    let has_key = gossip.keyring().is_some();
    let cluster = bootstrap.cluster();
    let is_voter = |id| cluster.is_some_and(|cluster| cluster.has_voter(id));
    let may_wish = |id| has_key || is_voter(id);
    let way = |to| {
        (to != me)
            .then(|| way_to(membership.members.get(&to)?))
            .flatten()
    };
    let view = RpcContext {
        server,
        number,
        is_active: &is_active,
        way: &way,
        may_wish: &may_wish,
    };
    rpc.replica().set_cluster(cluster.map(|cluster| cluster.id));
    rpc.handle(from, bytes, &view, now)
}
