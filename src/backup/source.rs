//! Reads a snapshot from another cluster's store or from a file, and never writes there.

use std::{fmt, io, str::FromStr, sync::Arc};

use bytes::Bytes;
use chronik_core::node::ClusterName;
use chronik_providers::expand_path;
use chronik_rules::disaster_recovery::ClusterRecord;
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};

use super::{
    Backup, BackupStore, StoreError, StoreUrl,
    backend::{Chunks, Entry, Failure, REQUEST_TIMEOUT, within},
    key_file::{Direction, KeyFile},
    latest,
    layout::{self, Format},
    read_only::ReadOnly,
    transfer,
    url::Location,
};

/// The limit for a compressed file, which has no manifest to give its size.
const MAX_SNAPSHOT_GIB: u64 = 64;

/// A store, one cluster's folder in a store, or a snapshot in a file or a bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoreSource(StoreUrl);

/// A snapshot that is ready to be read.
pub struct OpenedSource {
    /// A phrase such as "the backup ID in URL".
    pub description: String,
    /// The size of the snapshot.
    pub bytes: u64,
    /// The time at which a backup was taken, or a plain snapshot was last modified.
    pub unix_ms: u64,
    /// Ends with an error if a backup differs from its manifest. A plain snapshot has none.
    /// The download begins at the first poll, so that no connection idles during a confirmation.
    pub data: BoxStream<'static, io::Result<Bytes>>,
}

enum Contents {
    Backups(BackupStore, Vec<Backup>),
    Snapshot(Entry),
}

impl RestoreSource {
    /// Opens the backup `id`, or else the one that a recovery would choose. That comes from the newest recorded
    /// generation that has an intact backup, and is its last backup of a running server or a more advanced final one.
    /// A source that is a single snapshot accepts no `id`.
    pub async fn open(
        &self,
        cluster: &ClusterName,
        id: Option<&str>,
        keys: &KeyFile,
    ) -> Result<OpenedSource, StoreError> {
        let (store, backups) = match Box::pin(self.contents(cluster)).await? {
            Contents::Backups(store, backups) => (store.with_keys(keys.clone()), backups),
            Contents::Snapshot(..) if id.is_some() => {
                return Err(self.error("is a single snapshot: leave out the id"));
            }
            Contents::Snapshot(entry) => return self.single(&entry, keys).await,
        };

        let chosen = if let Some(id) = id {
            let named = backups
                .iter()
                .find(|backup| backup.id == id && !backup.is_corrupt);
            named.ok_or_else(|| format!("has no intact backup {}", id.escape_debug()))
        } else if let Some(record) = record(&store).await? {
            latest(&record, &backups)
                .ok_or_else(|| format!("has no intact backup of its cluster {}", record.cluster_id))
        } else {
            Err("has no readable record that says whose backups count".to_owned())
        };
        let backup = chosen
            .map_err(|why| self.error(&format!("{why}: name an id from `backup list --from`")))?;

        // A missing key is reported now, although the download begins later.
        drop(store.decoder(backup).await?);

        let wanted = backup.clone();
        let data = stream::once(async move { store.download(&wanted).await }).try_flatten();
        Ok(OpenedSource {
            description: format!("the backup {} in {self}", backup.id),
            bytes: backup.bytes,
            unix_ms: backup.origin.unix_ms,
            data: data.map_err(io::Error::other).boxed(),
        })
    }

    /// Fails unless `keys` has the key of the next backups too, which may be newer than that of the latest.
    pub async fn check_keys(
        &self,
        cluster: &ClusterName,
        keys: &KeyFile,
    ) -> Result<(), StoreError> {
        if let Contents::Backups(store, _) = Box::pin(self.contents(cluster)).await?
            && let Some(record) = record(&store).await?
        {
            store.with_keys(keys.clone()).check_keys(&record).await?;
        }
        Ok(())
    }

    /// Returns the backups, of which there is at least one.
    pub async fn list(&self, cluster: &ClusterName) -> Result<Vec<Backup>, StoreError> {
        match Box::pin(self.contents(cluster)).await? {
            Contents::Backups(_, backups) => Ok(backups),
            Contents::Snapshot(..) => {
                Err(self.error("is a single snapshot: inspect it with `backup verify`"))
            }
        }
    }

    /// Returns true if this is another spelling of `url`. A folder inside that store is not.
    pub fn is_store(&self, url: &StoreUrl) -> bool {
        self.0.location().name("") == url.location().name("")
    }

    /// Looks for backups in the cluster's folder, then in the source itself, and last for a single snapshot.
    async fn contents(&self, cluster: &ClusterName) -> Result<Contents, StoreError> {
        let root = self.store("");
        let mut error = self.error(&format!(
            "has no backup of a cluster named {cluster}: correct it, or append that \
             cluster's name to its path"
        ));

        for store in [self.store(&layout::cluster_folder(cluster)), root.clone()] {
            match store.list().await {
                Ok(backups) if backups.is_empty() => {}
                Ok(backups) => return Ok(Contents::Backups(store, backups)),
                // A source that cannot be listed may still be a single file. This error is reported only if it is not.
                Err(unlisted) => {
                    error = unlisted;
                    break;
                }
            }
        }

        match within(REQUEST_TIMEOUT, root.backend.open_root()).await {
            Ok((entry, _)) => Ok(Contents::Snapshot(entry)),
            Err(Failure::Missing) => Err(error),
            Err(failure) => Err(self.error(&format!("cannot be read: {failure}"))),
        }
    }

    /// Opens a source that is one snapshot file, whose name tells its format. A compressed or encrypted file is read
    /// twice: once here to learn its decoded size, and again by the caller.
    async fn single(&self, entry: &Entry, keys: &KeyFile) -> Result<OpenedSource, StoreError> {
        let format = Format::of_file(&self.0.location().name(""));
        let source = self.clone();
        let explain = move |failure: Failure| source.error(&format!("cannot be read: {failure}"));

        // Only decoding it shows the size of a compressed snapshot.
        let mut bytes = entry.bytes;
        if format != Format::Plain {
            let mut data = self.read_single(entry, format, keys.clone());
            bytes = 0;
            while let Some(chunk) = data.try_next().await.map_err(&explain)? {
                bytes += chunk.len() as u64;
                if bytes > MAX_SNAPSHOT_GIB << 30 {
                    return Err(self.error(&format!(
                        "holds over {MAX_SNAPSHOT_GIB} GiB: decompress it first"
                    )));
                }
            }
        }

        if bytes == 0 {
            return Err(self.error("is empty: name a snapshot"));
        }
        Ok(OpenedSource {
            description: format!("the snapshot {self}"),
            bytes,
            unix_ms: entry.modified_unix_ms,
            data: self
                .read_single(entry, format, keys.clone())
                .map_err(explain)
                .map_err(io::Error::other)
                .boxed(),
        })
    }

    /// Streams the decoded snapshot file. The stream fails if the file's size or time no longer matches `entry`.
    fn read_single(&self, entry: &Entry, format: Format, keys: KeyFile) -> Chunks<'static> {
        let backend = self.store("").backend;
        let expected_bytes = entry.bytes;
        let expected_time = entry.modified_unix_ms;

        let open = async move {
            let decode = keys.converter(Direction::Decode, format, None).await?;
            let (entry, chunks) = within(REQUEST_TIMEOUT, backend.open_root()).await?;
            if entry.bytes != expected_bytes || entry.modified_unix_ms != expected_time {
                return Err(Failure::Other("it has changed: try again".to_owned()));
            }
            Ok(decode(transfer::whole(chunks, entry.bytes)))
        };
        stream::once(open).try_flatten().boxed()
    }

    fn store(&self, folder: &str) -> BackupStore {
        let store = BackupStore::in_folder(&self.0, folder);
        BackupStore {
            backend: Arc::new(ReadOnly(store.backend)),
            ..store
        }
    }

    fn error(&self, problem: &str) -> StoreError {
        StoreError(format!("{self} {problem}"))
    }
}

async fn record(store: &BackupStore) -> Result<Option<ClusterRecord>, StoreError> {
    let head = store.head().await?;
    if head.latest.is_none() {
        return Ok(None);
    }
    Ok(head.description())
}

impl FromStr for RestoreSource {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let url: StoreUrl = if text.contains("://") {
            text.parse()?
        } else {
            // An agent whose cluster exists never opens the source, and must start whatever the path is.
            let path = std::path::absolute(expand_path(text).unwrap_or_else(|_| text.into()));
            path.map_err(|error| format!("is not a usable path: {error}"))?
                .to_string_lossy()
                .parse()?
        };
        if cfg!(not(feature = "backup")) && matches!(url.location(), Location::Bucket(_)) {
            return Err("is a bucket, which needs a build with the `backup` feature".to_owned());
        }
        Ok(Self(url))
    }
}

impl fmt::Display for RestoreSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
