//! Finds the empty servers that stand in a member's place, or could take a voter's over.

use chronik_core::node::{NodeId, Role};

use super::{
    member_list::ClusterMemberEntry,
    policy::PolicyEvaluator,
    policy_input::{Agent, AgentServerState},
};

/// Returns the live agent that has an empty server in place of `voter`: the voter's own agent, or a new one at its
/// address if the agent's state was lost too.
pub(super) fn emptied_host<'a>(
    policy: &PolicyEvaluator<'a>,
    voter: &ClusterMemberEntry,
) -> Option<&'a Agent> {
    let observation = policy.observation;
    for (node, agent) in &observation.agents {
        // An agent is proven if it has shown that it holds the gossip key, so without a key none counts.
        let is_credible = agent.is_alive() && agent.is_proven && agent.role == Role::Server;
        if !is_credible {
            continue;
        }

        let is_empty = agent.server == AgentServerState::Waiting
            && policy.facts.repair.empty_servers.contains(node);
        // The voter's own agent either reports the loss, or reports an empty server although the member list shows that
        // the voter has run. Another agent counts only if it has the dead voter's address and is not a member itself.
        let has_lost_data = if voter.node == Some(*node) {
            agent.server == AgentServerState::Lost || (is_empty && voter.has_run == Some(true))
        } else {
            let is_at_address = voter.address.is_some() && voter.address == agent.address;
            is_empty
                && is_at_address
                && observation.is_dead(voter)
                && observation.member_of(*node).is_none()
        };
        if has_lost_data {
            return Some(agent);
        }
    }
    None
}

/// Like [`emptied_host`], for a learner that has run and is now down. Its server cannot start again as that member.
pub(super) fn host_of_emptied_learner<'a>(
    policy: &PolicyEvaluator<'a>,
    member: &ClusterMemberEntry,
) -> Option<&'a Agent> {
    if member.is_voter || member.is_up() || member.has_run != Some(true) {
        return None;
    }
    emptied_host(policy, member)
}

/// Returns the agent whose empty server can take over from `voter`. In order of preference, that is the voter's own
/// agent, one at the voter's address, or any other. Without a gossip key any host can pose as another, so the last
/// choice is made only if there is exactly one candidate.
pub(super) fn successor<'a>(
    policy: &PolicyEvaluator<'a>,
    voter: &ClusterMemberEntry,
) -> Option<(NodeId, &'a Agent)> {
    let observation = policy.observation;
    let candidates: Vec<_> = observation
        .agents
        .iter()
        .map(|(node, agent)| (*node, agent))
        .filter(|(node, agent)| can_take_over(policy, voter, *node, agent))
        .collect();

    if let Some(own) = candidates
        .iter()
        .find(|(node, _)| voter.node == Some(*node))
    {
        return Some(*own);
    }

    let is_at_address = |agent: &Agent| agent.address.is_some() && agent.address == voter.address;
    if let Some(at_address) = candidates.iter().find(|(_, agent)| is_at_address(agent)) {
        return Some(*at_address);
    }

    let is_ambiguous = candidates.len() > 1 && !observation.settings.has_group_key;
    if is_ambiguous {
        return None;
    }
    candidates.first().copied()
}

/// Returns true if an agent is fit to join, and its server has no data and no other place in the cluster than `voter`'s.
fn can_take_over(
    policy: &PolicyEvaluator<'_>,
    voter: &ClusterMemberEntry,
    node: NodeId,
    agent: &Agent,
) -> bool {
    let PolicyEvaluator {
        observation, facts, ..
    } = *policy;
    let is_trusted = agent.is_proven || !observation.settings.has_group_key;
    if !agent.is_eligible() || !is_trusted || facts.unfit.contains_key(&node) {
        return false;
    }

    // The voter's own agent qualifies only if its server has lost its data.
    if voter.node == Some(node) {
        return agent.server == AgentServerState::Lost;
    }

    let is_empty =
        agent.server == AgentServerState::Waiting && facts.repair.empty_servers.contains(&node);
    let has_usable_address =
        agent.address == voter.address || policy.check_address_unused(agent).is_ok();
    is_empty && observation.member_of(node).is_none() && has_usable_address
}
