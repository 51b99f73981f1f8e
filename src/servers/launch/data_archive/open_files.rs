//! Detects a process that still uses a server's data, although the agent cannot reach any server.

use std::{
    collections::BTreeMap,
    fs::{self, File, TryLockError},
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

/// Fails if a visible process has one of `files` open, or if any process holds an exclusive `flock` on one that `exec`
/// can open. Only such a lock shows a server that runs in another container or as another user. On Linux, an `fcntl`
/// lock goes unnoticed.
pub(super) fn check_unused(files: &[(PathBuf, fs::Metadata)]) -> io::Result<()> {
    let paths_by_inode: BTreeMap<_, _> = files
        .iter()
        .filter(|(_, file)| file.is_file())
        .map(|(path, file)| ((file.dev(), file.ino()), path))
        .collect();

    let used = open_in_any_process()
        .find_map(|file| paths_by_inode.get(&(file.dev(), file.ino())))
        .or_else(|| paths_by_inode.values().find(|path| is_locked(path)));
    match used {
        Some(path) => Err(io::Error::other(format!(
            "a running process is using {}",
            path.display()
        ))),
        None => Ok(()),
    }
}

/// Returns the metadata of each file that a visible process has open.
fn open_in_any_process() -> impl Iterator<Item = fs::Metadata> {
    readable_entries(PathBuf::from("/proc"))
        .flat_map(|process| readable_entries(process.path().join("fd")))
        .filter_map(|descriptor| fs::metadata(descriptor.path()).ok())
}

/// Lists `dir`, ignoring all errors.
fn readable_entries(dir: PathBuf) -> impl Iterator<Item = fs::DirEntry> {
    fs::read_dir(dir).into_iter().flatten().flatten()
}

fn is_locked(path: &Path) -> bool {
    let Ok(file) = File::open(path) else {
        return false;
    };
    matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock))
}
