//! The directory in which restored data is built. It is in the archive of old data, so it is on the same file system as
//! the server's data, but does not count as data and is never moved aside.

use std::{
    fs, io,
    path::{self, Path, PathBuf},
};

use chronik_os::atomic_file::sync_dir;

use super::launch::data_dir::{ARCHIVE_DIR, create_dir_inheriting_owner, parent_dir, unix_ms};

/// The staging directory of one data directory.
#[derive(Debug)]
pub(super) struct Staging {
    pub(super) root: PathBuf,
}

impl Staging {
    pub(super) fn of(data_dir: &Path) -> io::Result<Self> {
        Ok(Self {
            root: path::absolute(data_dir)?.join(ARCHIVE_DIR).join("staging"),
        })
    }

    /// Returns a separate directory, so that an export leaves a staged restore alone.
    pub(super) fn for_export(data_dir: &Path) -> io::Result<Self> {
        Ok(Self {
            root: Self::of(data_dir)?.root.with_file_name("export"),
        })
    }

    /// Returns the new data directory, which exists only once it is complete.
    pub(super) fn ready(&self) -> PathBuf {
        self.root.join("ready")
    }

    /// Like [`Self::with_work_dir`]. `fill` returns the new data directory that it made, which becomes [`Self::ready`].
    pub(super) fn build(&self, fill: impl FnOnce(&Path) -> io::Result<PathBuf>) -> io::Result<()> {
        self.with_work_dir(|work| {
            let data = fill(work)?;
            rustix::fs::syncfs(fs::File::open(&data)?)?;
            rename(&data, &self.ready())
        })
    }

    /// Discards any earlier attempt, and calls `run` with an empty working directory, which is then deleted.
    pub(super) fn with_work_dir<T>(
        &self,
        run: impl FnOnce(&Path) -> io::Result<T>,
    ) -> io::Result<T> {
        self.remove()?;
        // The name is new, because a program from an interrupted attempt may still be writing.
        let work = self.root.join(unix_ms().to_string());
        create_dir_inheriting_owner(&work)?;

        let result = run(&work);

        let cleanup = remove_tree(&work);
        // The staging directory itself is removed only if it is empty, so a staged result stays.
        fs::remove_dir(&self.root).ok();

        let value = result?;
        cleanup?;
        Ok(value)
    }

    /// Moves a staged entry into place. Anything that is already there, such as the remains of a failed start, goes to
    /// the archive.
    pub(super) fn place(&self, from: &Path, to: &Path) -> io::Result<()> {
        let is_occupied = fs::symlink_metadata(to).is_ok();
        if is_occupied {
            let archive = parent_dir(&self.root);
            let data_dir = parent_dir(archive);
            let occupant = path::absolute(to)?;
            let relative = occupant.strip_prefix(data_dir).map_err(io::Error::other)?;

            let replaced_dir = archive.join(format!("replaced-{}", unix_ms()));
            rename(&occupant, &replaced_dir.join(relative))?;
        }

        rename(from, to)
    }

    pub(super) fn remove(&self) -> io::Result<()> {
        // Half-deleted data must not look complete.
        if self.ready().exists() {
            rename(&self.ready(), &self.root.join("discarded"))?;
        }
        remove_tree(&self.root)
    }
}

/// Renames an entry durably, and creates its new parent if necessary.
pub(super) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    let parent = parent_dir(to);
    if !parent.is_dir() {
        create_dir_inheriting_owner(parent)?;
        sync_dir(parent_dir(parent))?;
    }

    fs::rename(from, to)?;
    sync_dir(parent)?;
    sync_dir(parent_dir(from))
}

/// Deletes a directory of staged files, if it exists.
pub(super) fn remove_tree(dir: &Path) -> io::Result<()> {
    if dir.try_exists()? {
        fs::remove_dir_all(dir)
    } else {
        Ok(())
    }
}
