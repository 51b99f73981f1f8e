//! Applies the admission policy to each observation of the cluster: decides the next membership change for the leader,
//! and explains to waiting servers why they must wait.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

use super::{
    observe::{MembershipPolicy, ObservationBuilder, ObservationInputs},
    repair_log::RepairLog,
    shrink_request::{self, ShrinkRequest},
};
use crate::{
    admission::{
        Admission, Agent, AgentLiveness, AgentServerState, Change, ClusterMemberEntry, ClusterObservation,
        Hold, JoiningServer, LayoutInputs, MembershipWaitReason, NamedMember, ObservedHealth,
        OperatorRequest, PlannedStep, PolicyOutcome, Repair, RepairInputs, RequestEvaluation as Asked,
        Safeguards,
    },
    bootstrap::{AdmissionDelay, AdmissionStatus, Attestation, ClusterId, ServerId, Voter, VoterName},
    handle::Handle,
    machine::zone_of,
    membership::{Member, Membership, datacenter},
    membership_rpc::{ChangeOperation, ChangeResult, ChangeResultKind},
    node::{EndpointName, NodeId},
    servers::{Kind, MemberChange, ServerPollResult, WaitingServerStatus},
    snapshot::Snapshot,
};

/// The policy that decides which servers to add, promote or remove, with the state that it keeps between polls.
#[derive(Debug)]
pub(super) struct ChangeDecider {
    admission: Admission,
    observer: ObservationBuilder,
    repair_log: RepairLog,
    shrink_request: ShrinkRequest,
    /// True if the latest observation called for a layout change, which needs status reports from the agents.
    pub(super) is_layout_uneven: bool,
    pub(super) policy: MembershipPolicy,
}

/// A membership change request whose target has been identified, or the response to send if that failed.
type ResolvedChangeRequest = Result<OperatorRequest, ChangeResult>;

impl ChangeDecider {
    pub(super) fn new(policy: MembershipPolicy) -> Self {
        Self {
            admission: Admission::default(),
            observer: ObservationBuilder::default(),
            repair_log: RepairLog::default(),
            shrink_request: ShrinkRequest::default(),
            is_layout_uneven: false,
            policy,
        }
    }

    /// Returns the node ids of the agents that belong to the cluster's members.
    pub(super) fn member_agents(
        &mut self,
        kind: Kind,
        response: &ServerPollResult,
        snapshot: &Snapshot,
    ) -> BTreeSet<NodeId> {
        self.observer.member_agents(kind, response, snapshot)
    }

    /// Builds an observation of the cluster, and passes the agents' zones and requests for fewer voters to the policy.
    pub(super) fn observe(&mut self, inputs: &ObservationInputs<'_>, now: Instant) -> ClusterObservation {
        let (observation, agents) = (self.observer.build(inputs), &inputs.snapshot.membership);
        let is_leader = |id: &&ServerId| inputs.response.leader == Some(member_name(id));
        let leader = observation.list.members.iter().find(|(id, _)| is_leader(id));
        let mut layout = LayoutInputs::default();
        layout.leader = leader.and_then(|(_, member)| member.node);
        layout.zones = failure_domains(agents);
        layout.shrink_targets = shrink_request::requests(agents);
        self.admission.set_layout(layout);
        self.is_layout_uneven = self.admission.is_layout_uneven(&observation, now);
        observation
    }

    /// Returns the number of voters that this agent asks the cluster to shrink to, if any.
    pub(super) fn shrink_target(&mut self, observation: &ClusterObservation) -> Option<usize> {
        let voters = observation.list.members.values().filter(|member| member.is_voter).count();
        self.shrink_request.update(self.policy.voters, voters)
    }

    /// Returns the other failed voters that may safely be removed along with the member that `change` removes. Some
    /// servers cannot forget one failed member without forgetting all of them.
    pub(super) fn removable_with(
        &self,
        change: &Change,
        observation: &ClusterObservation,
        now: Instant,
    ) -> BTreeSet<ServerId> {
        self.admission.gone_beside(change, observation, now)
    }

    pub(super) fn reconcile(
        &mut self,
        observation: &ClusterObservation,
        safeguards: &Safeguards,
        now: Instant,
    ) -> (PolicyOutcome, BTreeMap<NodeId, Hold>) {
        self.admission.reconcile(observation, safeguards, now)
    }

    /// Returns the automatic repair that is due first, if any.
    pub(super) fn plan_repair(
        &mut self,
        observation: &ClusterObservation,
        safeguards: &Safeguards,
        handle: &Handle,
        now: Instant,
    ) -> Option<Repair> {
        let agents = &handle.snapshot().membership;
        let empty = agents.members.values().filter(|agent| agent.founding.attestation == Attestation::Blank);
        let mut inputs = RepairInputs::default();
        inputs.is_timeout_explicit = self.policy.is_timeout_explicit;
        inputs.empty_servers = empty.map(|agent| agent.id).collect();
        inputs.terminated = handle.terminations.borrow().current(agents).map(|agent| agent.id).collect();
        let outages = datacenter::unreachable(agents);
        inputs.in_unreachable_datacenter = outages.values().flatten().map(|agent| agent.id).collect();
        self.admission.plan_repair(observation, safeguards, &inputs, now)
    }

    /// Logs and counts a repair that the server has accepted.
    pub(super) fn record_repair(
        &mut self,
        repair: &Repair,
        observation: &ClusterObservation,
        handle: &Handle,
        now: Instant,
    ) {
        // The promotion that begins a move between zones is counted with the removal that completes it.
        if matches!(repair.step.change, Change::Promote(_)) {
            return;
        }
        let agent = observation.list.members.get(&repair.voter.id).and_then(|voter| voter.node);
        let aliases = agent.map(|id| id.to_string()).into_iter().chain([member_name(&repair.voter.id)]);
        self.admission.record_repair(now);
        self.repair_log.record(repair, aliases.collect(), handle, now);
    }

    /// Handles a request to replace `node` after automatic repair has done so. Returns the request that waits for the
    /// replacement to vote, or `None` if there was no such repair or the node has failed again.
    fn follow_repair(
        &self,
        node: &str,
        observation: &ClusterObservation,
        now: Instant,
    ) -> Option<ResolvedChangeRequest> {
        let repair = self.repair_log.find(node, now)?;
        let has_failed = |member: &ClusterMemberEntry| {
            member.name == repair.voter.name
                && member.is_voter
                && member.seen == ObservedHealth::Down
                && member.has_run != Some(false)
        };
        if observation.list.members.values().any(has_failed) {
            return None;
        }
        Some(resolve_request(ChangeOperation::Add, repair.replacement.as_ref()?, observation))
    }

    /// Evaluates an operator's membership change request. Returns the change to make now, if any, and the response.
    /// `requester` is the agent that received the request.
    pub(super) fn evaluate_request(
        &mut self,
        (operation, node, requester): (ChangeOperation, &str, NodeId),
        observation: &ClusterObservation,
        safeguards: &Safeguards,
        now: Instant,
    ) -> (Option<Change>, ChangeResult) {
        let respond = |verdict, text: String| (None, ChangeResult { verdict, text, newcomer: None });
        let repaired =
            self.follow_repair(node, observation, now).filter(|_| operation == ChangeOperation::Replace);
        let request = match repaired.unwrap_or_else(|| resolve_request(operation, node, observation)) {
            // `leave --for-good` names the agent's own node id.
            Ok(OperatorRequest::Remove(leaver)) if node == requester.to_string() => {
                let successor = self.admission.successor(&leaver, &safeguards.assume_up(observation), now);
                successor.map_or(OperatorRequest::Remove(leaver), OperatorRequest::Add)
            }
            Ok(request) => request,
            Err(refused) => return (None, refused),
        };
        let response = match self.admission.request(&request, observation, safeguards, now) {
            Ok(response) => response,
            // Replication finishes without an operator, so the command waits for it.
            Err(hold @ Hold::ReplicationPending(_)) => {
                return respond(ChangeResultKind::Waits, hold.to_string());
            }
            Err(hold) => return respond(ChangeResultKind::Refused, hold.to_string()),
        };
        match response {
            Err(refused) => respond(ChangeResultKind::Refused, refused.to_string()),
            Ok(Asked::Done) => {
                respond(ChangeResultKind::Done, "the cluster is already in the requested state".to_owned())
            }
            Ok(Asked::Waits(wait)) => respond(ChangeResultKind::Waits, wait.sentence()),
            Ok(Asked::Does(plan)) => {
                let joiner = matches!(plan.step.change, Change::Remove(..))
                    .then(|| find_replacement(&plan.then, observation))
                    .flatten()
                    .map(|id| id.to_string());
                let text = plan.to_string();
                (
                    Some(plan.step.change),
                    ChangeResult { verdict: ChangeResultKind::Plan, text, newcomer: joiner },
                )
            }
        }
    }
}

/// Returns the unit over which each agent's server is spread: its datacenter if there are several, or else its zone.
fn failure_domains(agents: &Membership) -> BTreeMap<NodeId, String> {
    let spans_several = datacenter::spans_several(agents);
    let domain = |it: &Member| {
        if spans_several { datacenter::of(&it.tags).map(str::to_owned) } else { zone_of(&it.tags) }
    };
    agents.members.values().filter_map(|it| Some((it.id, domain(it)?))).collect()
}

/// Returns the agent of the server that will replace a removed member. `then` lists the steps planned after the
/// removal, and the first of them names that agent. Returns `None` unless exactly one live agent has that name.
fn find_replacement(then: &[PlannedStep], observation: &ClusterObservation) -> Option<NodeId> {
    let name = match then.first()? {
        PlannedStep::Starts(name) | PlannedStep::Votes(name) | PlannedStep::Admitted(name) => name,
        PlannedStep::Swapped { learner, .. } => learner,
    };
    let is_match = |agent: &&Agent| agent.name == *name && agent.life == AgentLiveness::Alive;
    let mut named = observation.agents.iter().filter(|(_, agent)| is_match(agent));
    named.next().map(|(node, _)| *node).filter(|_| named.next().is_none())
}

/// Resolves the name or id in an operator's request to an agent or a cluster member.
fn resolve_request(
    operation: ChangeOperation,
    node: &str,
    observation: &ClusterObservation,
) -> ResolvedChangeRequest {
    let refuse =
        |text: String| Err(ChangeResult { verdict: ChangeResultKind::Refused, text, newcomer: None });
    let is_named = |(id, agent): &(&NodeId, &Agent)| agent.name == node || id.to_string() == node;
    let agents: Vec<(&NodeId, &Agent)> = observation.agents.iter().filter(is_named).collect();
    // If several agents have this name, the live one is meant; the others are its predecessors.
    let alive: Vec<_> = agents.iter().filter(|(_, agent)| agent.life == AgentLiveness::Alive).collect();
    let is_of = |member: &ClusterMemberEntry| agents.iter().any(|(id, _)| member.node == Some(**id));
    let is_member = |(id, member): &(&ServerId, &ClusterMemberEntry)| {
        is_of(member) || member.name == node || id.to_string().ends_with(&format!("/{node}"))
    };
    let members: Vec<(&ServerId, &ClusterMemberEntry)> =
        observation.list.members.iter().filter(is_member).collect();
    match (operation, members.as_slice(), alive.as_slice()) {
        (ChangeOperation::Remove, [(id, _)], _) => Ok(OperatorRequest::Remove((*id).clone())),
        (ChangeOperation::Replace, [(id, _)], _) => Ok(OperatorRequest::Replace((*id).clone())),
        (ChangeOperation::Remove | ChangeOperation::Replace, [_, _, ..], _) => {
            let all: Vec<String> = members.iter().map(|(id, _)| id.to_string()).collect();
            let all = all.join(", ");
            refuse(format!(
                "several members are called {node:?}: specify one by the part after the `/` in {all}"
            ))
        }
        (ChangeOperation::Remove, [], _) if !agents.is_empty() => {
            let text = format!("{node} is not in the cluster configuration");
            Err(ChangeResult { verdict: ChangeResultKind::Done, text, newcomer: None })
        }
        // For a replacement, the old member has already been removed, so only adding remains.
        (ChangeOperation::Add | ChangeOperation::Replace, _, [(id, _)]) => Ok(OperatorRequest::Add(**id)),
        (ChangeOperation::Add | ChangeOperation::Replace, _, [_, _, ..]) => refuse(format!(
            "several agents are called {node:?}: specify one by its id, which `chronik-agent members` lists"
        )),
        (ChangeOperation::Add, _, []) if !agents.is_empty() => {
            refuse(format!("agent {node} is not alive: start it first"))
        }
        _ => refuse(format!(
            "no agent or member is called {node:?}: `chronik-agent members` and `chronik-agent voters` list them"
        )),
    }
}

/// Converts a planned membership change into the request that the server's driver executes. For a removal, `gone` lists
/// other failed voters that the driver may remove at the same time. Returns `None` if the server to be added has no
/// known address.
pub(super) fn member_change(
    change: &Change,
    observation: &ClusterObservation,
    agents: &Membership,
    gone: &BTreeSet<ServerId>,
) -> Option<MemberChange> {
    let member = |named: &NamedMember| member_name(&named.id);
    let admit = |joiner: &JoiningServer, votes| {
        Some(MemberChange::Admit {
            name: joiner.name.clone(),
            address: observation.agents.get(&joiner.node)?.address.clone()?,
            endpoints: agents.members.get(&joiner.node)?.endpoints.clone(),
            number: joiner.number,
            votes,
        })
    };
    match change {
        Change::AdmitLearner(joiner) => admit(joiner, false),
        Change::AdmitVoter(joiner) => admit(joiner, true),
        Change::Promote(named) => Some(MemberChange::Promote { member: member(named) }),
        Change::Remove(named, _) => {
            Some(MemberChange::Remove { member: member(named), gone: gone.iter().map(member_name).collect() })
        }
        Change::UpdateAddress { member: named, address } => {
            Some(MemberChange::Move { member: member(named), address: address.clone() })
        }
        Change::RemoveAndPromote { voter, learner } => {
            Some(MemberChange::Swap { leaving: member(voter), member: member(learner) })
        }
    }
}

/// Returns the server's own identifier for a member: the part of `id` after the last `/`.
pub(super) fn member_name(id: &ServerId) -> String {
    id.to_string().rsplit('/').next().unwrap_or_default().to_owned()
}

/// Builds the messages in which the leader's agent tells other agents whether their server has been added to the
/// cluster, or why it must wait. There is one for each live agent whose server is not yet a running voter.
pub(super) fn admission_statuses(
    (id, endpoint): (ClusterId, Option<EndpointName>),
    observation: &ClusterObservation,
    (outcome, holds): (&PolicyOutcome, &BTreeMap<NodeId, Hold>),
    me: NodeId,
) -> Vec<(NodeId, AdmissionStatus)> {
    // List the leader first, because some kinds of server start by following the first member.
    let (first, others): (Vec<&ClusterMemberEntry>, _) =
        observation.list.members.values().partition(|member| member.node == Some(me));
    let members: Vec<Voter> =
        first.into_iter().chain(others).map(|member| voter(member, endpoint.as_ref())).collect();
    let status = |(node, agent): (&NodeId, &Agent)| {
        let listed = observation.list.members.values().find(|member| member.node == Some(*node));
        let hold = holds.get(node).map(|hold| wait_reason_from_error(&hold.problem(), hold.remedy()));
        let wait = hold.or_else(|| outcome.waits.get(node).map(to_wire_reason));
        // A member that has run before but now has no data has lost state that the others rely on.
        let has_begun = agent.server == AgentServerState::Begun;
        let is_listed = listed.is_some_and(|it| has_begun || it.has_run != Some(true));
        let runs = listed.is_some_and(|it| it.is_voter && it.has_run != Some(false));
        let should_notify =
            *node != me && agent.life == AgentLiveness::Alive && !runs && (is_listed || wait.is_some());
        let members = if is_listed { members.clone() } else { Vec::new() };
        should_notify.then_some((*node, AdmissionStatus { cluster_id: id, is_listed, wait, members }))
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
pub(super) fn wait_reason_from_error(problem: &str, remedy: String) -> AdmissionDelay {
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
pub(super) fn waiting_servers(
    observation: &ClusterObservation,
    waits: &BTreeMap<NodeId, MembershipWaitReason>,
    holds: &BTreeMap<NodeId, Hold>,
) -> Vec<WaitingServerStatus> {
    let waits = waits.iter().map(|(id, wait)| (*id, wait.code(), wait.clone().without_times().to_string()));
    let holds = holds.iter().map(|(id, hold)| (*id, hold.code(), hold.to_string()));
    let named = |(id, code, message)| {
        let name = observation.agents.get(&id).map(|agent| agent.name.clone()).unwrap_or_default();
        WaitingServerStatus { id, name, code, message }
    };
    waits.chain(holds).map(named).collect()
}
