//! Corrects the agents' voter list when the servers have returned to an earlier one.
//!
//! If a server does not version its member list, only its leader's agent reports it, and a list that an agent repeats
//! keeps its old index. That stops a removed leader from reviving its list. But the voters can really change back while
//! one agent misses the list in between, as when its server is removed and joins again. Its report then looks like a
//! repetition, and the outdated list would stay in use.

use super::{
    inputs::DecisionInputs, replicated::signed_server_report::GroupReport,
    storage::record::BootstrapRecord,
};
use crate::{cluster_id::ClusterId, node::NodeId};

/// Returns the agents' voter list if this agent is one that may correct it. `leader` is the agent of the local server's
/// leader.
pub(super) fn correctable_list<'a>(
    cluster_id: ClusterId,
    leader: NodeId,
    record: &'a BootstrapRecord,
    inputs: &DecisionInputs,
) -> Option<&'a GroupReport> {
    // A server that is about to recover still lists the lost voters.
    if inputs.recovery().is_some() {
        return None;
    }

    let me = record.node_id();
    let active = record.active_clusters();
    let in_use = active.voter_list_in_use(cluster_id, &|id| inputs.is_alive(id))?;

    // A removed server may still take itself for the leader, or for a follower.
    let is_voter = in_use.has_voter(me) && !record.replicated_state.is_gone(me);
    let can_be_outranked = !in_use.index.is_given;
    // A follower may lag, so it reports only if the leader's agent cannot.
    let defers_to_leader = leader != me && in_use.has_voter(leader);
    if !is_voter || !can_be_outranked || defers_to_leader {
        return None;
    }
    Some(in_use)
}

/// Returns the list to publish, or `None` if this agent has nothing to add. `list` is the local server's, and has
/// differed for several polls from `in_use`, the result of [`correctable_list`].
pub(super) fn correction(
    mut list: GroupReport,
    in_use: &GroupReport,
    leader: NodeId,
    record: &BootstrapRecord,
) -> Option<GroupReport> {
    // A server's own version orders its lists.
    if list.index.is_given {
        return None;
    }

    let authority = record.authority();
    if authority.former_ids().same_voters(&list, in_use) {
        return None;
    }

    if leader == record.node_id() {
        list.index = authority.next_agent_assigned_index(list.cluster_id);
        return Some(list);
    }

    // A follower may lag, so a list that it repeats keeps its index.
    let is_published = record.own_group() == Some(&list);
    if is_published {
        return None;
    }
    Some(list)
}
