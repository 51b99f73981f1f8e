//! Defines the steps of a disaster recovery that need the state machine.

use chronik_core::bootstrap::{CancelRefused, ClusterId};
use chronik_rules::disaster_recovery::{HostUpdate, Launcher, Task};
use tokio::sync::oneshot;

use crate::{api::backup::BackupEntry, notice::Event};

#[derive(Debug)]
pub(crate) enum RecoveryCommand {
    Update(Box<PendingUpdate>),
    /// A report of `exec`, which gets its task in a recovery without the store.
    Launcher {
        launcher: Box<Launcher>,
        reply: oneshot::Sender<Option<Task>>,
    },
    /// An operator's command to cancel a recovery without the store.
    Cancel(oneshot::Sender<Result<(), CancelRefused>>),
}

/// The backup task's decisions about this host.
#[derive(Debug)]
pub(crate) struct PendingUpdate {
    pub(crate) update: HostUpdate,
    pub(crate) latest: Option<BackupEntry>,
    pub(crate) event: Option<Event>,
    /// The cluster in which the local server was last started, and its branch.
    pub(crate) reply: oneshot::Sender<(Option<ClusterId>, Option<u64>)>,
}
