//! Answers operators' requests, and finishes a requested replacement whose command has been interrupted.

use super::{
    inputs::{Inputs, Request},
    intent,
    recorder::Intended,
};
use crate::{
    admission::{
        Agent, AgentLiveness, Change, ClusterMemberEntry, ClusterObservation, Decider, Hold,
        OperatorRequest, Plan, PlannedStep, Removal, RepairCause, RequestEvaluation, takeover,
    },
    bootstrap::ServerId,
    membership_rpc::{ChangeOperation, ChangeResult, ChangeResultKind, ChangeTarget},
    node::NodeId,
    shared_state::history::{ChangeAction, ChangeRecord},
};

/// Returns the change to make now for a request, and the response.
pub(super) fn answer(
    decider: &mut Decider,
    request: &Request,
    inputs: &Inputs<'_>,
    observation: &ClusterObservation,
) -> (Option<Intended>, ChangeResult) {
    let respond = |verdict, text: String| (None, ChangeResult::of(verdict)(text));
    let is_departure =
        ChangeTarget::new(&request.node).is_departure(request.operation, request.requester);
    let resolved = after_removal(request, inputs, observation)
        .unwrap_or_else(|| resolve_request(request.operation, &request.node, observation));
    let (next, replaces) = match resolved {
        Ok(OperatorRequest::Remove(id)) if is_departure => {
            let successor = decider.successor(
                &id,
                &decider.facts.safeguards.assume_up(observation),
                inputs.now,
            );
            (
                successor.map_or(OperatorRequest::Remove(id.clone()), OperatorRequest::Add),
                Some(id),
            )
        }
        Ok(OperatorRequest::Replace(id)) => {
            let is_succeeded =
                intent::unfinished(inputs).any(|(voter, it)| voter == id && votes(it, observation));
            (
                if is_succeeded {
                    OperatorRequest::Remove(id.clone())
                } else {
                    OperatorRequest::Replace(id.clone())
                },
                Some(id),
            )
        }
        Ok(other) => (other, None),
        Err(response) => return (None, response),
    };
    let plan = match decider.request(&next, observation, inputs.now) {
        // These end without an operator, so the command waits.
        Err(hold @ (Hold::ReplicationPending(_) | Hold::MaintenanceTurn(_))) => {
            return respond(ChangeResultKind::Waits, hold.to_string());
        }
        Err(hold) => return respond(ChangeResultKind::Refused, hold.to_string()),
        Ok(Err(refused)) => return respond(ChangeResultKind::Refused, refused.to_string()),
        Ok(Ok(RequestEvaluation::Done)) => {
            return respond(
                ChangeResultKind::Done,
                "the cluster is already in the requested state".to_owned(),
            );
        }
        Ok(Ok(RequestEvaluation::Waits(wait))) => {
            return respond(ChangeResultKind::Waits, wait.sentence());
        }
        Ok(Ok(RequestEvaluation::Does(plan))) => plan,
    };
    if takeover(&plan.step.change, observation).is_some() {
        return answer_takeover(decider, plan, request, inputs, observation);
    }
    let frees_slot = matches!(plan.step.change, Change::Remove(_, Removal::NotUp));
    let is_removal = matches!(plan.step.change, Change::Remove(..)) && !frees_slot;
    let successor =
        intent::unfinished(inputs).find(|(id, _)| !is_departure && Some(id) == replaces.as_ref());
    let replacement = replacement(&plan).or(successor.map(|(_, it)| it.name.clone()));
    let newcomer = replacement
        .as_ref()
        .filter(|_| is_removal)
        .and_then(|name| live_agent(name, observation));
    // The command continues as `voters add`, or it would go on to replace the server that it has just added.
    let newcomer = match &next {
        OperatorRequest::Add(node) if request.operation == ChangeOperation::Replace => {
            Some(node.to_string())
        }
        OperatorRequest::Add(_) | OperatorRequest::Remove(_) | OperatorRequest::Replace(_) => {
            newcomer
        }
    };
    if !request.execute {
        let lost = decider.data_given_up(&plan.step.change, observation);
        let text = lost.map_or_else(
            || plan.to_string(),
            |data| format!("{plan}\nThis may lose {data}."),
        );
        return (
            None,
            ChangeResult {
                verdict: ChangeResultKind::Plan,
                text,
                newcomer,
            },
        );
    }
    // A voter whose successor is added still waits for its own removal.
    let verdict = if is_departure && !is_removal {
        ChangeResultKind::Waits
    } else {
        ChangeResultKind::Made
    };
    let response = ChangeResult {
        verdict,
        text: format!("{}: done", plan.step.change),
        newcomer,
    };
    let cause = if is_departure {
        ChangeRecord::LEAVING
    } else {
        ChangeRecord::REQUESTED
    };
    let requester = inputs
        .agents
        .members
        .get(&request.requester)
        .map(|agent| agent.name.to_string());
    // The request was not about that learner, so it may return.
    let (cause, replaces) = if frees_slot {
        (RepairCause::NotReady.code(), None)
    } else {
        (cause, replaces)
    };
    (
        Some(Intended {
            change: plan.step.change,
            cause,
            requester,
            replacement,
            replaces,
        }),
        response,
    )
}

/// Describes or makes a takeover, after which the command only waits for the successor to start.
fn answer_takeover(
    decider: &Decider,
    Plan { step, .. }: Plan,
    request: &Request,
    inputs: &Inputs<'_>,
    observation: &ClusterObservation,
) -> (Option<Intended>, ChangeResult) {
    let (_, voter, joiner) = takeover(&step.change, observation).expect("the caller has checked");
    let (old, new, newcomer) = (
        &voter.name,
        joiner.name.clone(),
        Some(joiner.node.to_string()),
    );
    let mut text = format!(
        "start {new} empty, under the id {} of {old}",
        joiner.number.unwrap_or_default()
    );
    if !request.execute {
        text.extend(
            decider
                .data_given_up(&step.change, observation)
                .map(|it| format!("\nThis may lose {it}.")),
        );
        if voter.node != Some(joiner.node) {
            text += "\nThe old server must stay stopped. If it is only cut off, two servers will use that id.";
        }
        if let Some(address) = voter
            .address
            .as_ref()
            .filter(|it| Some(*it) != inputs.address_of(joiner.node))
        {
            text += &new_address_warning(address, &new, decider.facts.placement.is_replicated);
        }
        return (
            None,
            ChangeResult {
                verdict: ChangeResultKind::Plan,
                text,
                newcomer,
            },
        );
    }
    let intended = Intended {
        change: step.change,
        cause: ChangeRecord::REQUESTED,
        requester: inputs
            .agents
            .members
            .get(&request.requester)
            .map(|agent| agent.name.to_string()),
        replacement: Some(new),
        replaces: None,
    };
    (
        Some(intended),
        ChangeResult {
            verdict: ChangeResultKind::Made,
            text: text + ": done",
            newcomer,
        },
    )
}

/// Describes what it costs that the successor `new` does not have the `address` of the server that it replaces.
fn new_address_warning(address: &str, new: &str, is_replicated: bool) -> String {
    let cost = if is_replicated {
        format!(
            ". Until then, they cannot copy the data that {new} accepts, so restart them one at a time."
        )
    } else {
        format!(
            ", which can make their data unreadable. Until then, {new} serves clients but does not count for their quorum."
        )
    };
    format!(
        "\nThe other servers keep sending to {address} until they restart{cost} A host at that address avoids this."
    )
}

/// Returns the removal that finishes a requested replacement, once the successor is ready.
pub(super) fn resume(
    decider: &mut Decider,
    inputs: &Inputs<'_>,
    observation: &ClusterObservation,
) -> Option<Intended> {
    intent::unfinished(inputs)
        .chain(intent::leader_removal(inputs))
        .find_map(|(id, begun)| {
            let cause = if begun.cause == ChangeRecord::LEAVING {
                ChangeRecord::LEAVING
            } else {
                ChangeRecord::REQUESTED
            };
            let is_removal = begun.action == ChangeAction::Remove;
            let only_removal_is_left = if is_removal {
                begun.replacement.is_none()
            } else {
                votes(begun, observation)
            };
            let request = if only_removal_is_left {
                OperatorRequest::Remove(id.clone())
            } else {
                // A departure that has only added a spare leaves nothing half done.
                (cause == ChangeRecord::REQUESTED).then(|| OperatorRequest::Replace(id.clone()))?
            };
            let RequestEvaluation::Does(plan) = decider
                .request(&request, observation, inputs.now)
                .ok()?
                .ok()?
            else {
                return None;
            };
            if matches!(plan.step.change, Change::Remove(_, Removal::NotUp)) {
                return None;
            }
            let replacement = replacement(&plan).or((!is_removal).then(|| begun.name.clone()));
            Some(Intended {
                change: plan.step.change,
                cause,
                requester: begun.requester.clone(),
                replacement,
                replaces: Some(id),
            })
        })
}

/// Returns true if the server that `record` added is now a running voter.
fn votes(record: &ChangeRecord, observation: &ClusterObservation) -> bool {
    record
        .node
        .and_then(|node| observation.member_of(node))
        .is_some_and(|(_, it)| it.is_voter && it.is_up())
}

/// Resolves a request about a member that has recently been removed: a removal is complete, and a replacement waits for
/// the successor to vote. Returns `None` if there was no such removal, or the request is about a later membership.
fn after_removal(
    request: &Request,
    inputs: &Inputs<'_>,
    observation: &ClusterObservation,
) -> Option<Result<OperatorRequest, ChangeResult>> {
    let node = &request.node;
    let is_named = |it: &ChangeRecord| {
        it.name == *node
            || it.node.is_some_and(|id| id.to_string() == *node)
            || intent::server_id(&it.member).is_some_and(|id| {
                // After a takeover, the id stands for the successor.
                id.to_string().ends_with(&format!("/{node}"))
                    && !observation.list.members.contains_key(&id)
            })
    };
    let removal =
        intent::recent(inputs).find(|it| it.action == ChangeAction::Remove && is_named(it))?;
    let again = observation
        .list
        .members
        .values()
        .find(|member| member.name == removal.name);
    match request.operation {
        ChangeOperation::Remove
            if again.is_none()
                && removal
                    .node
                    .is_none_or(|it| observation.member_of(it).is_none()) =>
        {
            Some(Err(ChangeResult::of(ChangeResultKind::Done)(format!(
                "{node} is not in the cluster configuration"
            ))))
        }
        ChangeOperation::Replace => {
            let replacement = removal.replacement.as_ref()?;
            let is_rebuilt = |it: &ClusterMemberEntry| {
                *replacement == it.name && (it.is_up() || it.has_run == Some(false))
            };
            again
                .is_none_or(|it| !it.is_voter || is_rebuilt(it))
                .then(|| resolve_request(ChangeOperation::Add, replacement, observation))
        }
        ChangeOperation::Add | ChangeOperation::Remove => None,
    }
}

/// Returns the name of the server that the plan makes a voter.
fn replacement(plan: &Plan) -> Option<String> {
    if let Change::RemoveAndPromote { learner, .. } = &plan.step.change {
        return Some(learner.name.clone());
    }
    let (PlannedStep::Starts(name)
    | PlannedStep::Votes(name)
    | PlannedStep::Admitted(name)
    | PlannedStep::Swapped { learner: name, .. }) = plan.then.first()?;
    Some(name.clone())
}

/// Returns the id of the only live agent with this name.
fn live_agent(name: &str, observation: &ClusterObservation) -> Option<String> {
    let mut named = observation
        .agents
        .iter()
        .filter(|(_, agent)| agent.name == name && agent.is_alive());
    named
        .next()
        .map(|(node, _)| node.to_string())
        .filter(|_| named.next().is_none())
}

/// Resolves the name or id in an operator's request to an agent or a cluster member.
fn resolve_request(
    operation: ChangeOperation,
    node: &str,
    observation: &ClusterObservation,
) -> Result<OperatorRequest, ChangeResult> {
    let refuse = |text: String| {
        Err(ChangeResult {
            verdict: ChangeResultKind::Refused,
            text,
            newcomer: None,
        })
    };
    let is_named = |(id, agent): &(&NodeId, &Agent)| agent.name == node || id.to_string() == node;
    let agents: Vec<(&NodeId, &Agent)> = observation.agents.iter().filter(is_named).collect();
    // If several agents have this name, the live one is meant; the others are its predecessors.
    let alive: Vec<_> = agents
        .iter()
        .filter(|(_, agent)| agent.life == AgentLiveness::Alive)
        .collect();
    let is_of =
        |member: &ClusterMemberEntry| agents.iter().any(|(id, _)| member.node == Some(**id));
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
            Err(ChangeResult {
                verdict: ChangeResultKind::Done,
                text,
                newcomer: None,
            })
        }
        (ChangeOperation::Replace, [], [_])
            if observation.voters().count() >= observation.max_voters() =>
        {
            refuse(format!(
                "{node} is not a member, and the cluster has all its voters, so there is nothing to replace"
            ))
        }
        // For a replacement, the old member has already been removed, so only adding remains.
        (ChangeOperation::Add | ChangeOperation::Replace, _, [(id, _)]) => {
            Ok(OperatorRequest::Add(**id))
        }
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
