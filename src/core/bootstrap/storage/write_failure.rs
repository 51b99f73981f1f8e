//! Decides what an agent may do while it cannot save its record.
//!
//! Once the saved record shows that the server has started, the agent carries on from memory. Losing that memory is
//! like a rollback of the agent alone, which the rollback guard handles. What must never be forgotten still waits for
//! the disk: votes, consents, an operator's commands, and the start of an empty server.

use super::{outbox::Outbox, record::BootstrapRecord};
use crate::bootstrap::{
    decision::instruction::Decision,
    message::{Body, Outgoing},
    replicated::{signed_server_report::Report, state::ReplicatedState},
};

/// Returns true if the server may act on `decision` although `latest` is not saved.
pub(crate) fn allows(
    decision: &Decision,
    saved: &BootstrapRecord,
    latest: &BootstrapRecord,
) -> bool {
    let Decision::Resume(group) = decision else {
        return false;
    };
    saved
        .start_history(group.cluster_id)
        .is_some_and(|history| history.begun)
        && !group.recovers
        && !has_unsaved_commitment(saved, latest)
}

/// Returns the replicated state that peers may see.
pub(crate) fn shareable_state(
    saved: &BootstrapRecord,
    latest: &BootstrapRecord,
) -> ReplicatedState {
    let (mut reports, me) = (latest.knowledge.reports.clone(), latest.node_id());
    if has_unsaved_commitment(saved, latest) {
        reports.remove(&me);
        reports.extend(
            saved
                .knowledge
                .reports
                .get(&me)
                .map(|own| (me, own.clone())),
        );
    }
    ReplicatedState {
        reports,
        ..saved.knowledge.clone()
    }
}

/// Returns a held message that only exchanges state, which the rollback guards of all agents depend on.
pub(crate) fn poll_message(outbox: &mut Outbox, latest: &BootstrapRecord) -> Option<Outgoing> {
    let mut outgoing =
        outbox.take(|body| matches!(body, Body::Ask(_) | Body::Answer(_) | Body::Known(_)))?;
    if let Body::Answer(response) = &mut outgoing.message.body {
        response.knowledge = shareable_state(outbox.record(), latest);
    } else if let Body::Known(state) = &mut outgoing.message.body {
        **state = shareable_state(outbox.record(), latest);
    }
    Some(outgoing)
}

/// Returns true if this node has yet to save a consent, or a voter list that an operator has set here.
fn has_unsaved_commitment(saved: &BootstrapRecord, latest: &BootstrapRecord) -> bool {
    let (saved, Some(own)) = (saved.own_report(), latest.own_report()) else {
        return false;
    };
    let generation = |report: &Report| {
        report
            .group
            .as_ref()
            .map(|it| it.generation)
            .unwrap_or_default()
    };
    let others = latest
        .knowledge
        .reports
        .iter()
        .filter(|(id, _)| **id != latest.node_id());
    let known = others
        .map(|(_, report)| generation(report))
        .chain(saved.map(generation))
        .max();
    generation(own) > known.unwrap_or_default()
        || !own
            .consents
            .iter()
            .eq(saved.iter().flat_map(|saved| &saved.consents))
}
