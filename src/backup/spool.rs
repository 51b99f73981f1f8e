//! Buffers a snapshot between the server and a slow store. While etcd streams a snapshot, a defragmentation blocks its
//! writes, so the stream must end soon whatever the store does.

use std::{
    fs::{self, File, OpenOptions},
    io,
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use chronik_os::clock::now;
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use tokio::{
    sync::mpsc,
    task::{JoinSet, spawn_blocking},
    time::timeout,
};

use super::layout::random_suffix;

const BLOCK_BYTES: usize = 512 << 10;
const MEMORY_BLOCKS: usize = 4;
/// 64 GiB, which is more than a bucket accepts.
const MAX_BLOCKS: usize = 1 << 17;
/// Keeps the file from delaying the server's own syncs with one large flush.
const BYTES_PER_SYNC: u64 = 32 << 20;

/// A store that is about as fast as a cloud disk gains nothing from the file.
const FAST_STORE: Pace = Pace::new(100, Duration::from_secs(1));
/// What a store must achieve once the file cannot grow.
const SLOWEST_STORE: Pace = Pace::new(5, Duration::from_secs(10));

/// Room for eight of etcd's log files.
const MIN_FREE_BYTES: u64 = 512 << 20;
/// A file on tmpfs counts towards the agent's memory, which the Helm chart limits to 256 MiB.
const MAX_TMPFS_BYTES: u64 = 96 << 20;

/// Reads `data` at once, even while the result is not polled, and keeps the backlog in an unlinked file in `dir`. The
/// result fails if `data` does, if the file cannot be synced or read back, or if the result is read slowly and the file
/// cannot grow. Dropping it drops `data`.
pub fn spool(
    data: BoxStream<'static, io::Result<Bytes>>,
    dir: &Path,
) -> BoxStream<'static, io::Result<Bytes>> {
    let (filled, blocks) = mpsc::channel(MAX_BLOCKS);
    let (freed, free) = mpsc::channel(MAX_BLOCKS);
    for _ in 0..MEMORY_BLOCKS {
        freed.try_send(Slot::Memory).ok();
    }

    let filler = Filler {
        dir: dir.to_owned(),
        last: None,
        free,
        fast: FAST_STORE,
        slowest: SLOWEST_STORE,
        total_bytes: 0,
    };
    let mut task = JoinSet::new();
    task.spawn(filler.run(data, filled));

    let reader = Reader {
        task,
        blocks,
        freed,
    };
    stream::try_unfold(reader, Reader::next).fuse().boxed()
}

/// Room for one block. The reader returns it for reuse.
enum Slot {
    Memory,
    File(Extent),
}

enum Block {
    Memory(Bytes),
    File(Extent),
}

#[derive(Clone)]
struct Extent {
    file: Arc<File>,
    offset: u64,
}

impl Extent {
    async fn write(self, bytes: Bytes) -> io::Result<Self> {
        spawn_blocking(move || self.file.write_all_at(&bytes, self.offset).map(|()| self)).await?
    }
}

struct Reader {
    task: JoinSet<io::Result<()>>,
    blocks: mpsc::Receiver<Block>,
    freed: mpsc::Sender<Slot>,
}

impl Reader {
    /// Returns the next block with the reader itself, or `None` at the end of the snapshot, and hands the slot of that
    /// block back to the filler.
    async fn next(mut self) -> io::Result<Option<(Bytes, Self)>> {
        let block = self.blocks.recv().await;

        // If the filler has failed, its error is returned at once, because the queued blocks are of no use then. After
        // the last block, wait for the filler's result.
        let ended = if block.is_some() {
            self.task.try_join_next()
        } else {
            self.task.join_next().await
        };
        if let Some(joined) = ended {
            joined??;
        }

        let (bytes, slot) = match block {
            None => return Ok(None),
            Some(Block::Memory(bytes)) => (bytes, Slot::Memory),
            Some(Block::File(extent)) => {
                let read = move || {
                    let mut bytes = vec![0; BLOCK_BYTES];
                    extent.file.read_exact_at(&mut bytes, extent.offset)?;
                    io::Result::Ok((bytes.into(), Slot::File(extent)))
                };
                spawn_blocking(read).await??
            }
        };

        // The slot cannot be handed back once the filler has ended.
        if let Err(unused) = self.freed.try_send(slot) {
            // Closing a large unlinked file takes a while.
            spawn_blocking(|| drop(unused));
        }
        Ok(Some((bytes, self)))
    }
}

struct Filler {
    dir: PathBuf,
    /// The end of the file, once there is one.
    last: Option<Extent>,
    free: mpsc::Receiver<Slot>,
    fast: Pace,
    slowest: Pace,
    total_bytes: u64,
}

impl Filler {
    /// Cuts `data` into blocks, and passes each to the reader, which may have gone.
    async fn run(
        mut self,
        mut data: BoxStream<'static, io::Result<Bytes>>,
        filled: mpsc::Sender<Block>,
    ) -> io::Result<()> {
        let mut block = Vec::with_capacity(BLOCK_BYTES);
        while let Some(mut chunk) = data.try_next().await? {
            while !chunk.is_empty() {
                let room = BLOCK_BYTES - block.len();
                let piece = chunk.split_to(chunk.len().min(room));
                block.extend_from_slice(&piece);

                if block.len() == BLOCK_BYTES {
                    let full = std::mem::replace(&mut block, Vec::with_capacity(BLOCK_BYTES));
                    let placed = self.place(full.into()).await?;
                    filled.send(placed).await.ok();
                }
            }
        }

        // The remainder, which may be empty, stays in memory, because the file holds only full blocks.
        filled.send(Block::Memory(block.into())).await.ok();
        Ok(())
    }

    /// Stores a full block in a slot that the reader frees in time, or else at the end of the file.
    async fn place(&mut self, bytes: Bytes) -> io::Result<Block> {
        self.total_bytes += bytes.len() as u64;

        let mut slot = self.fast.wait(&mut self.free).await;
        let extent = loop {
            let written = match slot {
                Some(Slot::Memory) => return Ok(Block::Memory(bytes)),
                Some(Slot::File(extent)) => extent.write(bytes.clone()).await,
                None => self.append(bytes.clone()).await,
            };
            let cause = match written {
                Ok(extent) => break extent,
                Err(cause) => cause,
            };

            // The file cannot take the block, so wait longer for the store to free a slot.
            slot = self.slowest.wait(&mut self.free).await;
            if slot.is_none() {
                return Err(self.too_slow(&cause));
            }
        };

        if self.total_bytes.is_multiple_of(BYTES_PER_SYNC) {
            // A failed sync fails the whole snapshot, unlike a failed write, because earlier blocks may have been lost.
            let sync = || extent.file.sync_data().map(|()| Block::File(extent));
            return spawn_blocking(sync).await?;
        }
        Ok(Block::File(extent))
    }

    /// Writes a block at the end of the file, which the first call creates.
    async fn append(&mut self, bytes: Bytes) -> io::Result<Extent> {
        let dir = self.dir.clone();
        let last = self.last.clone();
        let total_bytes = self.total_bytes;
        let extend = move || {
            let offset = last
                .as_ref()
                .map_or(0, |last| last.offset + BLOCK_BYTES as u64);
            require_room(&dir, offset, total_bytes)?;
            let file = match last {
                Some(last) => last.file,
                None => Arc::new(create_unlinked(&dir)?),
            };
            io::Result::Ok(Extent { file, offset })
        };

        let extent = spawn_blocking(extend).await??;
        self.last = Some(extent.clone());
        extent.write(bytes).await
    }

    fn too_slow(&self, cause: &io::Error) -> io::Error {
        io::Error::other(format!(
            "the store accepts less than {} MiB/s, and {} cannot buffer the snapshot \
             ({cause}): give --state-dir more disk space, or use a faster store",
            self.slowest.mib_per_second,
            self.dir.display()
        ))
    }
}

/// A token bucket of time to wait for the store.
struct Pace {
    mib_per_second: u32,
    longest_pause: Duration,
    left: Duration,
}

impl Pace {
    const fn new(mib_per_second: u32, longest_pause: Duration) -> Self {
        Self {
            mib_per_second,
            longest_pause,
            left: longest_pause,
        }
    }

    /// Returns `None` if the store has fallen behind this pace.
    async fn wait(&mut self, free: &mut mpsc::Receiver<Slot>) -> Option<Slot> {
        let per_block = Duration::from_secs(BLOCK_BYTES as u64) / (self.mib_per_second << 20);
        let limit = self.longest_pause.min(self.left + per_block);

        let start = now();
        let slot = timeout(limit, free.recv()).await;
        self.left = limit.saturating_sub(now() - start);
        slot.ok()?
    }
}

/// Fails unless the spool file in `dir` may grow. `file_bytes` is its present size, and `snapshot_bytes` is how much of
/// the snapshot has been read so far.
fn require_room(dir: &Path, file_bytes: u64, snapshot_bytes: u64) -> io::Result<()> {
    const TMPFS_MAGIC: i128 = 0x0102_1994;
    if file_bytes >= MAX_TMPFS_BYTES && i128::from(rustix::fs::statfs(dir)?.f_type) == TMPFS_MAGIC {
        return Err(io::Error::other("it is in memory"));
    }

    let space = rustix::fs::statvfs(dir)?;
    let free = space.f_bavail.saturating_mul(space.f_frsize);
    let size = space.f_blocks.saturating_mul(space.f_frsize);

    // A sixth of the disk must stay free, because the kubelet evicts pods below 15%. So must twice the snapshot,
    // because the server may have to defragment its database and to receive another.
    let reserve = MIN_FREE_BYTES.max(size / 6).max(2 * snapshot_bytes);
    if free < reserve {
        return Err(io::Error::other(format!(
            "{} MiB must stay free",
            reserve >> 20
        )));
    }
    Ok(())
}

/// Not every file system has `O_TMPFILE`.
fn create_unlinked(dir: &Path) -> io::Result<File> {
    let path = dir.join(format!(".spool-{}", random_suffix()));
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&path)?;
    fs::remove_file(path).map(|()| file)
}
