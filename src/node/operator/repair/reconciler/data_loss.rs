//! Finds out which voters have lost their data, for status output and the log. No decision depends on the result.
//!
//! Gossip shows that a voter's server has no data, but not whether it ever had any. Only that voter's agent knows, so
//! it is asked through the membership RPC. A healthy cluster has no such voter and sends nothing.

use std::time::Duration;

use chronik_core::membership_rpc::ReportedServerState;

use crate::{
    handle::{Handle, Stopped},
    snapshot::LostVoters,
};

/// Interval between checks for voters that have lost their data, on an agent without `--server`.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Finds the voters that have lost their data, and publishes that set in the agent's state. The candidates are voters
/// whose data directory is empty according to gossip; each one's agent is asked to confirm the loss.
pub(super) async fn check(handle: &Handle) -> Result<(), Stopped> {
    let mut candidates = LostVoters::candidates(&handle.snapshot());
    if !candidates.is_empty() {
        let reports = handle.survey_ways(candidates.clone()).await?;
        let previous = handle.operator.repair.get().data_loss.clone();
        candidates.retain(|id| match reports.get(id).map(|report| report.server) {
            Some(ReportedServerState::Lost) => true,
            Some(ReportedServerState::Waiting | ReportedServerState::Begun) => false,
            // The agent reports the loss only while a launcher is waiting, but the data stays lost.
            Some(ReportedServerState::Unknown) | None => previous.confirmed.contains(id),
        });
    }

    handle.operator.repair.state.update(|state| {
        state.data_loss = LostVoters {
            confirmed: candidates,
        }
    });
    Ok(())
}

/// Repeats the check for voters that have lost their data, until the agent stops. It runs instead of the reconciler on
/// an agent without `--server`.
pub(crate) async fn watch(handle: Handle) -> Result<(), Stopped> {
    loop {
        if handle.operator.repair.get().data_loss.confirmed.is_empty() {
            handle
                .wait_for(|snapshot| !LostVoters::candidates(snapshot).is_empty())
                .await?;
        }
        check(&handle).await?;
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
