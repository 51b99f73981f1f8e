//! Validates the operator commands about departed nodes (`vouch --gone` and `forget`) against this node's view.

use std::net::SocketAddr;

use super::{
    agreement::Agreement,
    forgetting::{ForgetRefused, Forgotten, LastLife},
    knowledge::Words,
    operator::VouchRefused,
    record::FoundingRecord,
    situation::Situation,
    word::{Gone, Said},
};
use crate::node::NodeId;

/// Builds the directive that declares a node or address permanently gone.
///
/// # Errors
/// Fails if the node is alive, or if the node or address does not count towards the server limit.
pub(super) fn vouched(gone: Gone, situation: &Situation) -> Result<Said, VouchRefused> {
    let counted = situation.counted();
    let is_meant = |(id, at): &(&NodeId, &SocketAddr)| gone == Gone::Id(**id) || gone == Gone::Addr(**at);
    let mut ids = counted.ids.iter().filter(is_meant).map(|(id, _)| *id).peekable();
    let is_silent = matches!(gone, Gone::Addr(addr) if counted.silent.contains(&addr));
    if ids.peek().is_none() && !is_silent {
        return Err(VouchRefused::NotCounted(gone));
    }
    if ids.any(|id| situation.is_alive(id)) {
        return Err(VouchRefused::Alive(gone));
    }
    Ok(gone.said())
}

/// Builds the directive that forgets the node `id`.
///
/// # Errors
/// Fails if `id` is this node, is alive or is unknown.
pub(super) fn forgotten(
    id: NodeId,
    last: Option<LastLife>,
    record: &FoundingRecord,
    situation: &Situation,
) -> Result<Forgotten, ForgetRefused> {
    let ids = record.reading().former_ids();
    let id = ids.successor(id);
    if id == record.node_id() {
        return Err(ForgetRefused::Myself(id));
    }
    if situation.is_in_view(id) {
        return Err(ForgetRefused::Alive(situation.name_of(id)));
    }
    let is_founder = || ids.foundings().values().any(|founding| founding.founder(id).is_some());
    if last.is_none() && !record.knowledge.speaks_of(id) && !is_founder() {
        return Err(ForgetRefused::Unknown(id));
    }
    let counts = situation.counted().ids.contains_key(&id);
    Ok(Forgotten { id, last, report: record.knowledge.last_number(id), counts })
}

/// Withdraws `forget` for nodes that are alive again. Where directives are replicated, the node does that itself with a new report.
pub(super) fn remember_the_living(agreement: &mut Agreement, situation: &Situation) {
    if situation.config().words == Words::Here {
        let forgotten = agreement.knowledge().forgotten();
        forgotten.into_keys().filter(|id| situation.is_in_view(*id)).for_each(|id| agreement.remember(id));
    }
}
