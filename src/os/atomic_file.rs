//! Replaces files atomically: after a crash at any point, either the old or the new file exists, intact.

use std::{
    fs::{self, File, OpenOptions, Permissions},
    io::{self, Write as _},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown},
    path::{Path, PathBuf},
};

use rustix::fs::OFlags;

/// Atomically and durably replaces the file at `path` with `bytes`. The new file has `mode`, and keeps the old file's
/// owner and group if permitted.
///
/// Writes a temporary file in the same directory, syncs it, renames it over the old file, and then syncs the directory.
///
/// # Errors
/// Returns the I/O error of the first step that fails.
pub fn replace(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    // The file may not exist yet.
    let old = fs::symlink_metadata(path).ok();
    let owners = old.map(|old| (old.uid(), old.gid()));
    replace_in(&RealFileOps { mode, owners }, path, bytes)
}

/// Durably creates a file that must not exist yet. It is removed again if the write fails.
pub fn create_new(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(path)?;

    let written = file
        .write_all(bytes)
        .and_then(|()| file.sync_all())
        .and_then(|()| sync_dir(&path.with_file_name(".")));
    if written.is_err() {
        fs::remove_file(path).ok();
    }
    written
}

/// Creates or overwrites a file in place, without a sync.
pub fn overwrite(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let files = RealFileOps { mode, owners: None };
    files.write(&mut files.create(path)?, bytes)
}

/// Syncs a directory, so that its entries survive a power failure.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Returns the temporary file name used to replace `path`. The name is deliberately unusual, so that it never
/// overwrites an operator's own file such as `keys.new` or `keys~`.
pub fn temporary_path(path: &Path) -> PathBuf {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    path.with_file_name(format!(".{}.chronik-agent", name.trim_start_matches('.')))
}

/// The file system operations needed for an atomic replacement, abstracted so that tests can crash between any two.
trait AtomicFileOps {
    /// A file being written.
    type File;
    /// Opens or creates a file. An existing one keeps its blocks, so that it can be overwritten on a full disk.
    fn create(&self, path: &Path) -> io::Result<Self::File>;
    fn write(&self, file: &mut Self::File, bytes: &[u8]) -> io::Result<()>;
    /// Syncs the file, so that its content survives a power failure.
    fn sync(&self, file: &Self::File) -> io::Result<()>;
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Syncs the directory, so that its entries survive a power failure.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
}

/// The real file system.
struct RealFileOps {
    /// Mode of new files.
    mode: u32,
    /// The user and group ids to give new files.
    owners: Option<(u32, u32)>,
}

impl AtomicFileOps for RealFileOps {
    type File = File;

    fn create(&self, path: &Path) -> io::Result<File> {
        let mut options = OpenOptions::new();
        options
            .write(true)
            .create(true)
            // An existing file keeps its blocks, so that it can be overwritten on a full disk. `write` sets the length.
            .truncate(false)
            .mode(self.mode);
        // Do not follow a symlink: the agent did not create it, and it could point anywhere.
        let file = options
            .custom_flags(OFlags::NOFOLLOW.bits().cast_signed())
            .open(path)?;

        if let Some((owner, group)) = self.owners {
            // Only root may change a file's owner. On failure the file stays owned by this user, who can still read it.
            fchown(&file, Some(owner), None).ok();
            fchown(&file, None, Some(group)).ok();
        }

        // A file left behind by a crash may have a different mode, and changing the owner clears some mode bits.
        file.set_permissions(Permissions::from_mode(self.mode))?;
        Ok(file)
    }

    fn write(&self, file: &mut File, bytes: &[u8]) -> io::Result<()> {
        file.write_all(bytes)?;
        file.set_len(bytes.len() as u64)
    }

    fn sync(&self, file: &File) -> io::Result<()> {
        file.sync_all()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        sync_dir(dir)
    }
}

fn replace_in(files: &impl AtomicFileOps, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = temporary_path(path);
    let mut file = files.create(&temporary)?;
    files.write(&mut file, bytes)?;
    files.sync(&file)?;
    files.rename(&temporary, path)?;

    // The parent of a bare file name is empty, and means the working directory.
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    files.sync_dir(dir.unwrap_or(Path::new(".")))
}

#[cfg(test)]
mod tests {
    use std::{
        cell::{Cell, RefCell},
        collections::{BTreeMap, BTreeSet},
    };

    use super::*;

    /// A change to a directory entry.
    #[derive(Clone)]
    enum DirEntryChange {
        Create(PathBuf, usize),
        Rename(PathBuf, PathBuf),
    }

    #[derive(Clone)]
    struct SimulatedFile {
        bytes: Vec<u8>,
        synced: bool,
    }

    /// A simulated disk on which synced data survives a power failure. Of unsynced data, it may keep any prefix of the
    /// directory changes, and for each file any prefix of its content or the same number of zeros.
    #[derive(Default)]
    struct CrashableDisk {
        contents: RefCell<Vec<SimulatedFile>>,
        durable: RefCell<BTreeMap<PathBuf, usize>>,
        unsynced_entries: RefCell<Vec<DirEntryChange>>,
        steps_left: Cell<usize>,
        /// True to skip syncing files, which shows that the test detects that bug.
        skips_sync: bool,
    }

    impl CrashableDisk {
        /// Counts one operation, or fails if the simulated power failure happens before it.
        fn step(&self) -> io::Result<()> {
            let left = self.steps_left.get().checked_sub(1);
            self.steps_left
                .set(left.ok_or_else(|| io::Error::other("power failure"))?);
            Ok(())
        }

        /// Returns every content that `path` could have after a power failure at this point.
        fn possible_contents(&self, path: &Path) -> BTreeSet<Option<Vec<u8>>> {
            let mut names = self.durable.borrow().clone();
            let mut found = self.possible_file_contents(names.get(path));
            for change in self.unsynced_entries.borrow().iter() {
                apply(change, &mut names);
                found.extend(self.possible_file_contents(names.get(path)));
            }
            found
        }

        fn possible_file_contents(&self, file: Option<&usize>) -> BTreeSet<Option<Vec<u8>>> {
            let Some(file) = file else {
                return [None].into();
            };
            let SimulatedFile { bytes, synced } = self.contents.borrow()[*file].clone();
            if synced {
                return [Some(bytes)].into();
            }
            let torn = (0..bytes.len()).map(|length| bytes[..length].to_vec());
            torn.chain([vec![0; bytes.len()], bytes.clone()])
                .map(Some)
                .collect()
        }
    }

    fn apply(change: &DirEntryChange, names: &mut BTreeMap<PathBuf, usize>) {
        match change {
            DirEntryChange::Create(path, file) => {
                names.insert(path.clone(), *file);
            }
            DirEntryChange::Rename(from, to) => {
                let file = names.remove(from).unwrap();
                names.insert(to.clone(), file);
            }
        }
    }

    impl AtomicFileOps for CrashableDisk {
        type File = usize;

        fn create(&self, path: &Path) -> io::Result<usize> {
            self.step()?;
            let mut contents = self.contents.borrow_mut();
            contents.push(SimulatedFile {
                bytes: Vec::new(),
                synced: false,
            });
            let file = contents.len() - 1;
            self.unsynced_entries
                .borrow_mut()
                .push(DirEntryChange::Create(path.to_owned(), file));
            Ok(file)
        }

        fn write(&self, file: &mut usize, bytes: &[u8]) -> io::Result<()> {
            self.step()?;
            self.contents.borrow_mut()[*file] = SimulatedFile {
                bytes: bytes.to_vec(),
                synced: false,
            };
            Ok(())
        }

        fn sync(&self, file: &usize) -> io::Result<()> {
            self.step()?;
            self.contents.borrow_mut()[*file].synced = !self.skips_sync;
            Ok(())
        }

        fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
            self.step()?;
            self.unsynced_entries
                .borrow_mut()
                .push(DirEntryChange::Rename(from.to_owned(), to.to_owned()));
            Ok(())
        }

        fn sync_dir(&self, _: &Path) -> io::Result<()> {
            self.step()?;
            let mut durable = self.durable.borrow_mut();
            self.unsynced_entries
                .borrow_mut()
                .drain(..)
                .for_each(|change| apply(&change, &mut durable));
            Ok(())
        }
    }

    /// The simulated disk loses power when it has no steps left, and may then lose whatever was not synced.
    #[test]
    fn crash_at_any_step_leaves_old_or_new_file_intact() {
        let old = Some(b"the old one".to_vec());
        let new = Some(b"the new one".to_vec());
        let steps = ["create", "write", "sync", "rename", "sync the directory"];
        let path = Path::new("/state/node.json");

        for completed in 0..=steps.len() {
            let disk = CrashableDisk::default();
            disk.steps_left.set(steps.len());
            replace_in(&disk, path, b"the old one").unwrap();

            disk.steps_left.set(completed);
            let replaced = replace_in(&disk, path, b"the new one");

            let failed_step = steps.get(completed).copied();
            let expected: BTreeSet<_> = match failed_step {
                // The rename may be lost until the directory is synced.
                Some("sync the directory") => [old.clone(), new.clone()].into(),
                Some(_) => [old.clone()].into(),
                None => [new.clone()].into(),
            };
            assert_eq!(
                disk.possible_contents(path),
                expected,
                "crash at {failed_step:?}"
            );
            assert_eq!(
                replaced.is_ok(),
                failed_step.is_none(),
                "crash at {failed_step:?}"
            );
        }
    }

    /// Checks the simulated disk itself. If "the new one" is renamed into place without a sync, a crash can leave only
    /// a prefix of it.
    #[test]
    fn skipping_sync_is_detected_as_torn_file() {
        let steps = ["create", "write", "sync", "rename", "sync the directory"];
        let path = Path::new("/state/node.json");
        let disk = CrashableDisk {
            skips_sync: true,
            ..CrashableDisk::default()
        };
        disk.steps_left.set(steps.len());
        replace_in(&disk, path, b"the old one").unwrap();

        // The power fails before the last step.
        disk.steps_left.set(steps.len() - 1);
        replace_in(&disk, path, b"the new one").unwrap_err();
        let possible_contents = disk.possible_contents(path);

        assert!(
            possible_contents.contains(&Some(b"the new".to_vec())),
            "the simulated disk must be able to tear a file"
        );
    }

    #[test]
    fn replacement_has_requested_mode_despite_leftover_temp_file() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        let path = dir.join("secret");
        // An interrupted replacement has left its temporary file behind, readable by everyone.
        let leftover = dir.join(".secret.chronik-agent");
        // This file only looks like a temporary one, and must not be touched.
        fs::write(dir.join("secret.new"), "an operator's own").unwrap();
        fs::write(&path, "the old one").unwrap();
        fs::write(&leftover, "half of a much longer one").unwrap();
        fs::set_permissions(&leftover, Permissions::from_mode(0o644)).unwrap();

        replace(&path, b"the new one", 0o600).unwrap();

        assert_eq!(fs::read(&path).unwrap(), b"the new one");
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        assert!(!leftover.exists());
        assert_eq!(
            fs::read(dir.join("secret.new")).unwrap(),
            b"an operator's own"
        );
    }

    #[test]
    fn file_whose_name_looks_temporary_can_be_replaced() {
        let temp = tempfile::tempdir().unwrap();
        let new = temp.path().join("secret.new");
        fs::write(&new, "the old one").unwrap();

        replace(&new, b"the next one", 0o600).unwrap();
        assert_eq!(
            fs::read(&new).unwrap(),
            b"the next one",
            "a file named *.new can be replaced too"
        );
    }
}
