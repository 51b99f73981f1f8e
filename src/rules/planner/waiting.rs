//! Explains to operators and to the other agents why servers wait to be added or promoted.

use std::collections::BTreeMap;

use chronik_core::{
    bootstrap::{AdmissionDelay, AdmissionStatus, Voter, VoterName},
    node::{EndpointName, NodeId},
};

use super::{inputs::Inputs, observation::Observer};
use crate::admission::{
    AgentServerState, ClusterMemberEntry, ClusterObservation, Hold, MembershipWaitReason,
    PolicyOutcome,
};

/// The reasons why servers wait: those from the membership change rules, and the holds, which take precedence.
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

/// Builds the messages in which the acting agent tells other agents whether their server has been added to the cluster,
/// or why it must wait. There is one for each surveyed agent whose server is listed or waiting, but is not yet a
/// started voter. `successor` is the agent that has just been given a voter's ordinal in a takeover. If its server has
/// lost its data, it gets a readmission instead, even if it was not surveyed.
pub(super) fn statuses(
    observer: Observer<'_>,
    observation: &ClusterObservation,
    waits: &Waits,
    successor: Option<NodeId>,
) -> Vec<(NodeId, AdmissionStatus)> {
    let Observer {
        inputs, evidence, ..
    } = observer;
    let cluster_id = inputs.cluster.id;
    let members = members_to_join(inputs, observation);

    let mut statuses = Vec::new();
    for (&node, agent) in &observation.agents {
        let member = observation.member_of(node).map(|(_, member)| member);

        // After a takeover of its own ordinal, a server that has lost its data may start without it.
        if successor == Some(node) && member.is_some() && agent.server == AgentServerState::Lost {
            statuses.push((
                node,
                AdmissionStatus::readmission(cluster_id, members.clone()),
            ));
            continue;
        }

        let is_surveyed = node != inputs.me && evidence.reports.contains_key(&node);
        let is_started_voter =
            member.is_some_and(|member| member.is_voter && member.has_run != Some(false));
        if !is_surveyed || is_started_voter {
            continue;
        }

        // A server is told that it is listed, and so may start, unless its member has run before and it now has no
        // data. Such a server has lost state that the others rely on. `Begun` means that it has been started or has
        // data. If the member list does not show `has_run`, a voter counts as started above, and a learner is listed.
        let has_data = agent.server == AgentServerState::Begun;
        let is_listed = member.is_some_and(|member| has_data || member.has_run != Some(true));
        let wait = delay_of(node, &agent.name, waits);
        if !is_listed && wait.is_none() {
            continue;
        }

        let status = AdmissionStatus {
            cluster_id,
            is_listed,
            wait,
            // Only a server that may start needs the member list.
            members: if is_listed {
                members.clone()
            } else {
                Vec::new()
            },
        };
        statuses.push((node, status));
    }
    statuses
}

/// Returns the member list that a joining server starts with.
fn members_to_join(inputs: &Inputs<'_>, observation: &ClusterObservation) -> Vec<Voter> {
    // List the local member first. It is normally the leader, and some kinds of server start by following the first
    // member.
    let (local, others): (Vec<&ClusterMemberEntry>, _) = observation
        .list
        .members
        .values()
        .partition(|member| member.node == Some(inputs.me));

    let endpoint = inputs.server.peer_endpoints.first();
    local
        .into_iter()
        .chain(others)
        .map(|member| voter(member, endpoint))
        .collect()
}

/// Returns why an agent's server must wait, in the form that is sent to that agent.
fn delay_of(node: NodeId, name: &str, (outcome, holds): &Waits) -> Option<AdmissionDelay> {
    match holds.get(&node) {
        Some(hold) => Some(delay_from_error(&hold.problem(), hold.remedy())),
        None => outcome
            .waits
            .get(&node)
            .map(|wait| to_wire_reason(wait, name)),
    }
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
fn to_wire_reason(wait: &MembershipWaitReason, name: &str) -> AdmissionDelay {
    if let MembershipWaitReason::VoterToReplace { voter, .. } = wait {
        AdmissionDelay::VoterToReplace(voter.name.clone())
    } else if let MembershipWaitReason::VoterDown { voter } = wait {
        AdmissionDelay::VoterDown(voter.name.clone())
    } else if let MembershipWaitReason::EnoughVoters { voters, most: max } = wait {
        AdmissionDelay::EnoughVoters(*voters as u64, *max as u64)
    } else if *wait == MembershipWaitReason::RemovedVoter {
        AdmissionDelay::Removed
    } else {
        // Any other reason is sent as text. Its countdown is cleared, so that the text does not change every second.
        let wait = wait.clone().without_times();
        AdmissionDelay::Other(wait.sentence(), wait.remedy_for(name))
    }
}

/// Lists the servers that are waiting for a membership change, each with the reason for its wait, for publication in
/// the agent's state.
pub(super) fn servers(
    observation: &ClusterObservation,
    (outcome, holds): &Waits,
) -> Vec<WaitingServer> {
    let name_of = |id: NodeId| {
        let agent = observation.agents.get(&id);
        agent.map(|agent| agent.name.clone()).unwrap_or_default()
    };
    let waiting_server = |id, code, message| WaitingServer {
        id,
        name: name_of(id),
        code,
        message,
    };

    let mut servers = Vec::new();
    // An agent is in only one of the two maps. The countdown is cleared, so that the message stays the same.
    for (id, wait) in &outcome.waits {
        let message = wait.clone().without_times().message_for(&name_of(*id));
        servers.push(waiting_server(*id, wait.code(), message));
    }
    for (id, hold) in holds {
        servers.push(waiting_server(*id, hold.code(), hold.to_string()));
    }
    servers
}
