//! Connects a Raft node to its agent: reports its status, and carries out the agent's steps.

use std::time::Duration;

use chronik_node::{
    Handle, HandleError, ReportedMember, ServerStatus, ServerStep, StatusRefused, StepAction,
    bootstrap::ClusterId,
};
use openraft::{BasicNode, ChangeMembers, async_runtime::watch::WatchReceiver as _};
use tokio::sync::watch;

use super::store::{Raft, State};

/// Time without acknowledgements from a majority after which a leader no longer reports itself as one.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs until the agent stops or the server is removed from the cluster.
pub(crate) async fn follow_agent(
    handle: Handle,
    raft: Raft,
    state: watch::Receiver<State>,
    cluster_id: ClusterId,
) -> Result<(), HandleError<StatusRefused>> {
    let mut error = None;
    loop {
        let mut status = status(&raft, &state.borrow());
        (status.group, status.error) = (cluster_id.to_string(), error.take());
        match handle.report_status(status).await {
            Ok(None) => {}
            Ok(Some(ServerStep {
                action: StepAction::Stop,
                ..
            }))
            | Err(HandleError::Stopped(_)) => {
                return Ok(());
            }
            Ok(Some(step)) => error = carry_out(&raft, step).await.err(),
            Err(refused) => return Err(refused),
        }
    }
}

/// Takes the members from the state machine, because Raft's metrics also show uncommitted changes.
fn status(raft: &Raft, state: &State) -> ServerStatus {
    let metrics = raft.metrics().borrow_watched().clone();
    let members = state.members.nodes().map(|(id, node)| {
        let mut member = ReportedMember::new(id.to_string(), &node.addr);
        member.number = Some(*id);
        member.votes = state.members.voter_ids().any(|voter| voter == *id);
        member
    });
    let has_quorum = metrics
        .last_quorum_acked
        .is_none_or(|at| openraft::Instant::elapsed(&*at) < QUORUM_TIMEOUT);
    let mut status = ServerStatus::new(metrics.id.to_string(), members);
    if has_quorum {
        status.leader = metrics.current_leader.map(|id| id.to_string());
    }
    status.applied = state.applied.map(|entry| entry.index);
    status.index = status.applied;
    status.supports = vec![StepAction::Promote];
    status
}

async fn carry_out(raft: &Raft, step: ServerStep) -> Result<(), String> {
    let id = step.number.ok_or("the step has no member number")?;
    let node = [(id, BasicNode::new(step.address))].into();
    let change = match (step.action, step.votes) {
        (StepAction::Add, false) => ChangeMembers::AddNodes(node),
        (StepAction::Add, true) => ChangeMembers::AddVoters(node),
        (StepAction::Promote, _) => ChangeMembers::AddVoterIds([id].into()),
        (StepAction::Remove, false) => ChangeMembers::RemoveNodes([id].into()),
        (StepAction::Remove, true) => ChangeMembers::RemoveVoters([id].into()),
        (other, _) => return Err(format!("{other:?} is not supported")),
    };
    raft.change_membership(change, false)
        .await
        .map(drop)
        .map_err(|error| error.to_string())
}
