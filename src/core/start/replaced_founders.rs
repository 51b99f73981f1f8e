//! Adapts the decision to a cluster whose agents have replaced some of its initial members.
//!
//! This only ever withholds the start of an empty server, or turns a `bootstrap` into a `join`.
//! `bootstrap/model_check/replaced_voters` checks that.
//!
//! The successors cannot bootstrap without an operator, because a replaced
//! founder that is out of reach may still do so with the initial configuration.

use super::facts::Facts;
use crate::{
    bootstrap::{
        Attestation, Cluster, Decision, DecisionInputs, EmptyServerClass, Group, Reason,
        ServerJoinMethod, Successors, Voter, WaitCause,
    },
    node::NodeId,
    suggestion::Suggestion,
};

/// Returns `decision`, which was made as if the initial members were still the voters, for the current voters.
pub(super) fn adapt(
    facts: &Facts<'_>,
    cluster: &Cluster,
    empty_server: Option<EmptyServerClass>,
    decision: Decision,
) -> Decision {
    let Facts { inputs, active, .. } = *facts;
    let Some(successors) = facts.successors else {
        return decision;
    };
    let voters = &successors.voters;
    let is_voter = includes(voters, inputs.own_entry().id);
    let has_driver = inputs.config().entry != ServerJoinMethod::Free;
    let has_run = cluster.established
        || inputs.server_holds_data()
        || !active.clusters[&cluster.id].reporters.is_empty();
    if has_driver && has_run {
        return decision;
    }

    let only_lacks_cluster =
        decision.group().is_some() || decision.reasons() == [Reason::NobodyAdmits];
    let needs_founders = !has_run && !successors.has_creator;
    if needs_founders && only_lacks_cluster && cannot_form(inputs, cluster, voters) {
        let reasons = vec![override_reason(inputs, cluster, voters)];
        return Decision::Wait { reasons };
    }

    // Only a server's own list shows that it no longer counts a member.
    let may_be_member = is_voter || successors.config_index.is_none();
    let has_lost_data = empty_server == Some(EmptyServerClass::PossibleDataLoss);

    let with_voters = |group| with_successors(facts, group);
    match decision {
        Decision::Join(_)
            if has_lost_data && may_be_member && !has_driver && !facts.follows_seats =>
        {
            let reasons = vec![Reason::ServerStateLost {
                cluster_id: cluster.id,
            }];
            Decision::Wait { reasons }
        }
        // The initial members can no longer create the cluster together, and a survivor must not do so alone.
        Decision::Bootstrap(group) if successors.is_restarted && !has_driver => {
            if inputs.server_holds_data() {
                Decision::Resume(with_voters(group))
            } else {
                Decision::Join(with_voters(group))
            }
        }
        // A late initial member must initialise as the others did, even if it takes its peers from `voters`.
        Decision::Bootstrap(_) if is_voter && has_run && inputs.server_is_empty() => decision,
        Decision::Bootstrap(group) if is_voter || inputs.server_holds_data() => {
            Decision::Bootstrap(with_voters(group))
        }
        Decision::Bootstrap(_) if has_driver => {
            let reasons = vec![Reason::NobodyAdmits];
            Decision::Wait { reasons }
        }
        Decision::Bootstrap(group) | Decision::Join(group) => Decision::Join(with_voters(group)),
        Decision::Resume(group) => Decision::Resume(with_voters(group)),
        Decision::Wait { .. } | Decision::Conflict(_) => decision,
    }
}

/// Returns `group` with the successors as its voters, if there are any.
pub(super) fn with_successors(facts: &Facts<'_>, mut group: Group) -> Group {
    let Some(successors) = facts.successors else {
        return group;
    };
    let me = Some(facts.inputs.own_entry().id);
    let own_entry = successors.voters.iter().find(|voter| voter.id == me);

    group.voters.clone_from(&successors.voters);
    group.me.voter = own_entry.is_some();
    if successors.config_index.is_none() && group.me.ordinal.is_none() {
        group.me.ordinal = own_entry.and_then(|voter| voter.ordinal);
    }
    group
}

/// Returns true if this node is a voter of the agents' own list, which decides that unless the server has a driver.
pub(super) fn holds_seat(facts: &Facts<'_>) -> bool {
    let inputs = facts.inputs;
    let is_seated = |successors: &Successors| {
        successors.config_index.is_none() && includes(&successors.voters, inputs.own_entry().id)
    };
    inputs.config().entry == ServerJoinMethod::Free && facts.successors.is_some_and(is_seated)
}

fn includes(voters: &[Voter], id: NodeId) -> bool {
    voters.iter().any(|voter| voter.id == Some(id))
}

/// Returns true if the local server waits for a cluster that too few initial members are left to form.
fn cannot_form(inputs: &DecisionInputs, cluster: &Cluster, voters: &[Voter]) -> bool {
    let voter_ids = voters.iter().filter_map(|voter| voter.id);
    let founders_left = voter_ids.filter(|id| cluster.has_founder(*id)).count();
    founders_left <= cluster.voters.len() / 2 && inputs.server_is_empty()
}

/// Returns this agent, and the live ones whose servers have no data either.
fn empty_servers(inputs: &DecisionInputs) -> Vec<NodeId> {
    let peers = inputs.alive_servers();
    let empty_peers = peers.filter(|peer| peer.attestation == Attestation::Empty);

    let mut ids = vec![inputs.own_entry().id];
    ids.extend(empty_peers.map(|peer| peer.founder.id));
    ids
}

fn override_reason(inputs: &DecisionInputs, cluster: &Cluster, voters: &[Voter]) -> Reason {
    let size = cluster.voters.len();
    let mut candidates = empty_servers(inputs);
    // The voters come first, and every host names the same servers.
    candidates.sort_by_key(|id| (!includes(voters, *id), *id));

    // Without a driver, a voter's server may be running without ever reporting to its agent.
    let has_driver = inputs.config().entry != ServerJoinMethod::Free;
    let live_voters = voters
        .iter()
        .filter_map(|voter| voter.id)
        .filter(|id| inputs.is_alive(*id));
    let silent_voters = live_voters.filter(|id| !candidates.contains(id));
    let silent_names = Vec::from_iter(silent_voters.map(|id| inputs.name_of(id)));
    if !has_driver && !silent_names.is_empty() {
        let remedy = format!(
            "let the servers of {} report to their agents too, and check the status again",
            silent_names.join(", ")
        );
        return WaitCause::FOUNDERS_REPLACED.reason("", &remedy);
    }

    let remedy = match candidates.get(..size) {
        Some(founders) => {
            let ids = Vec::from_iter(founders.iter().map(ToString::to_string)).join(",");
            let command = Suggestion::Override(&ids);
            format!("run {command}; without a gossip key, run it on each of those hosts")
        }
        None => format!("add the server to {size} hosts, and check the status again"),
    };
    WaitCause::FOUNDERS_REPLACED.reason("", &remedy)
}
