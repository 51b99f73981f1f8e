//! Streams a snapshot to or from the store in bounded memory, and hashes it on the way.

use std::{io, time::Duration};

use bytes::{Buf as _, Bytes};
use data_encoding::HEXLOWER;
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use memmap2::MmapMut;
use sha2::{Digest as _, Sha256};
use tokio::{task::spawn_blocking, time::timeout, try_join};

use super::{
    backend::{Backend, Chunks, Failure, Folder, REQUEST_TIMEOUT, Writer, within},
    layout::Kind,
    manifest::Backup,
};

/// The smallest part that S3 and GCS accept. Their limit of 10,000 parts allows 48 GiB.
pub(super) const PART_BYTES: usize = 5 << 20;

/// Enough for all parts in flight on a link of 2 Mbit/s.
const PART_TIMEOUT: Duration = Duration::from_secs(120);

/// A hook may dump its whole database before it prints the first byte.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(600);

/// Writes `data`, and returns its size and hash. The next part is read while one is hashed and written.
pub(super) async fn upload(
    data: BoxStream<'_, io::Result<Bytes>>,
    mut writer: Box<dyn Writer>,
) -> Result<(u64, String), Failure> {
    let mut source = PartReader { data, unread: Bytes::new(), total_bytes: 0 };
    let mut hash = Sha256::new();
    let mut part = source.next().await?;
    if part.is_empty() {
        return Err(source_failure("it is empty"));
    }
    while part.len() == PART_BYTES {
        // A read error waits for the write, which could otherwise create its object after the cleanup.
        let read = async { Ok(source.next().await) };
        let (updated, (), next) =
            try_join!(update(hash, part.clone()), within(PART_TIMEOUT, writer.write(part)), read)?;
        (hash, part) = (updated, next?);
    }
    let (hash, ()) = try_join!(update(hash, part.clone()), within(PART_TIMEOUT, writer.finish(part)))?;
    Ok((source.total_bytes, HEXLOWER.encode(&hash.finalize())))
}

/// Reads a snapshot. The last chunk is withheld unless the hash matches.
pub(super) async fn download(backend: &dyn Backend, backup: &Backup) -> Result<Chunks, Failure> {
    if !backup.has_manifest() {
        return Err(Failure::Other("its manifest is damaged or too new: use another backup".to_owned()));
    }
    let name = backup.key().name(Kind::Snapshot);
    let (bytes, chunks) = within(REQUEST_TIMEOUT, backend.open(Folder::Backups, &name)).await?;
    if bytes != backup.bytes {
        return Err(Failure::Corrupt(format!("it has {bytes} bytes instead of {}", backup.bytes)));
    }
    let verifier =
        Verifier { chunks, bytes_left: bytes, hash: Sha256::new(), expected: backup.sha256.clone() };
    Ok(stream::try_unfold(verifier, Verifier::next).boxed())
}

struct PartReader<'a> {
    data: BoxStream<'a, io::Result<Bytes>>,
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
                let next = timeout(SOURCE_TIMEOUT, self.data.next()).await;
                let Some(chunk) = next.map_err(|_| source_failure("it has stalled"))? else { break };
                self.unread = chunk.map_err(|error| source_failure(&error.to_string()))?;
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
    chunks: Chunks,
    bytes_left: u64,
    hash: Sha256,
    expected: String,
}

impl Verifier {
    async fn next(mut self) -> Result<Option<(Bytes, Self)>, Failure> {
        if self.bytes_left == 0 {
            return Ok(None);
        }
        let chunk = within(REQUEST_TIMEOUT, self.chunks.try_next()).await?;
        let chunk = chunk.ok_or_else(|| Failure::Other("the download ended early: try again".to_owned()))?;
        // A chunk has a few hundred KiB at most, which takes about a millisecond.
        self.hash.update(&chunk);
        self.bytes_left = self.bytes_left.saturating_sub(chunk.len() as u64);
        if self.bytes_left == 0 && HEXLOWER.encode(&self.hash.finalize_reset()) != self.expected {
            return Err(Failure::Corrupt("its SHA-256 hash differs from the one in its manifest".to_owned()));
        }
        Ok(Some((chunk, self)))
    }
}

async fn update(hash: Sha256, part: Bytes) -> Result<Sha256, Failure> {
    Ok(spawn_blocking(move || hash.chain_update(part)).await?)
}

fn source_failure(cause: &str) -> Failure {
    Failure::Other(format!("the server's snapshot failed: {cause}"))
}
