//! Corrects the agents' voter list when the servers have returned to an earlier one.
//!
//! If a server does not version its member list, only its leader's agent reports it, and a list that an agent repeats
//! keeps its old index. That stops a removed leader from reviving its list. But the voters can really change back while
//! one agent misses the list in between, as when its server is removed and joins again. Its report then looks like a
//! repetition, and the outdated list would stay in use.

use super::{
    decision::inputs::DecisionInputs, replicated::signed_server_report::GroupReport,
    storage::record::BootstrapRecord,
};
use crate::node::NodeId;

/// Returns the list to publish, or `None` if this agent has nothing to add. `list` is the local server's, and has
/// differed from the agents' for several polls. `leader` is the agent of that server's leader.
pub(super) fn correction(
    mut list: GroupReport,
    leader: NodeId,
    record: &BootstrapRecord,
    inputs: &DecisionInputs,
) -> Option<GroupReport> {
    // A server's own version orders its lists. A server that is about to recover still lists the lost voters.
    if list.index.is_given || inputs.recovery().is_some() {
        return None;
    }

    let me = record.node_id();
    let active = record.active_clusters();
    let in_use = active.voter_list_in_use(list.cluster_id, &|id| inputs.is_alive(id))?;

    // A removed server may still take itself for the leader, or for a follower.
    let is_voter = in_use.has_voter(me) && !record.knowledge.is_gone(me);
    let can_be_outranked = !in_use.index.is_given;
    let authority = record.authority();
    let differs = !authority.former_ids().same_voters(&list, in_use);
    if !is_voter || !can_be_outranked || !differs {
        return None;
    }

    if leader == me {
        list.index = authority.next_agent_assigned_index(list.cluster_id);
        return Some(list);
    }

    // A follower may lag, so it reports only if the leader's agent cannot, and a list that it repeats keeps its index.
    let can_leader_correct = in_use.has_voter(leader);
    let is_published = record.own_group() == Some(&list);
    if can_leader_correct || is_published {
        return None;
    }
    Some(list)
}
