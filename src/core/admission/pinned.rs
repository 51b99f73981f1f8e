//! The rules for a [pinned placement](super::Placement::pinned), in which data is found by its member's ordinal.
//!
//! Adding or removing a member puts all data at risk. A dead voter is therefore replaced by a *takeover*: an empty server
//! gets its ordinal, and the member list stays the same. Only an operator requests one.

use super::{
    member_list::ClusterMemberEntry,
    membership_change::{Change, JoiningServer},
    policy::{PolicyEvaluator, named_member},
    policy_input::{Agent, AgentServerState, ClusterObservation},
    safeguards::Hold,
};
use crate::{
    bootstrap::ServerId,
    node::{NodeId, Role},
};

/// Returns the member whose ordinal `change` gives to another server, and that server, if the change is a takeover.
pub(crate) fn takeover<'a>(
    change: &'a Change,
    observation: &'a ClusterObservation,
) -> Option<(&'a ServerId, &'a ClusterMemberEntry, &'a JoiningServer)> {
    let Change::AdmitVoter(
        joiner @ JoiningServer {
            number: Some(_), ..
        },
    ) = change
    else {
        return None;
    };
    let (id, member) = observation
        .list
        .members
        .iter()
        .find(|(_, it)| it.number == joiner.number)?;
    Some((id, member, joiner))
}

/// Returns the empty server that can take over from `voter`: its own, one at its address, or any other. Without a gossip
/// key, any host can pose as another, so there must be only one.
pub(super) fn successor<'a>(
    policy: &PolicyEvaluator<'a>,
    voter: &ClusterMemberEntry,
) -> Option<(NodeId, &'a Agent)> {
    let PolicyEvaluator {
        observation, facts, ..
    } = *policy;
    let has_key = observation.settings.has_group_key;
    let is_ready = |(node, agent): &(NodeId, &Agent)| {
        let is_free = if voter.node == Some(*node) {
            agent.server == AgentServerState::Lost
        } else {
            agent.server == AgentServerState::Waiting
                && facts.repair.empty_servers.contains(node)
                && observation.member_of(*node).is_none()
                && (agent.address == voter.address || policy.check_address_unused(agent).is_ok())
        };
        is_free
            && agent.is_alive()
            && agent.role == Role::Server
            && !agent.is_leaving
            && (agent.is_proven || !has_key)
            && !facts.unfit.contains_key(node)
    };
    let ready = Vec::from_iter(
        observation
            .agents
            .iter()
            .map(|(node, it)| (*node, it))
            .filter(is_ready),
    );
    let own = ready.iter().find(|(node, _)| voter.node == Some(*node));
    let at_address = || {
        ready
            .iter()
            .find(|(_, it)| it.address.is_some() && it.address == voter.address)
    };
    own.or_else(at_address)
        .or(ready.first().filter(|_| has_key || ready.len() == 1))
        .copied()
}

/// Returns true if the voter's server cannot start by itself while the agents hand its ordinal over.
fn is_stopped(observation: &ClusterObservation, voter: &ClusterMemberEntry) -> bool {
    let is_empty = |it: &Agent| matches!(it.server, AgentServerState::Lost);
    observation.is_dead(voter)
        || !voter.is_up() && observation.agent_of(voter).is_some_and(is_empty)
}

/// Returns why no consent lets a request replace this member yet. A running one is replaced as usual if there is no data.
pub(super) fn replacement_hold(policy: &PolicyEvaluator<'_>, id: &ServerId) -> Option<Hold> {
    let placement = &policy.facts.placement;
    let voter = policy
        .observation
        .list
        .members
        .get(id)
        .filter(|it| placement.is_pinned && it.is_voter)?;
    if let Some(hold) = version_hold(policy) {
        return Some(hold);
    }

    let is_harmless = voter.is_up() && placement.all_data().is_none();
    (!is_harmless && !is_stopped(policy.observation, voter))
        .then(|| Hold::MayRun(named_member(id, voter)))
}

/// Returns why the server's version allows no change, whatever an operator accepts.
fn version_hold(policy: &PolicyEvaluator<'_>) -> Option<Hold> {
    policy
        .facts
        .placement
        .unsupported
        .clone()
        .map(Hold::UnsupportedVersion)
}

/// Returns why `change` needs consent.
pub(super) fn hold(policy: &PolicyEvaluator<'_>, change: &Change) -> Option<Hold> {
    if let Some((id, ..)) = takeover(change, policy.observation) {
        return member_hold(policy, id);
    }
    match change {
        Change::AdmitLearner(joiner) | Change::AdmitVoter(joiner) => {
            reassignment(policy, &joiner.name, false)
        }
        Change::Remove(member, _) | Change::RemoveAndPromote { voter: member, .. } => {
            reassignment(policy, &member.name, true)
        }
        Change::Promote(_) | Change::UpdateAddress { .. } => None,
    }
}

/// Returns why the cheapest way to do without a member needs consent: its takeover if it is down, or else its removal.
pub(super) fn member_hold(policy: &PolicyEvaluator<'_>, id: &ServerId) -> Option<Hold> {
    let member = policy.observation.list.members.get(id)?;
    if member.is_up() {
        return reassignment(policy, &member.name, true);
    }
    if let Some(hold) = version_hold(policy) {
        return Some(hold);
    }
    if policy.facts.accepts_data_loss {
        return None;
    }

    let placement = &policy.facts.placement;
    Some(Hold::Takeover {
        data: placement.at_risk_in_takeover(id)?,
        is_replicated: placement.is_replicated,
        member: named_member(id, member),
        successor: successor(policy, member).map(|(_, agent)| agent.name.clone()),
        is_stopped: is_stopped(policy.observation, member),
    })
}

/// Returns why the addition or removal of the server `name` needs consent.
pub(super) fn reassignment(
    policy: &PolicyEvaluator<'_>,
    name: &str,
    is_removal: bool,
) -> Option<Hold> {
    if let Some(hold) = version_hold(policy) {
        return Some(hold);
    }

    let placement = &policy.facts.placement;
    if !placement.is_pinned || policy.facts.accepts_data_loss {
        return None;
    }

    let data = placement.all_data()?;
    Some(Hold::Reassignment {
        name: name.to_owned(),
        is_removal,
        data,
    })
}
