//! Sends a membership change request to the agent of the cluster's leader.

use std::time::Duration;

use chronik_core::{
    membership_rpc::{ChangeOperation, ChangeResponse, ChangeResultKind, ChangeTarget},
    node::NodeId,
};
use chronik_os::clock::now;
use chronik_servers::LocalServerState;
use tokio::time::timeout;

use crate::{
    handle::{Handle, Stopped},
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
///
/// A removal that names this agent's own id means that this host is leaving permanently. It also notifies the backup
/// task, which backs up a sole voter more often then, and records for the status why this host cannot leave yet.
pub(crate) async fn forward(
    handle: &Handle,
    (operation, target): (ChangeOperation, ChangeTarget<'_>),
    ticket: Option<u64>,
) -> Result<ChangeResponse, ForwardError> {
    let removes_local_server = target.is_departure(operation, handle.snapshot().about.id);
    if !removes_local_server {
        return send_to_leader(handle, (operation, target), ticket).await;
    }

    if let Some(link) = &handle.operator.backup.link {
        // The request is repeated, so a full queue loses nothing.
        link.notify_leaving();
    }
    let response = send_to_leader(handle, (operation, target), ticket).await;

    // The status shows why this host cannot leave yet.
    let obstacle = match response
        .as_ref()
        .map(|response| (response.verdict, &response.text))
    {
        // A plan leaves the recorded obstacle as it is, because the server may still refuse to carry it out.
        Ok((ChangeResultKind::Plan, _)) => return response,
        Ok((ChangeResultKind::Made | ChangeResultKind::Done, _)) => None,
        Ok((ChangeResultKind::Waits | ChangeResultKind::Refused, why)) => Some(why.clone()),
        Err(_) => Some("no leader's agent responds".to_owned()),
    };
    handle.operator.launch.record_leave_attempt(obstacle, now());
    response
}

/// Finds the agent that acts for the leader, and sends it the request.
async fn send_to_leader(
    handle: &Handle,
    request: (ChangeOperation, ChangeTarget<'_>),
    ticket: Option<u64>,
) -> Result<ChangeResponse, ForwardError> {
    let snapshot = handle.snapshot();
    let reported_leader = snapshot
        .server
        .as_ref()
        .and_then(|server| server.leader.as_ref());

    // A server that is waiting to join cannot name the leader, but the leader's agent sends its admission status.
    let leader_agent = reported_leader
        .and_then(|leader| leader.id)
        .or(snapshot.founding.admits);
    if let Some(agent) = leader_agent
        && let Some(member) = snapshot.membership.members.get(&agent)
        && member.status.is_active()
    {
        return send_to_agent(handle, &snapshot, agent, request, ticket).await;
    }

    // No live agent is known for the leader. If the leader has no agent, another voter's agent acts for it, so each
    // running voter is tried. That is also done if the local server is down: it cannot name the leader then, and some
    // removals begin by stopping it. Otherwise, an unknown leader means that there is none.
    let has_leader = leader_agent.is_some() || reported_leader.is_some();
    if !has_leader && handle.operator.repair.get().server_health.state != LocalServerState::Down {
        return Err(ForwardError::NoLeader);
    }

    for voter in running_voters(&snapshot) {
        // Without a known leader, the local server is down, so this agent cannot be the one that acts.
        if !has_leader && voter == snapshot.about.id {
            continue;
        }

        // Only a dry run shows who leads: any other agent would refuse the ticket as unknown. An agent that does not
        // respond in time ends the search with `TimedOut`.
        let plan = send_to_agent(handle, &snapshot, voter, request, None).await?;
        if !plan.is_from_leader() {
            continue;
        }
        if ticket.is_none() {
            return Ok(plan);
        }
        return send_to_agent(handle, &snapshot, voter, request, ticket).await;
    }
    Err(ForwardError::NoLeader)
}

async fn send_to_agent(
    handle: &Handle,
    snapshot: &Snapshot,
    agent: NodeId,
    (operation, target): (ChangeOperation, ChangeTarget<'_>),
    ticket: Option<u64>,
) -> Result<ChangeResponse, ForwardError> {
    let request = handle.wish(agent, (operation, target.to_wire()), ticket);
    let Ok(response) = timeout(LEADER_RESPONSE_TIMEOUT, request).await else {
        let name = match snapshot.membership.members.get(&agent) {
            Some(member) => member.name.to_string(),
            None => agent.to_string(),
        };
        return Err(ForwardError::TimedOut(name));
    };
    response.map_err(ForwardError::Stopped)
}

/// Returns the live agents of the voters whose servers are up.
fn running_voters(snapshot: &Snapshot) -> Vec<NodeId> {
    let Some(cluster) = &snapshot.founding.cluster else {
        return Vec::new();
    };
    snapshot
        .membership
        .active()
        .filter(|agent| agent.bootstrap.server_up == Some(true) && cluster.has_voter(agent.id))
        .map(|agent| agent.id)
        .collect()
}
