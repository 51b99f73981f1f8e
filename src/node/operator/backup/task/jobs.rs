//! Carries out the controller's actions on the store, the server and the state directory.

use std::sync::Arc;

use chronik_backup::{Backup, BackupOrigin};
use chronik_core::bootstrap::ClusterId;
use chronik_rules::disaster_recovery::{
    BackupKind, Census, ClusterRecord, Event, RecordedMember, StoreHead, StoredBackup,
    imported_cluster,
};
use chronik_servers::launch::data_dir::unix_ms;
use futures_util::{StreamExt as _, TryStreamExt as _};

use super::census;
use crate::{
    config::Config,
    operator::{
        backup::state::{BackupLink, Responder},
        cloud::client::CloudClient,
    },
    snapshot::Snapshot,
    storage::cluster_record,
};

pub(super) struct Jobs {
    pub(super) link: BackupLink,
    pub(super) config: Arc<Config>,
    pub(super) providers: Arc<CloudClient>,
}

impl Jobs {
    /// Writes the `new` record under its number, if there is one, and then reads the store's head. An error of the
    /// write is returned, but whether it created the record is ignored: a request whose response was lost is repeated,
    /// so only the read shows whose record has won.
    pub(super) async fn access_record(
        self,
        new: Option<(u64, ClusterRecord)>,
    ) -> Result<Box<StoreHead>, String> {
        if let Some((number, record)) = new {
            self.link
                .store
                .write_record(number, chronik_backup::format_record(record))
                .await?;
        }
        Ok(Box::new(self.link.store.head().await?))
    }

    pub(super) async fn save_record(self, record: Option<ClusterRecord>) -> Result<(), String> {
        let saving = tokio::task::spawn_blocking(move || {
            cluster_record::write(&self.config.state_dir, record.as_ref())
        });
        saving
            .await
            .unwrap_or_else(|error| Err(error.into()))
            .map_err(|error| error.to_string())
    }

    pub(super) async fn survey(
        self,
        absent: Vec<RecordedMember>,
        snapshot: Arc<Snapshot>,
    ) -> Result<(Census, Vec<StoredBackup>), String> {
        let census = census::take(&self.providers, &absent, &snapshot).await;
        let backups = self.list().await?;
        Ok((census, backups))
    }

    /// Lists the intact backups and, if `with_version` is set, reads the version of the server's data. Whatever cannot
    /// be read is `None` in the event.
    pub(super) async fn review(self, with_version: bool) -> Event {
        let backups = self.list().await.ok();
        let data_version = match &self.link.snapshots {
            Some(snapshots) if with_version => snapshots
                .position()
                .await
                .ok()
                .and_then(|position| position.data_version),
            Some(_) | None => None,
        };
        Event::Reviewed {
            backups,
            data_version,
        }
    }

    /// Returns true if the backup is intact, and false if it is missing or corrupt. An error proves neither.
    pub(super) async fn verify(self, id: String) -> Result<bool, String> {
        let Some(backup) = self.link.find(&id).await? else {
            return Ok(false);
        };
        let Err(error) = self.link.store.verify(&backup).await else {
            return Ok(true);
        };

        // A download that finds damage marks the backup as corrupt.
        let still_counts_as_intact = self.link.find(&id).await?.is_some();
        if still_counts_as_intact {
            return Err(error.into());
        }
        Ok(false)
    }

    /// Copies the snapshot of `--restore-from` into this cluster's store, and returns its id there. If that source is a
    /// store, the snapshot is the backup that a recovery would choose.
    pub(super) async fn import(self) -> Result<String, String> {
        let source = self
            .config
            .backup
            .restore_from
            .as_ref()
            .ok_or("--restore-from is not set")?;
        let opened = source
            .open(&self.config.cluster, None, self.link.store.keys())
            .await?;
        tracing::info!(
            source = opened.description,
            "creating the cluster from --restore-from"
        );

        // A snapshot from elsewhere is stored under a reserved id, which no cluster has.
        let origin = BackupOrigin::new(imported_cluster(), &self.config.node_name, opened.unix_ms);
        let encoding = self.link.import_encoding().await?;
        let backup = self
            .link
            .store
            .upload(origin, encoding, opened.data)
            .await?;
        Ok(backup.id)
    }

    /// Takes a backup, and deletes the expired ones. The `clients` get the result of the upload at once, before the
    /// backup is verified. Returns its id, and any error of that cleanup.
    pub(super) async fn back_up(
        self,
        cluster_id: ClusterId,
        kind: BackupKind,
        clients: Vec<Responder<Backup>>,
    ) -> Result<(String, Option<String>), String> {
        let uploaded = self.upload(cluster_id, kind).await;
        for reply in clients {
            // A client may have gone.
            reply.send(uploaded.clone()).ok();
        }
        let backup = uploaded?;

        // Older backups expire only once the new one has been read back.
        self.link.store.verify(&backup).await?;
        tracing::info!(id = backup.id, bytes = backup.bytes, "took a backup");

        let expired = self
            .link
            .store
            .expire(cluster_id, self.config.backup.retention)
            .await;
        Ok((backup.id, expired.err().map(String::from)))
    }

    /// Streams a snapshot of the local server into the store. The published listing gets the new backup, or records
    /// that the store has refused it.
    async fn upload(&self, cluster_id: ClusterId, kind: BackupKind) -> Result<Backup, String> {
        let snapshots = self
            .link
            .snapshots
            .as_ref()
            .ok_or("this server has no snapshots")?;
        let encoding = self.link.encoding()?;

        // Read first, so that the snapshot is at least as new as its description.
        let unix_ms = unix_ms();
        let position = snapshots.position().await?;
        let origin = BackupOrigin {
            index: position.index,
            branch: self.link.state.borrow().branch,
            data_version: position.data_version,
            is_requested: kind == BackupKind::Requested,
            is_final: kind == BackupKind::Final,
            ..BackupOrigin::new(cluster_id, &self.config.node_name, unix_ms)
        };

        // `spool` buffers the snapshot in the state directory, so that a slow store does not hold up the server.
        let mut is_source_intact = true;
        let data = chronik_backup::spool(snapshots.stream().await?, &self.config.state_dir);
        let data = data.inspect_err(|_| is_source_intact = false).boxed();
        let uploaded = self.link.store.upload(origin, encoding, data).await;

        self.link.listing.send_modify(|listing| {
            // A snapshot that fails is not the store's fault.
            listing.is_refusing = uploaded.is_err() && is_source_intact;
            if let Ok(backup) = &uploaded {
                listing.backups.push(backup.clone());
            }
        });
        Ok(uploaded?)
    }

    async fn list(&self) -> Result<Vec<StoredBackup>, String> {
        let backups = self.link.store.list().await?;
        let intact = chronik_backup::intact(&backups);
        self.link
            .listing
            .send_modify(|listing| listing.backups = backups);
        Ok(intact)
    }
}
