//! Explains to operators and to the other agents why servers wait to be added or promoted.

use std::collections::BTreeMap;

use super::observation::Observer;
use crate::{
    admission::{
        Agent, AgentServerState, ClusterMemberEntry, ClusterObservation, Hold,
        MembershipWaitReason, PolicyOutcome,
    },
    bootstrap::{AdmissionDelay, AdmissionStatus, Voter, VoterName},
    node::{EndpointName, NodeId},
};

type Waits = (PolicyOutcome, BTreeMap<NodeId, Hold>);

/// A server that waits for a membership change.
#[derive(Debug, Clone)]
pub struct WaitingServer {
    /// The server's agent.
    pub id: NodeId,
    /// The agent's name.
    pub name: String,
    /// The code of the reason.
    pub code: &'static str,
    /// The reason, with its fix.
    pub message: String,
}

/// Builds the messages in which the leader's agent tells other agents whether their server has been added to the
/// cluster, or why it must wait. There is one for each surveyed agent whose server is not yet a running voter.
pub(super) fn statuses(
    Observer {
        inputs, evidence, ..
    }: Observer<'_>,
    observation: &ClusterObservation,
    (outcome, holds): &Waits,
    successor: Option<NodeId>,
) -> Vec<(NodeId, AdmissionStatus)> {
    let (id, me, endpoint) = (
        inputs.cluster.id,
        inputs.me,
        inputs.server.peer_endpoints.first(),
    );
    // List the leader first, because some kinds of server start by following the first member.
    let (first, others): (Vec<&ClusterMemberEntry>, _) = observation
        .list
        .members
        .values()
        .partition(|member| member.node == Some(me));
    let members: Vec<Voter> = first
        .into_iter()
        .chain(others)
        .map(|member| voter(member, endpoint))
        .collect();
    let status = |(node, agent): (&NodeId, &Agent)| {
        let listed = observation
            .list
            .members
            .values()
            .find(|member| member.node == Some(*node));
        if successor == Some(*node) && listed.is_some() && agent.server == AgentServerState::Lost {
            return Some((*node, AdmissionStatus::readmission(id, members.clone())));
        }
        let hold = holds
            .get(node)
            .map(|hold| delay_from_error(&hold.problem(), hold.remedy()));
        let wait = hold.or_else(|| outcome.waits.get(node).map(to_wire_reason));
        // A member that has run before but now has no data has lost state that the others rely on.
        let has_begun = agent.server == AgentServerState::Begun;
        let is_listed = listed.is_some_and(|it| has_begun || it.has_run != Some(true));
        let runs = listed.is_some_and(|it| it.is_voter && it.has_run != Some(false));
        let should_notify = *node != me
            && evidence.reports.contains_key(node)
            && !runs
            && (is_listed || wait.is_some());
        let members = if is_listed {
            members.clone()
        } else {
            Vec::new()
        };
        should_notify.then_some((
            *node,
            AdmissionStatus {
                cluster_id: id,
                is_listed,
                wait,
                members,
            },
        ))
    };
    observation.agents.iter().filter_map(status).collect()
}

fn voter(member: &ClusterMemberEntry, endpoint: Option<&EndpointName>) -> Voter {
    let address = endpoint.cloned().zip(member.address.clone());
    Voter {
        id: member.node,
        ordinal: member.number,
        name: member.name.parse().ok().map(VoterName),
        endpoints: address.into_iter().collect(),
    }
}

/// Wraps a server's error message and a suggested fix as the reason why a joining server must wait. The message is cut
/// to 512 bytes and its control characters are replaced, because the receiving agent would otherwise reject it.
pub fn delay_from_error(problem: &str, remedy: String) -> AdmissionDelay {
    let mut problem = problem.replace(char::is_control, " ");
    problem.truncate(problem.floor_char_boundary(512));
    AdmissionDelay::Other(problem, remedy)
}

/// Converts the reason why a server must wait for a membership change into the message format that is sent to that
/// server's agent.
fn to_wire_reason(wait: &MembershipWaitReason) -> AdmissionDelay {
    if let MembershipWaitReason::VoterToReplace { voter, .. } = wait {
        AdmissionDelay::VoterToReplace(voter.name.clone())
    } else if let MembershipWaitReason::VoterDown { voter } = wait {
        AdmissionDelay::VoterDown(voter.name.clone())
    } else if let MembershipWaitReason::EnoughVoters { voters, most: max } = wait {
        AdmissionDelay::EnoughVoters(*voters as u64, *max as u64)
    } else if *wait == MembershipWaitReason::RemovedVoter {
        AdmissionDelay::Removed
    } else {
        let wait = wait.clone().without_times();
        AdmissionDelay::Other(wait.sentence(), wait.remedy())
    }
}

/// Lists the servers that are waiting for a membership change, each with the reason for its wait, for publication in
/// the agent's state.
pub(super) fn servers(
    observation: &ClusterObservation,
    (outcome, holds): &Waits,
) -> Vec<WaitingServer> {
    let waits = outcome
        .waits
        .iter()
        .map(|(id, wait)| (*id, wait.code(), wait.clone().without_times().to_string()));
    let holds = holds
        .iter()
        .map(|(id, hold)| (*id, hold.code(), hold.to_string()));
    let named = |(id, code, message)| {
        let name = observation
            .agents
            .get(&id)
            .map(|agent| agent.name.clone())
            .unwrap_or_default();
        WaitingServer {
            id,
            name,
            code,
            message,
        }
    };
    waits.chain(holds).map(named).collect()
}
