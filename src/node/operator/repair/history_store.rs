//! Keeps the history of membership changes in the state directory.

use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use chronik_core::machine::Machine;
use chronik_rules::planner::{History, Update};

use crate::{handle::Handle, storage::membership_history};

/// Interval between attempts after a failed write.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// Gives the stored history to the state machine, if it is about the node's cluster.
pub(crate) fn restore(machine: &mut Machine, state_dir: &Path, now: Instant) {
    let history = membership_history::load(state_dir);
    let cluster_id = machine
        .bootstrap_status()
        .cluster
        .as_ref()
        .map(|cluster| cluster.id);
    if history.cluster_id != cluster_id {
        return;
    }

    let update = Update {
        history,
        ..Update::default()
    };
    machine.membership_rpc().replica().update(update, now);
}

/// Saves the history whenever it changes, once it has an intended cluster size. Returns when the agent stops.
pub(crate) async fn watch(handle: Handle, state_dir: PathBuf) {
    let repair = &handle.operator.repair;
    let mut saved = History::default();
    let mut is_failing = false;
    loop {
        let changed = handle.wait_for(|_| repair.get().shared.history != saved);
        if changed.await.is_err() {
            return;
        }

        saved = repair.get().shared.history.clone();
        if saved.size.is_none() {
            continue;
        }

        let history = saved.clone();
        let dir = state_dir.clone();
        let written =
            tokio::task::spawn_blocking(move || membership_history::save(&dir, history)).await;
        let Ok(Err(error)) = written else {
            is_failing = false;
            continue;
        };

        if is_failing {
            tracing::debug!(%error, "still cannot save the history of membership changes");
        } else {
            tracing::warn!(
                %error,
                "cannot save the history of membership changes, so a restart of all agents may \
                 lose it: make the state directory writable, or free space on its disk"
            );
        }
        is_failing = true;

        tokio::time::sleep(RETRY_INTERVAL).await;
        // The history now looks changed, so the write is repeated.
        saved = History::default();
    }
}
