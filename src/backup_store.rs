//! The store behind `--backup`: a directory or a bucket that holds a cluster's records and backups.
//!
//! No object is ever changed. A backup exists once its manifest does, which is written last and deleted first.

mod backend;
#[cfg(feature = "backup")]
mod bucket;
#[cfg(feature = "backup")]
mod bucket_client;
#[cfg(feature = "backup")]
mod bucket_error;
#[cfg(feature = "backup")]
mod codec;
mod directory;
mod key_file;
#[cfg(feature = "backup")]
pub(crate) mod keys;
mod layout;
mod manifest;
mod read_only;
mod retention;
pub(crate) mod source;
mod spool;
#[cfg(test)]
mod tests;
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
use chronik_core::{
    bootstrap::ClusterId,
    disaster_recovery::{ClusterRecord, Encoding, StoreHead, latest_backup},
    escape,
    node::ClusterName,
};
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use tokio::sync::watch;

use self::{
    backend::{Backend, Failure, Folder, REQUEST_TIMEOUT, hedged, within},
    key_file::{Converter, Direction},
    layout::{BackupKey, BackupObjects, Format, Kind},
    transfer::Uploaded,
    url::Location,
};
pub(crate) use self::{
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
pub(crate) struct StoreError(String);

impl From<StoreError> for String {
    fn from(error: StoreError) -> Self {
        error.0
    }
}

/// The part of a store that belongs to one cluster name. Clones share their connections and their cache.
#[derive(Debug, Clone)]
pub(crate) struct BackupStore {
    url: Arc<str>,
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
    /// The last read whose latest record was another store's.
    buried: StoreHead,
    manifests: BTreeMap<BackupKey, Backup>,
    /// Corrupt backups whose mark could not be written, as in a full store.
    unmarked: BTreeSet<BackupKey>,
}

impl BackupStore {
    /// Does no I/O: each operation connects if necessary.
    pub(crate) fn open(url: &StoreUrl, cluster: &ClusterName) -> Self {
        Self::in_folder(url, &layout::cluster_folder(cluster))
    }

    pub(crate) fn with_keys(self, keys: KeyFile) -> Self {
        Self { keys, ..self }
    }

    pub(crate) fn keys(&self) -> &KeyFile {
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
            url: url.to_string().into(),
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

    /// Tries each kind of request on a probe object, and deletes it. Returns warnings.
    pub(crate) async fn check(&self) -> Result<Vec<StoreError>, StoreError> {
        // Read first, because some servers create a missing bucket on the first write.
        self.read_record().await?;
        let name = format!("chronik-probe-{}", layout::random_suffix());
        let probed = self.probe(&name).await;
        let deleted = within(REQUEST_TIMEOUT, self.backend.delete(Folder::Probes, &name)).await;
        let is_retained = matches!(deleted, Err(Failure::Retained));
        let deleted = deleted.map_err(|failure| self.error("delete a probe", &failure));
        probed.and(if is_retained { Ok(()) } else { deleted.clone() })?;
        let large = self
            .request(
                "begin and abort a large upload",
                self.backend.probe_large_upload(&name),
            )
            .await;
        Ok(deleted.err().into_iter().chain(large.err()).collect())
    }

    /// Checks that this host has the keys for the recorded cluster's next backup, and for its latest one.
    pub(crate) async fn check_keys(&self, record: &ClusterRecord) -> Result<(), StoreError> {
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

    /// Reads what decides to whom the store belongs.
    pub(crate) async fn head(&self) -> Result<StoreHead, StoreError> {
        let (stored, names) = (self.read_record().await?, self.names().await?);
        let Some((number, body)) = stored else {
            return Ok(StoreHead {
                names,
                backups: intact(&self.list().await?),
                ..StoreHead::default()
            });
        };
        let latest = parse_record(number, &body)?;
        let counts = latest.counts_in(&names);
        let mut head = StoreHead {
            names,
            number,
            latest: Some(latest),
            ..StoreHead::default()
        };
        if counts {
            return Ok(head);
        }
        let cached = self.cache.borrow().buried.clone();
        if (cached.number, &cached.latest, &cached.names) == (number, &head.latest, &head.names) {
            return Ok(cached);
        }
        for number in (1..number).rev().take(MAX_BURIED_RECORDS) {
            let record = self
                .read_record_at(number)
                .await?
                .and_then(|body| parse_record(number, &body).ok());
            if let Some(own) = record.filter(|record| record.names(&head.names)) {
                head.earlier = Some((number, own));
                break;
            }
        }
        self.cache.send_modify(|cache| cache.buried = head.clone());
        Ok(head)
    }

    /// Returns the record with the highest number. A missing bucket or directory is an error.
    pub(crate) async fn read_record(&self) -> Result<Option<(u64, Bytes)>, StoreError> {
        let read = async {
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
            Ok(Some((number, self.fetch_record(number).await?)))
        };
        read.await
            .map_err(|it| self.error("read the cluster's record", &it))
    }

    /// Returns the record with this number, if there is one.
    pub(crate) async fn read_record_at(&self, number: u64) -> Result<Option<Bytes>, StoreError> {
        match self.fetch_record(number).await {
            Err(Failure::Missing) => Ok(None),
            read => read
                .map(Some)
                .map_err(|it| self.error(&format!("read record {number}"), &it)),
        }
    }

    /// Creates a record, and returns false if that number exists. If a response was lost, the record may be the
    /// caller's own after false or an error, so read it again.
    pub(crate) async fn write_record(&self, number: u64, body: Bytes) -> Result<bool, StoreError> {
        let name = layout::record_name(number);
        // A bucket is probed first, with up to two more requests.
        let created = within(
            3 * REQUEST_TIMEOUT,
            self.backend.create(Folder::Records, &name, body),
        )
        .await;
        created.map_err(|it| self.error("write the cluster's record", &it))
    }

    /// Returns the complete backups, ordered by cluster id and number. One with an invalid manifest counts as corrupt.
    pub(crate) async fn list(&self) -> Result<Vec<Backup>, StoreError> {
        let mut objects = self.backup_objects().await?;
        objects.retain(|_, objects| objects.contains_key(&Kind::Manifest));
        self.cache
            .send_modify(|cache| cache.manifests.retain(|key, _| objects.contains_key(key)));
        let reads: Vec<_> = objects
            .iter()
            .rev()
            .map(|(key, objects)| self.describe(key, objects))
            .collect();
        let mut reads = stream::iter(reads).buffered(CONCURRENT_READS);
        let mut backups: Vec<Backup> = Vec::new();
        for key in objects.keys().rev() {
            let supersedes = |it: &Backup| it.origin.cluster_id == key.cluster_id && !it.is_corrupt;
            match reads.next().await {
                Some(Ok(backup)) => backups.push(backup),
                // Leaving out the newest backup would make a recovery choose an older one.
                Some(Err(failure)) if !backups.iter().any(supersedes) => {
                    return Err(
                        self.error(&format!("read the manifest of backup {}", key.id), &failure)
                    );
                }
                Some(Err(_)) | None => {}
            }
        }
        backups.reverse();
        Ok(backups)
    }

    /// Stores `data` as a new backup, unless it is empty or ends with an error.
    pub(crate) async fn upload(
        &self,
        origin: BackupOrigin,
        encoding: Encoding,
        data: BoxStream<'_, io::Result<Bytes>>,
    ) -> Result<Backup, StoreError> {
        let objects = self.backup_objects().await?;
        let (encode, format) = (
            self.encoder(&encoding, "write a backup").await?,
            Format::of(&encoding),
        );
        // Before the upload, because leftovers may be what fills the store.
        let mut retained = BTreeMap::new();
        for (key, kind) in retention::leftovers(&objects, &origin) {
            let retained = retained.entry(key.cluster_id).or_insert(0);
            if *retained < MAX_RETAINED {
                match self.delete(key, kind).await {
                    Ok(is_deleted) => *retained += usize::from(!is_deleted),
                    Err(error) => {
                        tracing::warn!(%error, "an interrupted backup still takes up space")
                    }
                }
            }
        }
        let key = BackupKey::next(origin.cluster_id, &objects);
        let writer = self.backend.writer(
            &key.name(Kind::Snapshot(format)),
            &key.name(Kind::Partial(format)),
        );
        let Uploaded {
            bytes,
            sha256,
            stored_bytes,
        } = match transfer::upload(data, encode, writer).await {
            Ok(written) => written,
            Err(failure) => {
                // If this fails too, a later upload removes the leftover.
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
            stored_bytes,
            bytes,
            sha256,
            is_corrupt: false,
        };
        // The name is unique, so a manifest that exists was written by an earlier attempt of this request.
        self.request(
            "write a backup",
            self.backend
                .create(Folder::Backups, &name, backup.to_manifest()),
        )
        .await?;
        Ok(backup)
    }

    /// Streams a backup. One that is missing or differs from its manifest is marked as corrupt, and gives an error
    /// before its last byte.
    pub(crate) async fn download(
        &self,
        backup: &Backup,
    ) -> Result<BoxStream<'static, Result<Bytes, StoreError>>, StoreError> {
        let (store, key) = (self.clone(), backup.key());
        let data =
            match transfer::download(&*self.backend, backup, self.decoder(backup).await?).await {
                Ok(data) => data,
                Err(failure) => return Err(store.download_error(key, failure).await),
            };
        let explain = move |failure| {
            let error = store.clone().download_error(key.clone(), failure);
            async { Err(error.await) }
        };
        Ok(data.or_else(explain).boxed())
    }

    /// Downloads a backup and discards it.
    pub(crate) async fn verify(&self, backup: &Backup) -> Result<(), StoreError> {
        let mut data = self.download(backup).await?;
        while data.try_next().await?.is_some() {}
        Ok(())
    }

    /// Deletes the backups of one cluster id that the retention rule does not keep.
    pub(crate) async fn expire(
        &self,
        cluster_id: ClusterId,
        retention: Duration,
    ) -> Result<(), StoreError> {
        let backups = self.list().await?;
        let (mut expired, mut retained) = (retention::expired(&backups, cluster_id, retention), 0);
        expired.sort_by_key(|backup| backup.number);
        for backup in expired {
            if retained < MAX_RETAINED && self.delete(&backup.key(), Kind::Manifest).await? {
                self.delete(&backup.key(), backup.snapshot_kind()).await?;
            } else {
                retained += 1;
            }
        }
        Ok(())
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

    async fn probe(&self, name: &str) -> Result<(), StoreError> {
        self.request("write a probe", self.backend.require_exclusive_create(name))
            .await?;
        self.request("read a probe", self.backend.read(Folder::Probes, name))
            .await?;
        let listed = async {
            if self
                .backend
                .list(Folder::Probes, None)
                .await?
                .iter()
                .any(|entry| entry.name == name)
            {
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
            .map_err(|it| self.error("list the backups", &it))
    }

    async fn describe(&self, key: &BackupKey, objects: &BackupObjects) -> Result<Backup, Failure> {
        let cached = self.cache.borrow().manifests.get(key).cloned();
        let mut backup = if let Some(backup) = cached {
            backup
        } else {
            let name = key.name(Kind::Manifest);
            let parsed = match hedged(|| self.backend.read(Folder::Backups, &name)).await {
                Ok(manifest) => Backup::from_manifest(key, &manifest),
                Err(Failure::Corrupt(_)) => None,
                Err(failure) => return Err(failure),
            };
            let Some(backup) = parsed else {
                return Ok(Backup::without_manifest(key, objects));
            };
            self.cache
                .send_modify(|cache| drop(cache.manifests.insert(key.clone(), backup.clone())));
            backup
        };
        backup.is_corrupt = objects.contains_key(&Kind::CorruptMark)
            || objects
                .get(&backup.snapshot_kind())
                .is_none_or(|it| it.bytes != backup.stored_bytes)
            || self.cache.borrow().unmarked.contains(key);
        Ok(backup)
    }

    /// Marks the backup as corrupt if the failure proves that it is.
    async fn download_error(self, key: BackupKey, failure: Failure) -> StoreError {
        let action = format!("read backup {}", key.id);
        if !matches!(failure, Failure::Missing | Failure::Corrupt(_)) {
            return self.error(&action, &failure);
        }
        let name = key.name(Kind::CorruptMark);
        let mark = self
            .backend
            .create(Folder::Backups, &name, format!("{failure}\n").into());
        if within(REQUEST_TIMEOUT, mark).await.is_err() {
            self.cache.send_modify(|cache| cache.unmarked.extend([key]));
        }
        self.error(
            &action,
            &Failure::Other(format!(
                "it is corrupt, because {failure}: use another backup"
            )),
        )
    }

    /// Returns false if the store retains the object for now.
    async fn delete(&self, key: &BackupKey, kind: Kind) -> Result<bool, StoreError> {
        let name = key.name(kind);
        let deleted = if let Kind::Partial(format) = kind {
            within(
                REQUEST_TIMEOUT,
                self.backend.abort(&key.name(Kind::Snapshot(format)), &name),
            )
            .await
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
    let latest = record
        .generations
        .iter()
        .flatten()
        .filter_map(|id| latest_backup(&intact, *id));
    let chosen = latest.max_by_key(|it| (record.generation(it.cluster_id), it.index))?;
    backups.iter().find(|backup| backup.id == chosen.id)
}

/// Only the store gets a later version. After a rollback, release 0.3.0 must still obey the copy in the state directory.
pub(crate) fn format_record(record: ClusterRecord) -> Bytes {
    let stored = ClusterRecord {
        version: layout::version(&record.encoding),
        ..record
    };
    serde_json::to_vec_pretty(&stored)
        .expect("all keys are strings")
        .into()
}

fn parse_record(number: u64, body: &[u8]) -> Result<ClusterRecord, StoreError> {
    let damaged = |error| {
        StoreError(format!(
            "the store's record {number} is unreadable ({error}): restore it, or delete it"
        ))
    };
    let value: serde_json::Value = serde_json::from_slice(body).map_err(damaged)?;
    match value["version"]
        .as_u64()
        .filter(|version| !matches!(version, 1 | 2))
    {
        Some(version) => Err(StoreError(format!(
            "the store's record has the unknown version {version}: upgrade this agent"
        ))),
        None => Ok(ClusterRecord {
            version: ClusterRecord::VERSION,
            ..serde_json::from_value(value).map_err(damaged)?
        }),
    }
}
