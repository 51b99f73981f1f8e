//! Moves a server's old data aside, into a new subdirectory of `.chronik-old-data`. Nothing is deleted or overwritten.
//!
//! The archive is inside the directory that holds the data, so every move is a rename, even on a mount point. The
//! renames are first written to a journal, which `exec` completes before it looks at the directory again.

mod open_files;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use chronik_os::atomic_file::{self, sync_dir};
use serde::{Deserialize, Serialize};

use super::{
    agentless_marker::{self, Marker},
    data_dir::{ARCHIVE_DIR, create_dir_inheriting_owner, parent_dir},
};
use crate::mounts;

/// The file in the data directory's archive that lists the renames of an unfinished move.
const JOURNAL_FILE: &str = "moving.json";
const JOURNAL_MODE: u32 = 0o600;
/// The time from the first move until the second is allowed. It doubles with each copy, so a loop that runs for a year
/// leaves about twenty.
const FIRST_BACKOFF: Duration = Duration::from_secs(60);
/// The free space needed, in percent of the old data's size: the new data, and room for it to grow.
const SPACE_PERCENT: u64 = 125;

/// The files and directories that make up a server's data.
#[derive(Debug)]
pub struct DataEntries {
    /// The data directory.
    pub(super) dir: PathBuf,
    /// The entries to move, each with the directory in whose archive it goes.
    pub(super) moved: Vec<(PathBuf, PathBuf)>,
    /// Configuration files in `dir` that stay, and are also copied because the next start rewrites them.
    pub(super) copied: Vec<PathBuf>,
}

/// One step of a move.
#[derive(Debug, Serialize, Deserialize)]
struct Rename {
    from: PathBuf,
    to: PathBuf,
}

impl DataEntries {
    /// Makes the generated configuration files move with the data, and takes them out of the `needed` paths.
    pub fn include_configuration(&mut self, needed: &mut Vec<PathBuf>) {
        needed.retain(|path| !fs::canonicalize(path).is_ok_and(|path| self.copied.contains(&path)));

        for file in self.copied.drain(..) {
            self.moved.push((self.dir.clone(), file));
        }
    }

    /// Moves the data aside, and returns the directories that now hold it. `needed` lists paths that must stay usable.
    ///
    /// # Errors
    /// Fails with the reason why the data cannot be moved now. A move that has begun is left to [`finish_move`].
    pub fn move_aside(&self, needed: &[PathBuf], now: SystemTime) -> io::Result<BTreeSet<PathBuf>> {
        let _lock = lock(&self.dir)?;
        let copies = self.begin(needed, now)?;
        replay_journal(&self.dir)?;
        Ok(copies)
    }

    /// Moves the data aside for a recovery. Unlike a repair, that cannot loop, and the data is of no further use in place, so
    /// neither a recent move nor a lack of space delays it.
    ///
    /// # Errors
    /// As for [`Self::move_aside`].
    pub fn replace(&self, needed: &[PathBuf], now: SystemTime) -> io::Result<BTreeSet<PathBuf>> {
        let _lock = lock(&self.dir)?;
        self.check_replaceable(needed)?;
        let copies = self.write_journal(now)?;
        replay_journal(&self.dir)?;
        Ok(copies)
    }

    /// Returns true if there are only empty directories.
    pub fn is_empty(&self) -> bool {
        self.moved
            .iter()
            .all(|(_, entry)| list_files(entry).is_ok_and(|files| files.is_empty()))
    }

    /// Checks the preconditions of [`Self::replace`], and changes nothing.
    pub fn check_replaceable(&self, needed: &[PathBuf]) -> io::Result<()> {
        let space_percent = 0;
        self.check_movable(needed, space_percent)
    }

    /// Checks the preconditions of [`Self::move_aside`], and changes nothing.
    ///
    /// # Errors
    /// Fails with the reason why the data cannot be moved now.
    pub fn check(&self, needed: &[PathBuf], now: SystemTime) -> io::Result<()> {
        if journal_path(&self.dir).exists() || self.moved.is_empty() {
            return Err(io::Error::other("another process is moving it"));
        }
        check_backoff(&self.dir.join(ARCHIVE_DIR), now)?;
        self.check_movable(needed, SPACE_PERCENT)
    }

    /// Checks the preconditions, creates the copies' directories and writes the journal.
    fn begin(&self, needed: &[PathBuf], now: SystemTime) -> io::Result<BTreeSet<PathBuf>> {
        self.check(needed, now)?;
        self.write_journal(now)
    }

    /// Prepares a move and commits to it by writing the journal. Returns the directories that will hold the data.
    fn write_journal(&self, now: SystemTime) -> io::Result<BTreeSet<PathBuf>> {
        let copy_name = humantime::format_rfc3339_seconds(now).to_string();
        let copy_dir = |root: &Path| root.join(ARCHIVE_DIR).join(&copy_name);
        let archived_path = |root: &Path, path: &Path| {
            let relative = path.strip_prefix(root).unwrap_or(path);
            copy_dir(root).join(relative)
        };

        let mut renames = Vec::new();
        for (root, entry) in &self.moved {
            let to = archived_path(root, entry);
            if exists(&to) {
                return Err(io::Error::other(format!("{} already exists", to.display())));
            }
            renames.push(Rename {
                from: entry.clone(),
                to,
            });
        }
        let journal = serde_json::to_vec(&renames)?;

        create_durable_dir(&copy_dir(&self.dir))?;
        for rename in &renames {
            create_durable_dir(parent_dir(&rename.to))?;
        }

        for file in &self.copied {
            let copy = archived_path(&self.dir, file);
            create_durable_dir(parent_dir(&copy))?;
            let content = fs::read(file)?;
            let mode = fs::metadata(file)?.mode() & 0o777;
            atomic_file::replace(&copy, &content, mode)?;
        }

        // The journal comes last: once it exists, `finish_move` completes the move after a crash.
        atomic_file::replace(&journal_path(&self.dir), &journal, JOURNAL_MODE)?;
        Ok(self.moved.iter().map(|(root, _)| copy_dir(root)).collect())
    }

    /// Checks those preconditions of a move that do not need the server to be stopped.
    ///
    /// The data must not be marked as ejected, each entry must be movable by a rename within a writable directory, and
    /// none of the `needed` paths, which must stay usable, may be inside an entry.
    pub fn check_paths(&self, needed: &[PathBuf]) -> io::Result<()> {
        if agentless_marker::read(&self.dir) == Marker::Unconditional {
            return Err(agentless_marker::refusal(&self.dir));
        }

        let needed: Vec<PathBuf> = needed
            .iter()
            .filter_map(|path| fs::canonicalize(path).ok())
            .collect();
        for (root, entry) in &self.moved {
            let root_device = fs::metadata(root)?.dev();
            rustix::fs::access(root, rustix::fs::Access::WRITE_OK).map_err(|error| {
                io::Error::other(format!("{} is not writable ({error})", root.display()))
            })?;

            let is_link_to_dir = entry.is_symlink() && entry.is_dir();
            if is_link_to_dir || fs::symlink_metadata(entry)?.dev() != root_device {
                let entry = entry.display();
                return Err(io::Error::other(format!(
                    "{entry} is a mount point or a link to a directory"
                )));
            }

            if let Some(path) = needed.iter().find(|path| path.starts_with(entry)) {
                return Err(io::Error::other(format!(
                    "{} would move with it",
                    path.display()
                )));
            }
        }
        Ok(())
    }

    /// Checks that each entry can be renamed, that no process is seen to use its files, and that there is room for its
    /// replacement.
    ///
    /// `space_percent` is the free space required, in percent of the size of the entries.
    fn check_movable(&self, needed: &[PathBuf], space_percent: u64) -> io::Result<()> {
        self.check_paths(needed)?;

        let mut roots = Vec::new();
        let mut bytes_by_device = BTreeMap::<u64, u64>::new();
        for (root, entry) in &self.moved {
            let device = fs::metadata(root)?.dev();
            let files = list_files(entry)?;
            open_files::check_unused(&files)?;

            let allocated_bytes: u64 = files.iter().map(|(_, file)| file.blocks() * 512).sum();
            *bytes_by_device.entry(device).or_default() += allocated_bytes;
            roots.push((root, device));
        }

        // Entries on the same file system share its free space.
        for (root, device) in roots {
            let required_bytes = bytes_by_device[&device].saturating_mul(space_percent) / 100;
            if mounts::free_bytes(root)? < required_bytes {
                let root = root.display();
                let wanted = required_bytes.div_ceil(1 << 20);
                return Err(io::Error::other(format!(
                    "there is no room for a second copy in {root}: make {wanted} MiB available \
                     there"
                )));
            }
        }
        Ok(())
    }
}

/// Completes an interrupted move of the data in `dir`. Returns true if there was one.
///
/// # Errors
/// Fails if the move cannot be completed, in which case no server may start on `dir`.
pub fn finish_move(dir: &Path) -> io::Result<bool> {
    if let Err(error) = fs::symlink_metadata(journal_path(dir)) {
        // An archive that this user cannot read may hide a journal, so that is an error. There is no move to finish
        // only if the journal is known to be missing, or no archive can be seen at all.
        let is_journal_missing = matches!(
            error.kind(),
            io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
        );
        if is_journal_missing || !exists(&dir.join(ARCHIVE_DIR)) {
            return Ok(false);
        }
        return Err(error);
    }

    let _lock = lock(dir)?;
    replay_journal(dir)?;
    Ok(true)
}

/// Carries out the renames in the journal of `dir`, and then deletes the journal.
fn replay_journal(dir: &Path) -> io::Result<()> {
    let journal = journal_path(dir);
    let renames: Vec<Rename> = serde_json::from_slice(&fs::read(&journal)?)?;

    for Rename { from, to } in &renames {
        rename_durably(from, to).map_err(|error| {
            io::Error::other(format!("cannot move {} ({error})", from.display()))
        })?;
    }

    fs::remove_file(&journal)?;
    sync_dir(parent_dir(&journal))
}

/// Renames `from`, unless an interrupted move has already done so, and syncs both directories.
fn rename_durably(from: &Path, to: &Path) -> io::Result<()> {
    if !exists(to) {
        open_files::check_unused(&list_files(from)?)?;
        fs::rename(from, to)?;
    }

    sync_dir(parent_dir(to))?;
    sync_dir(parent_dir(from))
}

/// Fails if the newest copy in `archive` is too recent for another.
fn check_backoff(archive: &Path, now: SystemTime) -> io::Result<()> {
    if !exists(archive) {
        return Ok(());
    }

    let move_times: Vec<SystemTime> = fs::read_dir(archive)?
        .flatten()
        .filter_map(|entry| move_time(&entry))
        .collect();
    let Some(newest) = move_times.iter().max() else {
        return Ok(());
    };

    let doublings = (move_times.len() - 1).min(20);
    let due = *newest + FIRST_BACKOFF * (1 << doublings);
    if now >= due {
        return Ok(());
    }

    let archive = archive.display();
    let due = humantime::format_rfc3339_seconds(due);
    let reason = format!(
        "the server's data cannot be moved aside again yet, because data was moved to {archive} \
         recently: wait until {due}, or delete the copies that you do not need"
    );
    Err(io::Error::new(io::ErrorKind::WouldBlock, reason))
}

/// Returns the time that a copy in the archive is named after, or `None` if `entry` is not a copy.
fn move_time(entry: &fs::DirEntry) -> Option<SystemTime> {
    humantime::parse_rfc3339(entry.file_name().to_str()?).ok()
}

/// Returns the path and the size in bytes of each copy that was moved aside in `dir`.
pub fn copies(dir: &Path) -> impl Iterator<Item = (String, u64)> + use<> {
    let archive = std::path::absolute(dir.join(ARCHIVE_DIR)).and_then(fs::read_dir);
    let readable_entries = archive.into_iter().flatten().flatten();

    readable_entries
        .filter(|entry| move_time(entry).is_some())
        .filter_map(|copy| {
            let path = copy.path();
            let bytes = tree_bytes(&path)?;
            Some((path.display().to_string(), bytes))
        })
}

/// Returns the size of the data in `dir`, without the archive.
pub fn data_bytes(dir: &Path) -> u64 {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_name() != ARCHIVE_DIR)
        .filter_map(|entry| tree_bytes(&entry.path()))
        .sum()
}

fn tree_bytes(path: &Path) -> Option<u64> {
    let files = list_files(path).ok()?;
    Some(files.iter().map(|(_, file)| file.len()).sum())
}

/// Lists everything at or below `path` other than directories, without following links.
fn list_files(path: &Path) -> io::Result<Vec<(PathBuf, fs::Metadata)>> {
    let mut files = Vec::new();
    let mut pending = vec![path.to_owned()];

    while let Some(path) = pending.pop() {
        let metadata = fs::symlink_metadata(&path)?;
        if metadata.is_dir() {
            for entry in fs::read_dir(&path)? {
                pending.push(entry?.path());
            }
        } else {
            files.push((path, metadata));
        }
    }
    Ok(files)
}

/// Locks `dir` against another `exec` until the returned file is closed.
fn lock(dir: &Path) -> io::Result<File> {
    let file = File::open(dir)?;
    file.try_lock()
        .map_err(|error| io::Error::other(format!("cannot lock {} ({error})", dir.display())))?;
    Ok(file)
}

fn create_durable_dir(dir: &Path) -> io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    create_durable_dir(parent_dir(dir))?;
    create_dir_inheriting_owner(dir)?;
    sync_dir(parent_dir(dir))
}

fn journal_path(dir: &Path) -> PathBuf {
    dir.join(ARCHIVE_DIR).join(JOURNAL_FILE)
}

fn exists(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok()
}
