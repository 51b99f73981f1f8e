//! Validates the operator commands about departed nodes (`vouch --gone` and `forget`) against this node's view.

use super::{
    VouchRefused,
    directive::{DirectiveAction, GoneTarget},
    forget_directive::{ForgetRefused, LastNodeGeneration, NodeTombstone},
};
use crate::{
    bootstrap::{
        inputs::DecisionInputs, paxos::instance::PaxosInstance, replicated::state::DirectiveScope,
        storage::record::BootstrapRecord,
    },
    node::NodeId,
};

/// Builds the operator's command that declares a node or address permanently gone.
///
/// # Errors
/// Fails if the node is alive, or if the node or address is not counted as a possible participant in the bootstrap
/// vote.
pub(crate) fn build_gone_directive(
    gone: GoneTarget,
    inputs: &DecisionInputs,
) -> Result<DirectiveAction, VouchRefused> {
    let electorate = inputs.electorate();
    let mut servers = Vec::new();
    for (id, addr) in &electorate.ids {
        if gone == GoneTarget::Id(*id) || gone == GoneTarget::Addr(*addr) {
            servers.push(*id);
        }
    }

    let is_unanswered_seed =
        matches!(gone, GoneTarget::Addr(addr) if electorate.silent.contains(&addr));
    if servers.is_empty() && !is_unanswered_seed {
        return Err(VouchRefused::NotCounted(gone));
    }
    if servers.iter().any(|id| inputs.is_alive(*id)) {
        return Err(VouchRefused::Alive(gone));
    }
    Ok(gone.to_action())
}

/// Builds the operator's `forget` order for the node `id`.
///
/// # Errors
/// Fails if `id` is this node, is alive or is unknown.
pub(crate) fn build_tombstone(
    id: NodeId,
    last: Option<LastNodeGeneration>,
    record: &BootstrapRecord,
    inputs: &DecisionInputs,
) -> Result<NodeTombstone, ForgetRefused> {
    // A pre-upgrade id is translated to the node's current one.
    let ids = record.authority().former_ids();
    let id = ids.successor(id);
    if id == record.node_id() {
        return Err(ForgetRefused::Myself(id));
    }
    if inputs.is_in_view(id) {
        return Err(ForgetRefused::Alive(inputs.name_of(id)));
    }

    // A node is known if gossip has seen it (`last`), if the replicated state mentions it, or if it is an initial
    // member in a configuration from before the upgrade.
    let is_legacy_founder = ids
        .uncertified_configs()
        .values()
        .any(|initial_config| initial_config.founder(id).is_some());
    let is_known = last.is_some() || record.replicated_state.mentions(id) || is_legacy_founder;
    if !is_known {
        return Err(ForgetRefused::Unknown(id));
    }

    // The tombstone records whether the node may have voted, so that it still counts in later ballots.
    // It also records the node's last report number, so that a newer report shows that the node is back.
    let counts = inputs.electorate().ids.contains_key(&id);
    Ok(NodeTombstone {
        id,
        last,
        report: record.replicated_state.last_report_number(id),
        counts,
    })
}

/// Undoes an operator's `forget` command for nodes that are alive again. This is needed only without gossip encryption,
/// where such commands stay local. With encryption the command reaches the forgotten node, which cancels it by
/// publishing a new report.
pub(crate) fn remove_tombstones_of_live_nodes(paxos: &mut PaxosInstance, inputs: &DecisionInputs) {
    if inputs.config().directive_scope != DirectiveScope::Here {
        return;
    }

    for id in paxos.replicated_state().tombstones_by_node().into_keys() {
        if inputs.is_in_view(id) {
            paxos.remove_tombstones(id);
        }
    }
}
