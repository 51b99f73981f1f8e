//! Streams a snapshot to or from the store in bounded memory, and hashes it on the way.

use std::{io, time::Duration};

use bytes::{Buf as _, Bytes};
use chronik_os::clock::now;
use data_encoding::HEXLOWER;
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use memmap2::MmapMut;
use sha2::{Digest as _, Sha256};
use tokio::{time::timeout, try_join};

use super::{
    backend::{Backend, Chunks, Failure, Folder, REQUEST_TIMEOUT, Writer, within},
    key_file::Converter,
    manifest::Backup,
};

/// The smallest part that S3 and GCS accept. Their limit of 10,000 parts allows 48 GiB.
pub(super) const PART_BYTES: usize = 5 << 20;

/// Enough for one part on a link of 400 kbit/s.
const PART_TIMEOUT: Duration = Duration::from_secs(120);
/// A write may take this many times as long as the slowest before it, because more parts come to share the link.
const MAX_SLOWDOWN: u32 = 6;

/// A hook may dump its whole database before it prints the first byte.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(600);

/// The size and the hash of a snapshot, and the size of its object.
pub(super) struct Uploaded {
    pub(super) bytes: u64,
    pub(super) sha256: String,
    pub(super) stored_bytes: u64,
}

/// Writes `data`. The next part is read, hashed and encoded while one is written.
pub(super) async fn upload(
    data: BoxStream<'_, io::Result<Bytes>>,
    encode: Converter,
    mut writer: Box<dyn Writer>,
) -> Result<Uploaded, Failure> {
    let mut snapshot = SnapshotReader {
        data,
        bytes: 0,
        hash: Sha256::new(),
    };
    let data = encode(stream::try_unfold(&mut snapshot, SnapshotReader::next).boxed());
    let mut parts = PartReader {
        data,
        unread: Bytes::new(),
        total_bytes: 0,
    };

    let mut part = parts.next().await?;
    let mut limit = PART_TIMEOUT;
    while part.len() == PART_BYTES {
        // The result of the read is wrapped in `Ok`, so that a read error does not cancel the write in `try_join!`. A
        // cancelled write could still create its object after the caller's cleanup.
        let read = async { Ok(parts.next().await) };
        let start = now();
        let write = async {
            within(limit, writer.write(part))
                .await
                .map(|()| now() - start)
        };
        let (took, next) = try_join!(write, read)?;

        part = next?;
        limit = limit.max(MAX_SLOWDOWN * took);
    }
    within(limit, writer.finish(part)).await?;

    let stored_bytes = parts.total_bytes;
    drop(parts);
    Ok(Uploaded {
        bytes: snapshot.bytes,
        sha256: HEXLOWER.encode(&snapshot.hash.finalize()),
        stored_bytes,
    })
}

/// Reads a snapshot, up to the size in its manifest. The last chunk is withheld unless the hash matches.
/// `Failure::Corrupt` and `Failure::Missing` make the caller mark the backup as corrupt. An unreadable manifest gives
/// neither, because it may belong to a good backup of a later version.
pub(super) async fn download(
    backend: &dyn Backend,
    backup: &Backup,
    decode: Converter,
) -> Result<Chunks<'static>, Failure> {
    if !backup.has_manifest() {
        return Err(Failure::Other(
            "its manifest is damaged or too new: use another backup".to_owned(),
        ));
    }

    let name = backup.key().name(backup.snapshot_kind());
    let (bytes, chunks) = within(REQUEST_TIMEOUT, backend.open(Folder::Backups, &name)).await?;
    if bytes != backup.stored_bytes {
        return Err(Failure::Corrupt(format!(
            "it has {bytes} bytes instead of {}",
            backup.stored_bytes
        )));
    }

    let verifier = Verifier {
        chunks: decode(whole(chunks, bytes)),
        bytes_left: backup.bytes,
        hash: Sha256::new(),
        expected: backup.sha256.clone(),
    };
    Ok(stream::try_unfold(verifier, Verifier::next).boxed())
}

/// Passes on the first `bytes` bytes of a download. If it stalls or ends early, the error is `Failure::Other`, so that
/// the backup is not marked as corrupt.
pub(super) fn whole(chunks: Chunks<'static>, bytes: u64) -> Chunks<'static> {
    let next = |(mut chunks, left): (Chunks<'static>, u64)| async move {
        if left == 0 {
            return Ok(None);
        }
        let chunk = within(REQUEST_TIMEOUT, chunks.try_next()).await?;
        let chunk = chunk
            .ok_or_else(|| Failure::Other("the download ended early: try again".to_owned()))?;
        let left = left.saturating_sub(chunk.len() as u64);
        Ok(Some((chunk, (chunks, left))))
    };
    stream::try_unfold((chunks, bytes), next).boxed()
}

struct SnapshotReader<'a> {
    data: BoxStream<'a, io::Result<Bytes>>,
    bytes: u64,
    hash: Sha256,
}

impl SnapshotReader<'_> {
    async fn next(&mut self) -> Result<Option<(Bytes, &mut Self)>, Failure> {
        // Hashing a backlog must not keep the other tasks waiting.
        tokio::task::yield_now().await;

        let Ok(next) = timeout(SOURCE_TIMEOUT, self.data.next()).await else {
            return Err(source_failure("it has stalled"));
        };
        match next {
            Some(Ok(chunk)) => {
                self.hash.update(&chunk);
                self.bytes += chunk.len() as u64;
                Ok(Some((chunk, self)))
            }
            Some(Err(error)) => Err(source_failure(&error.to_string())),
            None if self.bytes == 0 => Err(source_failure("it is empty")),
            None => Ok(None),
        }
    }
}

struct PartReader<'a> {
    data: Chunks<'a>,
    unread: Bytes,
    total_bytes: u64,
}

impl PartReader<'_> {
    /// Returns the next part. One that is shorter than [`PART_BYTES`] is the last.
    async fn next(&mut self) -> Result<Bytes, Failure> {
        // The allocator would keep freed buffers of this size, whereas a mapping returns to the system.
        let mut part = MmapMut::map_anon(PART_BYTES)
            .map_err(|error| Failure::Other(format!("{error}: give the agent more memory")))?;

        let mut filled = 0;
        while filled < PART_BYTES {
            if self.unread.is_empty() {
                let Some(chunk) = self.data.try_next().await? else {
                    break;
                };
                self.unread = chunk;
            }
            let end = PART_BYTES.min(filled + self.unread.len());
            self.unread.copy_to_slice(&mut part[filled..end]);
            filled = end;
        }

        self.total_bytes += filled as u64;
        Ok(Bytes::from_owner(part).slice(..filled))
    }
}

struct Verifier {
    chunks: Chunks<'static>,
    bytes_left: u64,
    hash: Sha256,
    expected: String,
}

impl Verifier {
    /// Returns the next chunk, or `None` after the last. Fails with `Failure::Corrupt` if the size or the hash differs
    /// from the manifest.
    async fn next(mut self) -> Result<Option<(Bytes, Self)>, Failure> {
        if self.bytes_left == 0 {
            return Ok(None);
        }

        let wrong_size =
            || Failure::Corrupt("its size differs from the one in its manifest".to_owned());
        let chunk = self.chunks.try_next().await?.ok_or_else(wrong_size)?;

        // A chunk has a few hundred KiB at most, which takes about a millisecond.
        self.hash.update(&chunk);
        self.bytes_left = self
            .bytes_left
            .checked_sub(chunk.len() as u64)
            .ok_or_else(wrong_size)?;
        if self.bytes_left > 0 {
            return Ok(Some((chunk, self)));
        }

        // This is the last chunk, which is withheld unless nothing follows it and the hash matches.
        let surplus = self.chunks.try_next().await?;
        if surplus.is_some() {
            return Err(wrong_size());
        }
        let hash = HEXLOWER.encode(&self.hash.finalize_reset());
        if hash != self.expected {
            return Err(Failure::Corrupt(
                "its SHA-256 hash differs from the one in its manifest".to_owned(),
            ));
        }
        Ok(Some((chunk, self)))
    }
}

fn source_failure(cause: &str) -> Failure {
    Failure::Other(format!("the server's snapshot failed: {cause}"))
}
