//! Detects a process that still uses a server's data, although the agent cannot reach any server.

use std::{
    collections::BTreeMap,
    fs::{self, File, TryLockError},
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use rustix::{
    fs::{FlockOperation, fcntl_lock},
    io::Errno,
};

/// Fails if a visible process has one of `files` open, or if any process holds an exclusive `flock` or `fcntl` lock on
/// one that `exec` can open. Only such a lock shows a server that runs in another container or as another user.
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
    if matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)) {
        return true;
    }

    // On Linux, `flock` does not conflict with `fcntl` locks. This attempt conflicts with those of a process and with
    // those of an open file description. Closing the file releases it.
    let attempt = fcntl_lock(&file, FlockOperation::NonBlockingLockShared);
    matches!(attempt, Err(Errno::AGAIN | Errno::ACCESS))
}

#[cfg(test)]
mod tests {
    use std::{
        env,
        io::Read as _,
        process::{Command, Stdio},
    };

    use super::*;

    /// Names the file that the child process locks.
    const LOCKED_FILE: &str = "TEST_LOCKED_FILE";

    /// Locks the file, writes a line to standard error, and waits for the end of the input.
    fn hold_lock(path: &Path) {
        let file = File::create(path).unwrap();
        fcntl_lock(&file, FlockOperation::LockExclusive).unwrap();
        eprintln!();
        io::read_to_string(io::stdin()).unwrap();
    }

    #[test]
    fn fcntl_lock_of_another_process_is_noticed() {
        // A process never conflicts with its own lock, so the test starts itself again as the holder.
        if let Some(path) = env::var_os(LOCKED_FILE) {
            hold_lock(Path::new(&path));
            return;
        }

        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        let mut holder = Command::new(env::current_exe().unwrap())
            .args(["--nocapture", "fcntl_lock_of_another_process_is_noticed"])
            .env(LOCKED_FILE, &path)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let errors = holder.stderr.as_mut().unwrap();
        errors.read_exact(&mut [0]).unwrap();

        let was_locked = is_locked(&path);
        // This closes the holder's input first.
        holder.wait().unwrap();

        assert!(was_locked);
        assert!(!is_locked(&path));
    }
}
