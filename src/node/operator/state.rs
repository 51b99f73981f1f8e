//! Collects the features' states. Each feature keeps the writable side of its own private, so the others can only read it
//! or call its methods.

use std::time::Instant;

use chronik_core::node::NodeId;
use chronik_servers::PolledServerStatus;
use tokio::sync::watch;

use super::{
    backup::state::Backups, cloud::state::Cloud, launch::state::Launch, published::Changes,
    repair::state::Repair, space::state::Space, status::state::StatusInputs, tls::state::Tls,
    turns::state::Turns,
};
use crate::handle::server_metrics::ServerMetrics;

#[derive(Debug)]
pub(crate) struct OperatorState {
    pub(super) backup: Backups,
    pub(super) cloud: Cloud,
    pub(super) launch: Launch,
    pub(super) repair: Repair,
    pub(super) space: Space,
    pub(super) status: StatusInputs,
    pub(super) tls: Tls,
    pub(super) turns: Turns,
    changes: Changes,
}

impl Default for OperatorState {
    fn default() -> Self {
        Self::new(Backups::default())
    }
}

impl OperatorState {
    pub(super) fn new(backup: Backups) -> Self {
        let changes = Changes::default();
        Self {
            backup,
            cloud: Cloud::new(&changes),
            launch: Launch::new(&changes),
            repair: Repair::new(&changes),
            space: Space::new(&changes),
            status: StatusInputs::new(&changes),
            tls: Tls::new(&changes),
            turns: Turns::new(&changes),
            changes,
        }
    }

    /// Returns a receiver that is notified when any feature publishes a change.
    pub(crate) fn subscribe(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Returns the number of changes that the features have published.
    pub(super) fn change_count(&self) -> u64 {
        *self.changes.borrow()
    }

    pub(crate) fn handle_poll(&self, seen: &PolledServerStatus, now: Instant) {
        self.repair.handle_poll(seen);
        self.launch.handle_poll(seen.answers, now);
    }

    pub(crate) fn set_handler_failing(&self, id: &str, shown: Option<String>) {
        self.status.set_handler_failing(id, shown);
    }

    pub(crate) fn verdict_index(&self) -> u64 {
        self.repair.get().verdict.index
    }

    pub(crate) fn is_removal_recorded(&self, node: NodeId) -> bool {
        self.repair.get().shared.history.keeps_out(node).is_some()
    }

    pub(crate) fn server_metrics(&self) -> ServerMetrics {
        let repair = self.repair.get();
        ServerMetrics {
            verdict: repair.verdict.current.clone().map(|(verdict, _)| verdict),
            repairs: repair.repairs.clone(),
            database: self.space.defragmenter().database(),
            volumes: self.status.get().volumes.clone(),
            tls: self.tls.get().tls.clone(),
        }
    }

    #[cfg(test)]
    pub(crate) fn advance_verdict_index(&self) {
        self.repair.update(|it| it.verdict.index += 1);
    }
}
