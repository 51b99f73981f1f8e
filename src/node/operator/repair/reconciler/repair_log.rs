//! Logs and counts automatic repairs.

use std::time::Duration;

use chronik_core::shared_state::RepairCause;
use chronik_rules::planner::ChangeRecord;

use crate::handle::Handle;

/// Logs and counts the automatic removals among `changes`, which this agent has made or found to be complete.
/// `waited` is how long the cause had held. It is `None` for a change that was only found to be complete.
pub(super) fn record(changes: &[ChangeRecord], waited: Option<Duration>, handle: &Handle) {
    for change in changes {
        let Some(cause) = change.repair_cause() else {
            continue;
        };

        let voter = &change.name;
        let replacement = &change.replacement;
        tracing::info!(
            cause = cause.code(),
            seconds = waited.map(|waited| waited.as_secs()),
            replacement,
            "automatic repair: removed {voter} because {}",
            evidence(cause)
        );
        handle
            .operator
            .repair
            .state
            .update(|state| *state.repairs.entry(cause).or_default() += 1);
    }
}

fn evidence(cause: RepairCause) -> &'static str {
    match cause {
        RepairCause::HostFailed => {
            "its server was unreachable and the other voters saw its agent as failed"
        }
        RepairCause::HostStopped => {
            "its server was unreachable and its agent had left or had not been seen"
        }
        RepairCause::ServerDown => {
            "its server stayed down or kept crashing while its agent was alive"
        }
        RepairCause::InstanceTerminated => {
            "its host was down and the cloud confirmed that its instance is terminated"
        }
        RepairCause::DataLost => "its host reported an empty data directory",
        RepairCause::AboveTarget => "it was down and the cluster had more voters than --voters",
        RepairCause::ScaleDown => {
            "scale-down: all voters were up, and there were more of them than --voters \
             on each of their agents"
        }
        RepairCause::ZoneImbalance => "a server in another zone spreads the voters more evenly",
        RepairCause::Stalled => "its server responded but did not replicate",
        RepairCause::NotReady => "it did not start or did not keep up with the leader",
    }
}
