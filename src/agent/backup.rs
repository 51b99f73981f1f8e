//! Runs the tasks behind `--backup`. [`chronik_core::disaster_recovery`] has the rules.
//!
//! `schedule` takes backups, `coordinator` reads and writes the store's record, and `local_host` applies the last known
//! record to this host. The last never waits for the store.

mod cloud;
mod context;
mod coordinator;
pub(super) mod local_host;
mod members;
mod records;
mod schedule;

use std::sync::Arc;

use chronik_core::{disaster_recovery::Hold, machine::Machine, node::Role};
use tokio::sync::{mpsc, watch};

use self::{context::Context, coordinator::Coordinator, local_host::HostUpdate};
use crate::{
    backup_state::{BackupState, KnownRecord},
    backup_store::{Backup, BackupStore},
    config::Config,
    handle::{
        Handle,
        backup_link::{BackupLink, RecoveryCommand, Responder},
        live_config::LiveConfig,
    },
    os::clock::now,
    servers::snapshots::Snapshots,
    storage::cluster_record,
};

#[derive(Debug)]
pub(super) struct BackupTasks {
    pub(super) link: BackupLink,
    snapshots: Option<Arc<dyn Snapshots>>,
    backup_requests: mpsc::Receiver<Responder<Backup>>,
    recovery_requests: mpsc::Receiver<RecoveryCommand>,
    updates: mpsc::Sender<HostUpdate>,
}

impl BackupTasks {
    /// Returns the tasks, if any, and their updates for the event loop. A copy must not touch its original's store.
    pub(super) fn connect(
        config: &Config,
        machine: &mut Machine,
        is_copy: bool,
    ) -> (Option<Self>, mpsc::Receiver<HostUpdate>) {
        let (updates, received) = mpsc::channel(1);
        (if is_copy { None } else { Self::new(config, machine, updates) }, received)
    }

    /// Returns `None` without `--backup`, and for an observer. Otherwise holds `machine` back until the tasks have run.
    fn new(config: &Config, machine: &mut Machine, updates: mpsc::Sender<HostUpdate>) -> Option<Self> {
        let url = config.draft.backup.url.as_ref().filter(|_| config.role == Role::Server)?;
        let own = &machine.gossip().own_metadata().endpoints;
        let snapshots =
            config.server.as_ref().and_then(|server| server.snapshots_at(own, &config.server_tls));
        let record = cluster_record::read(&config.state_dir).unwrap_or_else(|error| {
            tracing::warn!(error, "ignoring the unreadable copy of the backup store's record");
            None
        });
        let known = record.map(|record| KnownRecord { record, since: now(), is_durable: true });
        let (backups, recoveries) = (mpsc::channel(1), mpsc::channel(1));
        let link = BackupLink {
            store: BackupStore::open(url, &config.cluster),
            has_snapshots: snapshots.is_some(),
            state: watch::Sender::new(BackupState { known, ..BackupState::default() }),
            backup_requests: backups.0,
            recovery_requests: recoveries.0,
        };
        let hold = local_host::explain(Hold::StoreUnread, &link.state.borrow(), link.has_snapshots);
        machine.bootstrap().set_hold(Some(hold), now());
        machine.finish_input(now());
        Some(Self { link, snapshots, backup_requests: backups.1, recovery_requests: recoveries.1, updates })
    }

    /// Runs for as long as the agent does.
    pub(super) async fn run(self, handle: Handle, configuration: LiveConfig) {
        let context = &Context { handle, configuration, link: self.link };
        tokio::join!(
            Box::pin(local_host::run(context, self.updates)),
            Box::pin(Coordinator::new(context).run(self.recovery_requests)),
            Box::pin(schedule::run(context, self.snapshots, self.backup_requests)),
        );
    }
}
