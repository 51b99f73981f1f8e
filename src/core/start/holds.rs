//! Turns a decision into a wait while a check, a write, a recovery or the backup store is not ready for it.

use super::{local_data, rollback};
use crate::bootstrap::{
    Bootstrap, Decision, KEPT_REPORTS, Reason, Successors, WaitCause, rollback_guard::Witnesses,
};

/// Returns the reasons to wait instead of acting on `decision`, if there are any.
pub(super) fn reasons(
    bootstrap: &Bootstrap,
    successors: Option<&Successors>,
    decision: &Decision,
) -> Option<Vec<Reason>> {
    if let Some(reasons) = store_reasons(bootstrap) {
        return Some(reasons);
    }
    decision.group()?;

    let reason = expired_history_reason(bootstrap)
        .or_else(|| rollback_reason(bootstrap, successors))
        .or_else(|| failed_write_reason(bootstrap, decision))
        .or_else(|| recovery_reason(bootstrap))?;
    Some(vec![reason])
}

/// Returns the pending write, or the fault that prevents it.
pub(super) fn unsaved_reason(bootstrap: &Bootstrap) -> Reason {
    bootstrap.fault().cloned().unwrap_or(Reason::Saving)
}

/// Returns the backup store's reason to wait, after any fault of the agent's state.
fn store_reasons(bootstrap: &Bootstrap) -> Option<Vec<Reason>> {
    let hold = bootstrap.hold()?;

    // If the server has data but its agent knows no cluster, the decision is already to wait. Its reasons are kept,
    // because they tell the operator how to go on, whereas `CLUSTER_EXISTS` only forbids bootstrapping an empty cluster.
    let is_orphaned = bootstrap.cluster().is_none() && bootstrap.inputs().server_holds_data();
    if is_orphaned && hold.wait_cause() == Some(WaitCause::CLUSTER_EXISTS) {
        return None;
    }
    Some(
        bootstrap
            .fault()
            .into_iter()
            .chain([hold])
            .cloned()
            .collect(),
    )
}

fn expired_history_reason(bootstrap: &Bootstrap) -> Option<Reason> {
    let record = bootstrap.record();
    // No report expires in a cluster that has fewer.
    if record.replicated_state.reports.len() <= KEPT_REPORTS {
        return None;
    }

    let cluster = bootstrap.cluster()?;
    let is_unsaved = bootstrap.absence_check().is_result_unsaved(cluster, record);
    local_data::unverified_removal(cluster, record, bootstrap.inputs())
        .or_else(|| is_unsaved.then(|| unsaved_reason(bootstrap)))
}

fn rollback_reason(bootstrap: &Bootstrap, successors: Option<&Successors>) -> Option<Reason> {
    let inputs = bootstrap.inputs();
    let witnesses = Witnesses::of(bootstrap.cluster()?, successors, inputs);
    rollback::wait_reason(
        bootstrap.rollback_guard(),
        &witnesses,
        bootstrap.record(),
        inputs,
    )
}

/// While writes fail, the server may only resume a cluster in which its start has already been saved.
fn failed_write_reason(bootstrap: &Bootstrap, decision: &Decision) -> Option<Reason> {
    let must_wait = bootstrap.inputs().is_in_memory() && !bootstrap.needs_no_write(decision);
    must_wait.then(|| unsaved_reason(bootstrap))
}

/// A recovery from before the agent's restart is held back, because a majority may be running again.
fn recovery_reason(bootstrap: &Bootstrap) -> Option<Reason> {
    let remedy = "nothing to do, the other agents are being asked whether the cluster has a leader";
    bootstrap
        .is_recovery_held()
        .then(|| WaitCause::RECOVERY_ON_HOLD.reason("", remedy))
}
