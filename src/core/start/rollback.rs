//! Holds the local server back until the rollback guard has heard that its data is not from an older snapshot.

use crate::bootstrap::{
    BootstrapRecord, DecisionInputs, DisplayList, Reason, WaitCause,
    reused_endpoint::needs_current_voters,
    rollback_guard::{RollbackGuard, UnansweredVoters, Witnesses, guard_applies},
};

/// Returns the reason why the guard keeps the local server from starting, if it does.
pub(super) fn wait_reason(
    guard: &RollbackGuard,
    witnesses: &Witnesses<'_>,
    saved: &BootstrapRecord,
    inputs: &DecisionInputs,
) -> Option<Reason> {
    // If the recorded progress has grown since startup although the server has not reported, the higher value came
    // from a peer's copy of an earlier report. This agent's own state was therefore rolled back.
    if inputs.server().is_none() && guard.has_progress_grown(saved) {
        let remedy = "start the server through `chronik-agent exec`, or send its data status \
                          with PUT /v1/server";
        return Some(WaitCause::AGENT_ROLLED_BACK.reason("", remedy));
    }

    let cluster = &witnesses.cluster;
    if guard.is_open(cluster.id) || !guard_applies(witnesses, saved, inputs) {
        return None;
    }
    // With such a fault the agent asks no peer, so the fault is the real obstacle.
    if let Some(fault) = inputs.blocking_fault() {
        return Some(fault.clone());
    }

    let UnansweredVoters {
        voters,
        need,
        silent,
    } = guard.unanswered_voters(cluster, saved, inputs);
    if need == 0 {
        // Enough agents have answered. The guard is either still looking for a recovered cluster among the silent
        // voters, or has finished and waits for the answers to be saved.
        let is_searching = !silent.is_empty() && !guard.has_finished(cluster.id);
        if !is_searching {
            return Some(Reason::Saving);
        }

        let limit = RollbackGuard::search_time(inputs.config().timing).as_secs();
        let details = DisplayList(silent).to_string();
        let remedy = format!("nothing to do, the server starts within {limit} s");
        return Some(WaitCause::RECOVERY_CHECK.reason(&details, &remedy));
    }

    // An empty newcomer waits for an up-to-date voter list, which shows whether a voter has its endpoints.
    let cause = if needs_current_voters(cluster, saved, inputs) {
        WaitCause::VOTER_LIST_CHECK
    } else {
        WaitCause::ROLLBACK_CHECK
    };
    let details = format!(
        "{need} more of these voters' agents ({})",
        DisplayList(voters)
    );
    let remedy = "start those agents, or check the network and --retry-join; if they are \
                      permanently lost, see \"Rollback guard\" in docs/bootstrapping.md";
    Some(cause.reason(&details, remedy))
}
