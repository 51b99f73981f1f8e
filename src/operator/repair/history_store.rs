//! Keeps the history of membership changes in the state directory.

use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use chronik_core::{
    machine::Machine,
    planner::{History, Update},
};

use crate::{handle::Handle, storage::membership_history};

/// Interval between attempts after a failed write.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// Gives the stored history to the state machine, if it is about the node's cluster.
pub(crate) fn restore(machine: &mut Machine, state_dir: &Path, now: Instant) {
    let history = membership_history::load(state_dir);
    if history.cluster_id
        == machine
            .founding()
            .cluster
            .as_ref()
            .map(|cluster| cluster.id)
    {
        machine.council().replica().update(
            Update {
                history,
                ..Update::default()
            },
            now,
        );
    }
}

/// Saves the history whenever it changes.
pub(crate) async fn watch(handle: Handle, state_dir: PathBuf) {
    let mut saved = History::default();
    while handle
        .wait_for(|_| handle.operator.repair.get().shared.history != saved)
        .await
        .is_ok()
    {
        saved = handle.operator.repair.get().shared.history.clone();
        let (history, dir) = (saved.clone(), state_dir.clone());
        if history.size.is_some()
            && let Ok(Err(error)) =
                tokio::task::spawn_blocking(move || membership_history::save(&dir, history)).await
        {
            tracing::debug!(%error, "cannot save the history of membership changes");
            tokio::time::sleep(RETRY_INTERVAL).await;
            saved = History::default();
        }
    }
}
