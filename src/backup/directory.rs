//! A store in a directory. The one in `object_store` cannot set file modes, and lists a missing directory as empty.

use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io::{self, ErrorKind, Read as _, Write as _},
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use chronik_os::atomic_file::sync_dir;
use chronik_providers::async_trait;
use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use tokio::{sync::Semaphore, task::spawn_blocking};

use super::{
    backend::{Backend, Chunks, Entry, Failure, Folder, Writer},
    layout::random_suffix,
    url::Location,
};

/// A call to a hung share cannot be cancelled. Without a limit, polling would use up the runtime's blocking threads.
const MAX_THREADS: usize = 8;

const CHUNK_BYTES: usize = 512 << 10;

/// Syncing every 40 MiB keeps a backup from delaying the server's own syncs with one large flush.
const PARTS_PER_SYNC: u64 = 8;

#[derive(Debug, Clone)]
pub(super) struct Directory {
    /// Never created here, so that a share that is not mounted does not look like an empty store.
    root: PathBuf,
    cluster: PathBuf,
    threads: Arc<Semaphore>,
}

impl Directory {
    pub(super) fn new(root: &Path, cluster: &str) -> Self {
        Self {
            root: root.to_owned(),
            cluster: root.join(cluster),
            threads: Arc::new(Semaphore::new(MAX_THREADS)),
        }
    }

    fn path(&self, folder: Folder) -> PathBuf {
        match folder {
            // A check run by root must not leave private directories that the agent's user cannot enter.
            Folder::Probes => self.root.clone(),
            Folder::Records | Folder::Backups => self.cluster.join(folder.name()),
        }
    }

    /// Runs blocking `work` on one of this store's threads.
    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Failure> {
        let this = self.clone();
        let permit = Arc::clone(&self.threads).acquire_owned().await;
        spawn_blocking(move || {
            let _permit = permit;
            work(&this).map_err(|error| this.explain(&error))
        })
        .await?
    }

    /// Turns an I/O error into a failure with a fix. "Not found" means a missing object only if the store's root
    /// directory exists, because the share may otherwise not be mounted.
    fn explain(&self, error: &io::Error) -> Failure {
        let kind = error.kind();
        if kind == ErrorKind::NotFound && self.root.is_dir() {
            return Failure::Missing;
        }

        let runs_under_systemd = std::env::var_os("STATE_DIRECTORY").is_some();
        let message = if kind == ErrorKind::NotFound {
            "the directory does not exist: mount or create it".to_owned()
        } else if kind == ErrorKind::PermissionDenied {
            let user = rustix::process::geteuid().as_raw();
            format!(
                "{error}: run this agent as the directory's owner or, if no other agent uses it, \
                 make user {user} the owner of the directory and its contents"
            )
        } else if kind == ErrorKind::ReadOnlyFilesystem && runs_under_systemd {
            format!(
                "{error}: add the directory to ReadWritePaths= with \
                 `systemctl edit chronik-agent`, and restart the agent"
            )
        } else if matches!(kind, ErrorKind::StorageFull | ErrorKind::QuotaExceeded) {
            format!("the store is full: free some space or enlarge it ({error})")
        } else {
            format!("{error}: use a writable directory on a file system with hard links")
        };
        Failure::Other(message)
    }

    /// Creates a private file, and any missing directories between the root and it.
    fn create_file(&self, folder: Folder, name: &str) -> io::Result<File> {
        let dir = self.path(folder);
        if dir != self.root {
            for (parent, child) in [(&self.root, &self.cluster), (&self.cluster, &dir)] {
                is_created(DirBuilder::new().mode(0o700).create(child))?;
                sync_dir(parent)?;
            }
        }

        OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(dir.join(name))
    }

    fn chunks(&self, file: File) -> Chunks<'static> {
        let next = |(this, file): (Self, File)| async {
            let read = this.run(|_| read_chunk(file)).await?;
            Ok(read.map(|(chunk, file)| (chunk, (this, file))))
        };
        stream::try_unfold((self.clone(), file), next).boxed()
    }
}

#[async_trait]
impl Backend for Directory {
    async fn names(&self) -> Result<Vec<String>, Failure> {
        // Every mount of a share shows the same inode number, but its own device number.
        let inode = self.run(|this| fs::metadata(&this.root)).await?.ino();
        let folder = self.cluster.file_name().unwrap_or_default().display();
        Ok(vec![
            Location::Directory(self.cluster.clone()).name(""),
            format!("inode:{inode}/{folder}"),
        ])
    }

    async fn list(&self, folder: Folder, after: Option<&str>) -> Result<Vec<Entry>, Failure> {
        let after = after.unwrap_or_default().to_owned();
        let listed = self
            .run(move |this| list_files(&this.path(folder), &after))
            .await;
        match listed {
            Err(Failure::Missing) => Ok(Vec::new()),
            listed => listed,
        }
    }

    async fn open(&self, folder: Folder, name: &str) -> Result<(u64, Chunks<'static>), Failure> {
        let path = self.path(folder).join(name);
        let open = |_: &Self| {
            let file = File::open(path)?;
            Ok((file.metadata()?.len(), file))
        };
        let (bytes, file) = self.run(open).await?;
        Ok((bytes, self.chunks(file)))
    }

    async fn open_root(&self) -> Result<(Entry, Chunks<'static>), Failure> {
        // The error bypasses `run`, whose explanations are about a store that is written to.
        let opened = self.run(|this| Ok(open_unless_dir(&this.root))).await?;
        match opened {
            Ok(Some((entry, file))) => Ok((entry, self.chunks(file))),
            Ok(None) => Err(Failure::Missing),
            Err(error) => Err(Failure::Other(format!(
                "{error}: name a snapshot or a store that this user can read"
            ))),
        }
    }

    /// Creates a file atomically and durably. Returns false, and leaves the existing file, if the name is taken.
    async fn create(&self, folder: Folder, name: &str, body: Bytes) -> Result<bool, Failure> {
        let dir = self.path(folder);
        let name = name.to_owned();
        self.run(move |this| {
            let temporary = format!(".{name}.{}", random_suffix());
            let mut file = this.create_file(folder, &temporary)?;
            let written = file.write_all(&body).and_then(|()| file.sync_all());
            drop(file);

            // Unlike a rename, a link fails if the name exists, also on NFS.
            let linked = written.and_then(|()| fs::hard_link(dir.join(&temporary), dir.join(name)));
            fs::remove_file(dir.join(temporary)).ok();

            let created = is_created(linked)?;
            sync_dir(&dir)?;
            Ok(created)
        })
        .await
    }

    async fn delete(&self, folder: Folder, name: &str) -> Result<(), Failure> {
        let path = self.path(folder).join(name);
        match self.run(|_| fs::remove_file(path)).await {
            Err(Failure::Missing) => Ok(()),
            deleted => deleted,
        }
    }

    fn writer(&self, name: &str, partial: &str) -> Box<dyn Writer> {
        Box::new(FileWriter {
            directory: self.clone(),
            name: name.to_owned(),
            partial: partial.to_owned(),
            file: None,
            parts: 0,
        })
    }

    async fn abort(&self, _: &str, partial: &str) -> Result<(), Failure> {
        self.delete(Folder::Backups, partial).await
    }
}

struct FileWriter {
    directory: Directory,
    name: String,
    partial: String,
    file: Option<File>,
    parts: u64,
}

impl FileWriter {
    /// Appends `part` to the partial file, which the first call creates, and flushes it to disk if `syncs` is set. The
    /// file is taken out of `self` and returned.
    async fn append(&mut self, part: Bytes, syncs: bool) -> Result<File, Failure> {
        let file = self.file.take();
        let partial = self.partial.clone();
        let append = move |directory: &Directory| {
            let mut file = match file {
                Some(file) => file,
                None => directory.create_file(Folder::Backups, &partial)?,
            };
            file.write_all(&part)?;
            if syncs {
                file.sync_all()?;
            }
            Ok(file)
        };
        self.directory.run(append).await
    }
}

#[async_trait]
impl Writer for FileWriter {
    async fn write(&mut self, part: Bytes) -> Result<(), Failure> {
        self.parts += 1;
        // The file is synced after parts 1, 2 and 4, and then after every eighth. The upload scales its timeout to the
        // slowest write so far, so the early syncs prepare it for the later ones.
        let syncs = self.parts.is_power_of_two() || self.parts.is_multiple_of(PARTS_PER_SYNC);
        self.file = Some(self.append(part, syncs).await?);
        Ok(())
    }

    async fn finish(&mut self, last: Bytes) -> Result<(), Failure> {
        let syncs = true;
        self.append(last, syncs).await?;
        let dir = self.directory.path(Folder::Backups);
        let from = dir.join(&self.partial);
        let to = dir.join(&self.name);
        self.directory
            .run(move |_| fs::rename(from, to).and_then(|()| sync_dir(&dir)))
            .await
    }
}

impl Drop for FileWriter {
    fn drop(&mut self) {
        let Some(file) = self.file.take() else {
            return;
        };
        // Closing a file on NFS waits until its data is written.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn_blocking(|| drop(file));
        }
    }
}

/// Streams a file from its current position.
pub fn read_file(file: File) -> BoxStream<'static, io::Result<Bytes>> {
    stream::try_unfold(file, |file| async {
        spawn_blocking(|| read_chunk(file)).await?
    })
    .boxed()
}

/// Opens a regular file. Returns `None` for a directory.
fn open_unless_dir(path: &Path) -> io::Result<Option<(Entry, File)>> {
    let metadata = fs::metadata(path)?;
    if metadata.is_dir() {
        return Ok(None);
    }
    if !metadata.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    Ok(Some((
        describe(String::new(), &metadata),
        File::open(path)?,
    )))
}

fn read_chunk(file: File) -> io::Result<Option<(Bytes, File)>> {
    let mut chunk = Vec::with_capacity(CHUNK_BYTES);
    let length = (&file).take(CHUNK_BYTES as u64).read_to_end(&mut chunk)?;
    if length == 0 {
        return Ok(None);
    }
    Ok(Some((chunk.into(), file)))
}

fn describe(name: String, metadata: &fs::Metadata) -> Entry {
    let modified_unix_ms = u64::try_from(metadata.mtime())
        .unwrap_or(0)
        .saturating_mul(1000);
    Entry {
        name,
        bytes: metadata.len(),
        modified_unix_ms,
    }
}

/// Lists the files in `dir` whose names sort after `after`. A file that is deleted during the listing is left out.
fn list_files(dir: &Path, after: &str) -> io::Result<Vec<Entry>> {
    let mut entries = Vec::new();
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name.as_str() <= after {
            continue;
        }

        let metadata = match fs::metadata(dir.join(&name)) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            metadata => metadata?,
        };
        entries.push(describe(name, &metadata));
    }
    Ok(entries)
}

fn is_created(result: io::Result<()>) -> io::Result<bool> {
    match result {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(false),
        result => result.map(|()| true),
    }
}
