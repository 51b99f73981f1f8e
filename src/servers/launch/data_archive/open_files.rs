//! Detects a process that still uses a server's data, although the agent cannot reach any server.

use std::{
    collections::BTreeMap,
    fs::{self, File, TryLockError},
    io,
    os::unix::fs::MetadataExt as _,
    path::PathBuf,
};

/// Fails if a visible process has one of `files` open, or if any process has locked one. Only a lock shows a server
/// that runs in another container or as another user.
pub(super) fn check_unused(files: &[(PathBuf, fs::Metadata)]) -> io::Result<()> {
    let regular = files.iter().filter(|(_, file)| file.is_file());
    let by_inode: BTreeMap<_, _> = regular
        .map(|(path, file)| ((file.dev(), file.ino()), path))
        .collect();
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    let descriptors = processes
        .flat_map(|process| fs::read_dir(process.path().join("fd")))
        .flatten()
        .flatten();
    let mut open = descriptors.filter_map(|descriptor| fs::metadata(descriptor.path()).ok());
    let is_locked = |path: &&&PathBuf| {
        File::open(path)
            .is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
    };
    let used = open.find_map(|file| by_inode.get(&(file.dev(), file.ino())));
    match used.or_else(|| by_inode.values().find(is_locked)) {
        Some(path) => Err(io::Error::other(format!(
            "a running process is using {}",
            path.display()
        ))),
        None => Ok(()),
    }
}
