//! The operations that a directory and a bucket have in common.

use std::{fmt::Debug, time::Duration};

use bytes::Bytes;
use chronik_providers::async_trait;
use futures_util::{TryStreamExt as _, stream::BoxStream};

/// Limit for a small request, including a lookup of credentials, which may take 8 s.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// The time after which a read is sent a second time. One lost request then leaves a voter time to object to a recovery.
const HEDGE_DELAY: Duration = Duration::from_secs(5);

/// Limit for an object that is read into memory. Records and manifests have a few hundred bytes per host.
const MAX_SMALL_OBJECT_BYTES: u64 = 4 << 20;

pub(super) const NO_CONDITIONAL_WRITES: &str = "the store does not enforce conditional writes, so two recoveries \
    could both win: use a store that supports If-None-Match";

pub(super) type Chunks<'a> = BoxStream<'a, Result<Bytes, Failure>>;

#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    /// The store exists, and the object does not.
    #[error("the object is missing")]
    Missing,
    #[error("{0}")]
    Corrupt(String),
    /// A retention policy or a hold forbids changing the object.
    #[cfg_attr(
        not(feature = "backup"),
        expect(dead_code, reason = "only a bucket has such rules")
    )]
    #[error(
        "a retention policy or a hold protects the object, so old backups stay until that ends"
    )]
    Retained,
    /// A cause and its fix. It proves nothing about the object.
    #[error("{0}")]
    Other(String),
}

impl From<tokio::task::JoinError> for Failure {
    fn from(error: tokio::task::JoinError) -> Self {
        Self::Other(error.to_string())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Folder {
    Records,
    Backups,
    Probes,
}

impl Folder {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Records => "records",
            Self::Backups => "backups",
            Self::Probes => "probes",
        }
    }
}

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) name: String,
    pub(super) bytes: u64,
    pub(super) modified_unix_ms: u64,
}

/// Storage for immutable objects. The caller sets the timeouts.
#[async_trait]
pub(super) trait Backend: Debug + Send + Sync {
    /// Returns the texts that identify this store. Records hold them, so their format is fixed.
    async fn names(&self) -> Result<Vec<String>, Failure>;

    /// Lists the objects whose names sort after `after`, in any order.
    async fn list(&self, folder: Folder, after: Option<&str>) -> Result<Vec<Entry>, Failure>;

    /// Returns an object's size and content.
    async fn open(&self, folder: Folder, name: &str) -> Result<(u64, Chunks<'static>), Failure>;

    /// Opens the object that the store's URL itself names. It is missing if the URL names a folder.
    async fn open_root(&self) -> Result<(Entry, Chunks<'static>), Failure>;

    /// Creates an object atomically and durably. Returns false if it exists.
    async fn create(&self, folder: Folder, name: &str, body: Bytes) -> Result<bool, Failure>;

    /// Deletes an object if it exists.
    async fn delete(&self, folder: Folder, name: &str) -> Result<(), Failure>;

    /// Returns a writer for a snapshot. Until it finishes, the object `partial` stands for the space that it uses.
    fn writer(&self, name: &str, partial: &str) -> Box<dyn Writer>;

    /// Frees the space of a writer that did not finish, in this process or another.
    async fn abort(&self, name: &str, partial: &str) -> Result<(), Failure>;

    /// Tries the requests that only a large snapshot needs, on the probe `name`.
    async fn probe_large_upload(&self, _name: &str) -> Result<(), Failure> {
        Ok(())
    }

    /// Reads a small object.
    async fn read(&self, folder: Folder, name: &str) -> Result<Bytes, Failure> {
        let (bytes, chunks) = self.open(folder, name).await?;
        if bytes > MAX_SMALL_OBJECT_BYTES {
            return Err(Failure::Corrupt(format!(
                "{name} has {bytes} bytes, so no agent wrote it: move it away"
            )));
        }
        Ok(chunks.try_collect::<Vec<_>>().await?.concat().into())
    }

    /// Creates the probe `name`, and fails if the store lets it be created twice.
    async fn require_exclusive_create(&self, name: &str) -> Result<(), Failure> {
        for _ in 0..2 {
            let is_created = self
                .create(Folder::Probes, name, Bytes::from_static(b"probe\n"))
                .await?;
            if !is_created {
                return Ok(());
            }
        }
        Err(Failure::Other(NO_CONDITIONAL_WRITES.to_owned()))
    }
}

#[async_trait]
pub(super) trait Writer: Send {
    /// Appends a part of the full size.
    async fn write(&mut self, part: Bytes) -> Result<(), Failure>;

    /// Appends the last part, which may be empty, and makes the object durable and visible.
    async fn finish(&mut self, last: Bytes) -> Result<(), Failure>;
}

/// Sends a small read. If it is slow, sends it again, and takes the first response.
pub(super) async fn hedged<T, F: Future<Output = Result<T, Failure>>>(
    request: impl Fn() -> F,
) -> Result<T, Failure> {
    let second = async {
        tokio::time::sleep(HEDGE_DELAY).await;
        request().await
    };
    tokio::select! {
        first = within(REQUEST_TIMEOUT, request()) => first,
        second = second => second,
    }
}

pub(super) async fn within<T>(
    limit: Duration,
    request: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    tokio::time::timeout(limit, request)
        .await
        .unwrap_or_else(|_| {
            let seconds = limit.as_secs();
            Err(Failure::Other(format!(
                "no response within {seconds} s: check that this host can reach the store"
            )))
        })
}
