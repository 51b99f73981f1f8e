//! Connects the API to the tasks that take backups and recover the cluster.

use tokio::sync::{mpsc, oneshot, watch};

use crate::{
    backup_state::{BackupState, RecoveryPlan},
    backup_store::{Backup, BackupStore},
};

/// The channel for a request's result, or for the reason why it failed.
pub(crate) type Responder<T> = oneshot::Sender<Result<T, String>>;

#[derive(Debug, Clone)]
pub(crate) struct BackupLink {
    pub(crate) store: BackupStore,
    /// True if the server's data can be backed up and restored.
    pub(crate) has_snapshots: bool,
    pub(crate) state: watch::Sender<BackupState>,
    pub(crate) backup_requests: mpsc::Sender<Responder<Backup>>,
    pub(crate) recovery_requests: mpsc::Sender<RecoveryCommand>,
}

#[derive(Debug)]
pub(crate) enum RecoveryCommand {
    /// Plans a recovery and, if it `is_confirmed`, begins it.
    Restore {
        backup: Option<String>,
        is_confirmed: bool,
        reply: Responder<RecoveryPlan>,
    },
    Cancel(Responder<()>),
}
