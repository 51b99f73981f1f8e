//! Sends a membership change request to the agent of the cluster's leader.

use std::time::Duration;

use chronik_core::{
    membership_rpc::{ChangeOperation, ChangeResponse, ChangeResultKind, ChangeTarget},
    node::NodeId,
};
use tokio::time::timeout;

use crate::{
    handle::{Handle, Stopped},
    os::clock::now,
    servers::LocalServerState,
    snapshot::Snapshot,
};

/// The timeout for a response from the leader's agent. It covers 4 s to poll its server, 3 s to check the members and
/// 5 s to apply a change.
pub(crate) const LEADER_RESPONSE_TIMEOUT: Duration = Duration::from_secs(13);

/// The reason why the leader's agent gave no response.
#[derive(Debug)]
pub(crate) enum ForwardError {
    /// No leader is known, such as during an election.
    NoLeader,
    /// The named agent did not respond within [`LEADER_RESPONSE_TIMEOUT`].
    TimedOut(String),
    Stopped(Stopped),
}

/// Forwards a request to the leader's agent, and returns its response. Without `ticket` it is a dry run, which
/// returns the plan and a single-use ticket. Passing that ticket applies the plan.
pub(crate) async fn forward(
    handle: &Handle,
    (operation, target): (ChangeOperation, ChangeTarget<'_>),
    ticket: Option<u64>,
) -> Result<ChangeResponse, ForwardError> {
    if !target.is_departure(operation, handle.snapshot().about.id) {
        return send_to_leader(handle, (operation, target), ticket).await;
    }
    if let Some(link) = &handle.operator.backup.link {
        // The request is repeated, so a full queue loses nothing.
        link.notify_leaving();
    }
    let response = send_to_leader(handle, (operation, target), ticket).await;
    let obstacle = match response.as_ref().map(|it| (it.verdict, &it.text)) {
        // The server may still refuse the plan, as it did the last one.
        Ok((ChangeResultKind::Plan, _)) => return response,
        Ok((ChangeResultKind::Made | ChangeResultKind::Done, _)) => None,
        Ok((ChangeResultKind::Waits | ChangeResultKind::Refused, why)) => Some(why.clone()),
        Err(_) => Some("no leader's agent responds".to_owned()),
    };
    handle.operator.launch.record_leave_attempt(obstacle, now());
    response
}

async fn send_to_leader(
    handle: &Handle,
    (operation, target): (ChangeOperation, ChangeTarget<'_>),
    ticket: Option<u64>,
) -> Result<ChangeResponse, ForwardError> {
    let snapshot = handle.snapshot();
    let send = async |agent: NodeId, ticket| {
        let response = timeout(
            LEADER_RESPONSE_TIMEOUT,
            handle.wish(agent, (operation, target.to_wire()), ticket),
        );
        let timed_out = |_| {
            let member = snapshot.membership.members.get(&agent);
            ForwardError::TimedOut(
                member.map_or_else(|| agent.to_string(), |member| member.name.to_string()),
            )
        };
        response
            .await
            .map_err(timed_out)?
            .map_err(ForwardError::Stopped)
    };
    // A server that is waiting to join cannot name the leader, but the leader's agent sends its admission status.
    let by_server = snapshot
        .server
        .as_ref()
        .and_then(|server| server.leader.as_ref()?.id);
    let leader = by_server.or(snapshot.founding.admits);
    let is_working = |id: &NodeId| {
        snapshot
            .membership
            .members
            .get(id)
            .is_some_and(|it| it.status.is_active())
    };
    if let Some(leader) = leader.filter(is_working) {
        return send(leader, ticket).await;
    }
    // If the leader has no agent, another voter's takes over. A stopped server cannot name the leader at all, and some
    // removals begin by stopping it.
    let has_leader = leader.is_some()
        || snapshot
            .server
            .as_ref()
            .is_some_and(|server| server.leader.is_some());
    if has_leader || handle.operator.repair.get().server_health.state == LocalServerState::Down {
        for voter in running_voters(&snapshot)
            .into_iter()
            .filter(|id| has_leader || *id != snapshot.about.id)
        {
            // Only a dry run shows who leads: any other agent would refuse the ticket as unknown.
            let plan = send(voter, None).await?;
            if plan.is_from_leader() {
                return if ticket.is_some() {
                    send(voter, ticket).await
                } else {
                    Ok(plan)
                };
            }
        }
    }
    Err(ForwardError::NoLeader)
}

/// Returns the live agents of the voters whose servers are up.
fn running_voters(snapshot: &Snapshot) -> Vec<NodeId> {
    let is_voter = |id| {
        snapshot
            .founding
            .cluster
            .as_ref()
            .is_some_and(|cluster| cluster.has_voter(id))
    };
    let running = snapshot
        .membership
        .active()
        .filter(|agent| agent.founding.server_up == Some(true));
    running
        .map(|agent| agent.id)
        .filter(|id| is_voter(*id))
        .collect()
}
