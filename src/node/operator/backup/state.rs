//! Connects the API to the task that takes backups and recovers the cluster.

use std::{
    panic::{RefUnwindSafe, UnwindSafe},
    sync::Arc,
};

use chronik_backup::{
    Backup, BackupStore, StoreError,
    backup_state::{LauncherReport, Listing},
};
use chronik_rules::disaster_recovery::{ControllerState, Encoding, Instruction, Plan, Request};
use chronik_servers::snapshots::Snapshots;
use tokio::sync::{mpsc, oneshot, watch};

/// The channel for a request's result, or for the reason why it failed.
pub(crate) type Responder<T> = oneshot::Sender<Result<T, String>>;

#[derive(Debug, Default)]
pub(crate) struct Backups {
    /// `None` without `--backup`.
    pub(crate) link: Option<BackupLink>,
}

#[derive(Debug, Clone)]
pub(crate) struct BackupLink {
    pub(crate) store: BackupStore,
    /// `None` if the server's data cannot be backed up and restored.
    pub(crate) snapshots: Option<Arc<dyn Snapshots>>,
    /// Only the task writes these two.
    pub(super) state: watch::Sender<ControllerState>,
    pub(super) listing: watch::Sender<Listing>,
    pub(super) commands: mpsc::Sender<BackupCommand>,
}

// The public `Handle` holds a link, and must stay unwind safe. The snapshots keep only connections and caches.
impl UnwindSafe for BackupLink {}
impl RefUnwindSafe for BackupLink {}

/// Tells whether the state or the listing of a link has changed since a given moment.
#[derive(Debug)]
pub(crate) struct BackupChanges {
    state: watch::Receiver<ControllerState>,
    listing: watch::Receiver<Listing>,
}

impl BackupChanges {
    pub(crate) fn has_any(&self) -> bool {
        self.state.borrow().has_changed() || self.listing.borrow().has_changed()
    }
}

#[derive(Debug)]
pub(crate) enum BackupCommand {
    Report(Box<LauncherReport>, Responder<Instruction>),
    /// The local server has asked to leave its cluster.
    Leaving,
    BackUp(Responder<Backup>),
    Restore(Request, Responder<Plan>),
    Cancel(Responder<()>),
}

impl BackupLink {
    pub(crate) fn new(
        store: BackupStore,
        snapshots: Option<Arc<dyn Snapshots>>,
        state: ControllerState,
        commands: mpsc::Sender<BackupCommand>,
    ) -> Self {
        Self {
            store,
            snapshots,
            state: watch::Sender::new(state),
            listing: watch::Sender::default(),
            commands,
        }
    }

    pub(crate) fn state(&self) -> watch::Ref<'_, ControllerState> {
        self.state.borrow()
    }

    pub(crate) fn listing(&self) -> watch::Ref<'_, Listing> {
        self.listing.borrow()
    }

    pub(crate) fn changes_from_now(&self) -> BackupChanges {
        BackupChanges {
            state: self.state.subscribe(),
            listing: self.listing.subscribe(),
        }
    }

    /// Tells the task that the local server has asked to leave its cluster. The notice is dropped if the queue is full.
    pub(crate) fn notify_leaving(&self) {
        self.commands.try_send(BackupCommand::Leaving).ok();
    }

    /// Returns how to store a backup, or the reason why this host must not.
    pub(crate) fn encoding(&self) -> Result<Encoding, String> {
        let state = self.state.borrow();
        let why = state
            .backup_error
            .as_deref()
            .unwrap_or("this host lacks the store's key: set --backup-key-file");
        state.encoding.clone().ok_or_else(|| why.to_owned())
    }

    /// An import is restored at once and only by its id, so any key of this host will do.
    pub(crate) async fn import_encoding(&self) -> Result<Encoding, String> {
        let first_key = self.store.keys().ids().await?.into_iter().next();
        match (self.encoding(), first_key) {
            (Ok(encoding), _) => Ok(encoding),
            (Err(_), Some(key)) => Ok(Encoding::Encrypted(key)),
            (Err(why), None) => Err(why),
        }
    }

    /// Returns the intact backup with this id.
    pub(crate) async fn find(&self, id: &str) -> Result<Option<Backup>, StoreError> {
        let backups = self.store.list().await?;
        Ok(backups
            .into_iter()
            .find(|backup| backup.id == id && !backup.is_corrupt))
    }
}
