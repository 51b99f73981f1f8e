//! Answers operators' requests, and finishes a requested replacement whose command has been interrupted.

use chronik_core::{
    bootstrap::ServerId,
    membership_rpc::{ChangeOperation, ChangeResult, ChangeResultKind, ChangeTarget},
    shared_state::{
        RepairCause,
        history::{ChangeAction, ChangeRecord},
    },
};

use super::{
    inputs::{Inputs, Request},
    intent,
    recorder::Intended,
};
use crate::admission::{
    Change, ClusterObservation, Decider, Hold, OperatorRequest, Plan, PlannedStep, Removal,
    RequestEvaluation, data_given_up, takeover,
};

/// Such a removal is not refused: a host that goes without it would take the quorum of two voters with it.
const ONE_VOTER_WARNING: &str =
    "warning: this leaves one voter, so the loss of its disk can lose the cluster's data";

/// Returns the change to make now for an operator's request, and the response. There is no change if the request is a
/// dry run, is refused, cannot proceed yet or is already fulfilled. Only a departure can get `Waits` with a change.
pub(super) fn answer(
    decider: &mut Decider,
    request: &Request,
    inputs: &Inputs<'_>,
    observation: &ClusterObservation,
) -> (Option<Intended>, ChangeResult) {
    // A command repeats its request until that is fulfilled, so the member that it names may already be removed.
    let resolved = match after_removal(request, inputs, observation) {
        Some(resolved) => resolved,
        None => resolve_request(request.operation, &request.node, observation),
    };
    let resolved = match resolved {
        Ok(resolved) => resolved,
        Err(response) => return (None, response),
    };

    // A request can take several rounds. Each plans the stage that is due, and makes only the first step of that plan.
    let is_departure =
        ChangeTarget::new(&request.node).is_departure(request.operation, request.requester);
    let (next, outgoing_voter) = next_stage(decider, resolved, is_departure, inputs, observation);
    let plan = match plan_request(decider, &next, inputs, observation) {
        Ok(plan) => plan,
        Err(response) => return (None, response),
    };
    // A takeover gives a listed voter's ordinal to an empty server in one step, and has its own response.
    if takeover(&plan.step.change, observation).is_some() {
        return answer_takeover(plan, request, inputs, observation);
    }

    // If a learner that never came up holds the slot that the request needs, the first step only removes that learner.
    // Such a step is not the removal that was requested.
    let frees_slot = matches!(plan.step.change, Change::Remove(_, Removal::NotUp));
    let is_removal = matches!(plan.step.change, Change::Remove(..)) && !frees_slot;

    let replacement = successor_name(&plan, outgoing_voter.as_ref(), is_departure, inputs);

    // `newcomer` is the id of the successor's agent, once only adding it remains. The operator's command then continues
    // as `voters add` for that agent, or it would go on to replace the server that it has just added.
    let newcomer = if let OperatorRequest::Add(node) = &next
        && request.operation == ChangeOperation::Replace
    {
        Some(node.to_string())
    } else if is_removal && let Some(name) = &replacement {
        live_agent(name, observation)
    } else {
        None
    };

    if !request.execute {
        let response = ChangeResult {
            verdict: ChangeResultKind::Plan,
            text: describe_dry_run(&plan, observation),
            newcomer,
        };
        return (None, response);
    }

    // A departing voter is told to wait until the step is its own removal, rather than one that prepares a successor.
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

    let intended = Intended {
        change: plan.step.change,
        cause: recorded_cause(frees_slot, is_departure),
        requester: requester_name(request, inputs),
        replacement,
        // Removing the learner that holds the slot does not count as the start of the replacement.
        replaces: if frees_slot { None } else { outgoing_voter },
    };
    (Some(intended), response)
}

/// Returns the name of the server that takes the place of `outgoing_voter`: the one in the plan, or else the one that
/// an earlier step of the same replacement has added. Only the plan counts for a departure.
fn successor_name(
    plan: &Plan,
    outgoing_voter: Option<&ServerId>,
    is_departure: bool,
    inputs: &Inputs<'_>,
) -> Option<String> {
    let planned = replacement(plan);
    if planned.is_some() || is_departure {
        return planned;
    }

    let (_, begun) = intent::unfinished(inputs).find(|(id, _)| Some(id) == outgoing_voter)?;
    Some(begun.name.clone())
}

/// Describes a plan, with the data that its first step may lose.
fn describe_dry_run(plan: &Plan, observation: &ClusterObservation) -> String {
    let mut text = plan.to_string();
    if let Some(data) = data_given_up(&plan.step.change, observation) {
        text += &format!("\nThis may lose {data}.");
    }
    if leaves_one_voter(plan, observation) {
        text += &format!("\n{ONE_VOTER_WARNING}");
    }
    text
}

fn leaves_one_voter(plan: &Plan, observation: &ClusterObservation) -> bool {
    let Change::Remove(member, _) = &plan.step.change else {
        return false;
    };
    let is_voter = observation.list.members[&member.id].is_voter;
    is_voter && plan.then.is_empty() && observation.voters().count() == 2
}

/// Returns the response to a removal that is complete. It warns by itself, because another voter may have left since the
/// plan was shown.
fn removal_done(name: &str, observation: &ClusterObservation) -> ChangeResult {
    let mut text = format!("{name} is not in the cluster configuration");
    if observation.voters().count() == 1 {
        text += &format!("\n{ONE_VOTER_WARNING}");
    }
    ChangeResult::of(ChangeResultKind::Done)(text)
}

/// Returns the cause under which the history records a step of a request.
fn recorded_cause(frees_slot: bool, is_departure: bool) -> &'static str {
    if frees_slot {
        // The request was not about the learner that holds the slot, so it may return.
        RepairCause::NotReady.code()
    } else if is_departure {
        ChangeRecord::LEAVING
    } else {
        ChangeRecord::REQUESTED
    }
}

/// Returns the part of a request that is to be done next, and the outgoing voter if the request is a replacement or a
/// departure. A departure, in which a host asks for its own removal, first adds a successor if one is worth waiting
/// for. A replacement whose successor already votes needs only the removal.
fn next_stage(
    decider: &mut Decider,
    request: OperatorRequest,
    is_departure: bool,
    inputs: &Inputs<'_>,
    observation: &ClusterObservation,
) -> (OperatorRequest, Option<ServerId>) {
    match request {
        OperatorRequest::Remove(id) if is_departure => {
            // Members that could not be checked count as up. `successor` also times the wait, and ends it after a
            // while.
            let optimistic = observation.assume_up();
            let successor = decider.successor(&id, &optimistic, inputs.now);
            let next = match successor {
                Some(node) => OperatorRequest::Add(node),
                None => OperatorRequest::Remove(id.clone()),
            };
            (next, Some(id))
        }
        OperatorRequest::Replace(id) => {
            let has_successor = intent::unfinished(inputs)
                .any(|(voter, record)| voter == id && is_running_voter(record, observation));
            let next = if has_successor {
                OperatorRequest::Remove(id.clone())
            } else {
                OperatorRequest::Replace(id.clone())
            };
            (next, Some(id))
        }
        OperatorRequest::Add(_) | OperatorRequest::Remove(_) => (request, None),
    }
}

/// Returns the plan for a request or, if no change can be made now, the response that says why.
fn plan_request(
    decider: &mut Decider,
    request: &OperatorRequest,
    inputs: &Inputs<'_>,
    observation: &ClusterObservation,
) -> Result<Plan, ChangeResult> {
    // The outer error is a hold of the safeguards, and the inner one a refusal by the membership change rules.
    let (verdict, text) = match decider.request(request, observation, inputs.now) {
        Ok(Ok(RequestEvaluation::Does(plan))) => return Ok(plan),
        Ok(Ok(RequestEvaluation::Waits(wait))) => (ChangeResultKind::Waits, wait.sentence()),
        Ok(Ok(RequestEvaluation::Done)) => {
            let text = "the cluster is already in the requested state";
            (ChangeResultKind::Done, text.to_owned())
        }
        Ok(Err(refused)) => (ChangeResultKind::Refused, refused.to_string()),
        // Unfinished replication and a maintenance turn normally end soon, so the command waits. Any other hold refuses
        // the request, even one that may pass, such as a member's failed health check.
        Err(hold @ (Hold::ReplicationPending(_) | Hold::MaintenanceTurn(_))) => {
            (ChangeResultKind::Waits, hold.to_string())
        }
        Err(hold) => (ChangeResultKind::Refused, hold.to_string()),
    };
    Err(ChangeResult::of(verdict)(text))
}

/// Returns the name of the agent that received the request.
fn requester_name(request: &Request, inputs: &Inputs<'_>) -> Option<String> {
    let agent = inputs.agents.members.get(&request.requester)?;
    Some(agent.name.to_string())
}

/// Answers a request whose plan is a takeover, in which an empty server starts under the ordinal of a listed voter.
/// Returns the change and its response or, for a dry run, only a description with the risks. After the change, the
/// operator's command only waits for the new server to start.
fn answer_takeover(
    plan: Plan,
    request: &Request,
    inputs: &Inputs<'_>,
    observation: &ClusterObservation,
) -> (Option<Intended>, ChangeResult) {
    let change = plan.step.change;
    let (_, voter, joiner) = takeover(&change, observation).expect("the caller has checked");
    let old = &voter.name;
    let new = joiner.name.clone();
    let newcomer = Some(joiner.node.to_string());
    let number = joiner.number.unwrap_or_default();
    let mut text = format!("start {new} empty, under the id {number} of {old}");

    if request.execute {
        let intended = Intended {
            change,
            cause: ChangeRecord::REQUESTED,
            requester: requester_name(request, inputs),
            // The record of the old voter's removal names the new server as its replacement.
            replacement: Some(new),
            // `replaces` would name a voter that has yet to be removed, but a takeover leaves none.
            replaces: None,
        };
        let response = ChangeResult {
            verdict: ChangeResultKind::Made,
            text: text + ": done",
            newcomer,
        };
        return (Some(intended), response);
    }

    // A dry run lists the risks.
    if let Some(data) = data_given_up(&change, observation) {
        text += &format!("\nThis may lose {data}.");
    }
    let is_other_agent = voter.node != Some(joiner.node);
    if is_other_agent {
        text += "\nThe old server must stay stopped. If it is only cut off, two servers will use \
                 that id.";
    }
    // The other servers read their peers' addresses only at startup, so a different address needs a warning.
    if let Some(address) = &voter.address
        && inputs.address_of(joiner.node) != Some(address)
    {
        text += &new_address_warning(address, &new);
    }

    let response = ChangeResult {
        verdict: ChangeResultKind::Plan,
        text,
        newcomer,
    };
    (None, response)
}

/// Describes what it costs that the successor `new` does not have the `address` of the server that it replaces.
fn new_address_warning(address: &str, new: &str) -> String {
    format!(
        "\nThe other servers keep sending to {address} until they restart. Until then, they cannot \
         copy the data that {new} accepts, but restart them only when the status says so. A host at \
         that address avoids this."
    )
}

/// Returns the next change of a request whose command has been interrupted, if one can be made now. Unfinished
/// replacements come first, and then the removal of a former leader that has only transferred its leadership.
pub(super) fn resume(
    decider: &mut Decider,
    inputs: &Inputs<'_>,
    observation: &ClusterObservation,
) -> Option<Intended> {
    for (voter, begun) in intent::unfinished(inputs) {
        let intended = resume_request(decider, voter, begun, inputs, observation);
        if intended.is_some() {
            return intended;
        }
    }

    let (former_leader, begun) = intent::leader_removal(inputs)?;
    resume_request(decider, former_leader, begun, inputs, observation)
}

/// Returns the next change of the request to replace or remove `voter`, or `None` if none can be made now. `begun` is
/// the record of that request's last step: either the successor's addition or promotion, or an attempt to remove
/// `voter` that has not completed.
fn resume_request(
    decider: &mut Decider,
    voter: ServerId,
    begun: &ChangeRecord,
    inputs: &Inputs<'_>,
    observation: &ClusterObservation,
) -> Option<Intended> {
    let is_departure = begun.cause == ChangeRecord::LEAVING;
    let began_with_removal = begun.action == ChangeAction::Remove;
    // Only the removal is left if the request named no successor, or if the successor is already a running voter.
    let only_removal_is_left = if began_with_removal {
        begun.replacement.is_none()
    } else {
        is_running_voter(begun, observation)
    };

    let request = if only_removal_is_left {
        OperatorRequest::Remove(voter.clone())
    } else if is_departure {
        // A departure is not resumed if it has only added a spare, or if its attempted removal named a successor.
        // `voter` is still a member in both cases, so nothing is half done.
        return None;
    } else {
        OperatorRequest::Replace(voter.clone())
    };

    // A refusal, a wait and a request that is already fulfilled all leave nothing to do in this round.
    let evaluation = decider.request(&request, observation, inputs.now);
    let Ok(Ok(RequestEvaluation::Does(plan))) = evaluation else {
        return None;
    };

    // A resumed request does not remove a learner that never came up in order to get its slot.
    let frees_slot = matches!(plan.step.change, Change::Remove(_, Removal::NotUp));
    if frees_slot {
        return None;
    }

    // If the plan names no successor, it is the server that `begun` has added or promoted.
    let mut replacement = replacement(&plan);
    if replacement.is_none() && !began_with_removal {
        replacement = Some(begun.name.clone());
    }
    let cause = if is_departure {
        ChangeRecord::LEAVING
    } else {
        ChangeRecord::REQUESTED
    };
    Some(Intended {
        change: plan.step.change,
        cause,
        requester: begun.requester.clone(),
        replacement,
        replaces: Some(voter),
    })
}

/// Returns true if the server that `record` added is now a running voter.
fn is_running_voter(record: &ChangeRecord, observation: &ClusterObservation) -> bool {
    record
        .node
        .and_then(|node| observation.member_of(node))
        .is_some_and(|(_, member)| member.is_voter && member.is_up())
}

/// Resolves a request about a member that has recently been removed. A request to remove it gets the response that this
/// is done (as `Err`), and a request to replace it becomes one to add the recorded successor.
///
/// Returns `None` if the request must be resolved as usual: it is an addition, there was no such removal, no successor
/// was recorded for a replacement, or the server has become a member again.
fn after_removal(
    request: &Request,
    inputs: &Inputs<'_>,
    observation: &ClusterObservation,
) -> Option<Result<OperatorRequest, ChangeResult>> {
    let node = &request.node;
    let removal = intent::recent(inputs).find(|record| {
        record.action == ChangeAction::Remove && is_record_of(record, node, observation)
    })?;
    let mut members = observation.list.members.values();
    let namesake = members.find(|member| member.name == removal.name);

    match request.operation {
        ChangeOperation::Add => None,
        ChangeOperation::Remove => {
            let has_rejoined = removal
                .node
                .is_some_and(|agent| observation.member_of(agent).is_some());
            if namesake.is_some() || has_rejoined {
                return None;
            }

            Some(Err(removal_done(&removal.name, observation)))
        }
        ChangeOperation::Replace => {
            let replacement = removal.replacement.as_ref()?;

            // If a voter has the removed member's name, the request is a new one about that voter. The exception is a
            // successor of the same name that is running or has yet to start: then the old request continues.
            if let Some(member) = namesake
                && member.is_voter
            {
                let has_not_failed = member.is_up() || member.has_run == Some(false);
                let is_successor = *replacement == member.name && has_not_failed;
                if !is_successor {
                    return None;
                }
            }

            Some(resolve_request(
                ChangeOperation::Add,
                replacement,
                observation,
            ))
        }
    }
}

/// Returns true if `node` is the name, the agent's id or the member's id in `record`.
fn is_record_of(record: &ChangeRecord, node: &str, observation: &ClusterObservation) -> bool {
    if record.name == node || record.node.is_some_and(|agent| agent.to_string() == node) {
        return true;
    }

    // After a takeover, the id stands for the successor.
    intent::server_id(&record.member)
        .is_some_and(|id| has_short_id(&id, node) && !observation.list.members.contains_key(&id))
}

/// Returns true if `short_id` is the part of a member's id after a `/`, as an operator gives it.
fn has_short_id(id: &ServerId, short_id: &str) -> bool {
    id.to_string().ends_with(&format!("/{short_id}"))
}

/// Returns the name of the server that the plan makes a voter.
fn replacement(plan: &Plan) -> Option<String> {
    if let Change::RemoveAndPromote { learner, .. } = &plan.step.change {
        return Some(learner.name.clone());
    }

    match plan.then.first()? {
        PlannedStep::Starts(name)
        | PlannedStep::Votes(name)
        | PlannedStep::Admitted(name)
        | PlannedStep::Swapped { learner: name, .. } => Some(name.clone()),
    }
}

/// Returns the id of the only live agent with this name.
fn live_agent(name: &str, observation: &ClusterObservation) -> Option<String> {
    let named: Vec<_> = observation
        .agents
        .iter()
        .filter(|(_, agent)| agent.name == name && agent.is_alive())
        .collect();
    match named.as_slice() {
        [(node, _)] => Some(node.to_string()),
        _ => None,
    }
}

/// Resolves `node`, the name or id in an operator's request, to the agent to add or the member to remove or replace.
/// The error is the final response: a refusal if `node` is unknown, ambiguous or unsuitable, or `Done` for the removal
/// of a known agent that is not a member.
fn resolve_request(
    operation: ChangeOperation,
    node: &str,
    observation: &ClusterObservation,
) -> Result<OperatorRequest, ChangeResult> {
    let refuse = |text: String| Err(ChangeResult::of(ChangeResultKind::Refused)(text));

    // If several agents have this name, the live one is meant; the others are its predecessors.
    let mut agents = Vec::new();
    let mut live_agents = Vec::new();
    for (&id, agent) in &observation.agents {
        if agent.name == node || id.to_string() == node {
            agents.push(id);
            if agent.is_alive() {
                live_agents.push(id);
            }
        }
    }

    let mut members = Vec::new();
    for (id, member) in &observation.list.members {
        let has_named_agent = member.node.is_some_and(|agent| agents.contains(&agent));
        if has_named_agent || member.name == node || has_short_id(id, node) {
            members.push(id.clone());
        }
    }

    // The limit is `--voters`. Without it, only a server without learners has one: the number of founders.
    let has_all_voters = observation.voters().count() >= observation.max_voters();
    match (operation, members.as_slice(), live_agents.as_slice()) {
        (ChangeOperation::Remove, [member], _) => Ok(OperatorRequest::Remove(member.clone())),
        (ChangeOperation::Replace, [member], _) => Ok(OperatorRequest::Replace(member.clone())),
        (ChangeOperation::Remove | ChangeOperation::Replace, [_, _, ..], _) => {
            let all = Vec::from_iter(members.iter().map(ToString::to_string)).join(", ");
            refuse(format!(
                "several members are called {node:?}: specify one by the part after the `/` in \
                 {all}"
            ))
        }
        (ChangeOperation::Remove, [], _) if !agents.is_empty() => {
            Err(removal_done(node, observation))
        }
        (ChangeOperation::Replace, [], [] | [_]) if has_all_voters && !agents.is_empty() => {
            refuse(format!(
                "{node} is not a member, and the cluster has all its voters, so there is nothing \
                 to replace"
            ))
        }
        // For a replacement, the old member has already been removed, so only adding remains.
        (ChangeOperation::Add | ChangeOperation::Replace, _, [agent]) => {
            Ok(OperatorRequest::Add(*agent))
        }
        (ChangeOperation::Add | ChangeOperation::Replace, _, [_, _, ..]) => refuse(format!(
            "several agents are called {node:?}: specify one by its id, which \
             `chronik-agent members` lists"
        )),
        (ChangeOperation::Add | ChangeOperation::Replace, _, []) if !agents.is_empty() => {
            refuse(format!("agent {node} is not alive: start it first"))
        }
        (ChangeOperation::Add, [_, ..], []) => refuse(format!(
            "{node} is already a member, and no agent has that name or id"
        )),
        _ => refuse(format!(
            "no agent or member is called {node:?}: `chronik-agent members` and \
             `chronik-agent voters` list them"
        )),
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::admission::fixture::{ETCD, id, look, mark_down, member};

    #[test]
    fn refusal_does_not_call_a_known_agent_or_member_unknown() {
        // `c` is a member without an agent, and `d` is a dead agent that is not a member.
        let mut observation = look(ETCD, 4, 0);
        observation.agents.remove(&id(2));
        mark_down(&mut observation, 3, true);
        observation.list.members.remove(&member(3));

        assert_eq!(
            refusal(ChangeOperation::Add, "c", &observation),
            "c is already a member, and no agent has that name or id"
        );
        assert_eq!(
            refusal(ChangeOperation::Replace, "d", &observation),
            "agent d is not alive: start it first"
        );

        observation.settings.voters = Some(3.try_into().unwrap());
        assert_eq!(
            refusal(ChangeOperation::Replace, "d", &observation),
            "d is not a member, and the cluster has all its voters, so there is nothing to replace"
        );
        assert_eq!(
            refusal(ChangeOperation::Replace, "e", &observation),
            "no agent or member is called \"e\": `chronik-agent members` and \
             `chronik-agent voters` list them"
        );
    }

    fn refusal(operation: ChangeOperation, node: &str, observation: &ClusterObservation) -> String {
        let response = resolve_request(operation, node, observation).unwrap_err();
        assert_eq!(response.verdict, ChangeResultKind::Refused);
        response.text
    }
}
