//! Decides what an agent may do while it cannot save its record.
//!
//! Once the saved record shows that the server has started, the agent carries on from memory. Losing that memory is
//! like a rollback of the agent alone, which the rollback guard handles. What must never be forgotten still waits for
//! the disk: votes, consents, an operator's commands, and the start of an empty server.

use super::{outbox::Outbox, record::BootstrapRecord};
use crate::bootstrap::{
    decision::Decision,
    message::{Body, Outgoing},
    replicated::{
        signed_server_report::{Report, VoterListGeneration},
        state::ReplicatedState,
    },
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

    let is_start_saved = saved
        .start_history(group.cluster_id)
        .is_some_and(|history| history.begun);
    is_start_saved && !group.recovers && !has_unsaved_commitment(saved, latest)
}

/// Returns the replicated state that peers may see.
///
/// This is the `saved` state with the `latest` reports, which may be unsaved.
pub(crate) fn shareable_state(
    saved: &BootstrapRecord,
    latest: &BootstrapRecord,
) -> ReplicatedState {
    let me = latest.node_id();
    let mut reports = latest.replicated_state.reports.clone();

    // A commitment (a reply to an operator's override, or a voter list that an operator has set here) must not be seen
    // before it is saved, because a restart would forget it. This node's last saved report, if any, is shown instead.
    if has_unsaved_commitment(saved, latest) {
        reports.remove(&me);
        if let Some(saved_report) = saved.replicated_state.reports.get(&me) {
            reports.insert(me, saved_report.clone());
        }
    }

    ReplicatedState {
        reports,
        ..saved.replicated_state.clone()
    }
}

/// Returns a held message that only exchanges state, which the rollback guards of all agents depend on.
pub(crate) fn poll_message(outbox: &mut Outbox, latest: &BootstrapRecord) -> Option<Outgoing> {
    let mut outgoing =
        outbox.take(|body| matches!(body, Body::Ask(_) | Body::Answer(_) | Body::Known(_)))?;
    if let Body::Answer(response) = &mut outgoing.message.body {
        response.replicated_state = shareable_state(outbox.record(), latest);
    } else if let Body::Known(state) = &mut outgoing.message.body {
        **state = shareable_state(outbox.record(), latest);
    }
    Some(outgoing)
}

/// Returns true if this node has yet to save a consent (its reply to an operator's override of the initial members), or
/// a voter list that an operator has set here. Each such list starts a new generation.
fn has_unsaved_commitment(saved: &BootstrapRecord, latest: &BootstrapRecord) -> bool {
    let Some(own) = latest.own_report() else {
        return false;
    };
    let saved_own = saved.own_report();

    // A generation that neither the disk nor any peer has can only have been set here.
    let mut newest_known = saved_own.map(generation_of).unwrap_or_default();
    for (reporter, report) in &latest.replicated_state.reports {
        if *reporter != latest.node_id() {
            newest_known = newest_known.max(generation_of(report));
        }
    }
    let has_unsaved_generation = generation_of(own) > newest_known;

    let has_unsaved_consent = match saved_own {
        Some(saved_own) => own.consents != saved_own.consents,
        None => !own.consents.is_empty(),
    };
    has_unsaved_generation || has_unsaved_consent
}

fn generation_of(report: &Report) -> VoterListGeneration {
    let group = report.group.as_ref();
    group.map(|group| group.generation).unwrap_or_default()
}
