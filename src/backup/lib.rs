//! The store behind `--backup`: a directory or a bucket that holds a cluster's records and backups.
//!
//! No object is ever changed. A backup exists once its manifest does, which is written last and deleted first.
//!
//! This crate must not know the running agent or any kind of server: it stores opaque bytes. All of its items are
//! internal to `chronik-agent`, and may change in any release.

mod backend;
pub mod backup_state;
#[cfg(feature = "backup")]
mod bucket;
#[cfg(feature = "backup")]
mod bucket_client;
#[cfg(feature = "backup")]
mod bucket_connector;
#[cfg(feature = "backup")]
mod bucket_error;
#[cfg(feature = "backup")]
mod codec;
mod deletion_command;
mod directory;
mod key_file;
#[cfg(feature = "backup")]
pub mod keys;
mod layout;
mod manifest;
mod read_only;
mod retention;
pub mod source;
mod spool;
#[cfg(test)]
mod store_tests;
mod transfer;
mod url;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    panic::{RefUnwindSafe, UnwindSafe},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use chronik_core::{bootstrap::ClusterId, escape, node::ClusterName};
use chronik_rules::disaster_recovery::{ClusterRecord, Encoding, StoreHead, latest_backup};
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use tokio::sync::watch;

use self::{
    backend::{Backend, Failure, Folder, REQUEST_TIMEOUT, hedged, within},
    key_file::{Converter, Direction},
    layout::{BackupKey, BackupObjects, Format, Kind},
    url::Location,
};
pub use self::{
    directory::read_file,
    key_file::KeyFile,
    manifest::{Backup, BackupOrigin, intact},
    spool::spool,
    url::StoreUrl,
};

/// Reads the 40 or so manifests that the default retention keeps in five round trips.
const CONCURRENT_READS: usize = 8;

/// How far back a store's own record is looked for, beneath records that were copied into it.
const MAX_BURIED_RECORDS: usize = 128;

/// The refusals after which a cleanup ends. A hold protects single objects, but a retention policy also all later ones.
const MAX_RETAINED: usize = 8;

/// A failed operation, as one line with the URL, the cause and the fix.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct StoreError(String);

impl From<StoreError> for String {
    fn from(error: StoreError) -> Self {
        error.0
    }
}

/// The part of a store that belongs to one cluster name. Clones share their connections and their cache.
#[derive(Debug, Clone)]
pub struct BackupStore {
    url: Arc<StoreUrl>,
    folder: Arc<str>,
    backend: Arc<dyn Backend>,
    keys: KeyFile,
    cache: watch::Sender<Cache>,
}

// The public `Handle` holds a store, and must stay unwind safe. A backend keeps only connections and credentials.
impl UnwindSafe for BackupStore {}
impl RefUnwindSafe for BackupStore {}

#[derive(Debug, Default)]
struct Cache {
    latest_record: u64,
    /// The last result of `head` in which the latest record was another store's.
    buried: StoreHead,
    manifests: BTreeMap<BackupKey, Backup>,
    /// Corrupt backups whose mark could not be written, as in a full store.
    unmarked: BTreeSet<BackupKey>,
}

impl BackupStore {
    /// Does no I/O: each operation connects if necessary.
    pub fn open(url: &StoreUrl, cluster: &ClusterName) -> Self {
        Self::in_folder(url, &layout::cluster_folder(cluster))
    }

    /// Sets the keys that encrypt and decrypt backups.
    pub fn with_keys(self, keys: KeyFile) -> Self {
        Self { keys, ..self }
    }

    /// Returns the keys that encrypt and decrypt backups.
    pub fn keys(&self) -> &KeyFile {
        &self.keys
    }

    fn in_folder(url: &StoreUrl, folder: &str) -> Self {
        let backend: Arc<dyn Backend> = match url.location() {
            Location::Directory(root) => Arc::new(directory::Directory::new(root, folder)),
            #[cfg(feature = "backup")]
            Location::Bucket(address) => Arc::new(bucket::Bucket::new(address, folder)),
            #[cfg(not(feature = "backup"))]
            Location::Bucket(_) => {
                unreachable!("a bucket is rejected without the feature `backup`")
            }
        };
        Self {
            url: Arc::new(url.clone()),
            folder: folder.into(),
            backend,
            keys: KeyFile::default(),
            cache: watch::Sender::default(),
        }
    }

    /// Identifies the store, without a request to a bucket. Two stores are the same if they share a name.
    pub(crate) async fn names(&self) -> Result<BTreeSet<String>, StoreError> {
        self.request("read the cluster's record", self.backend.names())
            .await
            .map(BTreeSet::from_iter)
    }

    /// Tries each kind of request on a probe object, and deletes the probe. Returns warnings for the two failures that
    /// still allow backups: a retention policy keeps the probe, or large uploads do not work.
    pub async fn check(&self) -> Result<Vec<StoreError>, StoreError> {
        // Read first, because some servers create a missing bucket on the first write.
        self.read_record().await?;

        // The probe is deleted even if it has failed.
        let name = format!("chronik-probe-{}", layout::random_suffix());
        let probed = self.probe(&name).await;
        let deleted = within(REQUEST_TIMEOUT, self.backend.delete(Folder::Probes, &name)).await;
        probed?;

        let mut warnings = Vec::new();
        if let Err(failure) = deleted {
            let error = self.error("delete a probe", &failure);
            if !matches!(failure, Failure::Retained) {
                return Err(error);
            }
            warnings.push(error);
        }

        let large_upload = self.backend.probe_large_upload(&name);
        if let Err(error) = self
            .request("begin and abort a large upload", large_upload)
            .await
        {
            warnings.push(error);
        }
        Ok(warnings)
    }

    /// Checks that this host has the keys for the recorded cluster's next backup, and for its latest one.
    pub async fn check_keys(&self, record: &ClusterRecord) -> Result<(), StoreError> {
        drop(
            self.encoder(&record.encoding, "use the current backup key")
                .await?,
        );
        if record.encoding.key().is_some()
            && let Some(backup) = latest(record, &self.list().await?)
        {
            drop(self.decoder(backup).await?);
        }
        Ok(())
    }

    /// Reads what decides which cluster owns the store: the store's names and its latest record. Without any record,
    /// the result lists the intact backups instead. If the latest record was copied from another store, the result also
    /// has the last one that was written for this store.
    pub async fn head(&self) -> Result<StoreHead, StoreError> {
        let stored = self.read_record().await?;
        let names = self.names().await?;
        let Some((number, body)) = stored else {
            return Ok(StoreHead {
                names,
                backups: intact(&self.list().await?),
                ..StoreHead::default()
            });
        };

        let latest = parse_record(number, &body)?;
        // A record counts here unless it says that it was written for another store.
        let counts_here = latest.counts_in(&names);
        let mut head = StoreHead {
            names,
            number,
            latest: Some(latest),
            ..StoreHead::default()
        };
        if counts_here {
            return Ok(head);
        }

        // The latest record was copied from another store. The search beneath it takes many reads, so it is cached.
        let cached = self.cache.borrow().buried.clone();
        if cached.number == number && cached.latest == head.latest && cached.names == head.names {
            return Ok(cached);
        }
        head.earlier = self.own_record_before(number, &head.names).await?;
        self.cache.send_modify(|cache| cache.buried = head.clone());
        Ok(head)
    }

    /// Returns the last record before number `end` that was written for the store with these `names`. Records that are
    /// missing or damaged are skipped.
    async fn own_record_before(
        &self,
        end: u64,
        names: &BTreeSet<String>,
    ) -> Result<Option<(u64, ClusterRecord)>, StoreError> {
        for number in (1..end).rev().take(MAX_BURIED_RECORDS) {
            if let Some(body) = self.read_record_at(number).await?
                && let Ok(record) = parse_record(number, &body)
                && record.names(names)
            {
                return Ok(Some((number, record)));
            }
        }
        Ok(None)
    }

    /// Returns the record with the highest number. A missing bucket or directory is an error.
    pub(crate) async fn read_record(&self) -> Result<Option<(u64, Bytes)>, StoreError> {
        self.fetch_latest_record()
            .await
            .map_err(|failure| self.error("read the cluster's record", &failure))
    }

    async fn fetch_latest_record(&self) -> Result<Option<(u64, Bytes)>, Failure> {
        // The listing begins at the last known record, unless that and all later ones have been deleted.
        let known = self.cache.borrow().latest_record;
        let mut latest = self.latest_record_from(known).await?;
        if latest.is_none() && known > 0 {
            latest = self.latest_record_from(0).await?;
        }
        self.cache
            .send_modify(|cache| cache.latest_record = latest.unwrap_or(0));

        let Some(number) = latest else {
            return Ok(None);
        };
        let body = self.fetch_record(number).await?;
        Ok(Some((number, body)))
    }

    /// Returns the record with this number, if there is one.
    pub(crate) async fn read_record_at(&self, number: u64) -> Result<Option<Bytes>, StoreError> {
        match self.fetch_record(number).await {
            Ok(body) => Ok(Some(body)),
            Err(Failure::Missing) => Ok(None),
            Err(failure) => Err(self.error(&format!("read record {number}"), &failure)),
        }
    }

    /// Creates a record, and returns false if that number exists. If a response was lost, the record may be the
    /// caller's own after false or an error, so read it again.
    pub async fn write_record(&self, number: u64, body: Bytes) -> Result<bool, StoreError> {
        let name = layout::record_name(number);
        // A bucket is probed first, with up to two more requests.
        let created = within(
            3 * REQUEST_TIMEOUT,
            self.backend.create(Folder::Records, &name, body),
        )
        .await;
        created.map_err(|failure| self.error("write the cluster's record", &failure))
    }

    /// Returns the complete backups, ordered by cluster id and number. One with an invalid manifest counts as corrupt.
    pub async fn list(&self) -> Result<Vec<Backup>, StoreError> {
        let mut objects = self.backup_objects().await?;
        objects.retain(|_, objects| objects.contains_key(&Kind::Manifest));
        self.cache
            .send_modify(|cache| cache.manifests.retain(|key, _| objects.contains_key(key)));

        // The manifests are read newest first, and the results arrive in that order.
        let reads: Vec<_> = objects
            .iter()
            .rev()
            .map(|(key, objects)| self.describe(key, objects))
            .collect();
        let mut reads = stream::iter(reads).buffered(CONCURRENT_READS);
        let mut backups: Vec<Backup> = Vec::new();
        for key in objects.keys().rev() {
            match reads.next().await {
                Some(Ok(backup)) => backups.push(backup),
                Some(Err(failure)) => {
                    // A backup whose manifest cannot be fetched is left out only if its cluster has a newer intact
                    // backup. Leaving out the newest one would make a recovery choose an older one.
                    let is_superseded = backups.iter().any(|newer| {
                        newer.origin.cluster_id == key.cluster_id && !newer.is_corrupt
                    });
                    if !is_superseded {
                        let action = format!("read the manifest of backup {}", key.id);
                        return Err(self.error(&action, &failure));
                    }
                }
                None => {}
            }
        }

        backups.reverse();
        Ok(backups)
    }

    /// Stores `data` as a new backup, unless it is empty or ends with an error.
    pub async fn upload(
        &self,
        origin: BackupOrigin,
        encoding: Encoding,
        data: BoxStream<'_, io::Result<Bytes>>,
    ) -> Result<Backup, StoreError> {
        let objects = self.backup_objects().await?;
        let encode = self.encoder(&encoding, "write a backup").await?;
        let format = Format::of(&encoding);

        // The remains of interrupted uploads are deleted before this upload, because they may be what fills the store.
        self.delete_leftovers(&objects, &origin).await;

        let key = BackupKey::next(origin.cluster_id, &objects);
        let writer = self.backend.writer(
            &key.name(Kind::Snapshot(format)),
            &key.name(Kind::Partial(format)),
        );
        let uploaded = match transfer::upload(data, encode, writer).await {
            Ok(uploaded) => uploaded,
            Err(failure) => {
                // Deleting the partial object aborts the unfinished upload. If that fails too, a later upload removes
                // the leftover.
                self.delete(&key, Kind::Partial(format)).await.ok();
                return Err(self.error("write a backup", &failure));
            }
        };

        let name = key.name(Kind::Manifest);
        let backup = Backup {
            id: key.id,
            number: key.number,
            origin,
            encoding,
            stored_bytes: uploaded.stored_bytes,
            bytes: uploaded.bytes,
            sha256: uploaded.sha256,
            is_corrupt: false,
        };
        // Whether the manifest is new is ignored. Its name is unique, so an existing one was written by an earlier
        // attempt of this same request.
        let create = self
            .backend
            .create(Folder::Backups, &name, backup.to_manifest());
        self.request("write a backup", create).await?;
        Ok(backup)
    }

    /// Deletes what interrupted uploads have left. It gives up on a cluster id after [`MAX_RETAINED`] refusals.
    async fn delete_leftovers(
        &self,
        objects: &BTreeMap<BackupKey, BackupObjects>,
        next: &BackupOrigin,
    ) {
        let mut retained_by_cluster = BTreeMap::new();
        for (key, kind) in retention::leftovers(objects, next) {
            let retained = retained_by_cluster.entry(key.cluster_id).or_insert(0);
            if *retained >= MAX_RETAINED {
                continue;
            }

            match self.delete(key, kind).await {
                Ok(true) => {}
                Ok(false) => *retained += 1,
                Err(error) => tracing::warn!(%error, "an interrupted backup still takes up space"),
            }
        }
    }

    /// Streams a backup. One that is missing or differs from its manifest is marked as corrupt, and gives an error
    /// before its last byte.
    pub async fn download(
        &self,
        backup: &Backup,
    ) -> Result<BoxStream<'static, Result<Bytes, StoreError>>, StoreError> {
        let store = self.clone();
        let key = backup.key();
        let decode = self.decoder(backup).await?;
        let data = match transfer::download(&*self.backend, backup, decode).await {
            Ok(data) => data,
            Err(failure) => return Err(store.download_error(key, failure).await),
        };

        // A failure in the middle of the stream is handled in the same way.
        let explain = move |failure| {
            let error = store.clone().download_error(key.clone(), failure);
            async { Err(error.await) }
        };
        Ok(data.or_else(explain).boxed())
    }

    /// Downloads a backup and discards it.
    pub async fn verify(&self, backup: &Backup) -> Result<(), StoreError> {
        let mut data = self.download(backup).await?;
        while data.try_next().await?.is_some() {}
        Ok(())
    }

    /// Deletes the backups of one cluster id that the retention rule does not keep. It stops early once the store has
    /// refused `MAX_RETAINED` deletions.
    pub async fn expire(
        &self,
        cluster_id: ClusterId,
        retention: Duration,
    ) -> Result<(), StoreError> {
        let backups = self.list().await?;
        let mut expired = retention::expired(&backups, cluster_id, retention);
        expired.sort_by_key(|backup| backup.number);

        let mut retained = 0;
        for backup in expired {
            if retained >= MAX_RETAINED {
                break;
            }

            // The manifest goes first, so that no listed backup lacks its snapshot. `false` means that a retention
            // policy or a hold protects the manifest, so the whole backup stays.
            let is_deleted = self.delete(&backup.key(), Kind::Manifest).await?;
            if is_deleted {
                self.delete(&backup.key(), backup.snapshot_kind()).await?;
            } else {
                retained += 1;
            }
        }
        Ok(())
    }

    /// Returns the shell command that deletes all backups of these cluster ids, of which there must be at least one.
    pub fn deletion_command(&self, ids: &[ClusterId]) -> Option<String> {
        deletion_command::of(self.url.location(), &self.folder, ids)
    }

    async fn encoder(&self, encoding: &Encoding, action: &str) -> Result<Converter, StoreError> {
        let found = self
            .keys
            .converter(Direction::Encode, Format::of(encoding), encoding.key());
        self.request(action, found).await
    }

    async fn decoder(&self, Backup { id, encoding, .. }: &Backup) -> Result<Converter, StoreError> {
        let found = self
            .keys
            .converter(Direction::Decode, Format::of(encoding), encoding.key());
        self.request(&format!("read backup {id}"), found).await
    }

    /// Creates the probe object `name`, and checks that the store refuses to create it twice, returns it, and lists it.
    async fn probe(&self, name: &str) -> Result<(), StoreError> {
        self.request("write a probe", self.backend.require_exclusive_create(name))
            .await?;
        self.request("read a probe", self.backend.read(Folder::Probes, name))
            .await?;

        let listed = async {
            let entries = self.backend.list(Folder::Probes, None).await?;
            if entries.iter().any(|entry| entry.name == name) {
                return Ok(());
            }
            Err(Failure::Other(
                "a new object is not listed: use a store with consistent listings".to_owned(),
            ))
        };
        self.request("list a probe", listed).await
    }

    async fn fetch_record(&self, number: u64) -> Result<Bytes, Failure> {
        let name = layout::record_name(number);
        hedged(|| self.backend.read(Folder::Records, &name)).await
    }

    async fn latest_record_from(&self, first: u64) -> Result<Option<u64>, Failure> {
        let after = first.checked_sub(1).map(layout::record_name);
        let entries = hedged(|| self.backend.list(Folder::Records, after.as_deref())).await?;
        Ok(entries
            .iter()
            .filter_map(|entry| layout::record_number(&entry.name))
            .max())
    }

    async fn backup_objects(&self) -> Result<BTreeMap<BackupKey, BackupObjects>, StoreError> {
        let listed = hedged(|| self.backend.list(Folder::Backups, None)).await;
        listed
            .map(layout::group)
            .map_err(|failure| self.error("list the backups", &failure))
    }

    /// Describes a backup from its manifest, and checks its objects against that.
    async fn describe(&self, key: &BackupKey, objects: &BackupObjects) -> Result<Backup, Failure> {
        let Some(mut backup) = self.read_manifest(key).await? else {
            return Ok(Backup::without_manifest(key, objects));
        };

        let is_marked =
            objects.contains_key(&Kind::CorruptMark) || self.cache.borrow().unmarked.contains(key);
        let has_whole_snapshot = objects
            .get(&backup.snapshot_kind())
            .is_some_and(|snapshot| snapshot.bytes == backup.stored_bytes);
        backup.is_corrupt = is_marked || !has_whole_snapshot;
        Ok(backup)
    }

    /// Returns the backup that a manifest describes, or `None` if the manifest is invalid. A valid manifest is cached,
    /// because no object is ever changed.
    async fn read_manifest(&self, key: &BackupKey) -> Result<Option<Backup>, Failure> {
        let cached = self.cache.borrow().manifests.get(key).cloned();
        if cached.is_some() {
            return Ok(cached);
        }

        let name = key.name(Kind::Manifest);
        // `Corrupt` here means that the object is too large to be a manifest. Any other failure says nothing about its
        // content.
        let parsed = match hedged(|| self.backend.read(Folder::Backups, &name)).await {
            Ok(manifest) => Backup::from_manifest(key, &manifest),
            Err(Failure::Corrupt(_)) => None,
            Err(failure) => return Err(failure),
        };

        if let Some(backup) = &parsed {
            self.cache.send_modify(|cache| {
                cache.manifests.insert(key.clone(), backup.clone());
            });
        }
        Ok(parsed)
    }

    /// Returns the error for a failed download. If the failure proves that the backup is missing or damaged, this also
    /// marks it as corrupt: in the store, or else in this process only.
    async fn download_error(self, key: BackupKey, failure: Failure) -> StoreError {
        let action = format!("read backup {}", key.id);
        if !matches!(failure, Failure::Missing | Failure::Corrupt(_)) {
            return self.error(&action, &failure);
        }

        let name = key.name(Kind::CorruptMark);
        let mark = self
            .backend
            .create(Folder::Backups, &name, format!("{failure}\n").into());
        let marked = within(REQUEST_TIMEOUT, mark).await;
        if marked.is_err() {
            self.cache.send_modify(|cache| {
                cache.unmarked.insert(key);
            });
        }

        let cause = format!("it is corrupt, because {failure}: use another backup");
        self.error(&action, &Failure::Other(cause))
    }

    /// Deletes one object of a backup, or aborts the upload for a partial one. Returns true if the object is gone, and
    /// false if a retention policy or a hold protects it for now.
    async fn delete(&self, key: &BackupKey, kind: Kind) -> Result<bool, StoreError> {
        let name = key.name(kind);
        let deleted = if let Kind::Partial(format) = kind {
            let snapshot = key.name(Kind::Snapshot(format));
            within(REQUEST_TIMEOUT, self.backend.abort(&snapshot, &name)).await
        } else {
            within(REQUEST_TIMEOUT, self.backend.delete(Folder::Backups, &name)).await
        };

        match deleted {
            Ok(()) => Ok(true),
            Err(Failure::Retained) => Ok(false),
            Err(failure) => Err(self.error(&format!("delete backup {}", key.id), &failure)),
        }
    }

    async fn request<T>(
        &self,
        action: &str,
        request: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, StoreError> {
        within(REQUEST_TIMEOUT, request)
            .await
            .map_err(|failure| self.error(action, &failure))
    }

    fn error(&self, action: &str, failure: &Failure) -> StoreError {
        StoreError(
            escape::shown(&format!("cannot {action} in {}: {failure}", self.url)).into_owned(),
        )
    }
}

/// Returns the backup that a recovery of the recorded cluster would choose.
fn latest<'a>(record: &ClusterRecord, backups: &'a [Backup]) -> Option<&'a Backup> {
    let intact = intact(backups);
    let latest_of_each = record
        .generations
        .iter()
        .flatten()
        .filter_map(|id| latest_backup(&intact, *id));

    // The latest generation wins, and within it the highest index. An unknown index ranks lowest.
    let chosen =
        latest_of_each.max_by_key(|backup| (record.generation(backup.cluster_id), backup.index))?;
    backups.iter().find(|backup| backup.id == chosen.id)
}

/// Serializes a record for the store, with the version that its encoding requires. Only the store gets that version:
/// the copy in the state directory always has [`ClusterRecord::VERSION`].
pub fn format_record(record: ClusterRecord) -> Bytes {
    let stored = ClusterRecord {
        version: layout::version(&record.encoding),
        ..record
    };
    serde_json::to_vec_pretty(&stored)
        .expect("all keys are strings")
        .into()
}

/// Parses the store's record with this `number`. Fails if the record is damaged, or has a version that this release
/// does not know.
fn parse_record(number: u64, body: &[u8]) -> Result<ClusterRecord, StoreError> {
    let damaged = |error| {
        StoreError(format!(
            "the store's record {number} is unreadable ({error}): restore it, or delete it"
        ))
    };
    let value: serde_json::Value = serde_json::from_slice(body).map_err(damaged)?;

    if let Some(version) = value["version"].as_u64()
        && !matches!(version, 1 | 2)
    {
        return Err(StoreError(format!(
            "the store's record has the unknown version {version}: upgrade this agent"
        )));
    }

    // `format_record` stores version 2 if backups are compressed or encrypted. That version applies only in the store,
    // so it is undone here.
    let mut record: ClusterRecord = serde_json::from_value(value).map_err(damaged)?;
    record.version = ClusterRecord::VERSION;
    Ok(record)
}
