//! Connects the membership RPC to the gossip and bootstrap state that it needs to answer requests.

use std::time::Instant;

use super::server_liveness::LocalServerTracker;
use crate::{
    bootstrap::{Attestation, Bootstrap, Cluster, Decision, Reason},
    gossip::Gossip,
    membership::{Member, Membership},
    membership_rpc::{
        AgentStatusReport, MembershipRpc, ProbedPath, ReportedServerState, RpcContext, RpcDispatch,
    },
    node::NodeId,
};

/// The parts of the agent's state from which the membership RPC answers requests.
pub(super) struct AgentState<'a> {
    pub(super) gossip: &'a Gossip,
    pub(super) membership: &'a Membership,
    pub(super) cluster: Option<&'a Cluster>,
    pub(super) own_status: AgentStatusReport,
    pub(super) is_sender_trusted: bool,
}

/// Builds this agent's response to a peer's status request: the local server's state and the highest member number
/// assigned so far.
pub(super) fn own_status_report(
    bootstrap: &Bootstrap,
    decision: &Decision,
    local: &LocalServerTracker,
    now: Instant,
) -> AgentStatusReport {
    // `server_comes` is true while the server is joining. `local.is_waiting` covers an empty server that keeps sending
    // heartbeats while it is told to wait.
    let is_waiting = bootstrap.server_comes(now) || local.is_waiting(now);
    let reasons = decision.reasons();
    let has_lost_data = reasons
        .iter()
        .any(|reason| matches!(reason, Reason::ServerStateLost { .. }));

    // A server with data is waiting only if it has begun to join and is not in a voter list yet. An empty server that
    // does not ask to start is in an unknown state.
    let server = match bootstrap.attestation() {
        Attestation::HoldsData if is_waiting => ReportedServerState::Waiting,
        Attestation::HoldsData => ReportedServerState::Begun,
        Attestation::Empty if is_waiting && has_lost_data => ReportedServerState::Lost,
        Attestation::Empty if is_waiting => ReportedServerState::Waiting,
        Attestation::Empty | Attestation::Silent => ReportedServerState::Unknown,
    };
    AgentStatusReport::of(server, bootstrap.number_on_disk())
}

/// Returns the path and round-trip time to a member, as measured by probes, or `None` if it has failed or left.
pub fn way_to(member: &Member) -> Option<ProbedPath> {
    if !member.status.is_active() {
        return None;
    }

    let rtt_us = member
        .rtt
        .map(|rtt| u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX));
    Some(ProbedPath {
        to: member.id,
        by: member.reach,
        rtt_us,
    })
}

/// Passes a peer's message to the membership RPC with a snapshot of the current state. Returns `RpcDispatch::Foreign`
/// if the message belongs to another protocol.
pub(super) fn handle_rpc_message(
    rpc: &mut MembershipRpc,
    state: AgentState<'_>,
    from: NodeId,
    bytes: &[u8],
    now: Instant,
) -> RpcDispatch {
    let AgentState {
        gossip,
        membership,
        cluster,
        own_status,
        is_sender_trusted,
    } = state;
    let me = gossip.me().id;
    let has_key = gossip.keyring().is_some();

    let is_active = |id| {
        let member = membership.members.get(&id);
        id == me || member.is_some_and(|member| member.status.is_active())
    };
    let path_to = |id| {
        if id == me {
            return None;
        }
        way_to(membership.members.get(&id)?)
    };
    // Without a gossip key any host could send a request, so only voters may ask for membership changes.
    let may_request_change = |id| has_key || cluster.is_some_and(|cluster| cluster.has_voter(id));

    // `way` gives the probed path to a live peer, and `may_wish` says who may request a membership change.
    let context = RpcContext {
        server: own_status.server,
        number: own_status.number,
        is_active: &is_active,
        way: &path_to,
        may_wish: &may_request_change,
        ignores_sender: !is_sender_trusted,
    };
    // The replica is this agent's copy of the planners' shared state, which travels in RPC messages. This discards what
    // it holds about any other cluster.
    rpc.replica().set_cluster(cluster.map(|cluster| cluster.id));
    rpc.handle(from, bytes, &context, now)
}
