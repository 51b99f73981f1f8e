//! A store in a bucket of S3, GCS or Azure.

use std::{
    collections::BTreeMap,
    fmt,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use chronik_os::clock::now;
use chronik_providers::async_trait;
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, future::BoxFuture};
use object_store::{
    Error, ObjectMeta, ObjectStoreExt as _, PutMode, multipart::PartId, path::Path,
};
use tokio::{sync::OnceCell, task::JoinSet};

use super::{
    backend::{Backend, Chunks, Entry, Failure, Folder, Writer},
    bucket_client::{self, Client},
    bucket_error::{self, Operation, Refusal},
    url::{BucketAddress, Location},
};

/// With the part that waits and the one being read, an upload holds 35 MiB.
const PARTS_IN_FLIGHT: usize = 5;

/// How long a throttled request is repeated. Each is well within the caller's timeout, so that the cause is reported.
const REQUEST_RETRY_TIME: Duration = Duration::from_secs(15);
const PART_RETRY_TIME: Duration = Duration::from_secs(60);
const FIRST_PAUSE: Duration = Duration::from_millis(500);
const MAX_PAUSE: Duration = Duration::from_secs(8);
/// How often a long upload rewrites its marker, which other uploads take for a leftover once it is an hour old.
const MARKER_INTERVAL: Duration = Duration::from_secs(600);

#[derive(Clone)]
pub(super) struct Bucket {
    address: BucketAddress,
    cluster: String,
    client: Arc<OnceCell<Arc<dyn Client>>>,
    /// Replaces `client` once the store has asked for checksums.
    checksum_client: Arc<OnceCell<Arc<dyn Client>>>,
}

/// Leaves out the client, which holds credentials.
impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.address.fmt(f)
    }
}

impl Bucket {
    pub(super) fn new(address: &BucketAddress, cluster: &str) -> Self {
        Self {
            address: address.clone(),
            cluster: cluster.to_owned(),
            client: Arc::default(),
            checksum_client: Arc::default(),
        }
    }

    /// Sends a request, and repeats it if the store is throttling or asks for a checksum. The outer error means that
    /// there is no client. The inner result is that of the last attempt. A throttled request is repeated for up to
    /// `retry_time`.
    async fn send<'a, T>(
        &'a self,
        retry_time: Duration,
        request: impl Fn(&'a dyn Client) -> BoxFuture<'a, Result<T, Error>>,
    ) -> Result<Result<T, Error>, Failure> {
        let deadline = now() + retry_time;
        let mut pause = FIRST_PAUSE;
        let mut has_checksums = self.checksum_client.initialized();

        loop {
            let cell = if has_checksums {
                &self.checksum_client
            } else {
                &self.client
            };
            let client = cell
                .get_or_try_init(|| bucket_client::connect(self.address.clone(), has_checksums))
                .await?;
            let error = match request(&**client).await {
                Ok(response) => return Ok(Ok(response)),
                Err(error) => error,
            };

            match bucket_error::refusal(&error) {
                Some(Refusal::NeedsChecksum) if !has_checksums => has_checksums = true,
                Some(Refusal::Throttled) if now() + pause < deadline => {
                    tokio::time::sleep(pause.mul_f64(rand::random_range(0.5..1.0))).await;
                    pause = MAX_PAUSE.min(2 * pause);
                }
                Some(_) | None => return Ok(Err(error)),
            }
        }
    }

    async fn put(&self, path: &Path, body: Bytes, retry_time: Duration) -> Result<(), Failure> {
        let put = self
            .send(retry_time, |client| {
                client.put(path, body.clone().into()).boxed()
            })
            .await?;
        put.map(drop).map_err(self.explain(Operation::Put))
    }

    async fn begin_upload(&self, path: &Path) -> Result<String, Failure> {
        let id = self
            .send(REQUEST_RETRY_TIME, |client| client.create_multipart(path))
            .await?;
        id.map_err(self.explain(Operation::Multipart))
    }

    async fn abort_upload(&self, path: &Path, id: String) -> Result<(), Failure> {
        // Azure has no upload ids, and discards uncommitted blocks itself.
        if id.is_empty() {
            return Ok(());
        }
        let aborted = self
            .send(REQUEST_RETRY_TIME, |client| {
                client.abort_multipart(path, &id)
            })
            .await?;
        ignore_missing(aborted.map_err(self.explain(Operation::Abort)))
    }

    /// Empty segments are dropped, so an empty `name` gives the folder.
    fn path(&self, folder: Folder, name: &str) -> Path {
        Path::from([&self.address.prefix, &self.cluster, folder.name(), name].join("/"))
    }

    fn explain(&self, operation: Operation) -> impl Fn(Error) -> Failure + use<> {
        let service = self.address.service;
        move |error| bucket_error::explain(&error, service, operation)
    }
}

#[async_trait]
impl Backend for Bucket {
    async fn names(&self) -> Result<Vec<String>, Failure> {
        Ok(vec![
            Location::Bucket(self.address.clone()).name(&self.cluster),
        ])
    }

    async fn list(&self, folder: Folder, after: Option<&str>) -> Result<Vec<Entry>, Failure> {
        let path = self.path(folder, "");
        let prefix = format!("{path}/");
        let listed = self.send(REQUEST_RETRY_TIME, |client| {
            let objects = match after {
                Some(name) => client.list_with_offset(Some(&path), &self.path(folder, name)),
                None => client.list(Some(&path)),
            };
            objects
                .map_ok(|object| entry(&object, &prefix))
                .try_collect()
                .boxed()
        });
        listed.await?.map_err(self.explain(Operation::List))
    }

    async fn open(&self, folder: Folder, name: &str) -> Result<(u64, Chunks<'static>), Failure> {
        let path = self.path(folder, name);
        let object = self
            .send(REQUEST_RETRY_TIME, |client| client.get(&path).boxed())
            .await?;
        let object = object.map_err(self.explain(Operation::Get))?;

        let bytes = object.meta.size;
        let chunks = object.into_stream().map_err(self.explain(Operation::Get));
        Ok((bytes, chunks.boxed()))
    }

    /// Opens the URL's own path as one object, for a restore whose URL names a single snapshot. A path that names a
    /// folder, a failed request and an empty object all count as `Failure::Missing`.
    async fn open_root(&self) -> Result<(Entry, Chunks<'static>), Failure> {
        let key = self.address.prefix.as_str();
        if key.is_empty() || key.ends_with('/') {
            return Err(Failure::Missing);
        }

        let path = key.into();
        let object = self
            .send(REQUEST_RETRY_TIME, |client| client.get(&path).boxed())
            .await?;
        // For a folder, servers answer with various errors or with an empty object.
        let object = match object {
            Ok(object) if object.meta.size > 0 => object,
            Ok(_) | Err(_) => return Err(Failure::Missing),
        };

        let entry = entry(&object.meta, "");
        let chunks = object.into_stream().map_err(self.explain(Operation::Get));
        Ok((entry, chunks.boxed()))
    }

    /// Writes an object, or returns false if its name is taken. In a store without conditional writes, a backup's
    /// object is written regardless.
    async fn create(&self, folder: Folder, name: &str, body: Bytes) -> Result<bool, Failure> {
        if folder == Folder::Records {
            // Before a record is written, a probe checks that the store refuses to create an object twice. Some
            // S3-compatible servers ignore that condition, and not every operator runs `--check`.
            self.require_exclusive_create("conditional-write").await?;
        }

        let path = self.path(folder, name);
        let put = self.send(REQUEST_RETRY_TIME, |client| {
            client.put_opts(&path, body.clone().into(), PutMode::Create.into())
        });
        match put.await? {
            Ok(_) => Ok(true),
            Err(Error::AlreadyExists { .. } | Error::Precondition { .. }) => Ok(false),
            // The store does not implement conditional writes. The names of backups are unique, so an unconditional
            // write is safe for them.
            Err(error)
                if folder == Folder::Backups
                    && bucket_error::refusal(&error) == Some(Refusal::NotImplemented) =>
            {
                self.put(&path, body, REQUEST_RETRY_TIME)
                    .await
                    .map(|()| true)
            }
            Err(error) => match self.explain(Operation::Create)(error) {
                // A retention policy has refused the write. It can protect only an object that exists, so the name is
                // taken.
                Failure::Retained => Ok(false),
                failure @ (Failure::Missing | Failure::Corrupt(_) | Failure::Other(_)) => {
                    Err(failure)
                }
            },
        }
    }

    async fn delete(&self, folder: Folder, name: &str) -> Result<(), Failure> {
        let path = self.path(folder, name);
        let deleted = self
            .send(REQUEST_RETRY_TIME, |client| client.delete(&path).boxed())
            .await?;
        ignore_missing(deleted.map_err(self.explain(Operation::Delete)))
    }

    fn writer(&self, name: &str, partial: &str) -> Box<dyn Writer> {
        Box::new(MultipartWriter {
            bucket: self.clone(),
            path: self.path(Folder::Backups, name),
            partial: partial.to_owned(),
            marked_at: now(),
            upload_id: None,
            in_flight: JoinSet::new(),
            stored: BTreeMap::new(),
        })
    }

    async fn abort(&self, name: &str, partial: &str) -> Result<(), Failure> {
        let id = match self.read(Folder::Backups, partial).await {
            Ok(id) => String::from_utf8_lossy(&id).into_owned(),
            Err(failure) => return ignore_missing(Err(failure)),
        };
        self.abort_upload(&self.path(Folder::Backups, name), id)
            .await?;
        self.delete(Folder::Backups, partial).await
    }

    async fn probe_large_upload(&self, name: &str) -> Result<(), Failure> {
        let path = self.path(Folder::Probes, name);
        let id = self.begin_upload(&path).await?;
        self.abort_upload(&path, id).await
    }
}

struct MultipartWriter {
    bucket: Bucket,
    path: Path,
    /// The object that holds the upload's id, so that any agent can abort it. No listing shows the parts.
    partial: String,
    marked_at: Instant,
    upload_id: Option<String>,
    in_flight: JoinSet<Result<(usize, PartId), Failure>>,
    stored: BTreeMap<usize, PartId>,
}

impl MultipartWriter {
    /// Returns the upload's id. The first call begins the upload, and writes its marker: the object `partial`, which
    /// holds that id so that any agent can abort an interrupted upload.
    async fn begin(&mut self) -> Result<String, Failure> {
        if let Some(id) = &self.upload_id {
            return Ok(id.clone());
        }

        let had_checksums = self.bucket.checksum_client.initialized();
        let mut id = self.bucket.begin_upload(&self.path).await?;
        self.bucket
            .create(Folder::Backups, &self.partial, id.clone().into())
            .await?;

        if self.bucket.checksum_client.initialized() != had_checksums {
            // Writing the marker has revealed that the store requires checksums. Parts may have them only if the upload
            // was begun with them, so begin it again, and put the new id into the marker.
            self.bucket.abort_upload(&self.path, id).await.ok();
            id = self.bucket.begin_upload(&self.path).await?;
            let partial = self.bucket.path(Folder::Backups, &self.partial);
            self.bucket
                .put(&partial, id.clone().into(), REQUEST_RETRY_TIME)
                .await?;
        }

        self.upload_id = Some(id.clone());
        Ok(id)
    }

    /// Waits until at most `limit` parts are in flight.
    async fn drain_to(&mut self, limit: usize) -> Result<(), Failure> {
        while self.in_flight.len() > limit
            && let Some(done) = self.in_flight.join_next().await
        {
            let (index, part_id) = done??;
            self.stored.insert(index, part_id);
        }
        Ok(())
    }
}

#[async_trait]
impl Writer for MultipartWriter {
    /// Starts uploading `part` in the background, once there is room. A later call reports a failure of that upload.
    async fn write(&mut self, part: Bytes) -> Result<(), Failure> {
        let id = self.begin().await?;

        // The number of parts in flight starts at one, and grows with each stored part. On a slow link, five parts at
        // once would show no progress for five times as long as the first alone.
        let max_others = self.stored.len().min(PARTS_IN_FLIGHT - 1);
        self.drain_to(max_others).await?;

        if now() > self.marked_at + MARKER_INTERVAL {
            self.marked_at = now();
            // Rewrite the marker, so that other uploads do not take this one for abandoned. A failure is ignored: a
            // locked bucket refuses the rewrite, but it also refuses to delete the marker.
            let marker = self.bucket.path(Folder::Backups, &self.partial);
            self.bucket
                .put(&marker, id.clone().into(), REQUEST_RETRY_TIME)
                .await
                .ok();
        }

        let bucket = self.bucket.clone();
        let path = self.path.clone();
        let index = self.stored.len() + self.in_flight.len();
        self.in_flight.spawn(async move {
            let stored = bucket
                .send(PART_RETRY_TIME, |client| {
                    client.put_part(&path, &id, index, part.clone().into())
                })
                .await?;
            let part_id = stored.map_err(bucket.explain(Operation::Multipart))?;
            Ok((index, part_id))
        });
        Ok(())
    }

    /// Uploads the `last` part, which may be empty, waits for all parts, and makes the object visible.
    async fn finish(&mut self, last: Bytes) -> Result<(), Failure> {
        // A snapshot that is smaller than one part needs no multipart upload.
        let Some(id) = self.upload_id.clone() else {
            return self.bucket.put(&self.path, last, PART_RETRY_TIME).await;
        };

        if !last.is_empty() {
            self.write(last).await?;
        }
        self.drain_to(0).await?;

        let parts = || self.stored.values().cloned().collect();
        let completed = self.bucket.send(PART_RETRY_TIME, |client| {
            client.complete_multipart(&self.path, &id, parts())
        });
        completed
            .await?
            .map_err(self.bucket.explain(Operation::Multipart))?;

        // A failure to delete the marker is ignored. The snapshot is complete, and a later upload deletes the marker as
        // a leftover.
        self.bucket
            .delete(Folder::Backups, &self.partial)
            .await
            .ok();
        Ok(())
    }
}

fn entry(object: &ObjectMeta, prefix: &str) -> Entry {
    Entry {
        name: object
            .location
            .as_ref()
            .strip_prefix(prefix)
            .unwrap_or_default()
            .to_owned(),
        bytes: object.size,
        modified_unix_ms: u64::try_from(object.last_modified.timestamp_millis()).unwrap_or(0),
    }
}

fn ignore_missing(result: Result<(), Failure>) -> Result<(), Failure> {
    if matches!(result, Err(Failure::Missing)) {
        Ok(())
    } else {
        result
    }
}
